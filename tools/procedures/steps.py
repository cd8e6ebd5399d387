"""The procedures. Each gets a healthy cluster and one of its members, and leaves a healthy cluster of three.

Commands come from the pages. Only what a page says in prose is written here, and so are the reader's mistakes.
`pause` names the procedures that may run between two steps, and `require_failure` tries a final check too early.
"""

import re
from collections.abc import Callable

from harness.checks import CheckError, require

from .cluster import TLS, Cluster, block
from .machines import Machine, eventually
from .reader import require_failure

MEMBERSHIP = "operate/membership.md"
REPLACE = MEMBERSHIP, "Replace a failed member"
RESTORE = "backup/restore.md", "Restore a production cluster"
DATA_DIR = "/var/lib/etcd/default"

KEEP_MEMBERS = "rolling-restart", "renew", "use-variables", "replace-member", "restore-snapshot", "restore-archive"
"""The procedures that need a healthy cluster, and keep its addresses and its clients."""


def restart(cluster: Cluster, member: Machine) -> None:
    cluster.run(block(("operate/upgrades.md", "Rolling upgrade"), "safe-to-stop", {"m3": member.name}))
    member.run("sudo systemctl restart etcd")


def rolling_restart(cluster: Cluster, _: Machine) -> None:
    cluster.step(block(("operate/upgrades.md", "Rolling upgrade"), "snapshot save"))
    for member in cluster.members:
        restart(cluster, member)
        cluster.reader.pause(*KEEP_MEMBERS, "revoke", "rotate-ca", "change-address")


def install(cluster: Cluster, command: str) -> None:
    """Copies each member's folder to its machine, and runs a page's command for `m1` there."""
    for member in cluster.members:
        member.receive(cluster.home / "certs" / member.name)
        member.run(command.replace("m1/", f"{member.name}/"))


def install_certificates(cluster: Cluster) -> None:
    install(cluster, block((TLS, "Install new files on a member"), "cp"))


def renew(cluster: Cluster, _: Machine) -> None:
    renewal = TLS, "Renew a certificate"
    expected = f"for name in {cluster.names()}; do openssl x509 -noout -enddate -in certs/$name/member.crt; done"
    check = f"diff <({block(renewal, 's_client')}) <({expected})"
    cluster.run(f"etcdutl cert renew certs {cluster.names()} --days 10")
    install_certificates(cluster)

    cluster.step(block(renewal, "cert renew"))
    require_failure(cluster.run, check)
    cluster.reader.pause(*KEEP_MEMBERS, "revoke", "rotate-ca")
    install_certificates(cluster)
    cluster.run(block(renewal, "doctor"))
    cluster.run(check)


def no_member_answers(section: tuple[str, str]) -> str:
    """Turns the page's criterion for its `curl` loop into an exit status."""
    return f'answers=$({block(section, "curl")} || true)\n! grep etcdserver <<< "$answers"'


def revoke(cluster: Cluster, _: Machine) -> None:
    """The reader's folder is from a backup, and lacks the latest renewal."""
    revocation = TLS, "Revoke a client"
    cluster.run("cp certs/app/client.crt backup.crt")
    cluster.step("etcdutl cert renew certs app")
    cluster.run("mv backup.crt certs/app/client.crt")

    try:
        cluster.step(block(revocation, "cert revoke"))
    except CheckError as error:
        if "rotate-ca" in cluster.reader.open and "rotation" in str(error):
            return
        raise

    require_failure(cluster.run, no_member_answers(revocation))
    revoked = list(cluster.issued.values())
    cluster.reader.pause(*KEEP_MEMBERS, "change-address")
    install(cluster, block(revocation, "sudo cp"))
    cluster.run(no_member_answers(revocation))

    cluster.revoked = revoked
    cluster.on_all(cluster.check_revoked)
    cluster.step(block(revocation, "add-client"))


