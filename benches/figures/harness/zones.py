"""Emulates three zones as network namespaces, with a delay between them and slow disks."""

import ctypes
import json
import os
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from harness.servers import Machine
from harness.session import PROGRAMS, ROOT, Failure, Session, run, spawn

ZONES = (1, 2, 3)
SHIM = ROOT / "checks/testkit/src/ailments/shim.c"
COMPILER = ("cc", "-O2", "-Wall", "-Wextra", "-Werror")
SYNC_MS = 1


class Zones:
    """The namespaces, which no packet leaves."""

    def __init__(self, session: Session, stack: ExitStack, round_trip_ms: float) -> None:
        """Creates the zones. `stack` removes them."""
        if os.geteuid() != 0:
            raise Failure("network namespaces need root")
        prefix = f"fz{os.getpid()}-"
        self.names = {zone: f"{prefix}{zone}" for zone in ZONES}
        self.tools = stack.enter_context(session.directory())
        run(*COMPILER, PROGRAMS / "delay.c", "-o", self.tools / "delay")
        run(*COMPILER, "-shared", "-fPIC", SHIM, "-o", self.tools / "shim.so")
        (self.tools / "sync").write_text(str(SYNC_MS))
        one_way_micros = int(round_trip_ms * 500)
        words = ("nice", "-n-15", self.tools / "delay", prefix, one_way_micros)
        delay = stack.enter_context(spawn(*words, stdout=subprocess.PIPE))
        if not (delay.stdout and delay.stdout.readline()):
            raise Failure("the devices between the zones can't be created: see the output above")
        for zone, name in self.names.items():
            run("ip", "netns", "add", name)
            stack.callback(run, "ip", "netns", "del", name)
            run("ip", "link", "set", name, "netns", name)
            run("ip", "-n", name, "address", "add", f"{self.machine(zone).ip}/24", "dev", name)
            run("ip", "-n", name, "link", "set", name, "mtu", 9000, "up")
            run("ip", "-n", name, "link", "set", "lo", "up")

    def machine(self, zone: int) -> Machine:
        """Returns a machine in a zone, whose syncs are slow."""
        shim = (f"LD_PRELOAD={self.tools}/shim.so", f"SHIM_DISK={self.tools}/sync")
        launcher = ("ip", "netns", "exec", self.names[zone], "env", *shim)
        return Machine(f"10.77.0.{zone}", launcher, zone)

    @contextmanager
    def inside(self, zone: int) -> Iterator[None]:
        """Moves this program into a zone, with the clients that it starts."""
        with open("/proc/self/ns/net") as outside, open(f"/run/netns/{self.names[zone]}") as inner:
            enter_namespace(inner.fileno())
            try:
                yield
            finally:
                enter_namespace(outside.fileno())

    def sent_bytes(self) -> int:
        """Returns the bytes that all zones have sent to other zones."""
        total = 0
        for name in self.names.values():
            [link] = json.loads(run("ip", "-n", name, "-j", "-s", "link", "show", name))
            total += link["stats64"]["tx"]["bytes"]
        return total


def enter_namespace(descriptor: int) -> None:
    """Moves this thread into a network namespace."""
    if ctypes.CDLL(None, use_errno=True).setns(descriptor, 0) != 0:
        raise Failure(f"can't enter a zone: {os.strerror(ctypes.get_errno())}")
