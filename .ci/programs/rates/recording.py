"""Measures the CPU time of all nodes with an archiver, divided by that without, in interleaved runs.

Empties the cluster. Needs `redis-benchmark`, and the programs that `.ci/programs/run` installs.
"""

import argparse
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from statistics import median
from tempfile import TemporaryDirectory

import compare
from redis import Redis

VALUE = "0123456789abcdef" * 4
JOB_SECONDS = 3
# The command and the count of a run of `redis-benchmark`.
ROWS = {
    "SET, pipeline depth 16": (f"SET key:__rand_int__ {VALUE}", 1_000_000),
    "XADD, pipeline depth 16": (f"XADD events MAXLEN ~ 10000 * field {VALUE}", 400_000),
    "BullMQ": ("", 0),
}


@contextmanager
def archiver(program: str, url: str) -> Iterator[None]:
    """Runs an archiver from its first base on, and then waits until the shards record no more."""
    with TemporaryDirectory() as directory:
        words = [program, "backup", "--at", url, "--follow", "--to", "archive"]
        with subprocess.Popen(words, cwd=directory, stderr=subprocess.PIPE) as process:
            try:
                next(line for line in process.stderr or () if b"stored a base" in line)
                yield
            finally:
                process.kill()
    subprocess.check_output([program, "changes", "--at", url, "--drop", "archive"])
    time.sleep(2)


def cpu_each(urls: list[str], command: str, count: int) -> float:
    """Returns the CPU seconds of all nodes for one operation or job."""
    if not command:
        return compare.measure(compare.PROGRAMS["BullMQ"], urls, JOB_SECONDS, sum)[1]
    Redis.from_url(urls[0]).flushall()
    before = sum(map(compare.cpu_seconds, urls))
    load = f"redis-benchmark -q -u {urls[0]} -P 16 -r 100000 -n {count} {command}"
    subprocess.check_output(load.split(), stderr=subprocess.DEVNULL)
    return (sum(map(compare.cpu_seconds, urls)) - before) / count


def main() -> None:
    """Prints a Markdown table with medians."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", help="the absolute path of Flotilla's binary")
    parser.add_argument("urls", help="the URLs of all nodes, between commas")
    parser.add_argument("--rounds", type=int, default=5)
    flags = parser.parse_args()
    urls = flags.urls.split(",")
    runs: dict[str, list[tuple[float, float]]] = {name: [] for name in ROWS}
    for _ in range(flags.rounds):
        alone = [cpu_each(urls, *load) for load in ROWS.values()]
        with archiver(flags.program, urls[0]):
            for (name, load), without in zip(ROWS.items(), alone):
                runs[name].append((without, cpu_each(urls, *load) / without))
    print("| | CPU without an archiver | with one × |\n|---|--:|--:|")
    for name, pairs in runs.items():
        seconds, ratio = map(median, zip(*pairs))
        print(f"| {name} | {seconds * 1e6:,.1f} µs | {ratio:.2f} |")


if __name__ == "__main__":
    main()
