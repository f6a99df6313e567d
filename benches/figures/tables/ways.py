"""Each family of commands through each way in, on one node and on one Valkey."""

from collections.abc import Iterator
from hashlib import sha1

from harness.loads import Command
from harness.markdown import header, row, times
from harness.patterns import ALONE, PIPELINED, Case, Sender, Way, compare, filled
from harness.servers import single
from harness.session import Session

SECONDS = 0.25
LARGE = 200_000
# Runs the command `ARGV[1]` on its one key.
SCRIPT = "return redis.call(ARGV[1], KEYS[1], unpack(ARGV, 2))"
SCRIPT_SHA1 = sha1(SCRIPT.encode()).hexdigest()
# A small and a large value of each family. The table `commands` has other commands.
CASES = [
    Case("GETEX s# PX 1000000", "SET s@ V"),
    Case("SETRANGE s %0 @", "APPEND s V", LARGE, remark="large"),
    Case("BITFIELD b# INCRBY u8 800 1"),
    Case("BITFIELD b INCRBY u8 #0 1", "APPEND b V", 600, remark="all in one string"),
    Case("BITCOUNT b # 12000", "APPEND b V", LARGE, remark="large"),
    Case("HINCRBY h# a 1"),
    Case("HMGET h % % %", "HSET h @ V", LARGE, remark="large"),
    Case("RPUSH l# @"),
    Case("LSET l # @", "RPUSH l V", LARGE, remark="large"),
    Case("SMEMBERS t#", "SADD t@ a b c d e"),
    Case("SRANDMEMBER t 5", "SADD t m@", LARGE, remark="large"),
    Case("ZINCRBY z# 1 a", "ZADD z@ 1 a 2 b 3 c"),
    Case("ZRANK z m%", "ZADD z # m@", LARGE, remark="large"),
    Case("GEODIST g# a b", "GEOADD g@ 13.# 52.# a 14.# 53.# b"),
    Case("GEOSEARCH g FROMMEMBER m% BYRADIUS 100 m", "GEOADD g 13.# 52.# m@", LARGE, remark="large"),
    Case("XADD x# * a V"),
    Case("XRANGE x % + COUNT 5", "XADD x @-1 a V", LARGE, remark="large"),
    Case("PFCOUNT p#", "PFADD p@ a b c d e"),
    Case("PFCOUNT p", "PFADD p m@", LARGE, remark="large"),
    Case("PTTL s#", "SET s@ V EX 1000"),
]


def in_transaction(commands: list[Command]) -> list[Command]:
    """Puts commands between `MULTI` and `EXEC`."""
    return [["MULTI"], *commands, ["EXEC"]]


def in_script(commands: list[Command]) -> list[Command]:
    """Lets a script run each command."""
    return [["EVALSHA", SCRIPT_SHA1, 1, key, name, *rest] for name, key, *rest in commands]


WAYS = {
    "alone": ALONE,
    "pipelined": PIPELINED,
    "`MULTI`": Way(wrap=in_transaction),
    "script": Way(wrap=in_script),
    "RESP3": Way(protocol=3),
}


def table(session: Session) -> Iterator[str]:
    """Sends each command in each way."""
    with (
        single(session, session.one_node) as node,
        single(session, session.valkey) as valkey,
        single(session, session.one_node, tls=True) as tls_node,
        single(session, session.valkey, tls=True) as tls_valkey,
    ):
        for server in node, valkey:
            server.client().script_load(SCRIPT)
        yield header("command", *WAYS, "TLS")
        for case in CASES:
            if session.wants(case.name):
                senders = filled((node, valkey), case)
                cells = [cell(f"{case.name}, {name}", senders, way) for name, way in WAYS.items()]
                senders = filled((tls_node, tls_valkey), case)
                yield row(case.name, *cells, cell(f"{case.name}, TLS", senders, PIPELINED))


def cell(name: str, senders: list[Sender], way: Way) -> str:
    """Returns the node's CPU time, divided by Valkey's."""
    ours, theirs = compare(name, senders, way, SECONDS)
    return times(ours.ratio(theirs, "cpu"))
