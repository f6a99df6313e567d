"""The cost of a page from the middle of long hashes, on one node and on one Redis."""

from collections.abc import Iterator
from functools import partial

from harness import loads
from harness.costs import LOAD_DEPTH, calibrated, search_servers, wait_until_idle
from harness.markdown import header, row
from harness.rounds import interleave
from harness.session import Session
from tables.search import cells, execute, long_rows, memory

BODY = b"x" * 10_000


def table(session: Session) -> Iterator[str]:
    """Loads the hashes, and asks for ten of them."""
    hashes = session.size(20_000, 200)
    page = ("FT.SEARCH", "long", "*", "LIMIT", hashes // 2, 10, "TIMEOUT", 0)
    with search_servers(session) as servers:
        for server in servers:
            server.client().execute_command("FT.CREATE long SCHEMA number NUMERIC")
            writes = (("HSET", f"long:{it}", "number", it, "body", BODY) for it in range(hashes))
            loads.send(server.addresses[0], writes, LOAD_DEPTH)
            wait_until_idle(server)
        yield header("", f"{hashes:,} hashes of 10 kB", "× Redis")
        yield row(*cells("memory, resident", memory(servers), "resident", "MiB"))
        runs = [calibrated(server, lambda _: page) for server in servers]
        yield row(*cells("a late page", interleave(session, "a late page", runs)))
        for of_row in long_rows(servers, "one such late page", partial(execute, page)):
            yield row(*of_row)
