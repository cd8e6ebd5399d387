"""A kube-apiserver that encrypts Secrets, and a kube-controller-manager. There are no nodes."""

import json
import secrets
import ssl
from contextlib import ExitStack, closing
from functools import cached_property
from http.client import HTTPSConnection
from pathlib import Path
from typing import Any

from harness.checks import TIMEOUT, wait_for
from harness.members import Member, encode
from harness.processes import Server, reserve_address, run

from .informer import Informer

CONTROLLERS = (
    "namespace,garbagecollector,deployment,replicaset,serviceaccount,endpointslice,"
    "persistentvolume-binder,pv-protection,pvc-protection"
)


class ControlPlane:
    def __init__(self, stack: ExitStack, binaries: Path, directory: Path, has_informer: bool = False) -> None:
        self.binaries = binaries
        self.informer = Informer(binaries / "informer") if has_informer else None
        self.directory = directory
        self.api_server = Server([binaries / "kube-apiserver"], directory / "kube-apiserver.log")
        self.controllers = Server([binaries / "kube-controller-manager"], directory / "kube-controller-manager.log")
        self.address = reserve_address(stack)
        self.token = secrets.token_hex()
        self.certificate = directory / "certs/apiserver.crt"
        stack.callback(self.close)

    def start(self, member: Member, key_root: str) -> None:
        signing_key = self.directory / "signing.key"
        run("openssl", "ecparam", "-name", "prime256v1", "-genkey", "-noout", "-out", signing_key)
        tokens = self.directory / "tokens"
        tokens.write_text(f"{self.token},admin,1,system:masters\n")
        provider = {"aescbc": {"keys": [{"name": "key", "secret": encode(secrets.token_hex(16))}]}}
        encryption = self.write_config(
            "EncryptionConfiguration",
            apiVersion="apiserver.config.k8s.io/v1",
            resources=[{"resources": ["secrets"], "providers": [provider]}],
        )

        flags = [
            f"--etcd-servers={member.url}",
            f"--etcd-prefix={key_root}",
            "--etcd-compaction-interval=0",
            f"--encryption-provider-config={encryption}",
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            f"--secure-port={self.address.partition(':')[2]}",
            "--permit-address-sharing",
            f"--cert-dir={self.certificate.parent}",
            f"--token-auth-file={tokens}",
            "--authorization-mode=RBAC",
            "--service-account-issuer=test",
            f"--service-account-key-file={signing_key}",
            f"--service-account-signing-key-file={signing_key}",
            "--service-cluster-ip-range=10.96.0.0/16",
            "--endpoint-reconciler-type=none",
            "--enable-priority-and-fairness=false",
        ]
        self.api_server.start(*flags)
        self.api_server.wait_until(lambda: self.exists("/readyz") and self.exists("/api/v1/namespaces/default"))

    def run_controllers(self) -> None:
        """Starts the controllers if they are stopped, and waits until the garbage collector has removed an orphan."""
        if self.controllers.process:
            return

        flags = [
            f"--kubeconfig={self.kubeconfig}",
            f"--controllers={CONTROLLERS}",
            f"--flex-volume-plugin-dir={self.directory}/plugins",
            "--secure-port=0",
            "--leader-elect=false",
            "--kube-api-qps=500",
            "--kube-api-burst=500",
            "--pvclaimbinder-sync-period=1s",
        ]
        first = self.create_orphan()
        self.controllers.start(*flags)
        self.controllers.wait_until(lambda: not self.exists(first))

        # This one is queued after everything that the collector found at its start.
        second = self.create_orphan()
        wait_for("the garbage collector", lambda: not self.exists(second))

    @cached_property
    def kubeconfig(self) -> Path:
        cluster = {"server": f"https://{self.address}", "certificate-authority": str(self.certificate)}
        return self.write_config(
            "Config",
            apiVersion="v1",
            clusters=[{"name": "test", "cluster": cluster}],
            users=[{"name": "test", "user": {"token": self.token}}],
            contexts=[{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            **{"current-context": "test"},
        )

    def close(self) -> None:
        if self.informer:
            self.informer.stop()
        self.controllers.kill()
        self.api_server.kill()

    def create_orphan(self) -> str:
        path = "/api/v1/namespaces/default/configmaps"
        owner = {"apiVersion": "v1", "kind": "ConfigMap", "name": "absent", "uid": "absent"}
        created = self.call("POST", path, {"metadata": {"generateName": "orphan-", "ownerReferences": [owner]}})
        return f"{path}/{created['metadata']['name']}"

    def write_config(self, kind: str, **content: object) -> Path:
        path = self.directory / f"{kind}.json"
        path.write_text(json.dumps({"kind": kind, **content}))
        return path

    def exists(self, path: str) -> bool:
        return self.request("GET", path)[0] == 200

    def call(self, method: str, path: str, body: object = None) -> Any:
        status, text = self.request(method, path, body)
        if status >= 300:
            raise RuntimeError(f"{method} {path}: {text!r}")
        return json.loads(text)

    def request(self, method: str, path: str, body: object = None) -> tuple[int, bytes]:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(self.certificate)
        content_type = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": content_type}

        with closing(HTTPSConnection(self.address, timeout=TIMEOUT, context=context)) as connection:
            connection.request(method, path, json.dumps(body).encode() if body else None, headers)
            response = connection.getresponse()
            return response.status, response.read()
