"""An application in a Kubernetes namespace, beside another namespace with a similar name."""

from collections.abc import Iterator
from random import Random

from harness.checks import wait_for

from .applications import Applications
from .case import WITH_WHOLE_ACCIDENT, Accident, Case, Left
from .control_plane import ControlPlane
from .journal import Journal
from .namespace import CRD, Namespace, pod_spec
from .neighbour import Neighbour

# These accidents happen on a busy cluster, and their user searches all of it.
AMID_OTHER_DELETIONS = {Accident.LOOP, Accident.DELETE_ALL, Accident.UNINSTALL}


class Kubernetes:
    def __init__(self, case: Case, journal: Journal, plane: ControlPlane) -> None:
        self.accident = case.accident
        self.root = case.cluster.key_root
        self.journal = journal
        self.plane = plane
        self.random = Random(case.seed)
        self.shop = Namespace(plane, f"shop{case.seed}x")
        self.staging = Namespace(plane, f"{self.shop.name}-staging")
        self.selection = ["--kube-namespace", self.shop.name]
        self.needs_narrowing = False
        self.marked: dict[str, str] = {}
        self.has_gitops = self.random.random() < (0.7 if case.left == Left.PURGED_WAL else 0.35)
        self.settings = [f"setting-{number}" for number in range(self.random.choice([3, 3, 25, 110]))]
        self.definitions: list[str] = []
        self.applications = Applications(self.shop)
        self.neighbour = Neighbour(Namespace(plane, f"ci{case.seed}"))
        self.is_recoverable = case.left in WITH_WHOLE_ACCIDENT
        self.is_busy = self.is_recoverable and case.accident in AMID_OTHER_DELETIONS
        if self.is_busy:
            self.selection = ["--all-keys"]

    def install(self) -> None:
        shop = self.shop
        self.plane.run_controllers()
        self.staging.create_namespace()
        self.sync_from_git()
        self.applications.install()
        if self.random.random() < 0.5:
            self.applications.upgrade()
        shop.create_deployment("worker")
        shop.create("Service", "web", spec={"selector": {"app": "web"}, "ports": [{"port": 80}]})
        shop.create("Lease", "leader")
        for name in [*self.settings, "obsolete"]:
            shop.create("ConfigMap", name, data={"name": name})

        if self.accident in (Accident.HELD_VOLUME, Accident.NAMESPACE):
            shop.create_bound_volume()
        if self.accident in (Accident.FINALIZED, Accident.HELD_RESOURCE, Accident.STUCK_NAMESPACE):
            shop.define("Database")
            shop.create("Database", "main", spec={"size": 1})
            shop.patch("Database", "main", metadata={"finalizers": ["example.com/operator"]})
        if self.accident == Accident.CRDS:
            kinds = ["Widget", "Gadget", "Engine"]
            self.definitions = [shop.define(kind) for kind in kinds]
            for number, kind in enumerate(kinds * 2):
                shop.create(kind, f"item-{number}", spec={"size": number})
        self.settle()

    def work_before(self) -> None:
        self.shop.delete("ConfigMap", "obsolete")
        self.shop.patch("Secret", "web", stringData={"password": "second"})
        self.work(self.shop)
        self.churn()
        self.delete_elsewhere(100)

    def have_accident(self) -> None:
        shop = self.shop
        match self.accident:
            case Accident.SINGLE:
                shop.delete_and_wait("Deployment", "web", self.random.choice(["Background", "Foreground"]))
            case Accident.LOOP:
                shop.delete("Secret", "web")
                for name in self.settings:
                    shop.delete("ConfigMap", name)
                    self.delete_elsewhere(1)
            case Accident.WRONG_APPLY:
                shop.patch("ConfigMap", "web", data={"mode": "wrong"})
                shop.patch("Lease", "leader", spec={"holderIdentity": "successor"})
                shop.patch("Secret", "web", stringData={"password": "wrong"})
                shop.patch("Deployment", "web", spec={"template": {"spec": pod_spec("wrong:1")}})
            case Accident.DELETE_ALL:
                for kind in ["Pod", "Service", "Deployment", "ReplicaSet", "Secret", "ConfigMap"]:
                    shop.delete(kind)
                    self.delete_elsewhere(3)
            case Accident.NAMESPACE | Accident.NAMESPACE_TWICE:
                shop.delete_and_wait("Namespace", shop.name)
            case Accident.UNINSTALL:
                self.applications.uninstall()
                self.delete_elsewhere(3)
                if self.random.random() < 0.5:
                    shop.delete_and_wait("Namespace", shop.name)
            case Accident.CRDS:
                self.selection = self.random.choice([["--prefix", f"{self.root}/"], ["--all-keys"]])
                for name in self.definitions:
                    shop.delete_and_wait(CRD, name)
            case Accident.FINALIZED:
                shop.delete("Database", "main")
                shop.delete("Secret", "web")
                shop.patch("Database", "main", metadata={"finalizers": None})
            case Accident.HELD_VOLUME:
                self.selection = ["--exact-key", f"{self.root}/persistentvolumes/{shop.name}"]
                shop.delete("PersistentVolume", shop.name)
            case Accident.HELD_RESOURCE:
                shop.delete("Database", "main")
            case _:
                assert self.accident == Accident.STUCK_NAMESPACE
                shop.delete("Namespace", shop.name)
                wait_for("the finalizer", lambda: "example.com/operator" in str(shop.get("Namespace", shop.name)))
        self.settle()

    def work_after(self) -> None:
        shop = self.shop
        self.work(self.staging)
        self.delete_elsewhere(100)
        if self.accident == Accident.HELD_VOLUME:
            shop.patch("PersistentVolume", shop.name, metadata={"labels": {"keep": "yes"}})
        if self.accident in (Accident.HELD_RESOURCE, Accident.STUCK_NAMESPACE):
            shop.patch("Database", "main", spec={"size": 2})
        if self.accident == Accident.STUCK_NAMESPACE:
            return

        if self.has_gitops or self.accident == Accident.NAMESPACE_TWICE:
            self.sync_from_git()
        if self.accident == Accident.NAMESPACE_TWICE:
            # The user removes the copy to make way for the original.
            shop.delete_and_wait("Namespace", shop.name)
        if shop.has("Namespace", shop.name):
            self.churn()
            self.work(shop)

    def before_confirmation(self) -> None:
        self.plane.controllers.kill()

    def resume(self) -> None:
        self.plane.run_controllers()

    def complaints(self) -> Iterator[str]:
        yield from self.applications.complaints(must_have_release=self.is_recoverable)
        for name in self.neighbour.revived():
            yield f"deleted on purpose in another namespace, but returned: {name}"

    def recognises(self, incident: str) -> bool:
        return self.shop.name in incident

    def delete_elsewhere(self, count: int) -> None:
        if self.is_busy:
            self.neighbour.run_jobs(count)

    def owns(self, key: str) -> bool:
        # The API server registers the group of each CRD, and records an Event when it repairs a Service's address.
        is_repair = key.startswith(f"{self.root}/events/") and "/note-" not in key
        return "shop" in key and "/apiservices/" not in key and not is_repair

    def sync_from_git(self) -> None:
        """Creates what is missing, as a GitOps tool does. Only a part of the application is in Git."""
        if not self.shop.has("Namespace", self.shop.name):
            self.shop.create_namespace()
        if not self.shop.has("ConfigMap", "web"):
            self.shop.create("ConfigMap", "web", data={"mode": "git"})
        if not self.shop.has("Secret", "web"):
            self.shop.create("Secret", "web", stringData={"password": self.random.randbytes(8).hex()})
        if not self.shop.has("Deployment", "web"):
            self.shop.create_deployment("web")
        self.settle()

    def work(self, namespace: Namespace) -> None:
        """Creates and updates objects, and deletes one on purpose."""
        name = self.random.randbytes(4).hex()
        namespace.create("ConfigMap", f"temporary-{name}")
        namespace.delete("ConfigMap", f"temporary-{name}")
        namespace.create("ConfigMap", f"kept-{name}")
        if namespace.has("ConfigMap", "web"):
            namespace.patch("ConfigMap", "web", data={"edited": name})

    def churn(self) -> None:
        """Deletes an Event and a Lease, and has a Pod replaced."""
        shop = self.shop
        name = f"note-{self.random.randbytes(4).hex()}"
        shop.create("Event", name, involvedObject={"namespace": shop.name})
        shop.create("Lease", name)
        shop.delete("Event", name)
        shop.delete("Lease", name)
        for pod in shop.get("Pod")["items"][-1:]:
            shop.delete("Pod", pod["metadata"]["name"])
        self.settle()

    def settle(self) -> None:
        def has_orphans() -> bool:
            objects = [value for key, value in self.journal.current().items() if self.shop.name in key]
            return bool({value.owner for value in objects if value.owner} - {value.uid for value in objects})

        wait_for("the controllers", lambda: not has_orphans() and self.shop.is_rolled_out())
