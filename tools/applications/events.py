"""What the applications live through. Every product gets the same steps."""

import subprocess
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from signal import SIGKILL, SIGTERM

from harness.checks import TIMEOUT

from .applications import with_aetcd
from .cluster import CLIENT_PORT, Cluster, Member
from .routes import Route, Routes

# The time between two steps of an operator.
PAUSE_SECONDS = 3
CUT_GRACE_SECONDS = 5
CUT_SECONDS = 25
# gRPC clients try to reconnect after about 16 and 26 seconds. An outage that ends near either gives erratic results.
CRASH_SECONDS = 18
QUOTA_MIB = 64
STALL_SECONDS = 20


@dataclass(frozen=True)
class Site:
    """What an event can act on."""

    cluster: Cluster
    routes: Routes
    cache: Path


@dataclass(frozen=True)
class Event:
    name: str
    # It returns as soon as the disturbance is over, without waiting for the cluster to recover.
    happen: Callable[[Site], None]
    # Calls and watch events count only after this many seconds.
    grace_seconds: float = 0


def restart_in_turn(site: Site) -> None:
    for member in site.cluster.members:
        member.stop(SIGTERM)
        member.start()
        member.wait_until_serving()
        time.sleep(PAUSE_SECONDS)


def restart_all(site: Site) -> None:
    cluster = site.cluster
    while running := [member for member in cluster.members if member.process]:
        next_to_stop = cluster.leader() if cluster.quorum() else running[0]
        next_to_stop.stop(SIGTERM)
        time.sleep(PAUSE_SECONDS)

    for member in cluster.members:
        member.start()


def restart_proxy(site: Site) -> None:
    proxy = site.routes.servers[Route.PROXY]
    proxy.stop(SIGKILL)
    proxy.start()


def cut(site: Site, victims: list[Member], seconds: float = CUT_SECONDS, is_host_cut: bool = False) -> None:
    site.cluster.cut_off(victims, is_host_cut)
    time.sleep(seconds)
    site.cluster.cut_off([])


def cut_host(site: Site) -> None:
    cut(site, [site.cluster.follower()], is_host_cut=True)


def cut_for_two_minutes(site: Site) -> None:
    cut(site, [site.cluster.follower()], seconds=120)


def partition(seconds: int) -> Event:
    return Event(f"all members cut off for {seconds} s", lambda site: cut(site, site.cluster.members, seconds))


def crash_two(site: Site) -> None:
    victims = [site.cluster.leader(), site.cluster.follower()]
    for member in victims:
        member.stop(SIGKILL)
    time.sleep(CRASH_SECONDS)

    for member in victims:
        member.start()


def kill_leader(site: Site) -> None:
    victim = site.cluster.leader()
    victim.stop(SIGKILL)
    time.sleep(PAUSE_SECONDS)
    victim.start()
    victim.wait_until_serving()


def stall_leader(site: Site) -> None:
    """strace holds up every fsync of the leader until strace itself is stopped."""
    process = site.cluster.leader().process
    assert process
    calls = "fsync,fdatasync"
    tracing = ["strace", "--follow-forks", f"--attach={process.pid}", f"--trace={calls}", "--signal=none"]
    delay = f"--inject={calls}:delay_enter={TIMEOUT}s"

    with subprocess.Popen([*tracing, delay], stderr=subprocess.PIPE, text=True) as tracer:
        time.sleep(STALL_SECONDS)
        tracer.terminate()
        _, output = tracer.communicate(timeout=TIMEOUT)
    if "sync(" not in output:
        raise RuntimeError(f"no fsync was stalled: {output}")


def defragment_in_turn(site: Site) -> None:
    import_in_bulk(site)
    for member in site.cluster.members:
        member.call("maintenance/defragment")
        time.sleep(PAUSE_SECONDS)


def import_in_bulk(site: Site) -> None:
    run_tenant(site, writers=4, writes=40, value_kib=256, period=0.2)


def write_at_once(site: Site) -> None:
    run_tenant(site, writers=128, writes=1, value_kib=1024, period=0)


def exceed_quota(site: Site) -> None:
    """Afterwards, an operator follows etcd's procedure for the NOSPACE alarm."""
    run_tenant(site, writers=4, writes=QUOTA_MIB * 5 // 4, value_kib=256, period=0.1)
    time.sleep(PAUSE_SECONDS)

    leader = site.cluster.leader()
    revision = leader.revision()
    try:
        leader.call("kv/compaction", revision=revision, physical=True)
    except OSError as error:
        if "has been compacted" not in str(error):
            raise

    for member in site.cluster.members:
        member.call("maintenance/defragment")
    for alarm in leader.call("maintenance/alarm", action="GET").get("alarms", []):
        leader.call("maintenance/alarm", action="DEACTIVATE", **alarm)


def run_tenant(site: Site, *, writers: int, writes: int, value_kib: int, period: float) -> None:
    """Each writer puts `writes` values, and waits `period` seconds after each."""
    assert not site.cluster.is_secure
    settings = {
        "members": [(member.address, CLIENT_PORT) for member in site.cluster.members],
        "writers": writers,
        "writes": writes,
        "value_bytes": value_kib << 10,
        "period": period,
    }
    subprocess.run(with_aetcd("tenant.py", settings, site.cache), check=True, timeout=TIMEOUT)


ROLLING_RESTART = Event("rolling restart", restart_in_turn)
FULL_RESTART = Event("all members stopped in turn, and started", restart_all)
PROXY_RESTART = Event("grpc-proxy restarted", restart_proxy)
FOLLOWER_CUT = Event("follower cut off", lambda site: cut(site, [site.cluster.follower()]), CUT_GRACE_SECONDS)
LEADER_CUT = Event("leader cut off", lambda site: cut(site, [site.cluster.leader()]), CUT_GRACE_SECONDS)
HOST_CUT = Event("follower's host cut off", cut_host, CUT_GRACE_SECONDS)
LONG_CUT = Event("follower cut off for two minutes", cut_for_two_minutes, grace_seconds=60)
DOUBLE_CRASH = Event(f"two members down for {CRASH_SECONDS} s", crash_two)
LEADER_KILL = Event("leader killed and restarted", kill_leader)
LEADER_STALL = Event(f"leader's disk stalled for {STALL_SECONDS} s", stall_leader)
DEFRAGMENTATION = Event("bulk import and defragmentation", defragment_in_turn)
BULK_IMPORT = Event("bulk import", import_in_bulk)
FULL_QUOTA = Event("quota exceeded", exceed_quota)
LARGE_WRITES = Event("burst of large writes", write_at_once)
