"""Measures three nodes in three zones, beside one server that syncs every write.

Each zone is a network namespace, which no packet leaves. The data lies in memory, and a sync takes
a millisecond. The row of BullMQ needs the programs that `.ci/programs/run` installs.
Needs root and Matplotlib.
"""

import argparse
import ctypes
import json
import os
import re
import subprocess
import time
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple
from urllib.request import ProxyHandler, build_opener

import compare
from matplotlib import pyplot

HERE = Path(__file__).resolve().parent
SHIM = HERE.parents[2] / "crates/testkit/src/ailments/shim.c"
ZONES = (1, 2, 3)
PORT, HTTP_PORT, PEER_PORT = 7000, 9000, 6379
PLACES = ("leader's zone", "follower's zone", "Valkey, same zone", "Valkey, other zone")
# The flags of `flotilla bench`, and the setting `reads`.
ROWS = {
    "SET, 1 client": ("--workload set --connections 1", "quorum"),
    "SET, 4 clients": ("--workload set --connections 4", "quorum"),
    "SET, 50 clients": ("--workload set", "quorum"),
    "SET, 50 clients, depth 16": ("--workload set --pipeline 16", "quorum"),
    "SET, open loop of 5,000": ("--workload set --rate 5000 --connections 200", "quorum"),
    "GET, 1 client": ("--workload get --connections 1", "quorum"),
    "GET, 50 clients": ("--workload get", "quorum"),
    "GET, open loop of 5,000": ("--workload get --rate 5000 --connections 200", "quorum"),
    "GET beside 5 % SET, 50 clients": ("--read-share 0.95", "quorum"),
    "EVAL of a rate limiter, 50 clients": ("--workload eval", "quorum"),
    "BullMQ": ("", "quorum"),
    "leases: GET, 1 client": ("--workload get --connections 1", "lease"),
    "leases: GET, 50 clients": ("--workload get", "lease"),
    "leases: GET beside 5 % SET, 50 clients": ("--read-share 0.95", "lease"),
    "leases: SET, 1 client": ("--workload set --connections 1", "lease"),
    "leases: SET, 50 clients": ("--workload set", "lease"),
}


class Run(NamedTuple):
    """The result of one run. Times are milliseconds."""

    rate: float
    p50: float
    p99: float
    bytes_each: float
    syncs: float


def host(zone: int) -> str:
    """Returns the address of a zone."""
    return f"10.77.0.{zone}"


def run(*words: object) -> str:
    """Runs a command, and returns its output."""
    return subprocess.check_output([str(word) for word in words], text=True)


class Zones(ExitStack):
    """The namespaces and their servers."""

    def __init__(self, flags: argparse.Namespace) -> None:
        super().__init__()
        self.flags, self.prefix = flags, f"fz{os.getpid()}-"
        self.tools = Path(self.enter_context(TemporaryDirectory()))
        self.data = Path(self.enter_context(TemporaryDirectory(dir="/dev/shm")))

    def spawn(self, *words: object, **options: Any) -> subprocess.Popen:
        """Starts a process that ends with the zones."""
        process = self.enter_context(subprocess.Popen([str(it) for it in words], **options))
        self.callback(process.kill)
        return process

    def enter(self, zone: int) -> None:
        """Moves this process into a zone, with the processes that it starts next."""
        with open(f"/run/netns/{self.prefix}{zone}") as namespace:
            if ctypes.CDLL(None).setns(namespace.fileno(), 0) != 0:
                raise OSError(f"cannot enter zone {zone}")

    def connect(self) -> None:
        """Creates the zones, and the delay between them."""
        compiler = ("cc", "-O2", "-Wall", "-Wextra", "-Werror")
        run(*compiler, HERE / "delay.c", "-o", self.tools / "delay")
        run(*compiler, "-shared", "-fPIC", SHIM, "-o", self.tools / "shim.so")
        (self.tools / "sync").write_bytes(b"1")
        delay = ("nice", "-n-15", self.tools / "delay", self.prefix, int(self.flags.rtt_ms * 500))
        next(iter(self.spawn(*delay, stdout=subprocess.PIPE).stdout or ()))
        for zone in ZONES:
            name = f"{self.prefix}{zone}"
            run("ip", "netns", "add", name)
            self.callback(run, "ip", "netns", "del", name)
            run("ip", "link", "set", name, "netns", name)
            run("ip", "-n", name, "address", "add", f"{host(zone)}/24", "dev", name)
            run("ip", "-n", name, "link", "set", name, "mtu", 9000, "up")
            run("ip", "-n", name, "link", "set", "lo", "up")

    def serve(self, zone: int, program: str, words: str) -> None:
        """Starts a server with a slow disk."""
        self.enter(zone)
        shim = (f"LD_PRELOAD={self.tools}/shim.so", f"SHIM_DISK={self.tools}/sync")
        quiet = subprocess.DEVNULL
        self.spawn("env", *shim, program, *words.split(), stdout=quiet, stderr=quiet)

    def verb(self, *words: object) -> str:
        """Runs a verb of Flotilla on the cluster."""
        return run(self.flags.program, *words, "--at", f"{host(1)}:{PORT}")

    def start(self) -> int:
        """Starts all servers, and returns the zone of the first shard's leader and of the peer."""
        seeds = ",".join(f"{host(zone)}:{PORT}" for zone in ZONES)
        common = f"--insecure --founding-delay-ms 100 --shards {self.flags.shards}"
        for zone in ZONES:
            own = f"--zone {zone} --data {self.data}/{zone} --http-port {HTTP_PORT}"
            self.serve(zone, self.flags.program, f"serve --seeds {seeds} {common} {own}")
        home = json.loads(self.verb("status", "--wait", 30, "--json"))["shards"][1]["leader"]
        durable = f"--dir {self.data} --appendonly yes --appendfsync always"
        self.serve(home, self.flags.peer, f"--bind {host(home)} --protected-mode no {durable}")
        return home

    def sent_bytes(self) -> int:
        """Returns the bytes that all zones have sent to others."""
        names = [f"{self.prefix}{zone}" for zone in ZONES]
        links = [json.loads(run("ip", "-n", it, "-j", "-s", "link", "show", it)) for it in names]
        return sum(link[0]["stats64"]["tx"]["bytes"] for link in links)

    def syncs(self, zone: int) -> int:
        """Returns the number of syncs by the node of a zone."""
        with build_opener(ProxyHandler({})).open(f"http://{host(zone)}:{HTTP_PORT}/metrics") as page:
            return int(re.findall(r"sync\w*_count (\d+)", page.read().decode())[0])

    def measure(self, zone: int, address: str, load: str) -> Run:
        """Runs a load from a zone."""
        self.enter(zone)
        seconds, sent, syncs = self.flags.seconds, self.sent_bytes(), self.syncs(zone)
        if not load:
            rate, _ = compare.measure(compare.PROGRAMS["BullMQ"], [f"redis://{address}"], seconds)
            self.bench(address, "--workload get --requests 1")
            return Run(rate, 0, 0, 0, 0)
        result = self.bench(address, f"{load} --filled --seconds {seconds}")
        times = (result.get("latency_micros_of") or {}).get("read") or result["latency_micros"]
        # The metrics are up to 200 ms old.
        time.sleep(0.2)
        each = (self.sent_bytes() - sent) / result["operations"]
        p50, p99 = times["p50"] / 1000, times["p99"] / 1000
        return Run(result["operations_per_second"], p50, p99, each, (self.syncs(zone) - syncs) / seconds)

    def bench(self, address: str, load: str) -> dict[str, Any]:
        """Returns a result of `flotilla bench`."""
        words = f"bench --json --keys 10000 --warmup 0 --at {address} {load}"
        return json.loads(run(self.flags.program, *words.split()))["results"][0]


