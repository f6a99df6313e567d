"""The Raft library's SQLite example with a large database: restarts, memory and disk space."""

import base64
import os
import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

from harness.markdown import header, row, whole
from harness.servers import free_ports
from harness.session import ROOT, Failure, Session, run, spawn, wait_until
from harness.usage import peak_mebibytes

NODES = 3
# One command inserts a megabyte.
ROWS_PER_COMMAND = 250
RANDOM_BYTES_PER_ROW = 3000
RESTARTS = 5


class Cluster:
    """Three nodes of the example, which are killed at the end."""

    def __init__(self, binary: Path, data: Path, stack: ExitStack) -> None:
        self.binary = binary
        self.data = data
        self.stack = stack
        self.ports = free_ports(NODES)
        self.nodes = {number: self.spawn(number) for number in range(NODES)}

    def spawn(self, number: int) -> subprocess.Popen:
        addresses = [f"127.0.0.1:{port}" for port in self.ports]
        words = (self.binary, self.data / str(number), addresses[number], ",".join(addresses))
        return self.stack.enter_context(spawn(*words))

    def kill(self, number: int) -> None:
        self.nodes[number].kill()
        self.nodes[number].wait()

    def ask(self, number: int, request: str) -> str:
        """Returns a node's reply, or nothing while the node does not listen."""
        address = ("127.0.0.1", self.ports[number])
        with suppress(ConnectionError), socket.create_connection(address) as link:
            link.sendall(f"{request}\n".encode())
            return link.makefile().readline()
        return ""

    def execute(self, sql: str) -> None:
        reply = self.ask(0, f"EXEC {sql}")
        if not reply.startswith("OK"):
            raise Failure(f"a change has failed: {reply}")

    def serves(self, number: int) -> bool:
        return self.ask(number, "QUERY SELECT max(rowid) FROM t").startswith("OK")

    def await_query(self, number: int) -> None:
        wait_until("a query", lambda: self.serves(number))

    def milliseconds_to_serve(self, number: int) -> tuple[float, float]:
        """Starts a node, and returns the times until it has answered a status and a query."""
        began = time.monotonic()
        self.nodes[number] = self.spawn(number)
        wait_until("a status", lambda: self.ask(number, "STATUS"))
        started = time.monotonic()
        self.await_query(number)
        return (started - began) * 1000, (time.monotonic() - began) * 1000

    def peak(self, number: int) -> str:
        return whole(peak_mebibytes(self.nodes[number].pid), "MiB")

    def log_mebibytes(self, number: int) -> float:
        files = (self.data / str(number) / "raft").iterdir()
        return sum(file.stat().st_size for file in files) / 2**20


def table(session: Session) -> Iterator[str]:
    """Loads two nodes, restarts one of them, and lets the third catch up by a snapshot."""
    target = session.work / "raft-peers"
    build = ("cargo", "build", "--quiet", "--release", "--bin", "sqlite", "--target-dir", target)
    run(*build, cwd=ROOT / "benches/raft-peers")
    with session.directory() as data, ExitStack() as stack:
        cluster = Cluster(target / "release/sqlite", data, stack)
        create = "EXEC CREATE TABLE IF NOT EXISTS t(x)"
        wait_until("the group", lambda: cluster.ask(2, create).startswith("OK"))
        cluster.kill(2)
        texts = (os.urandom(RANDOM_BYTES_PER_ROW) for _ in range(ROWS_PER_COMMAND))
        rows = ",".join(f"('{base64.b64encode(text).decode()}')" for text in texts)
        for _ in range(session.size(5000, 100)):
            cluster.execute(f"INSERT INTO t VALUES {rows}")
        cluster.await_query(1)
        yield header("", "figure")
        yield row("the database", whole((data / "0/data.sqlite").stat().st_size / 1e6, "MB"))
        yield row("the replica's directory", whole(cluster.log_mebibytes(0), "MiB"))
        peak = max(peak_mebibytes(cluster.nodes[number].pid) for number in (0, 1))
        yield row("peak memory while loading", whole(peak, "MiB"))

        # Each start finds a log of another length.
        times = []
        for _ in range(RESTARTS):
            for _ in range(14):
                cluster.execute(f"INSERT INTO t VALUES {rows}")
            cluster.kill(1)
            times.append(cluster.milliseconds_to_serve(1))
        for goal, figures in zip(("the first reply", "a linearizable read"), zip(*times)):
            yield row(f"from a start after `kill -9` to {goal}", whole(max(figures), "ms"))
        yield row("peak memory of that start", cluster.peak(1))

        if not session.wants("snapshot"):
            return
        cluster.nodes[2] = cluster.spawn(2)
        # The state is copied four times, which may outlast one wait.
        received = data / "2/data.received"
        wait_until("the snapshot", lambda: received.exists() or cluster.serves(2), pause=1)
        cluster.await_query(2)
        peak = max(peak_mebibytes(cluster.nodes[number].pid) for number in (0, 1))
        yield row("peak memory after sending a snapshot", whole(peak, "MiB"))
        yield row("peak memory after receiving it", cluster.peak(2))
