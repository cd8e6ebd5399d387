"""The programs that must work again after an undo: Helm, a client-go informer, and the API server's authorizer."""

from collections.abc import Iterator
from pathlib import Path

from harness.checks import CheckError, wait_for
from harness.processes import run

from .namespace import Namespace

CHART = Path(__file__).with_name("chart")
RELEASE = "store"


class Applications:
    def __init__(self, namespace: Namespace) -> None:
        self.namespace = namespace
        self.plane = namespace.plane

    def install(self) -> None:
        self.helm("install", RELEASE, CHART, "--disable-openapi-validation")
        if self.plane.informer:
            self.plane.informer.start(self.plane.kubeconfig, self.namespace.name)

    def upgrade(self) -> None:
        self.helm("upgrade", RELEASE, CHART, "--disable-openapi-validation")

    def uninstall(self) -> None:
        self.helm("uninstall", RELEASE)

    def complaints(self, must_have_release: bool) -> Iterator[str]:
        try:
            wait_for("the informer to know every ConfigMap", self.is_informer_current)
            wait_for("the authorizer to know every RoleBinding", self.is_authorizer_current)
            if must_have_release:
                self.upgrade()
        except (CheckError, TimeoutError, RuntimeError) as error:
            yield str(error)

    def is_informer_current(self) -> bool:
        listed = {each["metadata"]["uid"] for each in self.namespace.get("ConfigMap")["items"]}
        return not self.plane.informer or self.plane.informer.uids() == listed

    def is_authorizer_current(self) -> bool:
        return all(self.is_allowed(each["subjects"][0]["name"]) for each in self.namespace.get("RoleBinding")["items"])

    def is_allowed(self, user: str) -> bool:
        access = {"namespace": self.namespace.name, "verb": "get", "resource": "pods"}
        review = {"spec": {"user": user, "resourceAttributes": access}}
        answer = self.plane.call("POST", "/apis/authorization.k8s.io/v1/subjectaccessreviews", review)
        return bool(answer["status"]["allowed"])

    def helm(self, *words: str | Path) -> None:
        # The user's own HELM_* variables could name another cluster.
        isolated = ["env", "-i", f"HOME={self.plane.directory}", f"KUBECONFIG={self.plane.kubeconfig}"]
        run(*isolated, self.plane.binaries / "helm", f"--namespace={self.namespace.name}", *words)
