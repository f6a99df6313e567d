"""The rate and the CPU time of SET on three nodes with several shards, beside one shard."""

from collections.abc import Iterator
from functools import partial

from harness import loads
from harness.markdown import header, row, times
from harness.rounds import Figures, interleave
from harness.servers import cluster
from harness.session import Session

SHARDS = (1, 3, 16)
KEYS = 10_000


def table(session: Session) -> Iterator[str]:
    """Compares each number of shards with the first."""
    one, *several = interleave(session, "SET", [partial(measure, session, it) for it in SHARDS])
    yield header("shards", *SHARDS[1:])
    for title, figure in ("rate ×", "rate"), ("CPU ×", "cpu"), ("busiest ×", "busiest"):
        yield row(title, *(times(sharded.ratio(one, figure)) for sharded in several))


def measure(session: Session, shards: int) -> Figures:
    """Runs on a new cluster, so that the idle shards of the others take no CPU time."""
    with cluster(session, "--shards", shards) as nodes:
        loads.fill(nodes, KEYS)
        return loads.timed_bench(nodes, KEYS, "--workload set")
