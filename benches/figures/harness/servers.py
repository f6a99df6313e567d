"""Starts the measured servers. Each gets new ports and an empty directory.

| function | starts |
|---|---|
| `cluster` | nodes of `flotilla serve` |
| `single` | one server that takes the flags of `redis-server`: Flotilla, Valkey or Redis |
| `valkey_cluster` | a Valkey Cluster with three copies of each key |
| `etcd` | three nodes of etcd |
"""

import random
import socket
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import combinations, cycle
from pathlib import Path
from typing import Any, NamedTuple
from urllib.request import ProxyHandler, build_opener

from redis import Redis, RedisError

from harness.session import Failure, Session, run, spawn, wait_until

LOOPBACK = "127.0.0.1"
# With all offsets, these ports lie below those that Linux gives to outgoing connections.
PORTS = range(10_000, 10_900)
HTTP_PORT_OFFSET = 20_000
# A server also listens at these distances: for cluster clients, Sentinel, Valkey's bus and HTTP.
PORT_OFFSETS = (0, 1_000, 2_000, 10_000, HTTP_PORT_OFFSET)
SLOTS = 16_384
REPLICAS = 3
# The settings with which Valkey syncs each write before its reply.
DURABLE = ("--appendonly", "yes", "--appendfsync", "always")
# A rewrite of the log would add to Valkey's CPU time.
DURABLE_WITHOUT_REWRITES = (*DURABLE, "--auto-aof-rewrite-percentage", "0")
# The most that etcd's makers advise. A run writes more than the default of 2 GiB.
ETCD_QUOTA_BYTES = 8 << 30


class Machine(NamedTuple):
    """The place where a server runs."""

    ip: str = LOOPBACK
    # The words before the server's command, which move the server to this machine.
    launcher: tuple[object, ...] = ()
    zone: int | None = None


LOCAL = Machine()


class Servers(ExitStack):
    """The running servers of one system. Leaving the block kills them, and removes their data."""

    def __init__(self, session: Session, in_memory: bool = False) -> None:
        super().__init__()
        self.session = session
        self.in_memory = in_memory
        self.data = self.enter_context(session.directory(in_memory))
        # The servers' addresses, as `flotilla bench` takes them.
        self.addresses: list[str] = []
        self.processes: list[subprocess.Popen] = []
        self.commands: list[Sequence[object]] = []
        # The certificate of servers that accept only TLS.
        self.certificate: Path | None = None

    @property
    def pids(self) -> list[int]:
        """The process ids."""
        return [process.pid for process in self.processes]

    def start(self, address: str, *words: object) -> None:
        """Starts one more server."""
        self.addresses.append(address)
        self.commands.append(words)
        self.processes.append(self.launch(len(self.processes)))

    def launch(self, number: int) -> subprocess.Popen:
        """Runs the command of a server, with its output in a log."""
        with (self.data / f"{number}.log").open("ab") as log:
            return self.enter_context(spawn(*self.commands[number], stdout=log, stderr=log))

    def restart(self) -> float:
        """Kills the first server, and starts it again. Returns the seconds until it serves."""
        self.processes[0].kill()
        self.processes[0].wait()
        began = time.monotonic()
        self.processes[0] = self.launch(0)
        self.wait_until("a restart", self.client().dbsize)
        return time.monotonic() - began

    def wait_until(self, event: str, request: Callable[[], object]) -> None:
        """Repeats a request while it fails or returns False. Fails if a server has ended."""

        def has_succeeded() -> bool:
            self.check_alive()
            try:
                return request() is not False
            except (RedisError, OSError):
                return False

        wait_until(event, has_succeeded)

    def check_alive(self) -> None:
        """Fails with the end of its log if a server has ended."""
        for number, process in enumerate(self.processes):
            if process.poll() is not None:
                log = (self.data / f"{number}.log").read_text(errors="replace").strip()
                raise Failure(f"the server at {self.addresses[number]} has ended: {log[-500:]}")

    def client(self, number: int = 0) -> Redis:
        """Returns a client of one server."""
        url = f"redis://{self.addresses[number]}"
        if self.certificate:
            url = f"rediss://{self.addresses[number]}?ssl_ca_certs={self.certificate}"
        return Redis.from_url(url, protocol=2, socket_timeout=None)

    def verb(self, *words: object) -> str:
        """Runs a verb of Flotilla on the cluster, and returns its output."""
        return run(self.session.flotilla, *words, "--at", self.addresses[0])


def free_ports(count: int) -> range:
    """Returns consecutive ports that are free at all offsets."""
    for first in random.sample(PORTS, len(PORTS)):
        ports = range(first, first + count)
        if all(is_free(port + offset) for port in ports for offset in PORT_OFFSETS):
            return ports
    raise Failure(f"no {count} consecutive ports are free from {PORTS[0]} on")


def is_free(port: int) -> bool:
    """Returns whether a server can listen on a port."""
    try:
        socket.create_server(("", port)).close()
    except OSError:
        return False
    return True


def http_get(url: str) -> str:
    """Returns a page of a server."""
    with build_opener(ProxyHandler({})).open(url, timeout=10) as page:
        return page.read().decode()


