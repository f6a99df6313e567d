"""A bulk load beside another writer, and then a start after SIGKILL."""

import random
import string
import time
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from functools import partial

from harness import loads
from harness.markdown import header, row, tenths, times
from harness.rounds import Figures, interleave
from harness.servers import DURABLE, single
from harness.session import Failure, Session
from harness.usage import cpu_seconds, cpu_seconds_of_children

KEYS_PER_MSET = 500
DEPTH = 100
VALUE_BYTES = 280
# The values are slices of a random text of this length.
TEXT_BYTES = 16 << 20
WRITER_PAUSE_SECONDS = 0.002
# The time in which a server finishes its snapshot, or the rewrite of its log.
SETTLING_SECONDS = 10
UNITS = {
    "the load": "s",
    "the load's CPU time": "s",
    "the other writer's p99": "ms",
    "a start": "s",
    "the start's CPU time": "s",
}


def table(session: Session) -> Iterator[str]:
    """Measures one node and one Valkey, which both compact their logs."""
    runs = [partial(measure, session, program) for program in (session.one_node, session.valkey)]
    ours, theirs = interleave(session, "bulk", runs, rounds=1)
    yield header("", "Flotilla", "Valkey", "ratio")
    for name, unit in UNITS.items():
        cells = [tenths(system.median(name), unit) for system in (ours, theirs)]
        yield row(name, *cells, times(ours.ratio(theirs, name)))


def measure(session: Session, program: list[str]) -> Figures:
    """Returns the figure of each row for a new server."""
    keys = session.size(10_000_000, 100_000)
    with single(session, program, persistence=DURABLE) as server:
        writer = server.client()
        latencies = []
        # In this process, the loader would hold Python's lock while the writer's reply waits.
        with ProcessPoolExecutor(1) as pool:
            began = time.monotonic()
            loading = pool.submit(load, server.addresses[0], keys)
            while not loading.done():
                sent = time.monotonic()
                writer.set("other", 1)
                latencies.append(time.monotonic() - sent)
                time.sleep(WRITER_PAUSE_SECONDS)
            loading.result()
            load_seconds = time.monotonic() - began
        time.sleep(session.size(SETTLING_SECONDS, 0))
        # Valkey rewrites its log in child processes.
        load_cpu_seconds = cpu_seconds(server.pids[0]) + cpu_seconds_of_children(server.pids[0])
        start_seconds = server.restart()
        start_cpu_seconds = cpu_seconds(server.pids[0])
        if (size := server.client().dbsize()) != keys + 1:
            raise Failure(f"{program[0]} has {size} of {keys + 1} keys after its restart")
    p99_ms = sorted(latencies)[len(latencies) * 99 // 100] * 1000
    figures = (load_seconds, load_cpu_seconds, p99_ms, start_seconds, start_cpu_seconds)
    return dict(zip(UNITS, figures))


def load(address: str, keys: int) -> None:
    """Stores the keys."""
    loads.send(address, msets(keys), DEPTH)


def msets(keys: int) -> Iterator[loads.Command]:
    """Yields commands that store random letters and digits."""
    source = random.Random(1)
    alphabet = (string.ascii_letters + string.digits).encode()
    text = source.randbytes(TEXT_BYTES).translate((alphabet * 5)[:256])
    for first in range(0, keys, KEYS_PER_MSET):
        words = [b"MSET"]
        for number in range(first, min(keys, first + KEYS_PER_MSET)):
            start = source.randrange(TEXT_BYTES - VALUE_BYTES)
            words += (b"key:%016d" % number, text[start : start + VALUE_BYTES])
        yield words
