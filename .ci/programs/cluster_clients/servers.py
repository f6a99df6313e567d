"""The clusters of the sweep: Flotilla in several layouts, and Valkey Cluster as the oracle."""

import subprocess
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import redis

HOST = "127.0.0.1"
CLUSTER_PORT_OFFSET = 1000
BUS_PORT_OFFSET = 10
SLOTS = 16384
PATIENCE_SECONDS = 90
# The planner takes its next step within this time.
STEADY_SECONDS = 2
ZONES = "abc"


def ask(port: int, *words: str | bytes | int) -> Any:
    """Sends one command to one node, and returns the reply as it is."""
    connection = redis.Connection(HOST, port, protocol=2, socket_timeout=10)
    try:
        connection.send_command(*words)
        return connection.read_response()
    finally:
        connection.disconnect()


def wait_for(what: str, is_true: Callable[[], bool]) -> None:
    """Waits for a condition. A node that is starting may refuse the question."""
    deadline = time.monotonic() + PATIENCE_SECONDS
    while time.monotonic() < deadline:
        try:
            if is_true():
                return
        except redis.RedisError:
            pass
        time.sleep(0.02)
    raise TimeoutError(f"waited in vain until {what}")


class Cluster:
    """Server processes, by the port that cluster clients use."""

    def __init__(self, directory: Path) -> None:
        directory.mkdir()
        self.directory = directory
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        # Clients begin at this node, which no step stops.
        self.seed = 0

    def spawn(self, port: int, command: list[str]) -> None:
        with open(self.directory / f"{port}.log", "wb") as log:
            self.processes[port] = subprocess.Popen(command, stdout=log, stderr=log, cwd=self.directory)

    def kill(self, port: int) -> None:
        process = self.processes.pop(port)
        process.kill()
        process.wait()

    def close(self) -> None:
        for port in list(self.processes):
            self.kill(port)

    def replicas_by_primary(self, port: int) -> dict[int, set[int]]:
        """The roles in one node's map."""
        roles: dict[int, set[int]] = {}
        for _, _, primary, *replicas in ask(port, "CLUSTER", "SLOTS"):
            roles.setdefault(primary[1], set()).update(replica[1] for replica in replicas)
        return roles

    def await_one_map(self) -> None:
        """Waits until all running nodes have the same map, which names only running nodes."""

        def is_agreed() -> bool:
            first, *others = map(self.replicas_by_primary, self.processes)
            named = set(first).union(*first.values())
            return bool(first) and named <= set(self.processes) and all(it == first for it in others)

        wait_for("all nodes have one map", is_agreed)

    def await_replicas(self) -> None:
        """Waits until a read at any replica has all writes."""


class Valkey(Cluster):
    """Up to four primaries, each with one replica."""

    def __init__(self, directory: Path, server: Path, first_port: int, primaries: int) -> None:
        super().__init__(directory)
        self.server = server
        self.ports = range(first_port, first_port + 2 * primaries)
        self.seed = first_port

    def start(self) -> None:
        for port in self.ports:
            flags = (
                f"--port {port} --bind {HOST} --cluster-enabled yes --cluster-port {port + BUS_PORT_OFFSET} "
                f"--cluster-config-file {port}.conf --dbfilename {port}.rdb "
                "--repl-diskless-sync-delay 0 --repl-ping-replica-period 1"
            )
            self.spawn(port, [str(self.server), *flags.split(), "--save", ""])
        wait_for("Valkey listens", lambda: all(ask(port, "PING") for port in self.ports))
        self.join()
        wait_for("the map has all replicas", lambda: all(self.replicas_by_primary(self.seed).values()))
        wait_for("Valkey serves", lambda: all(b"state:ok" in ask(it, "CLUSTER", "INFO") for it in self.ports))
        self.await_one_map()

    def join(self) -> None:
        """Forms the cluster. `valkey-cli --cluster create` needs at least three primaries."""
        count = len(self.ports) // 2
        primaries, replicas = self.ports[:count], self.ports[count:]
        for number, port in enumerate(primaries):
            ask(port, "CLUSTER", "ADDSLOTSRANGE", SLOTS * number // count, SLOTS * (number + 1) // count - 1)
            ask(port, "CLUSTER", "SET-CONFIG-EPOCH", number + 1)
        for port in self.ports[1:]:
            ask(port, "CLUSTER", "MEET", HOST, self.seed, self.seed + BUS_PORT_OFFSET)
        for primary, replica in zip(primaries, replicas, strict=True):
            replicate = partial(ask, replica, "CLUSTER", "REPLICATE", ask(primary, "CLUSTER", "MYID"))
            wait_for("the replica knows its primary", replicate)

    def await_replicas(self) -> None:
        def has_caught_up() -> bool:
            roles = self.replicas_by_primary(self.seed)
            return all(ask(primary, "ROLE")[1] <= ask(it, "ROLE")[4] for primary in roles for it in roles[primary])

        wait_for("the replicas have all writes", has_caught_up)


class Flotilla(Cluster):
    """Nodes of `flotilla serve`, in the zones a, b, c, a and so on."""

    def __init__(self, directory: Path, program: Path, first_port: int) -> None:
        super().__init__(directory)
        self.program = program
        self.first_port = first_port
        self.seed = self.port_of(3)

    def port_of(self, place: int) -> int:
        """The cluster port of the node that was started in this place, counted from 1."""
        return self.first_port + place - 1 + CLUSTER_PORT_OFFSET

    def address_of(self, place: int) -> str:
        return f"{HOST}:{self.first_port + place - 1}"

    def start(self, nodes: int, shards: int) -> None:
        seeds = ",".join(map(self.address_of, (1, 2, 3)))
        for place in range(1, nodes + 1):
            flags = (
                f"serve --seeds {seeds} --port {self.first_port + place - 1} --data {place} --shards {shards} "
                f"--zone {ZONES[(place - 1) % 3]} --sentinel-port 0 --http-port 0 --insecure"
            )
            self.spawn(self.port_of(place), [str(self.program), *flags.split()])
        known = f"cluster_known_nodes:{nodes}\r".encode()
        wait_for("all nodes have joined", lambda: known in ask(self.seed, "CLUSTER", "INFO"))
        self.settle()
        self.await_balance(min(nodes, shards))

    def await_balance(self, primaries: int) -> None:
        """Waits until replicas and leaders have spread. A client with an older map would miss a new primary."""

        def is_balanced() -> bool:
            before = ask(self.seed, "CLUSTER", "SLOTS")
            if len(self.replicas_by_primary(self.seed)) != primaries:
                return False
            time.sleep(STEADY_SECONDS)
            return ask(self.seed, "CLUSTER", "SLOTS") == before

        wait_for(f"the map keeps {primaries} primaries", is_balanced)
        self.await_one_map()

    def command(self, *words: str) -> list[str]:
        return [str(self.program), *words, "--at", self.address_of(3)]

    def run(self, *words: str) -> None:
        subprocess.run(self.command(*words), check=True, stdout=subprocess.DEVNULL, timeout=PATIENCE_SECONDS)

    def settle(self) -> None:
        """Waits until any one node may stop, and all have one map. A move for balance may still follow."""
        self.run("status", "--wait")
        self.await_one_map()

    def lead_from_first_zone(self) -> None:
        self.run("set", "leader-zone", ZONES[0])
        near = {self.port_of(1), self.port_of(4)}
        wait_for("the zone has all slots", lambda: set(self.replicas_by_primary(self.seed)) <= near)
        self.settle()
