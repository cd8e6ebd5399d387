"""The workload, a process beside the nodes. One client puts keys into etcd, and another creates ConfigMaps.

python3 writer.py DIRECTORY ADDRESS...

DIRECTORY holds a copy of kubeadm's `pki/`. Each client appends its acknowledged writes to `CLIENT.jsonl` there.
"""

import base64
import http.client
import itertools
import json
import ssl
import sys
import time
from pathlib import Path
from threading import Thread

INTERVAL = 0.2
REQUEST_TIMEOUT = 2
WRITES_PER_CONNECTION = 25

KEY_PREFIX = "/workload/"
NAMESPACE = "workload"


def post(connection: http.client.HTTPSConnection, path: str, body: object) -> bytes:
    connection.request("POST", path, json.dumps(body), {"Content-Type": "application/json"})
    response = connection.getresponse()
    content = response.read()
    if response.status not in (200, 201):
        raise http.client.HTTPException(f"{response.status} {content!r}")
    return content


class EtcdClient:
    name = "etcd"
    port = 2379
    ca = "etcd/ca"
    identity = "apiserver-etcd-client"

    def write(self, connection: http.client.HTTPSConnection, name: str) -> int:
        key = base64.b64encode(f"{KEY_PREFIX}{name}".encode()).decode()
        return int(json.loads(post(connection, "/v3/kv/put", {"key": key, "value": key}))["header"]["revision"])


class ApiClient:
    name = "api"
    port = 6443
    ca = "ca"
    identity = "apiserver-kubelet-client"

    def write(self, connection: http.client.HTTPSConnection, name: str) -> int:
        created = post(connection, f"/api/v1/namespaces/{NAMESPACE}/configmaps", {"metadata": {"name": name}})
        return int(json.loads(created)["metadata"]["resourceVersion"])


def keep_writing(client: EtcdClient | ApiClient, directory: Path, addresses: list[str]) -> None:
    """Moves to the next node after an error, and also regularly, so that every member acknowledges writes."""
    pki = directory / "pki"
    tls = ssl.create_default_context(cafile=pki / f"{client.ca}.crt")
    tls.load_cert_chain(pki / f"{client.identity}.crt", pki / f"{client.identity}.key")
    names = (f"{client.name}-{number}" for number in itertools.count())

    with (directory / f"{client.name}.jsonl").open("a", buffering=1) as record:
        for address in itertools.cycle(addresses):
            connection = http.client.HTTPSConnection(address, client.port, timeout=REQUEST_TIMEOUT, context=tls)
            try:
                for name in itertools.islice(names, WRITES_PER_CONNECTION):
                    time.sleep(INTERVAL)
                    revision = client.write(connection, name)
                    record.write(json.dumps({"name": name, "revision": revision, "time": time.time()}) + "\n")
            except (OSError, http.client.HTTPException) as error:
                print(time.strftime("%T"), client.name, address, repr(error), flush=True)
            finally:
                connection.close()


if __name__ == "__main__":
    for each in (EtcdClient(), ApiClient()):
        Thread(target=keep_writing, args=(each, Path(sys.argv[1]), sys.argv[2:])).start()
