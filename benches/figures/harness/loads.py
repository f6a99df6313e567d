"""Puts load on servers: by `flotilla bench`, `redis-benchmark`, a job queue, or own commands.

The figures have these names: `rate` is operations per second, `p50` and `p99` are latencies in µs,
`cpu` is the µs of all servers for one operation, and `busiest` is the µs of the busiest server.
"""

import json
import os
import subprocess
import sys
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Any

from redis import Connection, SSLConnection

from harness.rounds import Figures
from harness.servers import Servers
from harness.session import PROGRAMS, Failure, run, spawn
from harness.usage import CpuMeter

Command = Sequence[Any]

# The length of the warm-up before a run of `flotilla bench`, as a share of the run's length.
WARMUP_SHARE = 0.2
# Each worker keeps a backlog of jobs, and prints an empty line for each completed job.
WORKERS = {
    "BullMQ": ("node", "bullmq.mjs"),
    "RQ": (sys.executable, "workers.py", "rq"),
    "Celery": (sys.executable, "workers.py", "celery"),
}


def bench_command(servers: Servers, flags: str, at: Sequence[str] = ()) -> list[object]:
    """Returns the command of `flotilla bench`, for all servers or for the addresses in `at`."""
    words: list[object] = [servers.session.flotilla, "bench", "--json"]
    words += ["--at", ",".join(at or servers.addresses), "--pids", ",".join(map(str, servers.pids))]
    if servers.certificate:
        words += ["--tls-ca", servers.certificate]
    return [*words, *flags.split()]


def bench(servers: Servers, flags: str, at: Sequence[str] = ()) -> Figures:
    """Runs `flotilla bench` once, and adds its caveats to the table's."""
    report = json.loads(run(*bench_command(servers, flags, at)))
    for caveat in report["caveats"]:
        # `interleave` judges the noise of the machine.
        is_noise = caveat.endswith("of the time to others")
        is_intended = servers.in_memory and "data directory is in memory" in caveat
        if not is_noise and not is_intended:
            servers.session.caveats.append(caveat)
    [result] = report["results"]
    # Where reads and writes mix, the latencies are those of the reads.
    latency = result["latency_micros_of"].get("read") or result["latency_micros"]
    cpu = result["cpu_micros_per_operation"]
    return {
        "rate": result["operations_per_second"],
        "operations": result["operations"],
        "p50": latency["p50"],
        "p99": latency["p99"],
        "cpu": cpu["servers"],
        "busiest": cpu["busiest_server"],
        "hit_ratio": result["hit_ratio"],
    }


def fill(servers: Servers, keys: int, flags: str = "", at: Sequence[str] = ()) -> None:
    """Writes the keys that `timed_bench` uses."""
    bench(servers, f"--keys {keys} --workload get --requests 1 --warmup 0 {flags}", at)


def timed_bench(servers: Servers, keys: int, flags: str, at: Sequence[str] = ()) -> Figures:
    """Runs `flotilla bench` on filled servers: a warm-up, and then one timed run."""
    seconds = servers.session.seconds()
    timing = f"--seconds {seconds} --warmup {seconds * WARMUP_SHARE}"
    return bench(servers, f"--filled --keys {keys} {timing} {flags}", at)


def redis_benchmark(servers: Servers, requests: int, flags: str, *command: object) -> Figures:
    """Runs one test of `redis-benchmark` on the first server, by default from 50 connections."""
    ip, port = servers.addresses[0].split(":")
    words = ["redis-benchmark", "--csv", "-h", ip, "-p", port, "-n", requests, *flags.split()]
    meter = CpuMeter(servers.pids)
    table = run(*words, *command)
    # The test's name may contain anything. Six latencies follow the rate.
    return {"rate": float(table.split('","')[-7]), **meter.per_operation(requests)}


