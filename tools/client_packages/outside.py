"""A program outside the repository, with Cargo's default settings, that uses one of the two clients."""

import hashlib
import os
import shutil
import subprocess
import sys
import tarfile
import tomllib
from dataclasses import dataclass
from pathlib import Path

from .packages import ROOT

PROGRAMS = Path(__file__).parent / "programs"
ETCD_CLIENT = ROOT / "dev" / "interop" / "clients" / "rust"

MANIFEST = """[package]
name = "load"
edition = "2024"

[workspace]

[dependencies]
tokio = {{ version = "1", features = ["macros", "rt"] }}
{dependency}
"""


@dataclass
class Project:
    name: str
    directory: Path

    @property
    def binary(self) -> Path:
        return self.directory / "target" / "release" / "load"

    def crates(self) -> set[str]:
        """Returns the crates that a build compiles, apart from the program. A local one ends with its path."""
        command = ["cargo", "tree", "--quiet", "--edges=normal,build", "--prefix=none"]
        lines = subprocess.check_output(command, cwd=self.directory, env=clean_environment(), text=True).splitlines()
        return {line.removesuffix(" (*)") for line in lines[1:]}

    def build(self) -> float | None:
        """Returns the CPU seconds of the first build in this directory, or `None` if that one has failed."""
        record = self.directory / "first-build-seconds"
        is_first = not (self.directory / "target").exists()

        seconds = cpu_seconds(["cargo", "build", "--quiet", "--release"], self.directory)
        if is_first:
            record.write_text(str(seconds))
        return float(record.read_text()) if record.exists() else None


def with_packages(directory: Path, archives: list[Path]) -> Project:
    """Creates the program with retcd's client, and checks that the packages replace the repository completely."""
    unpacked = dict(unpack(archive, directory / "packages") for archive in archives)
    version = read_manifest(unpacked["retcd-client"])["package"]["version"]
    patches = "".join(f'{name} = {{ path = "{path}" }}\n' for name, path in unpacked.items())
    dependency = f'retcd-client = "{version}"\n\n[patch.crates-io]\n{patches}'
    project = create(directory, "retcd-client", dependency)

    local = {crate for crate in project.crates() if " (/" in crate}
    expected = {f"{name} v{version} ({path})" for name, path in unpacked.items()}
    if local != expected:
        sys.exit(f"the packages and the program's local dependencies differ in {sorted(local ^ expected)}")
    return project


def with_etcd_client(directory: Path) -> Project:
    version = read_manifest(ETCD_CLIENT)["dependencies"]["etcd-client"]
    return create(directory, "etcd-client", f'etcd-client = "{version}"')


def unpack(archive: Path, directory: Path) -> tuple[str, Path]:
    """Returns the name and the directory of a package, which must have what crates.io shows of it."""
    # The files of a package have a fixed time, so Cargo would not notice new contents under the same path.
    parent = directory / hashlib.sha256(archive.read_bytes()).hexdigest()[:16]
    with tarfile.open(archive) as contents:
        contents.extractall(parent)
    path = parent / archive.stem

    package = read_manifest(path)["package"]
    missing = [field for field in ("description", "license") if not package.get(field)]
    missing += [file for file in ("LICENSE", "README.md", "src/lib.rs") if not (path / file).exists()]
    if missing:
        sys.exit(f"{archive.name} lacks {', '.join(missing)}")
    return package["name"], path


def create(directory: Path, name: str, dependency: str) -> Project:
    project = Project(name, directory / name)
    source = project.directory / "src"
    source.mkdir(parents=True, exist_ok=True)

    shutil.copy2(PROGRAMS / "main.rs", source)
    shutil.copy2(PROGRAMS / f"{name.replace('-', '_')}.rs", source / "store.rs")
    shutil.copy2(ROOT / "rust-toolchain.toml", project.directory)
    # The crates that both programs use get the versions that the repository tests.
    shutil.copy2(ROOT / "Cargo.lock", project.directory)
    (project.directory / "Cargo.toml").write_text(MANIFEST.format(dependency=dependency))
    return project


def read_manifest(directory: Path) -> dict[str, dict[str, str]]:
    return tomllib.loads((directory / "Cargo.toml").read_text())


def clean_environment() -> dict[str, str]:
    """Removes the settings with which this repository is built."""
    prefixes = ("RUSTC_", "RUSTFLAGS", "CARGO_TARGET_", "CARGO_INCREMENTAL", "CARGO_PROFILE_", "CARGO_RESOLVER_")
    return {name: value for name, value in os.environ.items() if not name.startswith(prefixes)}


def cpu_seconds(command: list[str], directory: Path) -> float:
    """Runs a command, and returns the user and system time of it and its children."""
    process = subprocess.Popen(command, cwd=directory, env=clean_environment())
    _, status, usage = os.wait4(process.pid, 0)
    process.returncode = os.waitstatus_to_exitcode(status)
    if process.returncode != 0:
        raise subprocess.CalledProcessError(process.returncode, command)
    return usage.ru_utime + usage.ru_stime
