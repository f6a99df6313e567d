"""The Raft library beside openraft and raft-rs. benches/raft-peers has the contestants."""

import math
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from harness.markdown import header, row, times, whole
from harness.rounds import Figures, Series, interleave
from harness.servers import free_ports
from harness.session import ROOT, Failure, Session, run, spawn
from harness.usage import CpuMeter

# A contestant is a binary and its options. A ratio is the first one's figure over the row's.
CONTESTANTS = [
    "flotilla",
    "flotilla eager",
    "openraft",
    "openraft early",
    "openraft linger",
    "openraft batched",
    "openraft batched early",
    "raft-rs",
    "raft-rs batched",
]
NODES = 3


def table(session: Session) -> Iterator[str]:
    """Yields the page's table, and then the rates, the latencies and the ranges of the ratios."""
    target = session.work / "raft-peers"
    build = ("cargo", "build", "--quiet", "--release", "--target-dir", target)
    run(*build, cwd=ROOT / "benches/raft-peers")
    names = [CONTESTANTS[0], *filter(session.wants, CONTESTANTS[1:])]

    def compare(clients: int) -> list[Series]:
        runs = [partial(measure, session, target / "release", name, clients) for name in names]
        return interleave(session, f"{clients} at once", runs)

    many = compare(256)
    one = compare(1)
    columns = ("256 clients: writes per CPU second", "ratio", "one client: median latency", "ratio")
    yield header("", *columns)
    for name, of_many, of_one in zip(names, many, one):
        cost = (whole(of_many.median("per_cpu")), times(many[0].ratio(of_many, "per_cpu")))
        latency = (whole(of_one.median("p50"), "µs"), times(one[0].ratio(of_one, "p50")))
        yield row(name, *cost, *latency)
    yield from details("256 clients", names, many)
    yield from details("one client", names, one)


def details(title: str, names: list[str], contestants: list[Series]) -> Iterator[str]:
    """Yields a table with all figures for one number of clients."""
    yield ""
    yield header(title, "writes per CPU second", "ratios", "writes/s", "p50 µs", "ratios", "p99 µs")
    for name, series in zip(names, contestants):
        per_cpu, rate, p50, p99 = (
            whole(series.median(it)) for it in ("per_cpu", "rate", "p50", "p99")
        )
        of_cpu, of_p50 = (span(contestants[0].ratios(series, it)) for it in ("per_cpu", "p50"))
        yield row(name, per_cpu, of_cpu, rate, p50, of_p50, p99)


def span(ratios: list[float]) -> str:
    """Formats the range of the rounds' ratios."""
    return f"{times(min(ratios))} to {times(max(ratios))}"


def measure(session: Session, binaries: Path, contestant: str, clients: int) -> Figures:
    """Runs three nodes once. Node 1 starts last, leads, and runs the clients."""
    binary, *options = contestant.split()
    seconds = math.ceil(session.seconds(1))
    first_port = free_ports(NODES)[0]
    with session.directory() as data, ExitStack() as stack:
        nodes = []
        for number in range(NODES, 0, -1):
            words = [binaries / binary, number, first_port, data / str(number), clients, seconds]
            nodes.append(stack.enter_context(spawn(*words, *options, stdout=subprocess.PIPE)))
        report = nodes[-1].stdout
        if report is None or report.readline() != b"begin\n":
            raise Failure(f"{contestant} has not started")
        meter = CpuMeter([node.pid for node in nodes])
        writes = int(report.readline())
        per_cpu = 1e6 / meter.per_operation(writes)["cpu"]
        p50, p99 = map(int, report.readline().split())
        if any(node.poll() is not None for node in nodes):
            raise Failure(f"a node of {contestant} has died")
    return {"per_cpu": per_cpu, "rate": writes / seconds, "p50": p50, "p99": p99}
