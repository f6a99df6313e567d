"""Makes commands from patterns, and measures the CPU time that they cost one server.

| in a pattern | stands for |
|---|---|
| `#` | one of 10,000 numbers, drawn at random |
| `%` | one of the numbers that the case's data has, drawn at random |
| `@` | the number of the command, which rises over all runs |
| `V` | a value of 64 bytes |
| `LIMITER` | the SHA-1 of a script that limits a rate |
| `;` | the start of another command, which counts with the first |
"""

import random
import re
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from hashlib import sha1
from itertools import chain, count, islice
from typing import NamedTuple

from harness import loads
from harness.markdown import header, row, tenths, times
from harness.rounds import Figures, Series, interleave
from harness.servers import Servers
from harness.session import Session

NUMBERS = 10_000
FILL_DEPTH = 1_000
LIMITER = (
    "local n = redis.call('INCR', KEYS[1]) "
    "if n == 1 then redis.call('PEXPIRE', KEYS[1], ARGV[1]) end return n"
)
CONSTANTS = {"V": "v" * 64, "LIMITER": sha1(LIMITER.encode()).hexdigest()}


class Case(NamedTuple):
    """A pattern, and the data that its commands meet."""

    pattern: str
    # The pattern that makes the data. It is sent `size` times, with `@` from 0 on.
    data: str = ""
    size: int = NUMBERS
    # A command that comes before the data.
    first: str = ""
    remark: str = ""

    @property
    def name(self) -> str:
        """The name of the case's row."""
        return ", ".join(filter(None, [f"`{self.pattern}`", self.remark]))


class Way(NamedTuple):
    """A way to send the commands of a pattern."""

    connections: int = 16
    depth: int = 16
    protocol: int = 2
    wrap: Callable[[list[loads.Command]], list[loads.Command]] = list


PIPELINED = Way()
ALONE = Way(connections=1, depth=1)


class Sender:
    """Sends the commands of a case to one server. Each run goes on with new numbers.

    Valkey does not log a write that changes nothing, so a run must not repeat an earlier one.
    """

    def __init__(self, server: Servers, case: Case) -> None:
        self.server = server
        self.case = case
        self.size = server.session.size(case.size, min(case.size, 100))
        self.source = random.Random(1)
        self.numbers = count()

    def fill(self) -> None:
        """Replaces the server's data with that of the case."""
        client = self.server.client()
        client.execute_command("FLUSHALL", "SYNC")
        client.script_load(LIMITER)
        if self.case.first:
            client.execute_command(*self.case.first.split())
        if self.case.data:
            commands = chain.from_iterable(islice(self.instances(self.case.data), self.size))
            loads.cost(self.server, commands, FILL_DEPTH)

    def measure(self, way: Way, seconds: float) -> Figures:
        """Returns the server's CPU time for one instance of the pattern."""
        instances = map(way.wrap, self.instances(self.case.pattern))
        first = next(instances)

        def commands() -> Iterator[loads.Command]:
            # The time begins once the clients are connected.
            until = time.monotonic() + self.server.session.seconds(seconds)
            yield from first
            while time.monotonic() < until:
                yield from chain.from_iterable(islice(instances, way.connections * way.depth))

        # A pipeline has whole instances.
        depth = way.depth * len(first)
        figures = loads.cost(self.server, commands(), depth, way.connections, way.protocol)
        return {"cpu": figures["cpu"] * len(first)}

    def instances(self, pattern: str) -> Iterator[list[loads.Command]]:
        """Yields the commands of a pattern without end."""
        text = " ".join(CONSTANTS.get(word, word) for word in pattern.replace(";", " ; ").split())
        ranges = [NUMBERS if sign == "#" else self.size for sign in re.findall("[#%]", text)]
        form = re.sub("[#%]", "%d", text)
        draw = self.source.random
        for number in self.numbers:
            commands = form % tuple([int(draw() * it) for it in ranges])
            yield [it.split() for it in commands.replace("@", str(number)).split(";")]


def filled(servers: Sequence[Servers], case: Case) -> list[Sender]:
    """Gives each server the data of a case, and returns a sender for each."""
    senders = [Sender(server, case) for server in servers]
    for sender in senders:
        sender.fill()
    return senders


def compare(name: str, senders: Sequence[Sender], way: Way, seconds: float = 1) -> list[Series]:
    """Measures the senders in interleaved rounds."""
    runs = [partial(sender.measure, way, seconds) for sender in senders]
    return interleave(senders[0].server.session, name, runs)


def titles(peer: str) -> str:
    """Returns the header of a table of `rows`."""
    return header("command", "Flotilla", peer, "ratio")


def rows(
    session: Session, servers: Sequence[Servers], cases: Iterable[Case], way: Way = PIPELINED
) -> Iterator[tuple[str, float]]:
    """Measures the chosen cases on a node and its peer. Yields each row with its ratio."""
    for case in cases:
        if session.wants(case.name):
            ours, theirs = compare(case.name, filled(servers, case), way)
            cells = [tenths(system.median("cpu"), "µs") for system in (ours, theirs)]
            ratio = ours.ratio(theirs, "cpu")
            yield row(case.name, *cells, times(ratio)), ratio
