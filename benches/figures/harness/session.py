"""The options and the caveats of one table's measurement, and the programs that it runs."""

import argparse
import re
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, TypeVar

ROOT = Path(__file__).resolve().parents[3]
PROGRAMS = ROOT / "benches/figures/programs"
SMALLEST_SECONDS = 0.2
POLL_SECONDS = 0.01
# A start with ten million keys is the longest wait.
WAIT_SECONDS_MAX = 600

T = TypeVar("T")


class Failure(Exception):
    """A table can't be measured. The message says why."""


class Session:
    """The measurement of one table."""

    def __init__(self, options: argparse.Namespace, flotilla: Path) -> None:
        self.options = options
        self.flotilla = str(flotilla)
        # The commands of the single servers that take the flags of `redis-server`.
        self.one_node = [self.flotilla, "redis-server"]
        self.valkey: list[str] = options.valkey
        # The directory for tables and plots.
        self.work: Path = options.target / "figures"
        self.disk: Path = (options.data or self.work).resolve()
        # The reasons not to quote the table.
        self.caveats: list[str] = []
        self.work.mkdir(parents=True, exist_ok=True)

    def size(self, full: T, smallest: T) -> T:
        """Chooses between the page's size of something and the size for `--smallest`."""
        return smallest if self.options.smallest else full

    def seconds(self, usual: float = 3) -> float:
        """Returns the length of a timed run."""
        return self.options.seconds or self.size(usual, SMALLEST_SECONDS)

    def wants(self, row: str) -> bool:
        """Returns whether `--rows` selects a row."""
        return re.search(self.options.rows, row) is not None

    def selected(self, rows: Mapping[str, T]) -> list[tuple[str, T]]:
        """Returns the rows that `--rows` selects."""
        return [(name, row) for name, row in rows.items() if self.wants(name)]

    @contextmanager
    def directory(self, in_memory: bool = False) -> Iterator[Path]:
        """Yields a temporary directory, on the measured disk or in memory."""
        with TemporaryDirectory(prefix="data-", dir="/dev/shm" if in_memory else self.disk) as path:
            yield Path(path)


def command_line(words: tuple[object, ...]) -> list[str | bytes]:
    """Converts the words of a command, and fails if its program is not installed."""
    if shutil.which(str(words[0])) is None:
        raise Failure(f"{words[0]} is not installed: see benches/figures/README.md")
    return [word if isinstance(word, bytes) else str(word) for word in words]


def run(*words: object, **options: Any) -> str:
    """Runs a program to its end, and returns its output."""
    options = {"stdin": subprocess.DEVNULL, "stderr": subprocess.PIPE, **options}
    ended = subprocess.run(command_line(words), stdout=subprocess.PIPE, check=False, **options)
    if ended.returncode != 0:
        # A check prints its figures before it fails at a bound.
        said = (ended.stdout + (ended.stderr or b"")).decode(errors="replace").strip()
        raise Failure(f"{words[0]} has ended with status {ended.returncode}: {said[-2000:]}")
    return ended.stdout.decode(errors="replace")


@contextmanager
def spawn(*words: object, **options: Any) -> Iterator[subprocess.Popen]:
    """Runs a program in the background, and kills it at the end of the block."""
    with subprocess.Popen(command_line(words), **{"stdin": subprocess.DEVNULL, **options}) as child:
        try:
            yield child
        finally:
            child.kill()


def wait_until(event: str, has_happened: Callable[[], object], pause: float = POLL_SECONDS) -> None:
    """Polls a condition."""
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    while not has_happened():
        if time.monotonic() > deadline:
            raise Failure(f"waited {WAIT_SECONDS_MAX} s in vain for {event}")
        time.sleep(pause)
