"""The CPU time of one node and of one Redis for filters, sketches, suggestions and time series."""

from collections.abc import Iterator

from harness.patterns import Case, rows, titles
from harness.servers import single
from harness.session import Session

LARGE_FILTER = "BF.RESERVE f 0.001 100000000"
SKETCH = "CMS.INITBYDIM c 20000 5"
CASES = [
    Case("BF.ADD f# @"),
    Case("BF.ADD f @", first=LARGE_FILTER, remark="for 100 million items"),
    Case("BF.EXISTS f #", "BF.ADD f @", first=LARGE_FILTER, remark="for 100 million items"),
    Case("CF.ADD f @; CF.DEL f @", first="CF.RESERVE f 1000000"),
    Case("CF.EXISTS f #", "CF.ADD f @", first="CF.RESERVE f 1000000"),
    Case("CMS.INCRBY c #:# 1", first=SKETCH),
    Case("CMS.QUERY c #", "CMS.INCRBY c @ 1", first=SKETCH),
    Case("TOPK.ADD k #", first="TOPK.RESERVE k 50 2000 7 0.9"),
    Case("TDIGEST.ADD d #.#", first="TDIGEST.CREATE d"),
    Case("TDIGEST.QUANTILE d 0.5 0.99", "TDIGEST.ADD d #.#", first="TDIGEST.CREATE d"),
    Case("FT.SUGADD s w#x# 1#"),
    Case("FT.SUGGET s w#", "FT.SUGADD s w#x# 1#", 100_000),
    Case("TS.ADD t# @ #"),
    Case("TS.ADD t @ #", "TS.ADD t @ #", 1_000_000, remark="a million samples"),
    Case("TS.GET t#", "TS.ADD t@ 1 #"),
    Case("TS.RANGE t % + COUNT 10", "TS.ADD t @ #", 1_000_000, remark="a million samples"),
]


def table(session: Session) -> Iterator[str]:
    """Sends each command to both servers."""
    peer = session.options.search_peer
    with single(session, session.one_node) as node, single(session, peer) as redis:
        yield titles("Redis")
        yield from (line for line, _ in rows(session, (node, redis), CASES))