def rotate_ca(cluster: Cluster, _: Machine) -> None:
    rotation = TLS, "Rotate the CA"
    suitable = *KEEP_MEMBERS, "revoke", "change-address", "lose-quorum"

    def change_files(word: str) -> None:
        cluster.step(block(rotation, word, {"m1 m2 m3": cluster.names()}))
        install_certificates(cluster)

    cluster.step(block(rotation, "cert create"))
    cluster.reader.pause(*suitable)
    change_files("cat new/ca/ca.crt")
    cluster.reader.pause(*suitable)

    outdated = list(cluster.issued.values())
    change_files("new/$name/member.*")
    cluster.reader.pause(*suitable, "add-and-remove-member")
    change_files("cp certs/ca/peer-ca.crt")
    require_failure(cluster.run, no_member_answers(rotation))
    cluster.reader.pause(*suitable, "add-and-remove-member")

    for member in cluster.members:
        restart(cluster, member)
    cluster.run(no_member_answers(rotation))
    cluster.revoked = outdated

    change_files("ca.crl")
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
    cluster.step_on(member, block(REPLACE, "sudo cp", {"m3/": f"{member.name}/"}))


def replace_member(cluster: Cluster, member: Machine) -> None:
    cluster.step_on(member, block(REPLACE, "disable"))
    printed = cluster.step(block(REPLACE, "member replace", {"m3": member.name}))

    # The reader first tries the printed variables. With a file that creates a cluster, that must leave nothing behind,
    # unless no peer is still at an address that the file names: the member then gets no answer.
    settings = member.run("cat /etc/etcd/etcd.conf.yml")
    names_a_peer = any(f"//{peer.address}:2380" in settings for peer in cluster.members if peer is not member)
    if "initial-cluster-state" not in settings and names_a_peer:
        set_variables(member, re.findall(r"^ETCD_.*", printed, re.MULTILINE))
        # Before it writes, a member waits one election timeout for its peers' answers.
        member.run("echo 'election-timeout: 30000' >> /etc/etcd/etcd.conf.yml")
        member.run(f"systemctl start etcd || true; systemctl stop etcd; ! ls -d {DATA_DIR}")
        set_variables(member, [])

    cluster.step(block(REPLACE, "add-member", {"m3": member.name}))
    cluster.reader.pause("revoke")

    check = block(REPLACE, "etcdctl doctor")
    eventually(lambda: cluster.run("etcdctl put /app/color blue"))
    require_failure(cluster.run, check)
    start_from_folder(cluster, member)
    eventually(lambda: cluster.run(check))


def enlist(cluster: Cluster, member: Machine) -> None:
    cluster.members = sorted([*cluster.members, member], key=lambda each: each.name)


def add_member(cluster: Cluster, number: int) -> Machine:
    adding = MEMBERSHIP, "Add a member"
    member = cluster.site.boot(number)
    name = {"m4": member.name}
    enlist(cluster, member)

    cluster.step(block(adding, "add-member", name))
    cluster.run(f"grep ^backup-url certs/{member.name}/etcd.conf.yml")
    cluster.step(block(adding, "--learner", name | {"10.0.0.4": member.address}))
    cluster.install(member)
    cluster.step(block(adding, "promote", name))
    cluster.update_endpoints()
    return member


def remove_member(cluster: Cluster, member: Machine) -> None:
    removal = MEMBERSHIP, "Remove a member"
    cluster.members = [each for each in cluster.members if each is not member]
    cluster.update_endpoints()

    eventually(lambda: cluster.step(block(removal, "member remove", {"m3": member.name})))
    cluster.step_on(member, block(removal, "disable"))


def add_and_remove_member(cluster: Cluster, _: Machine) -> None:
    member = add_member(cluster, 4)
    cluster.check()
    cluster.reader.pause(*KEEP_MEMBERS, "revoke", "rotate-ca")
    remove_member(cluster, member)


