"""The CPU time of searches and the memory of JSON documents, on one node and on one Redis."""

from collections.abc import Callable, Iterator
from functools import partial
from itertools import islice

from redis import Redis

from harness import loads, usage
from harness.costs import (
    LOAD_DEPTH,
    VARIANTS,
    Commands,
    calibrated,
    search_servers,
    wait_until_idle,
)
from harness.loads import Command
from harness.markdown import header, row, times, whole
from harness.products import BRANDS, CATEGORIES, WORDS, products
from harness.rounds import Figures, Series, interleave, once
from harness.servers import Servers
from harness.session import Failure, Session

# The documents and the rounds of each pair of columns.
SIZES = {"50,000 documents": (50_000, 3), "a million": (1_000_000, 1)}
CURSOR_ROWS = 1000
CREATE = (
    "FT.CREATE products ON JSON PREFIX 1 product: SCHEMA "
    "$.name AS name TEXT $.text AS text TEXT $.brand AS brand TAG "
    "$.category AS category TAG SORTABLE $.price AS price NUMERIC SORTABLE"
)

# The name of a row, Flotilla's figure, and its ratio to Redis's.
Cells = tuple[str, str, str]


def table(session: Session) -> Iterator[str]:
    """Measures all rows at each size."""
    sizes = session.size(SIZES, {"500 documents": (500, 1)})
    columns = [list(measure(session, documents, rounds)) for documents, rounds in sizes.values()]
    yield header("", *(title for size in sizes for title in (size, "× Redis")))
    for of_row in zip(*columns):
        yield row(of_row[0][0], *(cell for _, *pair in of_row for cell in pair))


def measure(session: Session, documents: int, rounds: int) -> Iterator[Cells]:
    """Loads new servers, and yields the cells of each row."""
    with search_servers(session) as servers:
        name = "indexed write of a new key"
        yield cells(name, once(session, name, [partial(load, it, documents) for it in servers]))
        for server in servers:
            # An idle server frees the buffers of the load, and may write a snapshot.
            wait_until_idle(server)
        yield cells("memory, as the server counts it", memory(servers), "counted", "MiB")
        yield cells("memory, resident", memory(servers), "resident", "MiB")
        for name, commands in session.selected(short_commands(documents)):
            runs = [calibrated(server, commands) for server in servers]
            yield cells(name, interleave(session, name, runs, rounds))
        for server in servers:
            # The row of writes may have made a snapshot due.
            wait_until_idle(server)
        yield cells("memory, resident after these commands", memory(servers), "resident", "MiB")
        for name, action in session.selected(long_actions(documents)):
            yield from long_rows(servers, name, action)


def cells(name: str, pair: list[Series], figure: str = "cpu", unit: str = "µs") -> Cells:
    """Formats a figure of Flotilla, and its ratio to Redis's."""
    ours, theirs = pair
    return name, whole(ours.median(figure), unit), times(ours.ratio(theirs, figure))


def load(server: Servers, documents: int) -> Figures:
    """Creates the index, stores the products, and returns the CPU time for one."""
    client = server.client()
    client.execute_command(CREATE)
    numbered = enumerate(islice(products(seed=1), documents))
    writes = (("JSON.SET", f"product:{number}", "$", product) for number, product in numbered)
    figures = loads.cost(server, writes, LOAD_DEPTH)
    if (found := client.execute_command(*search("*", "LIMIT", 0, 0))) != [documents]:
        raise Failure(f"a search finds {found} of {documents} documents")
    return figures


def memory(servers: tuple[Servers, Servers]) -> list[Series]:
    """Returns the present memory of each server."""
    sizes = []
    for server in servers:
        counted = server.client().info("memory")["used_memory"] / 2**20
        resident = usage.resident_mebibytes(server.pids[0])
        sizes.append(Series([{"counted": counted, "resident": resident}]))
    return sizes


def long_rows(
    servers: tuple[Servers, Servers], name: str, action: Callable[[Redis], object]
) -> Iterator[Cells]:
    """Yields the CPU time and the memory of an action. A second run would reuse the memory."""

    def run(server: Servers) -> Figures:
        meter = usage.CpuMeter(server.pids)
        growth = usage.growth_mebibytes(server.pids[0], partial(action, server.client()))
        return {"cpu_ms": meter.per_operation()["cpu"] / 1000, "growth": growth}

    pair = once(servers[0].session, name, [partial(run, server) for server in servers])
    yield cells(name, pair, "cpu_ms", "ms")
    yield cells(f"{name}: growth of the resident size", pair, "growth", "MiB")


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
    if not len(keys) == len(set(keys)) == documents:
        raise Failure(
            f"an export of {documents} documents has {len(set(keys))} in {len(keys)} rows"
        )


def long_actions(documents: int) -> dict[str, Callable[[Redis], object]]:
    """Returns the actions that hold something for each document, or for many groups."""
    last_page = ["LIMIT", documents - 10, 10]
    sums = ["REDUCE", "COUNT", 0, "REDUCE", "AVG", 1, "@price"]
    commands = {
        "the last page by price": search("*", "SORTBY", "price", *last_page),
        "the last page by key": search("*", *last_page),
        "one `GROUPBY` of 20 groups": aggregate("GROUPBY", 1, "@category", *sums),
        "one `GROUPBY` of all prices": aggregate("GROUPBY", 1, "@price", *sums, "LIMIT", 0, 10),
    }
    actions = {name: partial(execute, command) for name, command in commands.items()}
    return {**actions, "export by a cursor": partial(export, documents)}


def short_commands(documents: int) -> dict[str, Commands]:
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
        "any of three words": lambda n: search(
            f"{common(n)}|{WORDS[10 + n % VARIANTS]}|{WORDS[100]}"
        ),
        "`GROUPBY`": lambda n: aggregate(*groups),
        "indexed write": lambda n: ("JSON.SET", key(n), "$", next(new)),
    }
