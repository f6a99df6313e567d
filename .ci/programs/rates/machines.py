"""Plots the rate against the number of machines. Needs root, `ip`, redis-py and Matplotlib.

A machine is a cgroup with a tenth of a core, and brings 50 connections. All machines share the
loopback of a new network namespace, and their data lies in memory.
"""

import argparse
import ctypes
import json
import os
import resource
import subprocess
import time
from collections import defaultdict
from collections.abc import Callable
from contextlib import ExitStack, suppress
from itertools import combinations, cycle
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

from matplotlib import pyplot
from redis import Redis, RedisError

HOST, FIRST_PORT = "127.0.0.1", 6100
SLOTS, REPLICAS, CONNECTIONS = 16_384, 3, 50
QUOTA_MICROS, PERIOD_MICROS = 1_000, 10_000
CLONE_NEWNET = 0x4000_0000
CGROUPS = Path("/sys/fs/cgroup")
# The flags of `flotilla bench`.
ROWS = {
    "SET": "--workload set",
    "GET": "--workload get",
    "MGET of ten keys": "--workload mget",
    "EVAL of a rate limiter": "--workload eval",
    "SET, cluster clients": "--workload set --cluster",
}
PEER_ROW = "SET, Valkey Cluster"
# Operations per second, by row and number of machines.
Rates = dict[str, dict[int, float]]


def wait_until(what: str, condition: Callable[..., object], *arguments: object) -> None:
    """Polls for up to two minutes."""
    deadline = time.monotonic() + 120
    while time.monotonic() < deadline:
        with suppress(RedisError):
            if condition(*arguments):
                return
        time.sleep(0.1)
    raise SystemExit(f"waited in vain for {what}")


