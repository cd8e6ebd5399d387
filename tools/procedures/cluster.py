"""Creates the cluster as the manual says, and checks its data and its access rules against a model."""

import re
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness.checks import replace, require
from kubeadm.page import Page

from .machines import PATH, Machine, Site, eventually, run
from .reader import Reader

DOCS = Path(__file__).resolve().parents[2] / "docs"
CREATE = "operate/clusters.md", "Three members on separate machines"
TLS = "operate/tls.md"

Section = tuple[str, str]


def block(section: Section, word: str, values: dict[str, str] | None = None) -> str:
    """Returns the commands of a page. Its example of a member list becomes the variable `members`."""
    page, heading = section
    text = re.sub(r"m1=https://\S+", '"$members"', Page(DOCS / page).block(heading, word))
    return replace(text, values or {})


class Cluster:
    def __init__(self, site: Site, package: Path, reader: Reader) -> None:
        self.site = site
        self.package = package
        self.reader = reader
        self.home = site.scratch / "home"
        """The administrator's directory, which holds `certs`."""
        self.members: list[Machine] = []
        self.data: dict[str, str] = {}
        self.revoked: list[Path] = []
        """Folders with certificates that every member must refuse."""
        self.issued: dict[bytes, Path] = {}
        """A copy of each certificate that the user `app` has ever had."""
        self.ca_keys: set[bytes] = set()
        self.has_quota = False
        """Whether a rule refuses new keys under /app/."""
        self.counter = 0

    def create(self) -> None:
        run(f"mkdir {self.home}; dpkg-deb --extract {self.package} {self.home}/package")
        self.members = [self.site.boot(number) for number in (1, 2, 3)]
        self.run(block(CREATE, "cert create"))
        setting = block(("backup/storage.md", "A directory"), "backup-url", {"/mnt/backup/prod": "/srv/backup/0"})
        for member in self.members:
            self.run(f"echo '{setting}' >> certs/{member.name}/etcd.conf.yml")

        self.on_all(self.install)
        eventually(lambda: self.run(block(CREATE, "endpoint health")))
        self.run(block((TLS, "Enable authentication"), "auth enable"))
        self.step(block((TLS, "Enable authentication"), "add-client"))
        self.data["/app/color"] = "blue"

    def install(self, member: Machine) -> None:
        member.receive(self.package)
        member.receive(self.home / "certs" / member.name)
        member.run(block(CREATE, "apt install", {"m1/": f"{member.name}/"}))

    def run(self, script: str) -> str:
        """Runs a script on the administrator's machine."""
        return run(
            f"[ ! -e certs ] || . certs/admin/etcdctl.env\n{script}",
            cwd=self.home,
            PATH=f"{self.home}/package/usr/bin:{PATH}",
            members=self.member_list(),
            ETCDCTL_DIAL_TIMEOUT="20s",
            ETCDCTL_COMMAND_TIMEOUT="20s",
        )

    def step(self, script: str) -> str:
        """Follows a step of the manual on the administrator's machine. No step may destroy the key of a CA."""
        output = self.reader.step(self.run, script)

        keys = {path.read_bytes() for path in self.home.glob("**/*ca.key")}
        require(keys >= self.ca_keys, f"this step has destroyed the key of a CA:\n{script}")
        self.ca_keys = keys

        certificate = (self.home / "certs/app/client.crt").read_bytes()
        if certificate not in self.issued:
            self.issued[certificate] = self.home / self.unique("issued")
            self.run(f"cp -a certs/app {self.issued[certificate]}")
        return output

    def step_on(self, member: Machine, script: str) -> str:
        return self.reader.step(member.run, script)

    def on_all(self, action: Callable[[Machine], object]) -> None:
        """Acts on all machines at once, because a start waits for a quorum."""
        with ThreadPoolExecutor() as pool:
            list(pool.map(action, self.members))

    def member_list(self) -> str:
        return ",".join(f"{member.name}=https://{member.address}:2380" for member in self.members)

    def names(self) -> str:
        return " ".join(member.name for member in self.members)

    def update_endpoints(self) -> None:
        urls = ",".join(f"https://{member.address}:2379" for member in self.members)
        self.run(f"sed -i 's|ENDPOINTS=.*|ENDPOINTS={urls}|' certs/admin/etcdctl.env")

    def unique(self, stem: str) -> str:
        self.counter += 1
        return f"{stem}-{self.counter}"

    def write(self) -> None:
        key = self.unique("/private/key")
        eventually(lambda: self.run(f"etcdctl put {key} value"))
        self.data[key] = "value"

    def check(self) -> None:
        eventually(lambda: self.run("etcdctl endpoint health --cluster"))
        listed = re.findall(r"started, (\w+), (\S+), \S+, false", self.run("etcdctl member list"))
        require(",".join(sorted(map("=".join, listed))) == self.member_list(), f"the voters are {listed}")

        self.write()
        self.on_all(self.check_member)

        eventually(lambda: self.run("etcdctl backup status --cluster"))
        report = self.run("etcdctl doctor --for 1s --fail-on never")
        require(not re.search("setting-ignored|tls-unusable|certificate-", report), report)

    def check_member(self, member: Machine) -> None:
        url = f"https://{member.address}:2379"
        lines = self.run(f"ETCDCTL_ENDPOINTS={url} etcdctl get --prefix /").splitlines()
        require(dict(zip(lines[::2], lines[1::2], strict=True)) == self.data, f"{member.name} has {lines}")

        as_app = f"ETCDCTL_ENDPOINTS={url} ETCDCTL_CERT=certs/app/client.crt ETCDCTL_KEY=certs/app/client.key etcdctl"
        self.run(f"{as_app} put /app/color blue")
        refusal = self.run(f"! {as_app} get --prefix /private/")
        require("permission denied" in refusal, f"{member.name} answers the user app with: {refusal}")
        if self.has_quota:
            refusal = self.run(f"! {as_app} put /app/size large")
            require("prefix quota exceeded" in refusal, f"{member.name} answers a new key with: {refusal}")

        curl = f"curl --silent --show-error --cacert certs/admin/ca.crt {url}/version"
        self.run(f"{curl} --cert certs/app/client.crt --key certs/app/client.key")
        self.run(f"! {curl}")
        self.check_revoked(member)

    def check_revoked(self, member: Machine) -> None:
        curl = f"curl --silent --show-error --cacert certs/admin/ca.crt https://{member.address}:2379/version"
        for folder in self.revoked:
            self.run(f"test -s {folder}/client.crt; ! {curl} --cert {folder}/client.crt --key {folder}/client.key")
