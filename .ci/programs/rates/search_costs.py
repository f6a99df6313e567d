"""The CPU time of searches and JSON commands on single servers, and the memory of their data.

All servers get the same documents and the same kinds of commands, in interleaved runs. CPU time and memory
come from `INFO`, so a server may be anywhere, and the load of this program does not count.
"""

import json
import time
from collections.abc import Callable, Iterable, Iterator
from statistics import median
from typing import Any

import numpy
from compare import cpu_seconds
from redis import Redis

Command = tuple[Any, ...]
# Gives the command for a number.
Row = Callable[[int], Command]

VOCABULARY = 20_000
NAME_WORDS = 5
TEXT_WORDS = 40
BRANDS = 200
CATEGORIES = 20
PRICES = 100_000
# The commands in one pipeline of a load, and of a measurement.
LOAD_DEPTH = 500
DEPTH = 16
# A server spends about this CPU time on one run of a row.
RUN_SECONDS = 0.2
COMMANDS_MAX = 4000
# A row of dear commands has this many different ones.
VARIANTS = 4
# Flotilla's `INFO` shows the CPU time with a short delay.
INFO_DELAY_SECONDS = 0.25
LONG_HASHES_MAX = 20_000
LONG_HASH_BYTES = 10_000
POINT_BYTES = 25

CREATE = (
    "FT.CREATE products ON JSON PREFIX 1 product: SCHEMA "
    "$.name AS name TEXT $.text AS text TEXT $.brand AS brand TAG "
    "$.category AS category TAG SORTABLE $.price AS price NUMERIC SORTABLE"
)


def vocabulary() -> list[str]:
    """Returns words of four to nine letters, the most common first."""
    source = numpy.random.default_rng(0)
    letters = source.integers(ord("a"), ord("z") + 1, (VOCABULARY, 9), dtype=numpy.uint8)
    lengths = source.integers(4, 10, VOCABULARY)
    return [row[:length].tobytes().decode() for row, length in zip(letters, lengths)]


WORDS = vocabulary()


def products(seed: int) -> Iterator[str]:
    """Yields JSON documents whose words follow Zipf's law."""
    source = numpy.random.default_rng(seed)
    words = numpy.array(WORDS, dtype=object)
    while True:
        ranks = (VOCABULARY ** source.random((LOAD_DEPTH, NAME_WORDS + TEXT_WORDS))).astype(int)
        numbers = source.integers(0, [BRANDS, CATEGORIES, PRICES], (LOAD_DEPTH, 3))
        for drawn, (brand, category, price) in zip(words[ranks - 1].tolist(), numbers.tolist()):
            name = " ".join(drawn[:NAME_WORDS])
            text = " ".join(drawn[NAME_WORDS:])
            tags = f'"brand":"b{brand}","category":"c{category}"'
            yield f'{{"name":"{name}","text":"{text}",{tags},"price":{price}}}'


def send(server: Redis, commands: Iterable[Command], depth: int) -> None:
    """Sends commands in pipelines. Fails at the first error."""
    with server.pipeline(transaction=False) as pipeline:
        for command in commands:
            pipeline.execute_command(*command)
            if len(pipeline) == depth:
                pipeline.execute()
        pipeline.execute()


def search(query: str, *options: object) -> Command:
    """Returns a search that no timeout cuts short."""
    return ("FT.SEARCH", "products", query, *options, "TIMEOUT", 0, "DIALECT", 2)


def product_rows(documents: int) -> dict[str, Row]:
    """Returns the commands for the products, by name."""
    new = products(seed=2)

    def key(n: int) -> str:
        return f"product:{n * 7919 % documents}"

    def common(n: int) -> str:
        return WORDS[n % VARIANTS]

    groups = ["GROUPBY", 1, "@category", "REDUCE", "COUNT", 0, "REDUCE", "AVG", 1, "@price"]
    cheap = "@price:[1000 50000]"
    return {
        "`JSON.GET`": lambda n: ("JSON.GET", key(n)),
        "one tag": lambda n: search(f"@brand:{{b{n % BRANDS}}}"),
        "tag, range, sorted": lambda n: search(
            f"@category:{{c{n % CATEGORIES}}} {cheap}", "SORTBY", "price"
        ),
        "a rare word": lambda n: search(WORDS[-1 - n % 1000]),
        "two common words": lambda n: search(f"{common(n)} {common(n + 1)}"),
        "a prefix": lambda n: search(f"{WORDS[10 * (n % VARIANTS)][:2]}*"),
        "a phrase": lambda n: search(f'"{common(n)} {common(n + 1)}"'),
        "any of three words": lambda n: search(f"{common(n)}|{WORDS[10 + n % VARIANTS]}|{WORDS[100]}"),
        "`GROUPBY`": lambda n: ("FT.AGGREGATE", "products", "*", "TIMEOUT", 0, *groups),
        "the last page": lambda n: search("*", "SORTBY", "price", "LIMIT", documents - 10, 10),
        "indexed write": lambda n: ("JSON.SET", key(n), "$", next(new)),
    }


