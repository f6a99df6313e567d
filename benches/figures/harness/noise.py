"""Detects a disturbed run, by the rules that `flotilla bench --gate` applies to its own loads.

A probe takes a fifth of a second, and imitates a server: it computes, exchanges bytes over
loopback, and syncs writes. Each rate is compared with the median of all probes so far.
"""

import os
import socket
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from statistics import median
from tempfile import TemporaryFile
from typing import NamedTuple

PROBE_OFF_PERCENT_MAX = 10
STEAL_PERCENT_MAX = 1
# Linux does not count stolen time as a process's CPU time. But much of it makes batches larger.
STEAL_PERCENT_MAX_FOR_CPU = 10
FOREIGN_PERCENT_MAX = 2
# Linux counts in ticks of 10 ms, so a shorter run is judged as if it had taken a second.
TICKS_MIN = os.sysconf("SC_CLK_TCK") * (os.cpu_count() or 1)
# The parent of the kernel's threads, which do the servers' disk and network work.
KTHREADD = 2


class Ticks(NamedTuple):
    """The time of all cores since the machine started."""

    total: int
    # The time that the hypervisor gave to other machines.
    stolen: int
    # The time of processes that this program has not started.
    foreign: int

    @staticmethod
    def now() -> "Ticks":
        """Reads the counters."""
        counters = [int(word) for word in Path("/proc/stat").read_text().split()[1:9]]
        return Ticks(total=sum(counters), stolen=counters[-1], foreign=foreign_ticks())


def foreign_ticks() -> int:
    """Returns the time of all processes but this one, its descendants and the kernel's threads."""
    children: dict[int, list[int]] = {}
    ticks = {}
    for file in Path("/proc").glob("[0-9]*/stat"):
        # A process may end at any moment.
        with suppress(OSError):
            name, _, rest = file.read_text(errors="replace").rpartition(")")
            fields = rest.split()
            pid = int(name.split()[0])
            children.setdefault(int(fields[1]), []).append(pid)
            # The user and system time of the process, and of the children that it has reaped.
            ticks[pid] = sum(map(int, fields[11:15]))

    def of_tree(pid: int) -> int:
        return ticks.get(pid, 0) + sum(map(of_tree, children.get(pid, [])))

    return sum(ticks.values()) - of_tree(os.getpid()) - of_tree(KTHREADD)


def steal(before: Ticks, after: Ticks, percent_max: float = STEAL_PERCENT_MAX) -> str | None:
    """Describes the time that the hypervisor took during a run, if that is too much."""
    percent = 100 * (after.stolen - before.stolen) / max(after.total - before.total, TICKS_MIN)
    if percent > percent_max:
        return f"the host gave {percent:.1f} % of the time to others"
    return None


def foreign_load(before: Ticks, after: Ticks) -> str | None:
    """Describes the time that other processes took during a run, if that is too much."""
    percent = 100 * (after.foreign - before.foreign) / max(after.total - before.total, TICKS_MIN)
    if percent > FOREIGN_PERCENT_MAX:
        return f"other processes took {percent:.1f} % of the time"
    return None


class Probes:
    """The probes around the runs of one row."""

    def __init__(self, disk: Path) -> None:
        self.disk = disk
        self.history: list[dict[str, float]] = []

    def take(self) -> str | None:
        """Probes the machine, and describes a rate that is too far from its median."""
        rates = {"computing": spins(), "loopback": pings(), "the disk": syncs(self.disk)}
        return self.judge(rates)

    def judge(self, rates: dict[str, float]) -> str | None:
        """Records the rates of a probe, and describes one that is too far from its median."""
        self.history.append(rates)
        for part, rate in rates.items():
            percent = 100 * (rate / median(probe[part] for probe in self.history) - 1)
            if abs(percent) > PROBE_OFF_PERCENT_MAX:
                return f"a probe of {part} was {percent:+.0f} % off its usual result"
        return None


def calls_per_second(seconds: float, action: Callable[[], object]) -> float:
    """Repeats an action for some time, and returns its rate."""
    began = time.monotonic()
    calls = 0
    while (elapsed := time.monotonic() - began) < seconds or calls == 0:
        action()
        calls += 1
    return calls / elapsed


def spins() -> float:
    """Returns the rate of a computation."""
    return calls_per_second(0.05, lambda: sum(range(10_000)))


def pings() -> float:
    """Returns the rate at which single bytes cross a loopback connection."""
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        socket.create_connection(listener.getsockname()) as near,
        listener.accept()[0] as far,
    ):
        near.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return calls_per_second(0.05, lambda: (near.send(b"x"), far.recv(1)))


def syncs(directory: Path) -> float:
    """Returns the rate of synced writes of one page."""
    with TemporaryFile(dir=directory) as file:

        def write() -> None:
            os.pwrite(file.fileno(), bytes(4096), 0)
            os.fdatasync(file.fileno())

        return calls_per_second(0.1, write)
