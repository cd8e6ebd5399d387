"""The procedures. Each gets a healthy cluster and one of its members, and leaves a healthy cluster of three.

Commands come from the pages. Only what a page says in prose is written here, and so are the reader's mistakes.
"""

import re
from collections.abc import Callable

from kubeadm.checks import require

from .cluster import TLS, Cluster, block
from .machines import Machine, eventually

MEMBERSHIP = "operate/membership.md"
REPLACE = MEMBERSHIP, "Replace a failed member"
RESTORE = "backup/restore.md", "Restore a production cluster"
DATA_DIR = "/var/lib/etcd/default"


def restart(cluster: Cluster, member: Machine) -> None:
    cluster.run(block(("operate/upgrades.md", "Rolling upgrade"), "safe-to-stop", {"m3": member.name}))
    member.run("sudo systemctl restart etcd")


def rolling_restart(cluster: Cluster, _: Machine) -> None:
    upgrade = "operate/upgrades.md", "Rolling upgrade"
    cluster.run(block(upgrade, "snapshot save"))
    for member in cluster.members:
        restart(cluster, member)


def install_certificates(cluster: Cluster) -> None:
    for member in cluster.members:
        member.receive(cluster.home / "certs" / member.name)
        member.run(block((TLS, "Install new files on a member"), "cp", {"m1/": f"{member.name}/"}))


def renew(cluster: Cluster, _: Machine) -> None:
    cluster.run(block((TLS, "Renew a certificate"), "cert renew"))
    install_certificates(cluster)
    cluster.run(block((TLS, "Renew a certificate"), "doctor"))


def steal_certificate(cluster: Cluster) -> None:
    copy = cluster.home / cluster.unique("stolen")
    cluster.run(f"cp -a certs/app {copy}")
    cluster.revoked.append(copy)


def revoke(cluster: Cluster, member: Machine) -> None:
    steal_certificate(cluster)
    renew(cluster, member)
    steal_certificate(cluster)

    cluster.run(block((TLS, "Revoke a client"), "cert revoke"))
    install_certificates(cluster)
    cluster.run(block((TLS, "Revoke a client"), "add-client"))


def rotate_ca(cluster: Cluster, _: Machine) -> None:
    rotation = TLS, "Rotate the CA"
    steal_certificate(cluster)

    cluster.run(block(rotation, "cert create"))
    for word in "cat new/ca/ca.crt", "mv new/ca", "rm -r new":
        cluster.run(block(rotation, word))
        install_certificates(cluster)
    for member in cluster.members:
        restart(cluster, member)

    cluster.run(block(rotation, "ca.crl"))
    install_certificates(cluster)
    for member in cluster.members:
        verdict = cluster.run(f"openssl crl -noout -CAfile certs/ca/ca.crt -in {member.root}/etc/etcd/ca.crl")
        require("verify OK" in verdict, f"the list of {member.name} is not from the new CA: {verdict}")


def set_variables(member: Machine, lines: list[str]) -> None:
    """Replaces the `ETCD_*` variables of the service, which is the wrong place for a member with a file."""
    text = "\n".join(lines)
    member.run(f"sed -i /^ETCD_/d /etc/default/etcd; cat >> /etc/default/etcd << 'END'\n{text}\nEND")


def use_variables(cluster: Cluster, member: Machine) -> None:
    """The reader sets variables instead of keys. They have no effect, so the doctor must name them."""
    variables = {"ETCD_DATA_DIR": "/var/lib/etcd/restored", "ETCD_CLIENT_CRL_FILE": "/etc/etcd/other.crl"}
    set_variables(member, [f"{name}={value}" for name, value in variables.items()])
    restart(cluster, member)

    report = cluster.run("etcdctl doctor --fail-on never")
    for name in variables:
        require(name in report, f"{member.name} ignores {name}, and the doctor says:\n{report}")

    set_variables(member, [])
    restart(cluster, member)


def start_from_folder(cluster: Cluster, member: Machine) -> None:
    member.receive(cluster.home / "certs" / member.name)
    member.run(block(REPLACE, "sudo cp", {"m3/": f"{member.name}/"}))


def replace_member(cluster: Cluster, member: Machine) -> None:
    member.run(block(REPLACE, "disable"))
    printed = cluster.run(block(REPLACE, "member replace", {"m3": member.name}))

    # The reader first tries the printed variables. With a file that creates a cluster, that must leave nothing behind.
    if "initial-cluster-state" not in member.run("cat /etc/etcd/etcd.conf.yml"):
        set_variables(member, re.findall(r"^ETCD_.*", printed, re.MULTILINE))
        # Before it writes, a member waits one election timeout for its peers' answers.
        member.run("echo 'election-timeout: 30000' >> /etc/etcd/etcd.conf.yml")
        member.run(f"systemctl start etcd || true; systemctl stop etcd; ! ls -d {DATA_DIR}")
        set_variables(member, [])

    cluster.run(block(REPLACE, "add-member", {"m3": member.name}))
    start_from_folder(cluster, member)
    eventually(lambda: cluster.run(block(REPLACE, "endpoint health")))


