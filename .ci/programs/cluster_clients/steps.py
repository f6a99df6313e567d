"""The commands of the sweep, and the form in which their results are compared."""

import hashlib
import re
from dataclasses import dataclass
from typing import Any

KEYS = [f"key:{number}" for number in range(30)]
PAIRS = [word for key in KEYS for word in (key, key.upper())]
LIBRARY = "#!lua name=shop\nredis.register_function('price', function() return 1 end)"
SCRIPT = "return 7"
SHA = hashlib.sha1(SCRIPT.encode()).hexdigest()
# Stands for the reply of `FUNCTION DUMP`, which differs between the servers.
DUMP = "<dump>"

# Commands of Valkey 9 with a request policy that Flotilla does not have.
ABSENT = {"CLUSTERSCAN", "CLUSTER SLOT-STATS", "COMMANDLOG GET", "COMMANDLOG LEN", "COMMANDLOG RESET"}
# Libraries wrap an error in their own words. Two errors with one of these phrases are the same.
PHRASES = ["already exists", "not found", "no scripts in execution", "config file", "acl file", "no samples"]
ADDRESS = re.compile(r"127\.0\.0\.1:\d+")


@dataclass(frozen=True)
class Policy:
    """A command's tips on the nodes that get the command, and on how their replies combine."""

    request: str | None = None
    response: str | None = None


# Valkey lacks these commands. Redis 8.8 gives them these tips.
POLICIES_OF_REDIS_8 = {
    "HOTKEYS GET": Policy("special", "special"),
    "HOTKEYS RESET": Policy("special"),
    "HOTKEYS START": Policy("special"),
    "HOTKEYS STOP": Policy("special"),
}


@dataclass(frozen=True)
class Step:
    name: str
    arguments: tuple[str, ...]


def step(name: str, *arguments: str) -> Step:
    return Step(name, arguments)


KEY_WRITES = {"MSET", "MSETEX", "DEL", "UNLINK", "FLUSHALL", "FLUSHDB"}
WRITE = step("MSET", *PAIRS)
READS = [step("MGET", *KEYS), step("EXISTS", *KEYS, "absent"), step("SCAN")]

# The steps leave a cluster without keys, functions, scripts and users, as they find it.
STEPS = [
    step("PING"),
    step("FLUSHALL"),
    step("RANDOMKEY"),
    WRITE,
    *READS,
    *(step("GET", key) for key in KEYS[:6]),
    step("DBSIZE"),
    step("KEYS", "*"),
    step("RANDOMKEY"),
    step("TOUCH", *KEYS),
    step("WAIT", "1", "5000"),
    step("WAITAOF", "0", "0", "0"),
    step("DEL", *KEYS[:10]),
    step("UNLINK", *KEYS[5:20]),
    step("DBSIZE"),
    step("MSETEX", "2", "{a}1", "1", "{a}2", "2", "EX", "900"),
    step("SCAN"),
    step("FLUSHDB"),
    step("KEYS", "*"),
    step("FUNCTION LOAD", LIBRARY),
    step("FCALL", "price", "1", "tea"),
    step("FUNCTION STATS"),
    step("FUNCTION KILL"),
    step("FUNCTION DELETE", "shop"),
    step("FUNCTION RESTORE", DUMP),
    step("FUNCTION LOAD", "REPLACE", LIBRARY),
    step("FUNCTION LOAD", LIBRARY),
    step("FUNCTION DELETE", "unknown"),
    step("FUNCTION FLUSH"),
    step("SCRIPT LOAD", SCRIPT),
    step("SCRIPT EXISTS", SHA, "0" * 40),
    step("EVALSHA", SHA, "1", "tea"),
    step("SCRIPT KILL"),
    step("SCRIPT FLUSH"),
    step("SCRIPT EXISTS", SHA),
    step("ACL SETUSER", "ann", "on", ">old"),
    step("ACL SETUSER", "ann", ">new", "<old"),
    step("ACL DELUSER", "ann"),
    step("ACL DELUSER", "ann"),
    step("ACL SAVE"),
    step("CLIENT SETNAME", "sweep"),
    step("CLIENT SETINFO", "LIB-VER", "1"),
    step("CONFIG SET", "slowlog-log-slower-than", "-1"),
    step("CONFIG RESETSTAT"),
    step("CONFIG REWRITE"),
    step("SLOWLOG RESET"),
    step("SLOWLOG LEN"),
    step("SLOWLOG GET"),
    step("LATENCY RESET", "command"),
    step("LATENCY DOCTOR"),
    step("LATENCY GRAPH", "command"),
    step("LATENCY HISTOGRAM", "ping"),
    step("LATENCY HISTORY", "command"),
    step("LATENCY LATEST"),
    step("MEMORY DOCTOR"),
    step("MEMORY MALLOC-STATS"),
    step("MEMORY PURGE"),
    step("MEMORY STATS"),
    step("INFO", "keyspace"),
]


def policies_in(table: list[Any]) -> dict[str, Policy]:
    """The commands with a request policy in a reply of `COMMAND`."""
    policies = {}
    for entry in table:
        tips = dict(tip.decode().split(":") for tip in entry[7] if b"_policy:" in tip)
        if "request_policy" in tips:
            name = entry[0].decode().upper().replace("|", " ")
            policies[name] = Policy(tips["request_policy"], tips.get("response_policy"))
        policies.update(policies_in(entry[9]))
    return policies


def result_of(name: str, policy: Policy, answer: dict[str, Any]) -> Any:
    """A driver's answer, without all that depends on the number of nodes or describes one node."""
    if "error" in answer:
        error = answer["error"].lower()
        return {"error": next((phrase for phrase in PHRASES if phrase in error), ADDRESS.sub("node", error))}
    replies = replies_in(answer)
    if name == "SCAN":
        return sorted(set(answer["value"]))
    if name == "RANDOMKEY":
        return {key in KEYS for key in replies if key is not None}
    # redis-py adds up the counts of all primaries.
    if name == "WAIT":
        return min(replies) >= 1
    # The counts of `WAITAOF` depend on whether a server syncs.
    if policy.response == "special" or name == "WAITAOF":
        return "answered"
    return combine(policy, replies)


def replies_in(answer: dict[str, Any]) -> list[Any]:
    """The replies of all nodes, or the one that the library has made of them."""
    if "replies" in answer:
        return answer["replies"]
    value = answer["value"]
    is_by_node = isinstance(value, dict) and value and all(map(ADDRESS.fullmatch, value))
    return list(value.values()) if is_by_node else [value]


def combine(policy: Policy, replies: list[Any]) -> Any:
    if policy.response == "agg_sum":
        return sum(replies)
    if policy.response == "agg_min":
        return min(replies)
    if policy.response == "agg_logical_and":
        return [all(column) for column in zip(*replies, strict=True)]
    if policy.response is None and policy.request in ("all_shards", "all_nodes"):
        return sorted(element for reply in replies for element in reply)
    return sorted({repr(reply) for reply in replies})
