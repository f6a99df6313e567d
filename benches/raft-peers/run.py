#!/usr/bin/env python3
"""Runs the contestants in interleaved rounds, and prints the medians as a table.

    cargo build --release && ./run.py [--rounds N] [--seconds N] [--directory DIR] [CONTESTANT...]

A contestant is a binary and its options, such as "openraft early". DIR must be on the disk to
measure. A ratio is the first contestant's figure divided by the row's, as the median of the rounds.
"""

import argparse
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import NamedTuple

HERE = Path(__file__).resolve().parent
CONTESTANTS = [
    "flotilla",
    "flotilla deferred",
    "openraft",
    "openraft early",
    "openraft linger",
    "openraft batched",
    "openraft batched early",
    "raft-rs",
    "raft-rs batched",
]


class Result(NamedTuple):
    """The figures of one run. Latencies are in microseconds."""

    per_cpu_second: float
    per_second: float
    p50: float
    p99: float


def cpu_seconds(nodes: list[subprocess.Popen[str]]) -> float:
    """The user and system time of all threads, by the processes' CPU clocks on Linux."""
    return sum(time.clock_gettime(~node.pid << 3 | 2) for node in nodes)


def measure(contestant: str, clients: int, settings: argparse.Namespace) -> Result:
    """Runs three nodes once."""
    binary, *options = contestant.split()
    with tempfile.TemporaryDirectory(dir=settings.directory) as root:
        nodes: list[subprocess.Popen[str]] = []
        try:
            for number in (3, 2, 1):
                words = [number, settings.port, f"{root}/{number}", clients, settings.seconds]
                command = [str(HERE / "target/release" / binary), *map(str, words), *options]
                nodes.append(subprocess.Popen(command, stdout=subprocess.PIPE, text=True))
            report = nodes[-1].stdout
            if report is None or report.readline() != "begin\n":
                sys.exit(f"{contestant} has not started")
            before = cpu_seconds(nodes)
            writes = int(report.readline())
            used = cpu_seconds(nodes) - before
            p50, p99 = map(int, report.readline().split())
            if any(node.poll() is not None for node in nodes):
                sys.exit(f"a node of {contestant} has died")
            return Result(writes / used, writes / settings.seconds, p50, p99)
        finally:
            for node in nodes:
                node.kill()
            for node in nodes:
                node.wait()


def ratio(first: list[float], other: list[float]) -> str:
    """The median of the rounds' ratios, and their range."""
    ratios = [left / right for left, right in zip(first, other)]
    return f"{statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"


def compare(clients: int, settings: argparse.Namespace) -> None:
    """Prints the table for a number of clients."""
    runs: dict[str, list[Result]] = {contestant: [] for contestant in settings.contestants}
    for _ in range(settings.rounds):
        for contestant, results in runs.items():
            results.append(measure(contestant, clients, settings))
    first = runs[settings.contestants[0]]
    print(f"\n| {clients} | writes per CPU second | ratio | writes/s | p50 µs | ratio | p99 µs |")
    print("|---|--:|--:|--:|--:|--:|--:|")
    for contestant, results in runs.items():
        per_cpu, per_second, p50, p99 = (f"{statistics.median(it):,.0f}" for it in zip(*results))
        of_cpu = ratio([it.per_cpu_second for it in first], [it.per_cpu_second for it in results])
        of_p50 = ratio([it.p50 for it in first], [it.p50 for it in results])
        cells = [contestant, per_cpu, of_cpu, per_second, p50, of_p50, p99]
        print("|", " | ".join(cells), "|", flush=True)


def main() -> None:
    """Runs the comparison for each number of clients."""
    parser = argparse.ArgumentParser(usage=__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=int, default=2)
    parser.add_argument("--clients", type=int, action="append")
    parser.add_argument("--port", type=int, default=11801)
    parser.add_argument("--directory", default=HERE / "target")
    parser.add_argument("contestants", nargs="*", default=CONTESTANTS)
    settings = parser.parse_args()
    for clients in settings.clients or [256, 1]:
        compare(clients, settings)


main()