def add_member(cluster: Cluster, member: Machine, start: Callable[[], None]) -> None:
    adding = MEMBERSHIP, "Add a member"
    name = {"m4": member.name}
    cluster.members = sorted([*cluster.members, member], key=lambda each: each.name)
    cluster.has_outdated_lists = True

    is_new = not (cluster.home / "certs" / member.name).exists()
    cluster.run(block(adding, "add-member", name))
    if is_new:
        cluster.run(f"grep ^backup-url certs/m1/etcd.conf.yml >> certs/{member.name}/etcd.conf.yml")

    cluster.run(block(adding, "--learner", name | {"10.0.0.4": member.address}))
    start()
    cluster.run(block(adding, "promote", name))
    cluster.update_endpoints()


def add_and_remove_member(cluster: Cluster, _: Machine) -> None:
    member = cluster.site.boot(4)
    add_member(cluster, member, lambda: cluster.install(member))
    cluster.check()

    cluster.members.remove(member)
    cluster.update_endpoints()
    eventually(lambda: cluster.run("etcdctl member remove m4"))
    member.run("sudo systemctl disable --now etcd")
    cluster.run("mv certs/m4 removed-m4")


def change_address(cluster: Cluster, member: Machine) -> None:
    moving = MEMBERSHIP, "Change a member's address"
    member.address = address = f"10.0.0.1{member.name[1:]}"
    cluster.has_outdated_lists = True

    cluster.run(block(moving, "add-member", {"m3": member.name}))
    cluster.run(block(moving, "member update", {"m3": member.name, "10.0.0.13": address}))
    member.move_to(address)
    member.receive(cluster.home / "certs" / member.name)
    member.run(block(moving, "restart", {"m3/": f"{member.name}/"}))
    cluster.update_endpoints()


def restore(cluster: Cluster, word: str, values: dict[str, str]) -> None:
    """Writes a key that the restore must discard, and follows steps 2 to 4."""
    eventually(lambda: cluster.run("etcdctl put /private/mistake value"))
    cluster.on_all(lambda member: member.run(block(RESTORE, "disable")))

    command = block(RESTORE, word, values | {"restored-2026-12-20": cluster.unique("restored")})
    if cluster.has_outdated_lists:
        command += f" --initial-cluster {cluster.member_list()}"
    for member in cluster.members:
        printed = member.run(command)
        require(f"restored cluster: {cluster.member_list()}\n" in printed, printed)


def restore_snapshot(cluster: Cluster, member: Machine) -> None:
    cluster.run(f"ETCDCTL_ENDPOINTS=https://{member.address}:2379 etcdctl snapshot save backup.db")
    cluster.on_all(lambda each: each.receive(cluster.home / "backup.db"))
    restore(cluster, "snapshot restore", {})

    edit = f"sed -i 's|^backup-url: .*|backup-url: file:///srv/backup/{cluster.unique('archive')}|'"
    cluster.run(f"{edit} certs/*/etcd.conf.yml")
    cluster.on_all(lambda each: each.run(f"{edit} /etc/etcd/etcd.conf.yml\n{block(RESTORE, 'enable')}"))


def archive_url(member: Machine) -> str:
    return member.run("sed -n 's/^backup-url: //p' /etc/etcd/etcd.conf.yml").strip()


def restore_archive(cluster: Cluster, member: Machine) -> None:
    mark = cluster.unique("mark")
    eventually(lambda: cluster.run(f"etcdctl backup mark {mark}"))

    point = {"--identity backup-key.txt --to-time 2026-12-20T09:42:07Z": f"--to-mark {mark}"}
    restore(cluster, "backup restore", {"s3://example-backups/prod": archive_url(member)} | point)
    cluster.on_all(lambda each: each.run(block(RESTORE, "enable")))


def lose_quorum(cluster: Cluster, survivor: Machine) -> None:
    recovery = "recover/disaster-recovery.md", "Quorum is lost"
    lost = [member for member in cluster.members if member is not survivor]
    cluster.on_all(lambda member: member.run(block(recovery, "disable")))
    cluster.members = [survivor]
    cluster.update_endpoints()

    for word in "etcdutl check", "cp -aL", "force-new-cluster: true", "restart":
        survivor.run(block(recovery, word))
    for member in lost:
        add_again(cluster, member)


def add_again(cluster: Cluster, member: Machine) -> None:
    member.run(block(REPLACE, "disable"))
    add_member(cluster, member, lambda: start_from_folder(cluster, member))


Procedure = Callable[[Cluster, Machine], None]

PROCEDURES: dict[str, Procedure] = {
    "rolling-restart": rolling_restart,
    "renew": renew,
    "revoke": revoke,
    "rotate-ca": rotate_ca,
    "use-variables": use_variables,
    "replace-member": replace_member,
    "add-and-remove-member": add_and_remove_member,
    "change-address": change_address,
    "restore-snapshot": restore_snapshot,
    "restore-archive": restore_archive,
    "lose-quorum": lose_quorum,
}
