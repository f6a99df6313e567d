"""Three nodes in the standard tests of `redis-benchmark`, beside Valkey."""

from collections.abc import Iterator
from functools import partial

from harness import loads
from harness.markdown import header, row, times
from harness.rounds import Figures, interleave
from harness.servers import Servers, cluster, single
from harness.session import Session

# Each pop follows the write that fills its key.
TESTS = ("SET", "LPUSH", "LPOP", "SADD", "HSET", "SPOP", "ZADD", "ZPOPMIN")
# The requests and the pipeline depth.
ROWS = {"no pipeline": (150_000, 1), "pipeline depth 16": (800_000, 16)}


def table(session: Session) -> Iterator[str]:
    """Runs all tests on the cluster and on Valkey."""
    with cluster(session) as nodes, single(session, session.valkey) as valkey:
        yield header("", *(f"`{test}`" for test in TESTS))
        for name, (requests, depth) in session.selected(ROWS):
            requests = session.size(requests, 1_600)
            runs = [partial(measure, servers, requests, depth) for servers in (nodes, valkey)]
            ours, theirs = interleave(session, name, runs)
            for title, figure in ("rate", "rate"), ("busiest", "cpu"):
                ratios = (ours.ratio(theirs, f"{test} {figure}") for test in TESTS)
                yield row(f"{name}: {title} ×", *map(times, ratios))


def measure(servers: Servers, requests: int, depth: int) -> Figures:
    """Empties the servers, and returns each test's rate, and the CPU time of its busiest server."""
    servers.client().flushall()
    # Nearly every member is new.
    flags = f"-r 1000000000 -P {depth} -t"
    figures: dict[str, float] = {}
    for test in TESTS:
        result = loads.redis_benchmark(servers, requests, flags, test)
        figures |= {f"{test} rate": result["rate"], f"{test} cpu": result["busiest"]}
    return figures