class Machines(ExitStack):
    """The cgroups and their servers."""

    def __init__(self, flags: argparse.Namespace, count: int) -> None:
        super().__init__()
        self.flags, self.count = flags, count
        self.addresses = [f"{HOST}:{FIRST_PORT + number}" for number in range(count)]
        self.data = Path(self.enter_context(TemporaryDirectory(dir="/dev/shm")))
        parent = CGROUPS if (CGROUPS / "cgroup.controllers").exists() else CGROUPS / "cpu"
        self.groups = [parent / f"flotilla-{os.getpid()}-{number}" for number in range(count)]
        for group in self.groups:
            group.mkdir()
            self.callback(group.rmdir)

    def spawn(self, machine: int, words: list[str]) -> None:
        """Starts a server that ends with the machines."""
        quiet = subprocess.DEVNULL
        process = self.enter_context(subprocess.Popen(words, stdout=quiet, stderr=quiet))
        self.callback(process.kill)
        (self.groups[machine] / "cgroup.procs").write_text(str(process.pid))

    def limit(self) -> None:
        """Turns the quotas on."""
        for group in self.groups:
            if (group / "cpu.max").exists():
                (group / "cpu.max").write_text(f"{QUOTA_MICROS} {PERIOD_MICROS}")
            else:
                (group / "cpu.cfs_period_us").write_text(str(PERIOD_MICROS))
                (group / "cpu.cfs_quota_us").write_text(str(QUOTA_MICROS))

    def verb(self, words: str) -> str:
        """Runs a verb of Flotilla."""
        return subprocess.check_output([self.flags.program, *words.split()], text=True)

    def start_flotilla(self) -> None:
        """Starts `serve` in three zones, and waits until it has spread its keys."""
        # Quotas stall a node, which must not look like a fault.
        common = "--insecure --founding-delay-ms 0 --keep-slow-leaders --election-timeout 2s"
        common += f" --io-threads 1 --seeds {','.join(self.addresses)}"
        for number, address in enumerate(self.addresses):
            own = f"--advertise {address} --zone {number % REPLICAS} --data {self.data}/{number}"
            self.spawn(number, [self.flags.program, "serve", *f"{common} {own}".split()])
        status = f"status --wait 60 --at {self.addresses[0]}"
        self.verb(status)
        self.verb(f"set split-after 1s --at {self.addresses[0]}")
        unsettled = ("splitting into", "yet to move")
        time.sleep(3)
        wait_until("the split", lambda: not any(text in self.verb(status) for text in unsettled))

    def start_peer(self) -> None:
        """Starts a primary on each machine, and its two replicas on the next machines."""
        common = f"--bind {HOST} --appendonly yes --appendfsync always --cluster-enabled yes"
        common += " --cluster-node-timeout 3000 --repl-diskless-sync-delay 0"
        ports = range(FIRST_PORT, FIRST_PORT + REPLICAS * self.count)
        servers = {port: Redis(HOST, port, decode_responses=True) for port in ports}
        for number, port in enumerate(ports):
            (self.data / str(port)).mkdir()
            words = f"{common} --port {port} --dir {self.data}/{port}".split()
            machine = (number + number // self.count) % self.count
            self.spawn(machine, [self.flags.peer, *words, "--save", ""])
            wait_until("a server", servers[port].ping)

        def cluster(port: int, *words: object) -> str:
            return servers[port].execute_command("CLUSTER", *words)

        primaries, replicas = ports[: self.count], ports[self.count :]
        for shard, port in enumerate(primaries):
            first, end = SLOTS * shard // self.count, SLOTS * (shard + 1) // self.count
            cluster(port, "SET-CONFIG-EPOCH", shard + 1)
            cluster(port, "ADDSLOTSRANGE", first, end - 1)
        for one, other in combinations(ports, 2):
            cluster(one, "MEET", HOST, other)
        for port, primary in zip(replicas, cycle(primaries)):
            wait_until("a primary", cluster, port, "REPLICATE", cluster(primary, "MYID"))
        for port in replicas:
            wait_until("a replica", lambda at: servers[at].info()["master_link_status"] == "up", port)
        for port in ports:
            wait_until("all slots", lambda at: "cluster_state:ok" in cluster(at, "INFO"), port)
            # Quotas don't slow timers down, so idle work would weigh too much.
            servers[port].config_set("cluster-node-timeout", 75_000, "hz", 2)

    def bench(self, load: str) -> float:
        """Returns the operations per second of a load on all machines."""
        clients = f"--at {','.join(self.addresses)} --connections {CONNECTIONS * self.count}"
        report = json.loads(self.verb(f"bench --json --keys 10000 {clients} {load}"))
        return report["results"][0]["operations_per_second"]

    def measure(self, rows: dict[str, str]) -> dict[str, float]:
        """Writes the keys, and returns the rate of each row under quotas."""
        self.bench("--workload get --cluster --requests 1 --warmup 0")
        self.limit()
        duration = f"--filled --warmup 0.5 --seconds {self.flags.seconds}"
        return {name: self.bench(f"{load} {duration}") for name, load in rows.items()}


def measure_all(flags: argparse.Namespace) -> Rates:
    """Returns medians. The host's speed drifts, so each round starts all clusters anew."""
    runs: dict[str, dict[int, list[float]]] = defaultdict(lambda: defaultdict(list))
    for count in flags.machines * flags.rounds:
        with Machines(flags, count) as machines:
            machines.start_flotilla()
            rates = machines.measure(ROWS)
        with Machines(flags, count) as machines:
            machines.start_peer()
            rates |= machines.measure({PEER_ROW: ROWS["SET, cluster clients"]})
        for name, rate in rates.items():
            runs[name][count].append(rate)
    return {name: {count: median(row[count]) for count in row} for name, row in runs.items()}


def plot(rates: Rates, counts: list[int], file: Path) -> None:
    """Draws a line for each row."""
    pyplot.rcParams["svg.fonttype"] = "none"
    figure, axes = pyplot.subplots(figsize=(7, 4), layout="constrained")
    for (name, row), marker in zip(rates.items(), "os^vDx"):
        line = "--" if name == PEER_ROW else "-"
        axes.plot(counts, [row[count] for count in counts], line, marker=marker, label=name)
    axes.set(xlabel="machines, each with a tenth of a core", ylabel="operations per second")
    axes.set(xticks=counts, ylim=(0, None))
    axes.yaxis.set_major_formatter("{x:,.0f}")
    axes.grid(alpha=0.3)
    axes.legend()
    figure.savefig(file)


def main() -> None:
    """Prints a Markdown table, and writes the plot."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", help="the binary of Flotilla")
    parser.add_argument("--peer", default="valkey-server", help="the server to compare with")
    parser.add_argument("--machines", type=int, nargs="+", default=[3, 4, 6, 12])
    parser.add_argument("--seconds", type=float, default=3)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--plot", type=Path, default="docs/machines.svg")
    flags = parser.parse_args()
    _, most_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))
    if ctypes.CDLL(None).unshare(CLONE_NEWNET) != 0:
        raise SystemExit("cannot create a network namespace: run this as root")
    subprocess.check_call(["ip", "link", "set", "lo", "up"])
    rates = measure_all(flags)
    print(f"| machines | {' | '.join(map(str, flags.machines))} |")
    print("|---" + "|--:" * len(flags.machines) + "|")
    for name, row in rates.items():
        print(f"| {name} | {' | '.join(f'{round(rate, -2):,.0f}' for rate in row.values())} |")
    plot(rates, flags.machines, flags.plot)


if __name__ == "__main__":
    main()
