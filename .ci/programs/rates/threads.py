"""Measures the CPU time of a server's busiest thread, without and with IO threads.

That time limits the rate on a machine with a core for each thread. The data lies in memory.
Needs Linux, `openssl` and redis-py.
"""

import argparse
import socket
import subprocess
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import product
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

from redis import Redis

HOST = "127.0.0.1"
WARMUP_COMMANDS = 20_000


def make_certificate(directory: str) -> None:
    """Writes a self-signed certificate and its key."""
    words = "openssl req -x509 -newkey ed25519 -nodes -keyout key -out certificate -subj /CN=node"
    words += f" -addext subjectAltName=IP:{HOST} -addext basicConstraints=CA:false"
    subprocess.check_call(words.split(), cwd=directory, stderr=subprocess.DEVNULL)


@contextmanager
def server(command: str, tls: str | None) -> Iterator[tuple[int, int]]:
    """Runs a server that syncs every write, and yields its process and port."""
    with socket.create_server((HOST, 0)) as free:
        port = free.getsockname()[1]
    listener = f"--port {port}"
    if tls:
        listener = f"--port 0 --tls-port {port} --tls-auth-clients no"
        listener += f" --tls-cert-file {tls}/certificate --tls-key-file {tls}/key"
    with TemporaryDirectory(dir="/dev/shm") as data:
        words = f"{command} --bind {HOST} {listener} --dir {data} --appendonly yes --appendfsync always"
        quiet = subprocess.DEVNULL
        with subprocess.Popen(words.split(), stdout=quiet, stderr=quiet) as process:
            try:
                while not listens(port):
                    if process.poll() is not None:
                        raise SystemExit(f"this server did not start: {words}")
                    time.sleep(0.05)
                yield process.pid, port
            finally:
                process.kill()


def listens(port: int) -> bool:
    """Returns whether a port accepts connections."""
    with socket.socket() as probe:
        return probe.connect_ex((HOST, port)) == 0


def micros_by_thread(process: int) -> dict[Path, float]:
    """Returns the CPU time of each thread."""
    files = Path(f"/proc/{process}/task").glob("*/schedstat")
    return {file: int(file.read_text().split()[0]) / 1000 for file in files}


def busiest_micros(process: int, witness: Redis, bench: str, seconds: float) -> float:
    """Returns the busiest thread's CPU time for one operation, once all clients are connected."""

    def commands() -> int:
        return witness.info("stats")["total_commands_processed"]

    warm = commands() + WARMUP_COMMANDS
    quiet = subprocess.DEVNULL
    with subprocess.Popen(bench.split(), stdout=quiet, stderr=quiet) as load:
        try:
            while (first := commands()) < warm:
                if load.poll() is not None:
                    raise SystemExit(f"this load has ended early: {bench}")
                time.sleep(0.05)
            before = micros_by_thread(process)
            time.sleep(seconds)
            count = commands() - first
            after = micros_by_thread(process)
        finally:
            load.kill()
    return max(after[thread] - before.get(thread, 0) for thread in after) / count


def main() -> None:
    """Prints a Markdown table with the medians of interleaved runs."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", help="the binary of Flotilla")
    parser.add_argument("--peer", default="valkey-server", help="the server to compare with")
    parser.add_argument("--threads", type=int, default=4)
    parser.add_argument("--connections", type=int, default=200)
    parser.add_argument("--seconds", type=float, default=3)
    parser.add_argument("--rounds", type=int, default=3)
    flags = parser.parse_args()
    systems = {"Flotilla": f"{flags.program} redis-server", "peer": flags.peer}
    columns = list(product(systems, (1, flags.threads)))
    runs: dict[str, dict[tuple[str, int], list[float]]] = defaultdict(lambda: defaultdict(list))
    with TemporaryDirectory() as files:
        make_certificate(files)
        for _, tls, (system, threads) in product(range(flags.rounds), (None, files), columns):
            with server(f"{systems[system]} --io-threads {threads}", tls) as (process, port):
                bench = f"{flags.program} bench --at {HOST}:{port} --keys 10000 --warmup 0"
                if tls:
                    bench += f" --tls-ca {tls}/certificate"
                subprocess.check_output(f"{bench} --workload get --requests 1".split())
                bench += f" --filled --connections {flags.connections} --seconds 600"
                witness = Redis(HOST, port, ssl=bool(tls), ssl_ca_certs=f"{files}/certificate")
                for command in ("GET", "SET"):
                    load = f"{bench} --workload {command.lower()}"
                    micros = busiest_micros(process, witness, load, flags.seconds)
                    runs[f"{command}, TLS" if tls else command][system, threads].append(micros)
    print(f"| | {' | '.join(f'{system}, {threads}' for system, threads in columns)} |")
    print("|---" + "|--:" * len(columns) + "|")
    for name, row in runs.items():
        print(f"| {name} | {' | '.join(f'{median(row[column]):.1f} µs' for column in columns)} |")


if __name__ == "__main__":
    main()
