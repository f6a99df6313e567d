"""The rate, the latency and the CPU time of a cluster, beside one Valkey that syncs every write."""

from collections.abc import Iterator, Mapping
from functools import partial

from harness import loads, syncs
from harness.markdown import MISSING, duration, header, row, times, whole
from harness.rounds import Series, interleave
from harness.servers import LOCAL, Servers, cluster, single
from harness.session import Session

# The nodes and the shards of each cluster.
CLUSTERS = {"Three nodes, one shard": (3, 1), "Five nodes, five shards": (5, 5)}
# The workloads of `flotilla bench`.
ROWS = {
    "SET": "set",
    "GET": "get",
    "SET, pipeline depth 16": "set --pipeline 16",
    "GET, pipeline depth 16": "get --pipeline 16",
    "MGET of ten keys": "mget",
    "EVAL of a rate limiter": "eval",
}
COLUMNS = ("", "Flotilla", "p50", "CPU", "rate ×", "busiest ×")


def table(session: Session) -> Iterator[str]:
    """Verifies that the servers sync, and then measures each cluster."""
    with cluster(session) as nodes, single(session, session.valkey) as valkey:
        yield f"{verify_syncs('Flotilla', nodes)} {verify_syncs('Valkey', valkey)}\n"
    yield header(*COLUMNS, "Valkey")
    for title, (size, shards) in CLUSTERS.items():
        yield f"| **{title}** {'|' * (len(COLUMNS) + 1)}"
        with (
            cluster(session, "--shards", shards, machines=[LOCAL] * size) as nodes,
            single(session, session.valkey) as valkey,
        ):
            yield from compare(nodes, valkey, ROWS)


def verify_syncs(system: str, servers: Servers) -> str:
    """Fails unless the servers sync each write before they acknowledge it."""
    return syncs.verify(
        system, servers.pids, lambda: loads.bench(servers, syncs.LOAD)["operations"]
    )


def compare(nodes: Servers, peer: Servers, rows: Mapping[str, str]) -> Iterator[str]:
    """Yields a row for each workload, with 50 connections to all servers of a system."""
    session = nodes.session
    keys = session.size(100_000, 1_000)
    for servers in nodes, peer:
        loads.fill(servers, keys)
    for name, workload in session.selected(rows):
        flags = f"--connections 50 --workload {workload}"
        runs = [partial(loads.timed_bench, servers, keys, flags) for servers in (nodes, peer)]
        ours, theirs = interleave(session, name, runs)
        durations = [duration(ours.median(figure)) for figure in ("p50", "cpu")]
        ratios = [times(ours.ratio(theirs, figure)) for figure in ("rate", "busiest")]
        yield row(name, speed(ours), *durations, *ratios, speed(theirs))


def speed(system: Series) -> str:
    """Formats the operations per second and the p99."""
    if not system.has_clock:
        return MISSING
    return f"{whole(system.median('rate'))} · {duration(system.median('p99'))}"
