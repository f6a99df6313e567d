"""How much more an edit of a JSON document costs at 10 MB than at 1 kB."""

import json
import time
from statistics import median

from cost_table import Command, Row, Server, Table

SIZES = {"short": 1000, "long": 10_000_000}
# The bytes of one element of the array, and of one member of the object.
PAIR_BYTES = 45
POINT = '{"x":1000000,"y":100000}'
SCRIPT = "return redis.call(ARGV[1], KEYS[1], unpack(ARGV, 2))"
SNAPSHOTS_PER_ROUND = 5
POLL_SECONDS = 0.02


def member(number: int) -> str:
    """Returns the name of a member of the large object."""
    return f"m{number:06}"


def document(size: int) -> str:
    """Returns a large array and a large object, and then two small members."""
    count = size // PAIR_BYTES
    members = {member(number): "abcdefg" for number in range(count)}
    whole = {"points": [json.loads(POINT)] * count, "members": members, "owner": "Ann", "count": 0}
    return json.dumps(whole, separators=(",", ":"))


def edits(key: str) -> dict[str, Row]:
    """Returns the commands for one document, by name. Their paths lie near its end."""
    path = f"$.members.{member(SIZES[key] // PAIR_BYTES * 9 // 10)}"
    # Each pop keeps the document at its size.
    in_turn = [("JSON.ARRAPPEND", key, "$.points", POINT), ("JSON.ARRPOP", key, "$.points")]
    return {
        "`JSON.GET` of a path": lambda n: ("JSON.GET", key, path),
        "`JSON.SET` of a path": lambda n: ("JSON.SET", key, path, f'"{n:07}"'),
        "`JSON.NUMINCRBY`": lambda n: ("JSON.NUMINCRBY", key, "$.count", 1),
        "`JSON.ARRAPPEND` or `ARRPOP`": lambda n: in_turn[n % 2],
    }


def in_script(row: Row) -> Row:
    """Returns the same commands, each inside a script."""

    def wrapped(n: int) -> Command:
        name, key, *arguments = row(n)
        return ("EVAL", SCRIPT, 1, key, name, *arguments)

    return wrapped


def first_in_snapshot(server: Server, command: Command) -> float:
    """Returns the wall-clock µs of the first command after the start of a snapshot."""

    def is_saving() -> bool:
        return bool(server.client.info("persistence")["rdb_bgsave_in_progress"])

    server.client.execute_command("BGSAVE")
    began = time.perf_counter()
    server.client.execute_command(*command)
    seconds = time.perf_counter() - began
    while is_saving():
        time.sleep(POLL_SECONDS)
    return seconds * 1e6


def snapshot_medians(table: Table, rows: list[Row]) -> list[list[float]]:
    """Like `Table.medians`, but in wall-clock time, since the snapshot's own CPU must not count."""
    figures: list[list[list[float]]] = [[[] for _ in table.servers] for _ in rows]
    for n in range(SNAPSHOTS_PER_ROUND * table.rounds):
        for row, of_row in zip(rows, figures):
            for server, of_server in zip(table.servers, of_row):
                of_server.append(first_in_snapshot(server, row(n)))
    return [list(map(median, of_row)) for of_row in figures]


def measure_edits(table: Table) -> None:
    """Measures each edit alone, in a script, during a snapshot, and under an index."""
    table.load(("JSON.SET", key, "$", document(size)) for key, size in SIZES.items())
    for place in "alone", "in a script", "first in a snapshot, wall-clock", "under an index":
        if place == "under an index":
            for server in table.servers:
                create = "FT.CREATE owners ON JSON SCHEMA $.owner AS owner TAG"
                server.client.execute_command(create)
                while server.client.execute_command("FT.SEARCH owners * LIMIT 0 0") != [len(SIZES)]:
                    time.sleep(POLL_SECONDS)
        for edit in edits("short"):
            name = f"{edit}, {place}"
            if not table.wants(name):
                continue
            rows = [edits(key)[edit] for key in SIZES]
            if place == "in a script":
                rows = list(map(in_script, rows))
            short, long = snapshot_medians(table, rows) if "snapshot" in place else table.medians(rows)
            table.show(f"{name}: 1 kB", short, "µs")
            table.show(f"{name}: more at 10 MB", [b - a for a, b in zip(short, long)], "µs")
