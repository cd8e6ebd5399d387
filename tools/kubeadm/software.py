"""The binaries and the images, which are made locally under the names that kubeadm expects."""

import os
import shutil
import tempfile
from dataclasses import dataclass
from pathlib import Path

from harness.processes import run

from .machines import CACHE, ROOT

CONTROL_PLANE = ("kube-apiserver", "kube-controller-manager", "kube-scheduler")
CRICTL = CACHE / "kubeadm/crictl"
REPOSITORY = "registry.example.org/retcd"

LOADER = "/lib64/ld-linux-x86-64.so.2"
"""conda-forge's control plane binaries need the dynamic loader, but no library."""


def call(*command: str | Path, **environment: str) -> str:
    return run(*command, env=os.environ | environment, timeout=None).stdout.strip()


def write_image(archive: Path, name: str, program: Path, path: str) -> Path:
    """Writes an image that runs `program` from `path`."""
    unfinished = archive.with_suffix(f".{os.getpid()}")
    container = call("buildah", "from", "scratch")
    try:
        call("buildah", "copy", container, program.resolve(), path)
        call("buildah", "copy", container, Path(LOADER).resolve(), LOADER)
        call("buildah", "config", "--env", "PATH=/usr/local/bin", "--entrypoint", f'["{path}"]', container)
        call("buildah", "commit", container, f"docker-archive:{unfinished}:{name}")
    finally:
        call("buildah", "rm", container)

    return unfinished.rename(archive)


@dataclass(frozen=True)
class Kubernetes:
    version: str
    etcd: str
    """The minor version of the etcd that this kubeadm installs."""

    @property
    def binaries(self) -> Path:
        return CACHE / "kubeadm" / self.version

    @property
    def etcd_binaries(self) -> Path:
        return CACHE / "etcd" / self.etcd

    def fetch(self) -> None:
        packages = [f"kubernetes-{part}={self.version}" for part in ("server", "node", "client")]
        programs = ["kubeadm", "kubelet", "kubectl", *CONTROL_PLANE]
        call(ROOT / "tools/fetch-conda", self.binaries, *packages, "--", *programs)
        call(ROOT / "tools/fetch-etcd", self.etcd)

    def image(self, component: str) -> str:
        names = call(self.binaries / "kubeadm", "config", "images", "list", "--kubernetes-version", self.version)
        return next(name for name in names.split() if f"/{component}:" in name)

    def write_images(self, directory: Path) -> list[Path]:
        """The control plane's images depend only on the version, so they stay in the cache."""
        cached = {name: self.binaries / f"{name}.tar" for name in CONTROL_PLANE}
        for name, archive in cached.items():
            if not archive.exists():
                write_image(archive, self.image(name), self.binaries / name, f"/usr/local/bin/{name}")

        call("gcc", "-Os", "-static", "-o", directory / "pause", ROOT / "tools/kube-node.d/pause.c")
        return [
            *cached.values(),
            write_image(directory / "pause.tar", self.image("pause"), directory / "pause", "/pause"),
            write_image(directory / "etcd.tar", self.image("etcd"), self.etcd_binaries / "etcd", "/usr/local/bin/etcd"),
        ]


@dataclass(frozen=True)
class Retcd:
    binaries: Path
    variant: str
    """The etcd version that the variant reports."""

    @property
    def version(self) -> str:
        return call(self.binaries / "etcd", "--version").partition("Built from: retcd ")[2].split()[0]

    @property
    def tag(self) -> str:
        return f"{self.variant}-retcd.{self.version}"

    @property
    def image(self) -> str:
        return f"{REPOSITORY}/etcd:{self.tag}"

    def write_release(self, directory: Path) -> None:
        """Writes the variant's binaries to `bin/`, and its image to the path that it has in a release."""
        (directory / "bin").mkdir(parents=True)
        for program in ("etcd", "etcdctl", "etcdutl"):
            copy = shutil.copy(self.binaries / program, directory / "bin")
            call(ROOT / "tools/stamp", copy, "--compat", self.variant.rpartition(".")[0])

        archive = directory / f"v{self.version}/images/etcd-{self.tag}.oci.tar"
        archive.parent.mkdir(parents=True)
        with tempfile.TemporaryDirectory() as store:
            # A store of its own leaves the user's images alone.
            settings = Path(store, "storage.conf")
            settings.write_text(f'[storage]\ndriver = "vfs"\ngraphroot = "{store}/graph"\nrunroot = "{store}/run"\n')
            environment = {"CONTAINERS_STORAGE_CONF": str(settings), "PROGRAMS": str(directory / "bin")}
            call(ROOT / "tools/image", self.image, **environment)
            call("buildah", "push", self.image, f"oci-archive:{archive}:{self.image}", **environment)


def fetch_tools() -> None:
    call(ROOT / "tools/needs", "haproxy:haproxy")
    call(ROOT / "tools/fetch-s3")
    if not CRICTL.exists():
        call(ROOT / "tools/go", "install", "sigs.k8s.io/cri-tools/cmd/crictl@v1.34.0", GOBIN=str(CRICTL.parent))
