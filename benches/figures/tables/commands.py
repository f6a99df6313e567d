"""The CPU time of one node and of one Valkey for a command of each family."""

from collections.abc import Iterator
from statistics import geometric_mean

from harness.markdown import row, times
from harness.patterns import ALONE, PIPELINED, Case, rows, titles
from harness.servers import single
from harness.session import Session

MILLION = 1_000_000
STRINGS = "SET s@ V"
MULTI = "MULTI; INCR n#; SET s# V; EXEC"
LIMITER = "EVALSHA LIMITER 1 r# 60000"
TEN_KEYS = "MSET " + " ".join(f"{digit}s@ V" for digit in range(10))
# These commands read, or really change data.
USUAL = [
    Case("SET s# V", STRINGS),
    Case("SET s# V", "SET e@ V EX 1000", 40_000, remark="beside expiring keys"),
    Case("SET s# V EX 1000", STRINGS),
    Case("SET 7s% V", TEN_KEYS, MILLION, remark="ten million keys"),
    Case("GET s#", STRINGS),
    Case("GET 7s%", TEN_KEYS, MILLION, remark="ten million keys"),
    Case("MGET s# s# s# s# s# s# s# s# s# s#", STRINGS),
    Case("MSET s# V s# V s# V s# V", STRINGS),
    Case("INCR n#"),
    Case("EXPIRE s# 1000", STRINGS),
    Case("SETBIT b# # 1"),
    Case("HSET h# a V b @"),
    Case("HGETALL h#", "HSET h@ a V b 1"),
    Case("HSET h % @", "HSET h @ V", MILLION, remark="a million fields"),
    Case("HGET h %", "HSET h @ V", MILLION, remark="a million fields"),
    Case("LPUSH l V"),
    Case("LRANGE l 0 9", "LPUSH l V"),
    Case("RPOPLPUSH l l", "LPUSH l V"),
    Case("SADD t #:#"),
    Case("SISMEMBER t m%", "SADD t m@", MILLION, remark="a million members"),
    Case("ZADD z # m#"),
    Case("ZRANGE z 0 9", "ZADD z # m@"),
    Case("ZADD z # m%", "ZADD z # m@", MILLION, remark="a million members"),
    Case("ZSCORE z m%", "ZADD z # m@", MILLION, remark="a million members"),
    Case("GEOADD g 13.# 52.# m#"),
    Case("XADD x MAXLEN ~ 10000 * a 1 b V"),
    Case("XREVRANGE x + - COUNT 10", "XADD x * a 1 b V"),
    Case("PFADD p# #:#"),
    Case("PUBLISH c V"),
    Case(MULTI),
    Case(LIMITER),
]
UNCHANGED = [
    Case("SADD t m#", "SADD t m@"),
    Case("SETBIT b # 1", "SETBIT b @ 1"),
    Case("PFADD p m#", "PFADD p m@"),
]
LONE = [Case("GET s#", STRINGS), Case("SET s# V", STRINGS), Case(MULTI), Case(LIMITER)]


def table(session: Session) -> Iterator[str]:
    """Sends each command to both servers."""
    with single(session, session.one_node) as node, single(session, session.valkey) as valkey:
        yield titles("Valkey")
        ratios = []
        for line, ratio in rows(session, (node, valkey), USUAL):
            ratios.append(ratio)
            yield line
        if ratios:
            yield row("the geometric mean", "", "", times(geometric_mean(ratios)))
        for title, cases, way in (
            ("Writes that change nothing", UNCHANGED, PIPELINED),
            ("One client without a pipeline", LONE, ALONE),
        ):
            yield f"| **{title}** ||||"
            yield from (line for line, _ in rows(session, (node, valkey), cases, way))
