"""Counts the user-space instructions of one server for a script and for a BullMQ job.

Needs Valgrind, `redis-benchmark`, and the programs that `.ci/programs/run` installs.
"""

import argparse
import re
import subprocess
from collections.abc import Callable
from functools import partial
from itertools import islice
from pathlib import Path
from signal import SIGCONT, SIGSTOP
from tempfile import TemporaryDirectory

from compare import PROGRAMS, start_worker
from redis import Redis
from threads import HOST, server

LIMITER = (
    "local n = redis.call('INCR', KEYS[1]) "
    "if n == 1 then redis.call('PEXPIRE', KEYS[1], 60000) end return n"
)
CALLS = 20_000
JOBS = 1_000
# Runs a load, and returns the server's instructions during that load.
Count = Callable[[Callable[[], object]], int]


def count_instructions(process: int, profiles: Path, load: Callable[[], object]) -> int:
    """Runs a load to warm the server up, and returns the instructions of a second run."""
    for order in "--zero", "--dump":
        load()
        subprocess.run(["callgrind_control", order, str(process)], capture_output=True, check=True)
    latest = max(profiles.iterdir()).read_text()
    return int(re.findall(r"^totals: (\d+)", latest, re.MULTILINE)[0])


def per_call(port: int, count: Count, *command: str) -> float:
    """Returns the instructions for one call of the rate limiter."""
    words = f"redis-benchmark -h {HOST} -p {port} -c 32 -r 1000 -n {CALLS}".split()
    words += [*command, "1", "limit:__rand_int__"]
    return count(lambda: subprocess.run(words, capture_output=True, check=True)) / CALLS


def per_job(port: int, count: Count) -> float:
    """Returns the instructions for one job. The worker stands still between the two runs."""
    with start_worker(PROGRAMS["BullMQ"], f"redis://{HOST}:{port}") as worker:

        def work() -> None:
            worker.send_signal(SIGCONT)
            if len(list(islice(worker.stdout or (), JOBS))) < JOBS:
                raise SystemExit("the worker has ended: see its output above")
            worker.send_signal(SIGSTOP)

        try:
            return count(work) / JOBS
        finally:
            worker.kill()


def measure(command: str) -> dict[str, float]:
    """Returns the instructions of each row."""
    with TemporaryDirectory() as profiles:
        callgrind = f"valgrind --tool=callgrind --callgrind-out-file={profiles}/profile"
        with server(f"{callgrind} {command}", None) as (process, port):
            count = partial(count_instructions, process, Path(profiles))
            digest = Redis(HOST, port, socket_timeout=None).script_load(LIMITER)
            return {
                "EVALSHA of a rate limiter": per_call(port, count, "EVALSHA", digest),
                "EVAL of the same": per_call(port, count, "EVAL", LIMITER),
                "BullMQ job": per_job(port, count),
            }


def main() -> None:
    """Prints a Markdown table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", help="the binary of Flotilla")
    parser.add_argument("--peer", default="valkey-server", help="the server to compare with")
    flags = parser.parse_args()
    ours = measure(f"{flags.program} redis-server")
    theirs = measure(flags.peer)
    print("| | Flotilla | Valkey | ratio |\n|---|--:|--:|--:|")
    for name in ours:
        counts = " | ".join(f"{round(it[name], -2):,.0f}" for it in (ours, theirs))
        print(f"| {name} | {counts} | {ours[name] / theirs[name]:.2f} |")


if __name__ == "__main__":
    main()
