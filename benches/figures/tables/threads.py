"""The CPU time of a server's busiest thread, without and with IO threads.

That time limits the rate on a machine with a core for each thread. The data lies in memory.
"""

import subprocess
import time
from collections.abc import Iterator
from functools import partial

from harness import loads
from harness.markdown import header, row, tenths, times
from harness.rounds import Figures, interleave
from harness.servers import single
from harness.session import Failure, Session, spawn, wait_until
from harness.usage import cpu_seconds_by_thread

THREADS = 4
CONNECTIONS = 200
KEYS = 10_000
# The workload of `flotilla bench`, and whether the clients use TLS.
ROWS = {
    "GET": ("get", False),
    "SET": ("set", False),
    "GET, TLS": ("get", True),
    "SET, TLS": ("set", True),
}


def table(session: Session) -> Iterator[str]:
    """Measures Flotilla and Valkey with one thread, and with several."""
    several = f"{THREADS} threads"
    yield header("", "Flotilla, 1 thread", several, "ratio", "Valkey, 1 thread", several)
    for name, (workload, tls) in session.selected(ROWS):
        runs = [
            partial(measure, session, program, threads, workload, tls)
            for program in (session.one_node, session.valkey)
            for threads in (1, THREADS)
        ]
        systems = interleave(session, name, runs)
        cells = [tenths(system.median("cpu"), "µs") for system in systems]
        yield row(name, *cells[:2], times(systems[1].ratio(systems[0], "cpu")), *cells[2:])


def measure(
    session: Session, program: list[str], threads: int, workload: str, tls: bool
) -> Figures:
    """Returns the busiest thread's µs for one operation, once all clients have connected."""
    with single(session, program, "--io-threads", threads, in_memory=True, tls=tls) as server:
        loads.fill(server, KEYS)
        client = server.client()

        def commands() -> int:
            if load.poll() is not None:
                raise Failure(f"flotilla bench has ended early, with status {load.returncode}")
            return client.info("stats")["total_commands_processed"]

        # The threads must be read during the load, so the load runs until it is killed.
        flags = f"--filled --keys {KEYS} --connections {CONNECTIONS} --workload {workload}"
        endless = loads.bench_command(server, f"{flags} --warmup 0 --seconds 3600")
        with spawn(*endless, stderr=subprocess.DEVNULL) as load:
            warm = commands() + session.size(20_000, 1_000)
            wait_until("the warm-up", lambda: commands() >= warm, pause=0.05)
            first = commands()
            before = cpu_seconds_by_thread(server.pids[0])
            time.sleep(session.seconds())
            count = commands() - first
            after = cpu_seconds_by_thread(server.pids[0])
    busiest = max(after[thread] - before.get(thread, 0) for thread in after)
    return {"cpu": busiest * 1e6 / count}