class Bench:
    """Prints the rows of a Markdown table, with a column for each server."""

    def __init__(self, urls: list[str], rounds: int, wanted: str) -> None:
        self.urls = urls
        self.servers = [Redis.from_url(url, protocol=2, socket_timeout=None) for url in urls]
        self.rounds = rounds
        self.wanted = wanted
        columns = urls + ["first / last"] * (len(urls) > 1)
        print(f"| | {' | '.join(columns)} |\n|---|{'--:|' * len(columns)}")

    def wants(self, names: Iterable[str]) -> bool:
        """Returns whether one of these rows is to be measured."""
        return any(self.wanted in name for name in names)

    def show(self, name: str, figures: list[float], unit: str) -> None:
        """Prints one row."""
        cells = [f"{figure:,.0f} {unit}" for figure in figures]
        if len(figures) > 1:
            cells.append(f"{figures[0] / figures[-1]:.2f}" if figures[-1] > 0 else "")
        print(f"| {name} | {' | '.join(cells)} |", flush=True)

    def load(self, commands: Callable[[], Iterable[Command]]) -> None:
        """Replaces the data of all servers."""
        for server in self.servers:
            server.flushall()
            send(server, commands(), LOAD_DEPTH)

    def memory(self, entry: str) -> list[float]:
        """Returns an entry of each server's `INFO memory`, in MiB."""
        return [server.info("memory")[entry] / 2**20 for server in self.servers]

    def run(self, row: Row, lengths: list[int]) -> list[float]:
        """Sends each server its number of commands. Returns the CPU seconds of one command."""
        before = [cpu_seconds(url) for url in self.urls]
        for server, length in zip(self.servers, lengths):
            send(server, map(row, range(length)), DEPTH)
        time.sleep(INFO_DELAY_SECONDS)
        after = [cpu_seconds(url) for url in self.urls]
        return [(end - start) / length for start, end, length in zip(before, after, lengths)]

    def measure(self, rows: dict[str, Row]) -> None:
        """Prints the median CPU time of each row's command."""
        for name, row in rows.items():
            if not self.wants([name]):
                continue
            # Two runs warm the caches, and find the length of the others.
            lengths = [VARIANTS] * len(self.servers)
            for _ in range(2):
                lengths = [run_length(seconds) for seconds in self.run(row, lengths)]
            runs = [self.run(row, lengths) for _ in range(self.rounds)]
            self.show(name, [median(seconds) * 1e6 for seconds in zip(*runs)], "µs")


def run_length(command_seconds: float) -> int:
    """Returns the number of commands in a run, with each variant equally often."""
    commands = RUN_SECONDS / max(command_seconds, RUN_SECONDS / COMMANDS_MAX)
    return VARIANTS * max(1, int(commands / VARIANTS))


def measure_products(bench: Bench, documents: int) -> None:
    """Measures the memory of indexed JSON documents, and then their searches."""
    rows = product_rows(documents)
    if not bench.wants([*rows, "memory"]):
        return

    def commands() -> Iterator[Command]:
        yield tuple(CREATE.split())
        for number, product in zip(range(documents), products(seed=1)):
            yield ("JSON.SET", f"product:{number}", "$", product)

    bench.load(commands)
    for server in bench.servers:
        assert server.execute_command(*search("*", "LIMIT", 0, 0)) == [documents]
    # A server may free the buffers of the load only when it is idle.
    time.sleep(2)
    bench.show("memory, as the server counts it", bench.memory("used_memory"), "MiB")
    bench.show("memory, resident", bench.memory("used_memory_rss"), "MiB")
    bench.measure(rows)
    bench.show("memory, resident after these commands", bench.memory("used_memory_rss"), "MiB")


def measure_late_page(bench: Bench, documents: int) -> None:
    """Measures a page from the middle of long hashes."""
    hashes = min(documents, LONG_HASHES_MAX)
    page = ("FT.SEARCH", "long", "*", "LIMIT", hashes // 2, 10, "TIMEOUT", 0)
    rows: dict[str, Row] = {f"a late page of {hashes:,} hashes of 10 kB": lambda n: page}
    if not bench.wants(rows):
        return

    def commands() -> Iterator[Command]:
        yield ("FT.CREATE", "long", "SCHEMA", "number", "NUMERIC")
        for number in range(hashes):
            yield ("HSET", f"long:{number}", "number", number, "body", b"x" * LONG_HASH_BYTES)

    bench.load(commands)
    bench.show("memory, resident with long hashes", bench.memory("used_memory_rss"), "MiB")
    bench.measure(rows)
    bench.show("memory, resident after their late pages", bench.memory("used_memory_rss"), "MiB")


def measure_edits(bench: Bench, size: str, size_bytes: int) -> None:
    """Measures edits at the end of one document."""
    point = '{"x":1000000,"y":100000}'
    # Each pop keeps the document at its size.
    in_turn = [("JSON.ARRAPPEND", "track", "$.points", point), ("JSON.ARRPOP", "track", "$.points")]
    rows: dict[str, Row] = {
        f"`JSON.GET` of a path in {size}": lambda n: ("JSON.GET", "track", "$.owner"),
        f"`JSON.SET` of a path in {size}": lambda n: ("JSON.SET", "track", "$.owner", f'"{n}"'),
        f"`JSON.NUMINCRBY` in {size}": lambda n: ("JSON.NUMINCRBY", "track", "$.count", 1),
        f"`JSON.ARRAPPEND` or `ARRPOP` in {size}": lambda n: in_turn[n % 2],
    }
    if not bench.wants(rows):
        return
    points = [json.loads(point)] * (size_bytes // POINT_BYTES)
    track = json.dumps({"points": points, "owner": "Ann", "count": 0}, separators=(",", ":"))
    bench.load(lambda: [("JSON.SET", "track", "$", track)])
    bench.measure(rows)


def measure_costs(urls: list[str], documents: int, rounds: int, wanted: str) -> None:
    """Prints the rows whose names contain `wanted`, and leaves the servers empty."""
    bench = Bench(urls, rounds, wanted)
    measure_products(bench, documents)
    measure_late_page(bench, documents)
    measure_edits(bench, "1 kB", 1000)
    measure_edits(bench, "10 MB", 10_000_000)
    bench.load(list)