@contextmanager
def worker(servers: Servers, queue: str, node: int = 0) -> Iterator[subprocess.Popen]:
    """Runs the worker of a job queue on one of the servers."""
    environment = {
        **os.environ,
        "URL": f"redis://{servers.addresses[node]}",
        "BULLMQ_BACKLOG": str(servers.session.size(1_000, 20)),
        "PYTHONWARNINGS": "ignore",
    }
    options = {"cwd": PROGRAMS, "env": environment, "stdout": subprocess.PIPE, "bufsize": 0}
    with spawn(*WORKERS[queue], **options) as process:
        yield process


def count_jobs(process: subprocess.Popen, seconds: float = 0, jobs_min: int = 1) -> int:
    """Counts a worker's jobs for some time, and until it has completed `jobs_min`."""
    until = time.monotonic() + seconds
    jobs = 0
    while jobs < jobs_min or time.monotonic() < until:
        # The pause keeps this program from competing with the servers.
        time.sleep(0.02)
        lines = process.stdout.read(1 << 16) if process.stdout else b""
        if not lines:
            raise Failure("a worker has ended: see its output above")
        jobs += len(lines)
    return jobs


def jobs(servers: Servers, queue: str, seconds: float, node: int = 0) -> Figures:
    """Empties the servers, and runs the worker of a job queue on one of them."""
    servers.client(node).flushall()
    with worker(servers, queue, node) as process:
        # The warm-up begins with the first job.
        count_jobs(process)
        count_jobs(process, servers.session.size(1, 0))
        began = time.monotonic()
        meter = CpuMeter(servers.pids)
        count = count_jobs(process, seconds)
        return {"rate": count / (time.monotonic() - began), **meter.per_operation(count)}


def encode(command: Command) -> bytes:
    """Encodes a command, several times faster than redis-py does."""
    words = [word if isinstance(word, bytes) else str(word).encode() for word in command]
    return b"*%d\r\n" % len(words) + b"".join([b"$%d\r\n%s\r\n" % (len(it), it) for it in words])


def send(address: str, commands: Iterable[Command], depth: int) -> None:
    """Sends commands in pipelines of `depth`. Fails at an error reply."""
    with connected(address, 1) as links:
        exchange(links, commands, depth)


def cost(
    servers: Servers,
    commands: Iterable[Command],
    depth: int,
    connections: int = 1,
    protocol: int = 2,
) -> Figures:
    """Sends commands to the first server, and returns the CPU time of one."""
    with connected(servers.addresses[0], connections, protocol, servers.certificate) as links:
        meter = CpuMeter(servers.pids)
        return meter.per_operation(exchange(links, commands, depth))


@contextmanager
def connected(
    address: str, connections: int, protocol: int = 2, certificate: Path | None = None
) -> Iterator[list[Connection]]:
    """Opens connections to a server, with TLS if the server has a certificate."""
    ip, port = address.split(":")
    kind = partial(SSLConnection, ssl_ca_certs=str(certificate)) if certificate else Connection
    options = {"host": ip, "port": int(port), "protocol": protocol, "socket_timeout": None}
    links = [kind(**options) for _ in range(connections)]
    try:
        for link in links:
            link.connect()
        yield links
    finally:
        for link in links:
            link.disconnect()


def exchange(links: list[Connection], commands: Iterable[Command], depth: int) -> int:
    """Sends commands, and returns their number.

    Each connection gets one pipeline, and then all replies are read. The server works on these
    pipelines while this program prepares the next ones.
    """
    encoded = map(encode, commands)
    pipelines = [list(islice(encoded, depth)) for _ in links]
    count = 0
    while any(pipelines):
        for link, pipeline in zip(links, pipelines):
            link.send_packed_command([b"".join(pipeline)])
        following = [list(islice(encoded, depth)) for _ in links]
        for link, pipeline in zip(links, pipelines):
            for _ in pipeline:
                link.read_response()
            count += len(pipeline)
        pipelines = following
    return count
