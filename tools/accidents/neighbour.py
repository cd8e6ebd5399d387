"""A CI runner that creates and deletes Pods in its own namespace. None of them may return."""

from .namespace import Namespace, pod_spec


class Neighbour:
    def __init__(self, namespace: Namespace) -> None:
        self.namespace = namespace
        self.jobs = 0

    def run_jobs(self, count: int) -> None:
        if not self.jobs:
            self.namespace.create_namespace()
        for _ in range(count):
            self.jobs += 1
            self.namespace.create("Pod", f"job-{self.jobs}", spec=pod_spec("job:1"))
            self.namespace.delete("Pod", f"job-{self.jobs}")

    def revived(self) -> list[str]:
        return [pod["metadata"]["name"] for pod in self.namespace.get("Pod")["items"]]