def change_address(cluster: Cluster, member: Machine) -> None:
    moving = MEMBERSHIP, "Change a member's address"
    address = f"10.0.0.1{member.name[1:]}"
    members = cluster.member_list().replace(f"//{member.address}:", f"//{address}:")

    rewrite = block(moving, "add-member", {"m3": member.name, '"$members"': members})
    cluster.step(rewrite)
    if "rotate-ca" in cluster.reader.open:
        cluster.step(rewrite.replace(" certs ", " new "))
    cluster.reader.pause("rolling-restart", "renew", "revoke")

    cluster.step(block(moving, "safe-to-stop", {"m3": member.name}))
    cluster.step(block(moving, "member update", {"m3": member.name, "10.0.0.13": address}))
    member.move_to(address)
    cluster.update_endpoints()
    check = block(moving, "endpoint health")
    require_failure(cluster.run, check)

    member.receive(cluster.home / "certs" / member.name)
    cluster.step_on(member, block(moving, "restart", {"m3/": f"{member.name}/"}))
    eventually(lambda: cluster.run(check))


def restore(cluster: Cluster, word: str, values: dict[str, str]) -> None:
    """Writes a key that the restore must discard, and follows steps 2 to 4."""
    eventually(lambda: cluster.run("etcdctl put /private/mistake value"))
    cluster.on_all(lambda member: cluster.step_on(member, block(RESTORE, "disable")))
    require_failure(cluster.members[0].run, block(RESTORE, "enable"))

    own = {"restored-2026-12-20": cluster.unique("restored"), '"$members"': cluster.member_list()}
    command = block(RESTORE, word, values | own)
    for member in cluster.members:
        printed = restore_member(cluster, member, command)
        require(f"restored cluster: {cluster.member_list()}\n" in printed, printed)


def restore_member(cluster: Cluster, member: Machine, command: str) -> str:
    """The reader first leaves out the member list. An outdated list in the member's file must then be refused."""
    try:
        return member.run(command.replace(f"--initial-cluster {cluster.member_list()}", ""))
    except CheckError as error:
        require(f"The backup has: {cluster.member_list()}\n" in str(error), str(error))
    return cluster.step_on(member, command)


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
    cluster.on_all(lambda each: cluster.step_on(each, block(RESTORE, "enable")))


def accept_timeline(cluster: Cluster, member: Machine) -> None:
    status = cluster.run("! etcdctl backup status --cluster -w json")
    numbers = re.findall(r"timeline (\d+) is not accepted", status)
    require(bool(numbers), status)

    values = {"file://$PWD/archive": archive_url(member), "--timeline 2": f"--timeline {numbers[0]}"}
    accept = block(("backup/timelines.md", "Accept the new timeline"), "accept", values)
    member.run(f"runuser -u etcd -- {accept}")


def resume_backup(cluster: Cluster, survivor: Machine) -> None:
    """The survivor may lack the last entries of the archive."""
    try:
        cluster.run("etcdctl backup status")
    except CheckError:
        accept_timeline(cluster, survivor)


def lose_quorum(cluster: Cluster, survivor: Machine) -> None:
    recovery = "recover/disaster-recovery.md", "Quorum is lost"
    lost = [member for member in cluster.members if member is not survivor]
    cluster.on_all(lambda member: cluster.step_on(member, block(recovery, "disable")))
    cluster.members = [survivor]
    cluster.update_endpoints()

    for word in "etcdutl check", "cp -aL", "force-new-cluster: true", "restart":
        cluster.step_on(survivor, block(recovery, word))
    eventually(lambda: resume_backup(cluster, survivor))

    for member in lost:
        cluster.reader.pause("revoke")
        add_again(cluster, member)


def add_again(cluster: Cluster, member: Machine) -> None:
    adding = "recover/disaster-recovery.md", "Add the other members"
    name = {"m2": member.name}
    enlist(cluster, member)

    cluster.step(block(adding, "add-member", name | {"10.0.0.2": member.address}))
    cluster.step_on(member, block(adding, "systemctl stop"))
    member.receive(cluster.home / "certs" / member.name)
    cluster.step_on(member, block(adding, "cp m2/", name))
    cluster.step(block(adding, "promote", name))
    cluster.update_endpoints()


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