def cell(it: Run) -> str:
    """Formats a run's p50, p99 and rate."""
    return f"{it.p50:.2f} · {it.p99:.1f} · " * (it.p50 > 0) + f"{it.rate:,.0f}"


def plot(p50s: dict[str, list[float]], file: Path) -> None:
    """Draws a group of bars for each row."""
    pyplot.rcParams["svg.fonttype"] = "none"
    figure, axes = pyplot.subplots(figsize=(7, 3.5), layout="constrained")
    width = 1 / (len(PLACES) + 1)
    for column, color in enumerate(("#2563eb", "#93c5fd", "#64748b", "#cbd5e1")):
        offset = (column - (len(PLACES) - 1) / 2) * width
        centers = [row + offset for row in range(len(p50s))]
        heights = [row[column] for row in p50s.values()]
        bars = axes.bar(centers, heights, width, color=color, label=PLACES[column])
        axes.bar_label(bars, fmt="%.2f", fontsize="small")
    axes.set_xticks(range(len(p50s)), list(p50s))
    axes.set(ylabel="median latency of one client, ms", ymargin=0.1)
    figure.legend(loc="outside upper center", ncols=len(PLACES), fontsize="small")
    figure.savefig(file)


def main() -> None:
    """Prints a Markdown table with the medians of interleaved runs."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", help="the binary of Flotilla")
    parser.add_argument("--peer", default="valkey-server", help="the server to compare with")
    parser.add_argument("--rows", default="", help="a regular expression for the rows' names")
    parser.add_argument("--rtt-ms", type=float, default=1)
    parser.add_argument("--seconds", type=float, default=3)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--shards", type=int, default=1)
    parser.add_argument("--plot", type=Path, help="where to draw the rows of one client")
    flags = parser.parse_args()
    p50s = {}
    with Zones(flags) as zones:
        zones.connect()
        home = zones.start()
        away, peer, setting = home % 3 + 1, f"{host(home)}:{PEER_PORT}", ""
        places = [(it, f"{host(it)}:{PORT}") for it in (home, away)] + [(home, peer), (away, peer)]
        print(f"| | {' | '.join(PLACES)} | bytes | syncs |")
        print("|---" + "|--:" * 6 + "|")
        for name, (load, reads) in ROWS.items():
            if not re.search(flags.rows, name):
                continue
            if reads != setting:
                zones.verb("set", "reads", setting := reads)
                time.sleep(1)
                for _, address in places[1:3]:
                    zones.bench(address, "--workload get --requests 1")
            rounds = [[zones.measure(*it, load) for it in places] for _ in range(flags.rounds)]
            runs = [Run(*map(median, zip(*of_place))) for of_place in zip(*rounds)]
            costs = f"{runs[1].bytes_each:,.0f} | {runs[1].syncs:,.0f}" if load else "– | –"
            print(f"| {name} | {' | '.join(map(cell, runs))} | {costs} |", flush=True)
            if name.endswith(", 1 client"):
                p50s[name.split(",")[0]] = [it.p50 for it in runs]
    if flags.plot:
        plot(p50s, flags.plot)


if __name__ == "__main__":
    main()
