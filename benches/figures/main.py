"""Measures the tables of docs/performance.md, and prints them as Markdown.

Each table is also written to target/figures/NAME.md, with its plot beside it. The exit status is 1
if a table has failed, or if its figures must not be quoted.
"""

import argparse
import importlib
import os
import resource
import shlex
import signal
import subprocess
import sys
import traceback
from collections.abc import Generator
from contextlib import closing
from pathlib import Path

from harness import markdown
from harness.session import ROOT, Failure, Session

FILES = (Path(__file__).parent / "tables").glob("[a-z]*.py")
TABLES = sorted(file.stem.replace("_", "-") for file in FILES)


def positive(text: str) -> float:
    """Parses a number above 0."""
    if float(text) <= 0:
        raise argparse.ArgumentTypeError("expected a number above 0")
    return float(text)


def count(text: str) -> int:
    """Parses a whole number above 0."""
    positive(text)
    return int(text)


def parse_options() -> argparse.Namespace:
    """Parses the command line."""
    parser = argparse.ArgumentParser("benches/figures/run", description=__doc__)
    add = parser.add_argument
    add("tables", nargs="*", metavar="TABLE", help=f"{', '.join(TABLES)} [default: all]")
    add("--smallest", action="store_true", help="only check that the tables run, with tiny loads")
    add("--rows", default="", metavar="REGEX", help="measure only the rows with a matching name")
    add("--rounds", type=count, help="the number of runs of each system [default: mostly 3]")
    add("--seconds", type=positive, help="the length of a timed run [default: mostly 3]")
    add("--no-gate", action="store_true", help="count only the hypervisor's load as noise")
    add("--timeout", type=count, default=3600, help="the seconds of a table [default: %(default)s]")
    add("--data", type=Path, metavar="DIR", help="the servers' disk [default: target/figures]")
    add("--baseline", type=Path, metavar="FILE", help="an earlier build for the table `one-order`")
    add("--embeddings", type=Path, metavar="FILE", help="real vectors for the table `vectors`")
    for flag, default, meaning in (
        ("--valkey", "valkey-server", "the Valkey or Redis to compare with"),
        ("--search-peer", "redis-server", "a Redis with the search and JSON modules"),
        ("--etcd", "etcd", "the etcd to compare with"),
    ):
        meaning += " [default: %(default)s]"
        add(flag, type=shlex.split, default=default, metavar="COMMAND", help=meaning)
    add("--target", type=Path, default=ROOT / "target", help=argparse.SUPPRESS)
    options = parser.parse_intermixed_args()
    for name in options.tables:
        if name not in TABLES:
            parser.error(f"there is no table '{name}'; choose from {', '.join(TABLES)}")
    return options


def binary(target: Path) -> Path:
    """Returns the binary that FLOTILLA names, or else builds the release binary."""
    if named := os.environ.get("FLOTILLA"):
        return Path(named).resolve()
    subprocess.check_call(["cargo", "build", "--quiet", "--release", "--bin", "flotilla"], cwd=ROOT)
    return target / "release/flotilla"


def on_timeout(*_: object) -> None:
    """Fails the running table."""
    raise Failure("its time is up: raise --timeout")


def lines_of(name: str, session: Session) -> Generator[str, None, None]:
    """Measures a table. Yields its lines, and then the machine and the caveats."""
    yield f"## {name}\n"
    load_before = os.getloadavg()[0]
    signal.signal(signal.SIGALRM, on_timeout)
    signal.alarm(session.options.timeout)
    try:
        module = importlib.import_module(f"tables.{name.replace('-', '_')}")
        yield from module.table(session)
    except Failure as failure:
        session.caveats.append(f"the table has failed: {failure}")
    except Exception as error:  # noqa: BLE001 - a long session continues with its other tables
        traceback.print_exc()
        session.caveats.append(f"the table has failed: {error!r}")
    signal.alarm(0)
    yield markdown.footer(load_before, session.caveats)


def main() -> int:
    """Measures the chosen tables, and returns the exit status."""
    options = parse_options()
    # An exception stops the servers and removes their data.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    flotilla = binary(options.target)
    rejected = []
    for name in options.tables or TABLES:
        session = Session(options, flotilla)
        page = session.work / f"{name}.md"
        with page.open("w") as file, closing(lines_of(name, session)) as lines:
            for line in lines:
                print(line, flush=True)
                print(line, file=file, flush=True)
        if session.caveats:
            rejected.append(name)
    if rejected:
        print(f"failed, or not to be quoted: {', '.join(rejected)}", file=sys.stderr)
    return 1 if rejected else 0


if __name__ == "__main__":
    sys.exit(main())
