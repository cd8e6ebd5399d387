"""Copies the client and its dependencies into a workspace of their own, with `retcd-` names, and packages them.

The sources keep using the short names, because each manifest renames its dependencies back.
"""

import json
import re
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
PREFIX = "retcd-"
CLIENT = "client"
GUIDE = "docs/rust/client.md"

# A package or a dependency, as `cargo metadata` prints it.
Metadata = dict[str, Any]

INTERNAL_README = """# {name}

{description}.

This crate is an internal part of `retcd-client`, the Rust client for etcd and retcd. Depend on that crate instead.
"""


def build(output: Path) -> list[Path]:
    """Returns the `.crate` files. `cargo publish --workspace` can publish them from `output/source`."""
    shutil.rmtree(output, ignore_errors=True)
    source = output / "source"
    crates = client_and_dependencies()
    check_minimum_versions(crates)
    for crate in crates:
        stage(crate, source / (PREFIX + crate["name"]))

    members = [PREFIX + crate["name"] for crate in crates]
    (source / "Cargo.toml").write_text(f'[workspace]\nresolver = "3"\nmembers = {json.dumps(members)}\n')
    shutil.copy(ROOT / "Cargo.lock", source)

    # Verifying would compile each package separately. The outside program compiles them once.
    command = ["cargo", "package", "--quiet", "--workspace", "--no-verify", "--target-dir", str(output)]
    subprocess.run(command, cwd=source, check=True)
    return sorted((output / "package").glob("*.crate"))


def client_and_dependencies() -> list[Metadata]:
    printed = subprocess.check_output(["cargo", "metadata", "--no-deps", "--format-version=1"], cwd=ROOT)
    workspace = {crate["name"]: crate for crate in json.loads(printed)["packages"]}

    needed: set[str] = set()
    pending = [CLIENT]
    while pending:
        name = pending.pop()
        needed.add(name)
        pending += [dependency["name"] for dependency in dependencies(workspace[name]) if "path" in dependency]
    return [workspace[name] for name in sorted(needed)]


def dependencies(crate: Metadata) -> list[Metadata]:
    """Leaves out the dependencies of the tests, which run only in the repository."""
    return [dependency for dependency in crate["dependencies"] if dependency["kind"] != "dev"]


def check_minimum_versions(crates: list[Metadata]) -> None:
    """Exits unless the oldest version that each requirement allows is the locked one, which the tests have compiled."""
    lock = tomllib.loads((ROOT / "Cargo.lock").read_text())
    locked = {(package["name"], f"^{package['version']}") for package in lock["package"]}
    required = {
        (dependency["name"], dependency["req"])
        for crate in crates
        for dependency in dependencies(crate)
        if "path" not in dependency
    }

    if untested := sorted(required - locked):
        names = ", ".join(f"{name} {requirement}" for name, requirement in untested)
        sys.exit(f"the client allows untested versions; require those of Cargo.lock instead of {names}")


def stage(crate: Metadata, directory: Path) -> None:
    original = Path(crate["manifest_path"]).parent
    for part in ("src", "examples"):
        if (original / part).exists():
            shutil.copytree(original / part, directory / part)
    shutil.copy(ROOT / "LICENSE", directory)
    (directory / "Cargo.toml").write_text(manifest(crate))

    for file in directory.rglob("*.rs"):
        is_example = file.is_relative_to(directory / "examples")
        lines = file.read_text().splitlines(keepends=True)
        for number, line in enumerate(lines):
            if is_example or line.lstrip().startswith(("///", "//!")):
                lines[number] = with_published_name(line, crate["name"])
        file.write_text("".join(lines))

    if crate["name"] == CLIENT:
        readme = with_published_name((original / "README.md").read_text(), CLIENT)
        (directory / GUIDE).parent.mkdir(parents=True)
        (directory / GUIDE).write_text(with_published_name((ROOT / GUIDE).read_text(), CLIENT))
    else:
        readme = INTERNAL_README.format(name=PREFIX + crate["name"], description=crate["description"])
    (directory / "README.md").write_text(readme)


def with_published_name(text: str, name: str) -> str:
    """Renames the crate in text that uses it from outside."""
    text = text.replace(f" -p {name} ", f" -p {PREFIX}{name} ")
    return re.sub(rf"(?<![\w:]){name}::", f"{PREFIX.replace('-', '_')}{name}::", text)


def manifest(crate: Metadata) -> str:
    package = {
        "name": PREFIX + crate["name"],
        "version": crate["version"],
        "description": crate["description"],
        "edition": crate["edition"],
        "rust-version": crate["rust_version"],
        "license": crate["license"],
        "keywords": crate["keywords"],
        "categories": crate["categories"],
        "readme": "README.md",
        "include": ["/src", "/examples", "/docs", "/LICENSE"],
    }
    tables = {"package": package, "features": crate["features"]}

    for dependency in dependencies(crate):
        entry = {
            "version": dependency["req"],
            "default-features": dependency["uses_default_features"],
            "features": dependency["features"],
            "optional": dependency["optional"],
            "package": dependency["name"],
        }
        if "path" in dependency:
            published = PREFIX + dependency["name"]
            entry |= {"package": published, "path": f"../{published}", "version": f"={crate['version']}"}

        section = "build-dependencies" if dependency["kind"] == "build" else "dependencies"
        if dependency["target"]:
            section = f"target.'{dependency['target']}'.{section}"
        tables[f"{section}.{dependency['rename'] or dependency['name']}"] = entry

    # Strings, Booleans and their lists look the same in JSON and TOML.
    lines = []
    for name, table in tables.items():
        lines += [f"[{name}]", *(f"{key} = {json.dumps(value)}" for key, value in table.items()), ""]
    return "\n".join(lines)
