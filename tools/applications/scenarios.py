"""The covering set, and the differences that are known and accepted."""

from dataclasses import dataclass, replace

from . import events
from .applications import Application, Program
from .events import Event
from .observations import LOSSES, Measure
from .routes import Route


@dataclass(frozen=True)
class Scenario:
    name: str
    applications: list[Application]
    # They happen in this order to one cluster. The applications recover between them.
    events: list[Event]
    is_secure: bool = False
    has_compactions: bool = False
    # The members' environment variables. etcd ignores those that only retcd has.
    variables: tuple[str, ...] = ()
    judged: tuple[Measure, ...] = tuple(Measure)
    # To save time, the other products run only if the applications have noticed something on this build.
    compares_on_demand: bool = False


# On etcd, a session with this TTL survives the cut of its member, and one with the default TTL does not.
LONG_TTL = 60

GO_SERVICES = [
    Application(Program.GO_SERVICE, Route.DIRECT, clients=12),
    Application(Program.GO_SERVICE, Route.HAPROXY, clients=12),
    Application(Program.GO_SERVICE, Route.SINGLE, clients=3, session_ttl=LONG_TTL),
]
GO_LOCKERS = Application(Program.GO_LOCKER, Route.DIRECT, clients=4, period=0.2, session_ttl=LONG_TTL)
GO_READERS = Application(Program.GO_READER, Route.SINGLE, clients=3)
JSON_WATCHERS = Application(Program.JSON_WATCHER, Route.DIRECT, clients=3, period=0)
JSON_POLLERS = replace(JSON_WATCHERS, period=4)
PYTHON_SERVICES = Application(Program.PYTHON, Route.HAPROXY, clients=3)
NODE_SERVICES = Application(Program.NODE, Route.DIRECT, clients=3)
PATRONI = Application(Program.PATRONI, Route.DIRECT, clients=1)

PLAIN_APPLICATIONS = [
    *GO_SERVICES,
    Application(Program.GO_SERVICE, Route.PROXY, clients=3),
    GO_LOCKERS,
    GO_READERS,
    JSON_WATCHERS,
    NODE_SERVICES,
    PYTHON_SERVICES,
    PATRONI,
]
# The Python library has no TLS, and the Node.js library does not renew the token of a watch.
SECURE_APPLICATIONS = [
    *GO_SERVICES,
    replace(GO_LOCKERS, route=Route.HAPROXY),
    GO_READERS,
    replace(JSON_WATCHERS, route=Route.HAPROXY),
    replace(PATRONI, route=Route.HAPROXY),
]
TENANT_NEIGHBOURS = [GO_SERVICES[0], GO_LOCKERS, JSON_POLLERS, NODE_SERVICES, PYTHON_SERVICES, PATRONI]

SHORT_CUTS = [events.FOLLOWER_CUT, events.LEADER_CUT, events.HOST_CUT]
KUBERNETES = Application(Program.KUBERNETES, Route.DIRECT, clients=3, period=0.5)
KUBERNETES_EVENTS = [
    events.LEADER_KILL,
    events.LEADER_CUT,
    events.LEADER_STALL,
    events.DEFRAGMENTATION,
    events.ROLLING_RESTART,
]

