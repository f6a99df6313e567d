"""Compares the jobs per second of BullMQ, RQ and Celery on two servers, in interleaved runs.

Empties both servers. `.ci/programs/run` installs this script and the programs in target/programs.
"""

import argparse
import os
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from statistics import median

from redis import Redis

PROGRAMS = {
    "BullMQ": ["node", "bullmq.mjs"],
    "RQ": [sys.executable, "workers.py", "rq"],
    "Celery": [sys.executable, "workers.py", "celery"],
}
WARM_UP_SECONDS = 1


def cpu_seconds(url: str) -> float:
    """Returns the CPU time of a server's process."""
    used = Redis.from_url(url).info("cpu")
    return used["used_cpu_user"] + used["used_cpu_sys"]


def start_worker(command: list[str], url: str) -> subprocess.Popen[bytes]:
    """Starts a program that prints an empty line for each job."""
    environment = {**os.environ, "URL": url, "PYTHONWARNINGS": "ignore"}
    return subprocess.Popen(
        command, cwd=Path(__file__).parent, env=environment, stdout=subprocess.PIPE, bufsize=0
    )


def measure(
    command: list[str], urls: list[str], seconds: float, total: Callable[[list[float]], float] = max
) -> tuple[float, float]:
    """Runs a worker on the first node. Returns its rate, and `total` of the nodes' CPU per job."""
    Redis.from_url(urls[0]).flushall()
    with start_worker(command, urls[0]) as worker:

        def count(duration: float) -> int:
            until, jobs = time.monotonic() + duration, 0
            while jobs == 0 or time.monotonic() < until:
                time.sleep(0.02)
                if not (lines := worker.stdout and worker.stdout.read(1 << 16)):
                    sys.exit(f"{command} has ended: see its output above")
                jobs += len(lines)
            return jobs

        try:
            count(0)
            count(WARM_UP_SECONDS)
            began, before = time.monotonic(), [cpu_seconds(url) for url in urls]
            jobs = count(seconds)
            rate = jobs / (time.monotonic() - began)
            return rate, total([cpu_seconds(url) - was for url, was in zip(urls, before)]) / jobs
        finally:
            worker.kill()


def main() -> None:
    """Prints a row of a Markdown table for each program."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("systems", nargs=2, help="the URLs of a system's nodes, between commas")
    parser.add_argument("--seconds", type=float, default=3)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--learn", type=float, default=0, help="seconds for finding groups of keys")
    flags = parser.parse_args()
    systems = [urls.split(",") for urls in flags.systems]
    print("| | jobs per second | rate × | busiest × |\n|---|--:|--:|--:|")
    for name, command in PROGRAMS.items():
        if flags.learn:
            measure(command, systems[0], flags.learn)
        runs = [[measure(command, it, flags.seconds) for it in systems] for _ in range(flags.rounds)]
        rate, cpu = (median(ours[at] / theirs[at] for ours, theirs in runs) for at in (0, 1))
        print(f"| {name} | {median(ours[0] for ours, _ in runs):,.0f} | {rate:.2f} | {cpu:.2f} |")


if __name__ == "__main__":
    main()
