"""Creates, changes and deletes the objects of one Kubernetes namespace, and its volumes and CRDs."""

from typing import Any

from harness.checks import wait_for

from .control_plane import ControlPlane

CRD = "CustomResourceDefinition"
CLUSTER_SCOPED = {"Namespace", "PersistentVolume", CRD}
API_VERSIONS = {
    "Deployment": "apps/v1",
    "ReplicaSet": "apps/v1",
    "Lease": "coordination.k8s.io/v1",
    "RoleBinding": "rbac.authorization.k8s.io/v1",
    CRD: "apiextensions.k8s.io/v1",
}


def pod_spec(image: str) -> dict[str, object]:
    return {"containers": [{"name": "main", "image": image}]}


class Namespace:
    def __init__(self, plane: ControlPlane, name: str) -> None:
        self.plane = plane
        self.name = name
        self.group = f"{name}.example.com"
        self.api_versions = dict(API_VERSIONS)

    def path(self, kind: str, name: str = "") -> str:
        api = f"/apis/{self.api_versions[kind]}" if kind in self.api_versions else "/api/v1"
        scope = "" if kind in CLUSTER_SCOPED else f"/namespaces/{self.name}"
        return f"{api}{scope}/{kind.lower()}s/{name}".rstrip("/")

    def get(self, kind: str, name: str = "") -> Any:
        return self.plane.call("GET", self.path(kind, name))

    def has(self, kind: str, name: str = "") -> bool:
        return self.plane.exists(self.path(kind, name))

    def create(self, kind: str, name: str, **content: object) -> None:
        header = {"apiVersion": self.api_versions.get(kind, "v1"), "kind": kind, "metadata": {"name": name}}
        self.plane.call("POST", self.path(kind), header | content)

    def patch(self, kind: str, name: str, **content: object) -> None:
        self.plane.call("PATCH", self.path(kind, name), content)

    def delete(self, kind: str, name: str = "", propagation: str = "Background") -> None:
        """Without a name, deletes all objects of the kind."""
        self.plane.call("DELETE", f"{self.path(kind, name)}?propagationPolicy={propagation}")

    def delete_and_wait(self, kind: str, name: str, propagation: str = "Background") -> None:
        self.delete(kind, name, propagation)
        wait_for(f"the deletion of {kind} {name}", lambda: not self.has(kind, name))

    def create_namespace(self) -> None:
        self.create("Namespace", self.name)
        wait_for("the ServiceAccount", lambda: self.has("ServiceAccount", "default"))

    def create_deployment(self, name: str) -> None:
        labels = {"app": name}
        template = {"metadata": {"labels": labels}, "spec": pod_spec("app:1")}
        spec = {"selector": {"matchLabels": labels}, "template": template}
        self.create("Deployment", name, spec={**spec, "replicas": 2, "strategy": {"type": "Recreate"}})

    def create_bound_volume(self) -> None:
        size, modes = {"storage": "1Gi"}, ["ReadWriteOnce"]
        driver = {"driver": "example.com", "volumeHandle": self.name}
        self.create("PersistentVolume", self.name, spec={"accessModes": modes, "capacity": size, "csi": driver})

        claim = {"accessModes": modes, "volumeName": self.name, "resources": {"requests": size}}
        self.create("PersistentVolumeClaim", "data", spec=claim)
        wait_for("the binding", lambda: self.get("PersistentVolumeClaim", "data")["status"]["phase"] == "Bound")

    def define(self, kind: str) -> str:
        """Creates a CRD, and returns its name."""
        plural = f"{kind.lower()}s"
        schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
        spec = {
            "group": self.group,
            "scope": "Namespaced",
            "names": {"plural": plural, "kind": kind},
            "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
        }
        self.create(CRD, f"{plural}.{self.group}", spec=spec)

        self.api_versions[kind] = f"{self.group}/v1"
        wait_for(f"the API of {kind}", lambda: self.has(kind))
        return f"{plural}.{self.group}"

    def is_rolled_out(self) -> bool:
        deployments = self.get("Deployment")["items"]
        return len(self.get("Pod")["items"]) == sum(each["spec"]["replicas"] for each in deployments) and all(
            each["status"].get("observedGeneration") == each["metadata"]["generation"]
            and each["status"].get("updatedReplicas") == each["spec"]["replicas"]
            for each in deployments
        )
