"""The procedures that `--quick` leaves out. They follow the same rules as those of `steps`."""

import json
import re

from harness.checks import require

from .cluster import Cluster, block
from .machines import Machine, eventually
from .reader import require_failure
from .steps import (
    DATA_DIR,
    REPLACE,
    RESTORE,
    Procedure,
    accept_timeline,
    add_again,
    add_member,
    archive_url,
    remove_member,
    start_from_folder,
)


def replace_with_learner(cluster: Cluster, member: Machine) -> None:
    member.run(block(REPLACE, "disable"))
    cluster.run(block(REPLACE, "member replace", {"m3": f"{member.name} --learner"}))
    cluster.run(block(REPLACE, "add-member", {"m3": member.name}))
    start_from_folder(cluster, member)

    # Only a learner that lags is a reason to try again. A request that reaches a follower would time out.
    cluster.run(
        f"""
        until answer=$(etcdctl member promote {member.name} 2>&1); do
          echo "$answer" | grep 'in sync with leader' || {{ echo "$answer"; exit 1; }}
        done
        """
    )


def move_member(cluster: Cluster, member: Machine) -> None:
    add_member(cluster, 5)
    remove_member(cluster, member)


def go_back_one_release(cluster: Cluster, _: Machine) -> None:
    """The older release is this package with a lower version number."""
    going_back = "operate/upgrades.md", "Go back to an older retcd release"
    cluster.run(
        f"""
        dpkg-deb --raw-extract {cluster.package} older
        sed -i 's/^Version: .*/&~older/' older/DEBIAN/control
        dpkg-deb -Znone --build older retcd_OLD.deb
        rm -r older
        """
    )

    process = "systemctl show --property MainPID etcd"
    for member in cluster.members:
        before = member.run(process)
        member.receive(cluster.home / "retcd_OLD.deb")
        cluster.step(block(going_back, "safe-to-stop", {"m3": member.name}))
        cluster.step_on(member, block(going_back, "apt-get"))

        member.run("dpkg-query --show retcd | grep older; rm retcd_OLD.deb")
        require(member.run(process) != before, f"the older package has not restarted {member.name}")


def undo(cluster: Cluster, _: Machine) -> None:
    finding = "backup/undo.md", "Find and undo"
    revision = json.loads(cluster.run("etcdctl del --prefix /private/ -w json"))["header"]["revision"]
    cluster.write()

    found = cluster.run(block(finding, "--scratch-dir . --dry-run", {"/app/": "/private/"}))
    require(f"--revisions {revision}" in found, found)
    values = {"/app/": "/private/", "--revisions 4": f"--revisions {revision}"}
    cluster.run(block(finding, "--revisions 4 --yes", values))


def set_quota(cluster: Cluster, _: Machine) -> None:
    values = {"/registry/example.com/reports/": "/app/", "--max-keys 10": "--max-keys 1"}
    cluster.run(block(("operate/quotas.md", "Find and cap a prefix"), "--max-bytes", values))
    cluster.has_quota = True


def schedule_snapshots(cluster: Cluster, member: Machine) -> None:
    member.receive(cluster.home / "certs" / "admin")
    require_failure(member.run, "systemctl start etcd-backup")
    cluster.step_on(member, block(("backup/snapshots.md", "Schedule snapshots"), "timer"))
    member.run("etcdutl snapshot status $(ls /var/backups/etcd/*.db | tail -n 1)")
    member.run("systemctl disable --now etcd-backup.timer")


def inspect_copy(cluster: Cluster, member: Machine) -> None:
    copying = "backup/restore-a-copy.md", "From an archive"
    archive = archive_url(member).replace("/srv", str(cluster.site.scratch))
    cluster.run("etcdctl backup now")
    cluster.run(block(copying, "backup restore", {"file://$PWD/archive --to-revision 2": archive}))
    cluster.run("etcdutl auth reset-root --data-dir inspect.etcd --new-password temporary")

    value = cluster.run(
        f"""
        {block(copying, "--listen-client-urls")} &> inspect.log &
        trap "kill $!; wait" EXIT
        until {block(copying, "get greeting", {"greeting": "/app/color --user root:temporary"})}; do :; done
        """
    )
    require("/app/color\nblue\n" in value, value)
    cluster.run(block(copying, "rm -r"))


def reset_root(cluster: Cluster, member: Machine) -> None:
    """The root of this cluster has no password, so the printed advice must still lead to a login on every member."""
    resetting = "operate/authentication.md", "Reset a lost root password"
    member.run("systemctl stop etcd")
    advice = member.run(f"runuser -u etcd -- {block(resetting, 'reset-root', {'demo.etcd': DATA_DIR})}")
    member.run("systemctl start etcd")

    commands = "\n".join(re.findall(r"^  \S*etcdctl .*", advice, re.MULTILINE))
    for old, new in [
        ("THIS_MEMBER --user root", f"https://{member.address}:2379 --user root:temporary"),
        ("user add NAME", "user add NAME --new-user-password final"),
        ("NAME", "second-root"),
    ]:
        require(old in commands, advice)
        commands = commands.replace(old, new)
    cluster.run(re.sub(r"\S*etcdctl ", "etcdctl ", commands))

    for each in cluster.members:
        cluster.run(f"ETCDCTL_ENDPOINTS=https://{each.address}:2379 etcdctl --user second-root:final user list")


def salvage(cluster: Cluster, survivor: Machine) -> None:
    salvaging = "recover/damaged-data.md", "Salvage a member"
    lost = [member for member in cluster.members if member is not survivor]
    cluster.on_all(lambda member: member.run("systemctl disable --now etcd"))
    cluster.members = [survivor]
    cluster.update_endpoints()

    # The status is 2, because the other members might have had later writes.
    command = block(salvaging, "etcdutl salvage", {"salvaged.etcd": DATA_DIR})
    identity = f"--name {survivor.name} --initial-advertise-peer-urls https://{survivor.address}:2380"
    survivor.run(f"mv {DATA_DIR} damaged.etcd\n{command} {identity} || test $? = 2\n{block(RESTORE, 'enable')}")
    for member in lost:
        add_again(cluster, member)

    eventually(lambda: accept_timeline(cluster, survivor))


FURTHER_PROCEDURES: dict[str, Procedure] = {
    "replace-with-learner": replace_with_learner,
    "move-member": move_member,
    "go-back-one-release": go_back_one_release,
    "undo": undo,
    "set-quota": set_quota,
    "schedule-snapshots": schedule_snapshots,
    "inspect-copy": inspect_copy,
    "reset-root": reset_root,
    "salvage": salvage,
}
