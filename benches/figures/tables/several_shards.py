"""The rate and the CPU time of commands with keys in several of 16 shards, beside Valkey."""

from collections.abc import Iterator
from functools import partial

from harness import loads
from harness.markdown import header, row, times
from harness.rounds import interleave
from harness.servers import cluster, single
from harness.session import Session

# The keys `a` and `b` have the slots 15495 and 3300, which lie in different shards.
ROWS = {
    "`MSET` of two hot keys": "MSET a value b value",
    "`MSET` of three random keys": "MSET" + " key:__rand_int__ value" * 3,
    "`MGET` of ten random keys": "MGET" + " key:__rand_int__" * 10,
}


def table(session: Session) -> Iterator[str]:
    """Sends each command to the cluster and to Valkey."""
    requests = session.size(150_000, 1_000)
    with cluster(session, "--shards", 16) as nodes, single(session, session.valkey) as valkey:
        # Otherwise the cluster would move the hot keys into one shard.
        nodes.verb("groups", "forbid", "")
        yield header("", "rate ×", "CPU ×", "busiest ×")
        for name, command in session.selected(ROWS):
            runs = [
                partial(loads.redis_benchmark, servers, requests, "-r 1000000", *command.split())
                for servers in (nodes, valkey)
            ]
            ours, theirs = interleave(session, name, runs)
            yield row(name, *(times(ours.ratio(theirs, it)) for it in ("rate", "cpu", "busiest")))
