"""The applications, and what each must achieve in each topology. docs/applications.md shows the same table."""

import enum
import sys
from collections.abc import Callable
from dataclasses import dataclass, field, replace

import tools

from .java import JEDIS, build_jedis
from .topologies import Topology, Trait

WORKERS = 2
ANY_NUMBER = sys.maxsize


class Verdict(enum.Enum):
    # Nothing fails, is lost or is repeated.
    EXACT = "Exact"
    # The same, except for work that was in flight at the kill, within the application's `Allowance`.
    AS_REDIS = "As Redis"
    # The workers fail with CROSSSLOT, and no job runs.
    NO = "No"


class Setup(enum.Enum):
    """A program finds the lower-case names in SETUPS. The values are links in the manual's table."""

    TAG = "[tag](#hash-tags)"
    RETRY = "[retry](#retries-for-rq)"


@dataclass(frozen=True)
class Allowance:
    """How many units the library itself can lose or repeat if all its connections break once, as on Valkey."""

    lost: int = 0
    repeated: int = 0


@dataclass(frozen=True)
class Application:
    name: str
    # Its column in the manual's table.
    title: str
    # The program that takes units of work. Without `worker`, it connects to all entries and does the work itself.
    producer: tuple[str, ...]
    worker: tuple[str, ...] = ()
    allowance: Allowance = Allowance()
    # Groups of tests/groups.toml.
    needs: tuple[str, ...] = ()
    environment: dict[str, str] = field(default_factory=dict)
    # Compiles its programs, and returns more variables for their environment.
    build: Callable[[], dict[str, str]] = dict
    database: int = 0


PYTHON = sys.executable
CELERY_PRODUCER = (PYTHON, "celery_app.py")
CELERY_WORKER = (PYTHON, "-m", "celery", "-A", "celery_app", "worker", "--concurrency=1", "--hostname=%(name)s")
# A worker can lose the reply to a BRPOP, and fail to count a chord's part. When it reconnects, it puts back the task
# that it runs and the one that it has fetched. It and the producer can each send a task twice.
CELERY_ALLOWANCE = Allowance(lost=2 * WORKERS, repeated=3 * WORKERS + 1)

CELERY = Application("celery", "Celery", CELERY_PRODUCER, CELERY_WORKER, CELERY_ALLOWANCE)
OLD_CELERY = Application(
    "celery55",
    "Celery 5.5",
    CELERY_PRODUCER,
    CELERY_WORKER,
    CELERY_ALLOWANCE,
    environment={"PYTHONPATH": str(tools.ROOT / "target/peers/celery-5.5")},
    # It has the same key names as the other Celery.
    database=1,
)
RQ = Application(
    "rq",
    "RQ",
    (PYTHON, "rq_app.py", "producer"),
    (PYTHON, "rq_app.py", "worker"),
    # A job whose BLMOVE got no reply stays in the intermediate queue. The producer can send a job twice.
    Allowance(lost=WORKERS, repeated=1),
)
BULLMQ = Application(
    "bullmq",
    "BullMQ",
    ("node", "bullmq_app.js", "producer"),
    ("node", "bullmq_app.js", "worker"),
    # A job whose end was not recorded runs again. The producer can send a job twice.
    Allowance(repeated=WORKERS + 1),
    needs=("node",),
)
SIDEKIQ = Application(
    "sidekiq",
    "Sidekiq",
    ("ruby", "sidekiq_app.rb"),
    ("sidekiq", "--require", "./sidekiq_app.rb", "--concurrency", "1"),
    # A worker and its scheduler can each lose the job that they pop. The schedulers and the producer can push twice.
    Allowance(lost=2 * WORKERS, repeated=WORKERS + 1),
    needs=("sidekiq",),
)
# A subscriber misses everything until it has reconnected.
SESSIONS = Application("sessions", "Sessions", (PYTHON, "sessions.py"), allowance=Allowance(lost=ANY_NUMBER))
LIMITER = Application("limits", "Limiter, script", (PYTHON, "limiter.py", "script"))
COUNTER = Application("counter", "Limiter, INCR", (PYTHON, "limiter.py", "counter"))
LOCK = Application("lock", "Lock", (PYTHON, "lock.py"))
SOCKET_IO = Application(
    "socket_io",
    "Socket.IO",
    ("node", "socket_io.js"),
    # ioredis sends all unanswered commands again.
    allowance=Allowance(lost=ANY_NUMBER, repeated=ANY_NUMBER),
    needs=("node",),
)
STREAM = Application("stream", "Stream readers", (*JEDIS, "stream", "plain"), needs=("jedis",), build=build_jedis)
BLOOM = Application("bloom", "Bloom filter", (*JEDIS, "bloom", "plain"), needs=("jedis",), build=build_jedis)
SEAWEEDFS = Application(
    "seaweedfs",
    "SeaweedFS",
    (PYTHON, "seaweedfs.py", "plain"),
    needs=("seaweedfs",),
    environment={"PYTHONPATH": str(tools.ROOT / "tests/clients")},
)

QUEUES = [CELERY, OLD_CELERY, RQ, BULLMQ, SIDEKIQ]
# These are slow to start, so all their cells are in the third tier.
JAVA_AND_GO = [STREAM, BLOOM, SEAWEEDFS]
APPLICATIONS = [*QUEUES, SESSIONS, LIMITER, COUNTER, LOCK, SOCKET_IO, *JAVA_AND_GO]
# These use their nodes only as seeds, and so connect to the node that is killed. They have no column in the manual.
CLUSTER_CLIENTS = [
    # JedisCluster sends an unanswered command again.
    replace(STREAM, name="jedis_cluster", producer=(*JEDIS, "stream", "cluster"), allowance=Allowance(repeated=1)),
    replace(SEAWEEDFS, name="go_redis_cluster", producer=(PYTHON, "seaweedfs.py", "cluster")),
]


@dataclass(frozen=True)
class Cell:
    application: Application
    verdict: Verdict = Verdict.EXACT
    setups: tuple[Setup, ...] = ()
    allowance: Allowance = Allowance()

    def text(self) -> str:
        return ", ".join(part.value for part in (self.verdict, *self.setups))


def setups_of(application: Application, traits: Trait) -> tuple[Setup, ...]:
    needed = {
        Setup.TAG: Trait.PARTITIONED in traits and application in QUEUES,
        Setup.RETRY: Trait.EXACTLY_ONCE not in traits and application is RQ,
    }
    return tuple(setup for setup in Setup if needed[setup])


def cell_of(application: Application, topology: Topology) -> Cell:
    traits = topology.traits
    setups = setups_of(application, traits)
    if application is SIDEKIQ and Trait.PARTITIONED in traits:
        return Cell(application, Verdict.NO)
    if application is SESSIONS and Trait.LOCAL_EVENTS in traits:
        # A request can fail, but no event is missed.
        return Cell(application, Verdict.AS_REDIS)
    if application is SESSIONS and Trait.EXACTLY_ONCE in traits:
        # A failover closes the subscribers of keyspace events, which miss those until they are back.
        return Cell(application, Verdict.AS_REDIS, setups, Allowance(lost=ANY_NUMBER))
    if Trait.EXACTLY_ONCE in traits and application not in CLUSTER_CLIENTS:
        return Cell(application, Verdict.EXACT, setups)
    return Cell(application, Verdict.AS_REDIS, setups, application.allowance)