@contextmanager
def cluster(
    session: Session,
    *flags: object,
    machines: Sequence[Machine] = (LOCAL,) * 3,
    in_memory: bool = False,
) -> Iterator[Servers]:
    """Runs a node of `flotilla serve` on each machine."""
    ports = free_ports(len(machines))
    addresses = [f"{machine.ip}:{port}" for machine, port in zip(machines, ports)]
    serve = [session.flotilla, "serve", "--insecure", "--seeds", ",".join(addresses)]
    serve += ["--founding-delay-ms", "100", "--protected-mode", "no"]
    with Servers(session, in_memory) as nodes:
        for number, (machine, address) in enumerate(zip(machines, addresses)):
            own: list[object] = ["--advertise", address, "--data", nodes.data / str(number)]
            if machine.zone is not None:
                own += ["--zone", machine.zone]
            nodes.start(address, *machine.launcher, *serve, *own, *flags)
        for number in range(len(machines)):
            nodes.wait_until("a node", nodes.client(number).dbsize)
        nodes.verb("status", "--wait", 60)
        yield nodes


@contextmanager
def single(
    session: Session,
    program: Sequence[str],
    *flags: object,
    persistence: Sequence[str] = DURABLE_WITHOUT_REWRITES,
    machine: Machine = LOCAL,
    in_memory: bool = False,
    tls: bool = False,
) -> Iterator[Servers]:
    """Runs one server. By default, it syncs each write before the reply."""
    [port] = free_ports(1)
    with Servers(session, in_memory) as server:
        words: list[object] = ["--bind", machine.ip, "--protected-mode", "no", "--dir", server.data]
        words += ["--save", "", *persistence, *flags]
        if tls:
            server.certificate, key = make_certificate(server.data, machine.ip)
            words += ["--port", 0, "--tls-port", port, "--tls-auth-clients", "no"]
            words += ["--tls-cert-file", server.certificate, "--tls-key-file", key]
        else:
            words += ["--port", port]
        server.start(f"{machine.ip}:{port}", *machine.launcher, *program, *words)
        server.wait_until(program[0], server.client().dbsize)
        yield server


def make_certificate(directory: Path, ip: str) -> tuple[Path, Path]:
    """Writes a self-signed certificate and its key, and returns their files."""
    words = "openssl req -x509 -newkey ed25519 -nodes -keyout key -out certificate -subj /CN=node"
    words += f" -addext subjectAltName=IP:{ip} -addext basicConstraints=CA:false"
    run(*words.split(), cwd=directory)
    return directory / "certificate", directory / "key"


@contextmanager
def valkey_cluster(session: Session, machines: Sequence[Machine]) -> Iterator[Servers]:
    """Runs a primary on each machine, and its two replicas on the next machines, all in memory.

    The primaries come first in the addresses.
    """
    count = len(machines)
    ports = free_ports(REPLICAS * count)
    flags = ["--bind", LOOPBACK, *DURABLE, "--save", "", "--cluster-enabled", "yes"]
    flags += ["--cluster-node-timeout", "3000", "--repl-diskless-sync-delay", "0"]
    with Servers(session, in_memory=True) as servers:
        for number, port in enumerate(ports):
            machine = machines[(number + number // count) % count]
            (servers.data / str(port)).mkdir()
            own = ["--port", port, "--dir", servers.data / str(port)]
            servers.start(f"{LOOPBACK}:{port}", *machine.launcher, *session.valkey, *flags, *own)
            servers.wait_until("a server", servers.client(number).ping)
        join_valkey_cluster(servers, ports, count)
        yield servers


def join_valkey_cluster(servers: Servers, ports: range, primaries: int) -> None:
    """Gives the slots to the first servers, and makes the others their replicas."""
    clients = [servers.client(number) for number in range(len(ports))]

    def command(number: int, *words: object) -> Any:
        return clients[number].execute_command("CLUSTER", *words)

    def is_in_sync(number: int) -> bool:
        return clients[number].info().get("master_link_status") == "up"

    def knows_all_slots(number: int) -> bool:
        return b"cluster_state:ok" in command(number, "INFO")

    for shard in range(primaries):
        first = SLOTS * shard // primaries
        end = SLOTS * (shard + 1) // primaries
        command(shard, "SET-CONFIG-EPOCH", shard + 1)
        command(shard, "ADDSLOTSRANGE", first, end - 1)
    for one, other in combinations(range(len(ports)), 2):
        command(one, "MEET", LOOPBACK, ports[other])
    replicas = range(primaries, len(ports))
    for replica, primary in zip(replicas, cycle(range(primaries))):
        replicate = partial(command, replica, "REPLICATE", command(primary, "MYID"))
        servers.wait_until("a primary", replicate)
    for replica in replicas:
        servers.wait_until("a replica", partial(is_in_sync, replica))
    for number in range(len(ports)):
        servers.wait_until("all slots", partial(knows_all_slots, number))


@contextmanager
def etcd(session: Session) -> Iterator[Servers]:
    """Runs three nodes of etcd."""
    urls = [f"http://{LOOPBACK}:{port}" for port in free_ports(2 * REPLICAS)]
    for_clients = urls[:REPLICAS]
    for_peers = urls[REPLICAS:]
    members = ",".join(f"node{number}={url}" for number, url in enumerate(for_peers))

    def is_healthy(url: str) -> bool:
        return '"health":"true"' in http_get(f"{url}/health")

    with Servers(session) as nodes:
        for number, (client, peer) in enumerate(zip(for_clients, for_peers)):
            flags = ["--name", f"node{number}", "--data-dir", nodes.data / str(number)]
            flags += ["--listen-client-urls", client, "--advertise-client-urls", client]
            flags += ["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]
            flags += ["--initial-cluster", members, "--quota-backend-bytes", ETCD_QUOTA_BYTES]
            nodes.start(client.replace("http", "etcd"), *session.options.etcd, *flags)
        for url in for_clients:
            nodes.wait_until("etcd", partial(is_healthy, url))
        yield nodes
