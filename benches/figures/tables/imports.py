"""The time of `flotilla import` for short strings, beside `redis-cli --pipe` with the same keys."""

import subprocess
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from harness import loads
from harness.markdown import header, row, tenths, whole
from harness.rounds import Figures, Series, interleave
from harness.servers import Servers, cluster, single
from harness.session import POLL_SECONDS, Failure, Session, run, spawn
from harness.usage import CpuMeter, peak_mebibytes


def table(session: Session) -> Iterator[str]:
    """Writes the keys as commands and as Valkey's RDB file, and loads each into a new cluster."""
    keys = session.size(3_000_000, 10_000)
    with session.directory() as directory:
        commands = directory / "commands"
        with commands.open("wb") as file:
            file.writelines(loads.encode(("SET", f"key:{it}", f"value:{it}")) for it in range(keys))
        with single(session, session.valkey, persistence=()) as valkey:
            pipe(valkey, commands)
            valkey.client().save()
            dump = (valkey.data / "dump.rdb").rename(directory / "dump.rdb")
        runs = [partial(by_import, session, dump, keys), partial(by_pipe, session, commands, keys)]
        imported, piped = interleave(session, "imports", runs, rounds=1)
    yield header(f"{keys:,} strings", "time", "the nodes' CPU time", "the program's memory")
    yield row("`flotilla import`", *durations(imported), whole(imported.median("peak"), "MiB"))
    yield row("`redis-cli --pipe`", *durations(piped), "")


def durations(series: Series) -> list[str]:
    """Formats the time of a load, and its CPU time."""
    return [tenths(series.median("seconds"), "s"), tenths(series.median("cpu") / 1e6, "s")]


def by_import(session: Session, dump: Path, keys: int) -> Figures:
    """Returns the times and the peak memory of `flotilla import`."""
    with cluster(session) as nodes:
        meter = CpuMeter(nodes.pids)
        began = time.monotonic()
        peak = 0.0
        words = (session.flotilla, "import", dump, "--at", nodes.addresses[0])
        with spawn(*words, stdout=subprocess.DEVNULL) as importer:
            while importer.poll() is None:
                peak = max(peak, peak_mebibytes(importer.pid))
                time.sleep(POLL_SECONDS)
        figures = {"seconds": time.monotonic() - began, **meter.per_operation()}
        if importer.returncode != 0:
            raise Failure("flotilla import has failed: see its output above")
        check_size(nodes, keys)
    return {**figures, "peak": peak}


def by_pipe(session: Session, commands: Path, keys: int) -> Figures:
    """Returns the times of `redis-cli --pipe`."""
    with cluster(session) as nodes:
        meter = CpuMeter(nodes.pids)
        began = time.monotonic()
        pipe(nodes, commands)
        figures = {"seconds": time.monotonic() - began, **meter.per_operation()}
        check_size(nodes, keys)
    return figures


def pipe(servers: Servers, commands: Path) -> None:
    """Sends a file of commands to the first server."""
    with commands.open("rb") as file:
        run("redis-cli", "-u", f"redis://{servers.addresses[0]}", "--pipe", stdin=file)


def check_size(nodes: Servers, keys: int) -> None:
    """Fails unless all keys have arrived."""
    if (size := nodes.client().dbsize()) != keys:
        raise Failure(f"the cluster has {size} of {keys} keys")
