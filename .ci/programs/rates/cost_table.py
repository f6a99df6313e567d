"""A Markdown table of the CPU time and the memory of single servers, from interleaved runs.

CPU time and memory come from `INFO`, so the load of this program does not count.
"""

import time
from collections.abc import Callable, Iterable
from itertools import islice
from pathlib import Path
from statistics import median
from typing import Any

from compare import cpu_seconds
from redis import Redis

Command = tuple[Any, ...]
# Gives the command for a number.
Row = Callable[[int], Command]

# The commands in one pipeline of a load, and of a measurement.
LOAD_DEPTH = 500
DEPTH = 16
# A server spends about this CPU time on one run of a row.
RUN_SECONDS = 0.2
COMMANDS_MAX = 4000
TRIAL_COMMANDS_MAX = 200
# A row of dear commands has this many different ones.
VARIANTS = 4
# Flotilla's `INFO` shows the CPU time with a short delay.
INFO_DELAY_SECONDS = 0.25
# A server is at rest if it takes at most this CPU time in this period.
RESTING_CPU_SECONDS = 0.1
REST_SECONDS = 3


class Server:
    """One server, and the measurements on it."""

    def __init__(self, url: str) -> None:
        self.url = url
        self.client = Redis.from_url(url, protocol=2, socket_timeout=None)

    def send(self, commands: Iterable[Command]) -> None:
        """Sends commands in pipelines. Fails at the first error."""
        with self.client.pipeline(transaction=False) as pipeline:
            for command in commands:
                pipeline.execute_command(*command)
                if len(pipeline) == DEPTH:
                    pipeline.execute()
            pipeline.execute()

    def cost(self, action: Callable[[], object]) -> float:
        """Returns the server's CPU seconds during an action."""
        before = cpu_seconds(self.url)
        action()
        time.sleep(INFO_DELAY_SECONDS)
        return cpu_seconds(self.url) - before

    def await_rest(self) -> None:
        """Waits until the server has done its work in the background, such as a snapshot."""
        while self.cost(lambda: time.sleep(REST_SECONDS)) > RESTING_CPU_SECONDS:
            pass

    def run(self, row: Row, length: int) -> float:
        """Sends this many commands. Returns the CPU seconds of one."""
        return self.cost(lambda: self.send(map(row, range(length)))) / length

    def run_length(self, row: Row) -> int:
        """Warms the caches, and returns the number of commands for a run."""
        length = commands_in_run(self.run(row, VARIANTS))
        if length > VARIANTS:
            length = commands_in_run(self.run(row, min(length, TRIAL_COMMANDS_MAX)))
        return length

    def peak(self, action: Callable[[], object]) -> float:
        """Returns the most MiB by which a local server's resident size grows during an action."""
        process = Path("/proc", str(self.client.info("server")["process_id"]))

        def peak_mebibytes() -> float:
            return int((process / "status").read_text().split("VmHWM:")[1].split()[0]) / 1024

        # Lowers the peak to the present size: see proc(5).
        (process / "clear_refs").write_text("5")
        before = peak_mebibytes()
        action()
        return max(0, peak_mebibytes() - before)


class Table:
    """Prints the rows whose names contain `wanted`, with a column for each server."""

    def __init__(self, urls: list[str], rounds: int, wanted: str, has_peaks: bool) -> None:
        self.servers = [Server(url) for url in urls]
        self.rounds = rounds
        self.wanted = wanted
        self.has_peaks = has_peaks
        columns = urls + ["first / last"] * (len(urls) > 1)
        print(f"| | {' | '.join(columns)} |\n|---|{'--:|' * len(columns)}")

    def wants(self, name: str) -> bool:
        """Returns whether this row is to be measured."""
        return self.wanted in name

    def show(self, name: str, figures: list[float], unit: str) -> None:
        """Prints one row."""
        cells = [f"{figure:,.0f} {unit}" for figure in figures]
        if len(figures) > 1:
            cells.append(f"{figures[0] / figures[-1]:.2f}" if figures[-1] >= 1 else "")
        print(f"| {name} | {' | '.join(cells)} |", flush=True)

    def show_memory(self, name: str, entry: str = "used_memory_rss") -> None:
        """Prints an entry of each server's `INFO memory`."""
        self.show(name, [it.client.info("memory")[entry] / 2**20 for it in self.servers], "MiB")

    def load(self, commands: Iterable[Command]) -> list[float]:
        """Replaces the data of all servers, which work side by side. Returns their CPU seconds."""
        for server in self.servers:
            server.client.flushall()
        before = [cpu_seconds(server.url) for server in self.servers]
        connections = [server.client.connection_pool.make_connection() for server in self.servers]
        rest = iter(commands)
        unanswered = 0
        # The servers work on one batch while this program prepares the next.
        while (batch := [packed(command) for command in islice(rest, LOAD_DEPTH)]) or unanswered:
            for connection in connections:
                connection.send_packed_command([b"".join(batch)])
            for connection in connections:
                for _ in range(unanswered):
                    connection.read_response()
            unanswered = len(batch)
        for connection in connections:
            connection.disconnect()
        time.sleep(INFO_DELAY_SECONDS)
        return [cpu_seconds(server.url) - start for server, start in zip(self.servers, before)]

    def medians(self, rows: list[Row]) -> list[list[float]]:
        """Returns the median CPU time of each row's command on each server, in µs."""
        turns = [(server, row, server.run_length(row)) for row in rows for server in self.servers]
        runs = [[it.run(row, length) for it, row, length in turns] for _ in range(self.rounds)]
        figures = (median(seconds) * 1e6 for seconds in zip(*runs))
        return [list(islice(figures, len(self.servers))) for _ in rows]

    def measure(self, rows: dict[str, Row]) -> None:
        """Prints the median CPU time of each row's command."""
        for name, row in rows.items():
            if self.wants(name):
                self.show(name, self.medians([row])[0], "µs")

    def measure_once(self, name: str, action: Callable[[Redis], object]) -> None:
        """Prints the CPU time of a long action, and perhaps its peak of memory."""
        if not self.wants(name):
            return
        milliseconds = []
        peaks = []
        for server in self.servers:

            def timed(server: Server = server) -> None:
                milliseconds.append(server.cost(lambda: action(server.client)) * 1e3)

            if self.has_peaks:
                peaks.append(server.peak(timed))
            else:
                timed()
        self.show(name, milliseconds, "ms")
        if peaks:
            self.show(f"{name}: growth of the resident size", peaks, "MiB")


def commands_in_run(command_seconds: float) -> int:
    """Returns the number of commands in a run, with each variant equally often."""
    commands = RUN_SECONDS / max(command_seconds, RUN_SECONDS / COMMANDS_MAX)
    return VARIANTS * max(1, int(commands / VARIANTS))


def packed(command: Command) -> bytes:
    """Encodes a command, several times faster than redis-py does."""
    words = [word if isinstance(word, bytes) else str(word).encode() for word in command]
    return b"*%d\r\n" % len(words) + b"".join([b"$%d\r\n%s\r\n" % (len(it), it) for it in words])