COVERING_SET = [
    Scenario("restarts", PLAIN_APPLICATIONS, [events.ROLLING_RESTART, events.FULL_RESTART]),
    Scenario("cuts", PLAIN_APPLICATIONS, [*SHORT_CUTS, events.DOUBLE_CRASH]),
    # A cut lasts for three TTLs. A locker on the cut-off member must not keep its session while it blocks the others.
    Scenario(
        "locks",
        [replace(GO_LOCKERS, route=Route.HAPROXY, clients=6, session_ttl=events.CUT_SECONDS // 3)],
        [events.FOLLOWER_CUT],
    ),
    Scenario("long-cut", [Application(Program.GO_WORKER, Route.DIRECT, clients=1, period=0.3)], [events.LONG_CUT]),
    Scenario(
        "secure",
        SECURE_APPLICATIONS,
        [events.FOLLOWER_CUT, events.partition(seconds=20), events.ROLLING_RESTART],
        is_secure=True,
        has_compactions=True,
        # The cost of logins is left to the next scenario.
        variables=("ETCD_BCRYPT_COST=4",),
    ),
    Scenario(
        "crowd",
        [Application(Program.GO_SERVICE, Route.DIRECT, clients=200, period=4, session_ttl=LONG_TTL)],
        [events.partition(seconds=60), events.ROLLING_RESTART],
        is_secure=True,
    ),
    Scenario("proxy", [Application(Program.GO_WATCHER, Route.PROXY, clients=400)], [events.PROXY_RESTART]),
    Scenario(
        "space",
        TENANT_NEIGHBOURS,
        [events.BULK_IMPORT, events.FULL_QUOTA],
        variables=(f"ETCD_QUOTA_BACKEND_BYTES={events.QUOTA_MIB << 20}",),
    ),
    Scenario(
        "memory",
        TENANT_NEIGHBOURS,
        [events.LARGE_WRITES],
        variables=("ETCD_MEMORY_LIMIT=128MiB", "GOMEMLIMIT=128MiB"),
    ),
    Scenario("kubernetes", [KUBERNETES], KUBERNETES_EVENTS),
    # Each API server knows only the member on its own node.
    Scenario("kubeadm", [replace(KUBERNETES, route=Route.SINGLE)], KUBERNETES_EVENTS),
    Scenario(
        "outage",
        [GO_READERS],
        [events.partition(seconds=300)],
        judged=(Measure.FAILED_CALLS, Measure.UNSERVED_CLIENTS, *LOSSES),
        compares_on_demand=True,
    ),
]

# For CI. It judges nothing that depends on the machine's speed, and its sessions outlast any slow step.
SHORT = Scenario(
    "short",
    [replace(application, session_ttl=120) for application in PLAIN_APPLICATIONS],
    [events.ROLLING_RESTART, events.FULL_RESTART],
    judged=(Measure.UNSERVED_CLIENTS, *LOSSES),
    compares_on_demand=True,
)

SCENARIOS = {scenario.name: scenario for scenario in [*COVERING_SET, SHORT]}


@dataclass(frozen=True)
class AcceptedLoss:
    """Figures in which this build may be worse than another product."""

    events: list[Event]
    measures: list[Measure]
    routes: tuple[Route, ...] = tuple(Route)
    programs: tuple[Program, ...] = tuple(Program)

    def covers(self, event: str, application: Application, measure: Measure) -> bool:
        is_affected = application.route in self.routes and application.program in self.programs
        return is_affected and measure in self.measures and any(each.name == event for each in self.events)


# These figures are reported, but they compare the placement of a connection and not the products.
LOSSES_BY_CHANCE = [
    # A proxy has all its watches on one member. With either product, they are silent if that member is the one cut off.
    # The run does not know that member, so it accepts late events from a healthy one too. Missed events still fail it.
    AcceptedLoss(SHORT_CUTS, [Measure.LATEST_EVENT], (Route.PROXY,)),
]

# COMPAT.md must list each of these.
LOSSES_AGAINST_ETCD = [
    # The last member ends its streams earlier than etcd, so the clients' pauses between attempts have grown longer.
    AcceptedLoss([events.FULL_RESTART], [Measure.RECOVERY], (Route.HAPROXY,)),
    AcceptedLoss([events.FULL_RESTART], [Measure.RECOVERY], programs=(Program.NODE,)),
]

# The changelog must name each of these. Empty the list after a release.
LOSSES_AGAINST_LAST_RELEASE = [
    # A cut-off member refuses a write after a growing delay, so that a client with one endpoint keeps its attempts.
    AcceptedLoss([*SHORT_CUTS, events.LONG_CUT], [Measure.SLOWEST_CALL, Measure.LONGEST_PAUSE]),
    # Without a retention, writes fail until the operator has compacted the history.
    AcceptedLoss([events.FULL_QUOTA], [Measure.FAILED_CALLS, Measure.LONGEST_PAUSE, Measure.RECOVERY]),
]
