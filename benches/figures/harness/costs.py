"""Measures commands of very different costs on single servers, each for a similar CPU time."""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial

from harness.loads import Command, cost
from harness.rounds import Figures, Run
from harness.servers import Servers, single
from harness.session import Session, wait_until
from harness.usage import CpuMeter

# Returns the command with a number.
Commands = Callable[[int], Command]

# The commands in one pipeline of a load, and of a measurement.
LOAD_DEPTH = 500
DEPTH = 16
# A server spends about this CPU time on one run.
RUN_MICROS = 200_000
COMMANDS_MAX = 4000
TRIAL_COMMANDS_MAX = 200
# A row of expensive commands has this many different ones.
VARIANTS = 4
# A server is idle if it takes at most this CPU time in this period.
IDLE_CPU_MICROS = 100_000
IDLE_SECONDS = 3


@contextmanager
def search_servers(session: Session) -> Iterator[tuple[Servers, Servers]]:
    """Runs one node, and a Redis with the search and JSON modules that writes no log."""
    with (
        single(session, session.one_node) as ours,
        single(session, session.options.search_peer, persistence=()) as theirs,
    ):
        yield ours, theirs


def calibrated(server: Servers, commands: Commands) -> Run:
    """Warms the caches, and returns a run that sends a fitting number of the commands."""

    def send(count: int) -> Figures:
        return cost(server, map(commands, range(count)), DEPTH)

    count = server.session.size(commands_in_run(send(VARIANTS)["cpu"]), VARIANTS)
    if count > VARIANTS:
        count = commands_in_run(send(min(count, TRIAL_COMMANDS_MAX))["cpu"])
    return partial(send, count)


def commands_in_run(command_micros: float) -> int:
    """Returns the number of commands in a run, with each variant equally often."""
    commands = RUN_MICROS / max(command_micros, RUN_MICROS / COMMANDS_MAX)
    return VARIANTS * max(1, int(commands / VARIANTS))


def wait_until_idle(server: Servers) -> None:
    """Waits until each server has done its work in the background, such as a snapshot."""

    def is_idle() -> bool:
        meter = CpuMeter(server.pids)
        time.sleep(server.session.size(IDLE_SECONDS, 0))
        return meter.per_operation()["busiest"] <= IDLE_CPU_MICROS

    wait_until("an idle server", is_idle)
