"""The CPU time of searches and JSON commands on single servers, and the memory of their data.

All servers get the same documents and the same kinds of commands.
"""

from collections.abc import Iterator
from functools import partial

import numpy
from cost_table import LOAD_DEPTH, VARIANTS, Command, Row, Table
from edit_costs import measure_edits
from redis import Redis

PARTS = ["products", "hashes", "edits"]

VOCABULARY = 20_000
NAME_WORDS = 5
TEXT_WORDS = 40
BRANDS = 200
CATEGORIES = 20
PRICES = 100_000
CURSOR_ROWS = 1000
LONG_HASHES_MAX = 20_000
LONG_HASH_BYTES = 10_000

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


def search(query: str, *options: object) -> Command:
    """Returns a search that no timeout cuts short."""
    return ("FT.SEARCH", "products", query, *options, "TIMEOUT", 0, "DIALECT", 2)


def aggregate(*stages: object) -> Command:
    """Returns an aggregation of all products that no timeout cuts short."""
    return ("FT.AGGREGATE", "products", "*", "TIMEOUT", 0, *stages)


def execute(command: Command, client: Redis) -> None:
    """Sends one command."""
    client.execute_command(*command)


def export(documents: int, client: Redis) -> None:
    """Reads all documents through a cursor, and checks that each comes once."""
    first = aggregate("LOAD", 2, "@__key", "$", "WITHCURSOR", "COUNT", CURSOR_ROWS)
    (_, *rows), cursor = client.execute_command(*first)
    keys = [row[1] for row in rows]
    while cursor:
        (_, *rows), cursor = client.execute_command("FT.CURSOR", "READ", "products", cursor)
        keys += [row[1] for row in rows]
    assert len(keys) == len(set(keys)) == documents


def long_commands(documents: int) -> dict[str, Command]:
    """Returns the commands that hold something for each document, or for many groups."""
    last_page = ["LIMIT", documents - 10, 10]
    sums = ["REDUCE", "COUNT", 0, "REDUCE", "AVG", 1, "@price"]
    return {
        "the last page by price": search("*", "SORTBY", "price", *last_page),
        "the last page by key": search("*", *last_page),
        "one `GROUPBY` of 20 groups": aggregate("GROUPBY", 1, "@category", *sums),
        "one `GROUPBY` of all prices": aggregate("GROUPBY", 1, "@price", *sums, "LIMIT", 0, 10),
    }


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
        "`GROUPBY`": lambda n: aggregate(*groups),
        "indexed write": lambda n: ("JSON.SET", key(n), "$", next(new)),
    }


def measure_products(table: Table, documents: int) -> None:
    """Measures the memory of indexed JSON documents, and then their searches."""

    def commands() -> Iterator[Command]:
        yield tuple(CREATE.split())
        for number, product in zip(range(documents), products(seed=1)):
            yield ("JSON.SET", f"product:{number}", "$", product)

    load_seconds = table.load(commands())
    table.show("indexed write of a new key", [it / documents * 1e6 for it in load_seconds], "µs")
    for server in table.servers:
        assert server.client.execute_command(*search("*", "LIMIT", 0, 0)) == [documents]
        # An idle server frees the buffers of the load, and may write a snapshot.
        server.await_rest()
    table.show_memory("memory, as the server counts it", "used_memory")
    table.show_memory("memory, resident")
    table.measure(product_rows(documents))
    table.show_memory("memory, resident after these commands")
    for name, command in long_commands(documents).items():
        table.measure_once(name, partial(execute, command))
    table.measure_once("export by a cursor", partial(export, documents))


def measure_late_page(table: Table, documents: int) -> None:
    """Measures a page from the middle of long hashes."""
    hashes = min(documents, LONG_HASHES_MAX)
    page = ("FT.SEARCH", "long", "*", "LIMIT", hashes // 2, 10, "TIMEOUT", 0)

    def commands() -> Iterator[Command]:
        yield ("FT.CREATE", "long", "SCHEMA", "number", "NUMERIC")
        for number in range(hashes):
            yield ("HSET", f"long:{number}", "number", number, "body", b"x" * LONG_HASH_BYTES)

    table.load(commands())
    table.show_memory("memory, resident with long hashes")
    table.measure({f"a late page of {hashes:,} hashes of 10 kB": lambda n: page})
    table.measure_once("one such late page", partial(execute, page))


def measure_costs(table: Table, parts: list[str], documents: int) -> None:
    """Prints the rows of some `PARTS`, and leaves the servers empty."""
    if "products" in parts:
        measure_products(table, documents)
    if "hashes" in parts:
        measure_late_page(table, documents)
    if "edits" in parts:
        measure_edits(table)
    table.load([])
