"""Reads the CPU time and the memory of processes from Linux."""

import os
import time
from collections.abc import Callable
from pathlib import Path

# The kind of a process's CPU clock that counts nanoseconds: see clock_getcpuclockid(3).
CPUCLOCK_SCHED = 2


def cpu_seconds(pid: int) -> float:
    """Returns the user and system time of all threads of a process."""
    return time.clock_gettime(~pid << 3 | CPUCLOCK_SCHED)


def cpu_seconds_of_children(pid: int) -> float:
    """Returns the user and system time of the children that a process has reaped."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return sum(map(int, fields[13:15])) / os.sysconf("SC_CLK_TCK")


def cpu_seconds_by_thread(pid: int) -> dict[str, float]:
    """Returns the CPU time of each thread of a process, by the thread's id."""
    files = Path(f"/proc/{pid}/task").glob("*/schedstat")
    return {file.parent.name: int(file.read_text().split()[0]) / 1e9 for file in files}


class CpuMeter:
    """Measures the CPU time of some processes from its creation on."""

    def __init__(self, pids: list[int]) -> None:
        self.before = {pid: cpu_seconds(pid) for pid in pids}

    def per_operation(self, operations: int = 1) -> dict[str, float]:
        """Returns the µs of all processes as `cpu`, and those of the busiest one as `busiest`."""
        used = [(cpu_seconds(pid) - before) * 1e6 for pid, before in self.before.items()]
        return {"cpu": sum(used) / operations, "busiest": max(used) / operations}


def resident_mebibytes(pid: int) -> float:
    """Returns the resident size of a process."""
    return status_mebibytes(pid, "VmRSS:")


def peak_mebibytes(pid: int) -> float:
    """Returns the largest resident size that a process has had."""
    return status_mebibytes(pid, "VmHWM:")


def growth_mebibytes(pid: int, action: Callable[[], object]) -> float:
    """Returns the most by which the resident size of a process grows during an action."""
    # This write lowers the peak to the present size: see proc(5).
    Path(f"/proc/{pid}/clear_refs").write_text("5")
    before = peak_mebibytes(pid)
    action()
    return max(0, peak_mebibytes(pid) - before)


def status_mebibytes(pid: int, field: str) -> float:
    """Returns a size from the status of a process, or 0 if the process has exited."""
    _, _, rest = Path(f"/proc/{pid}/status").read_text().partition(field)
    return int(rest.split()[0]) / 1024 if rest else 0
