"""The price of the one order of all commands: this program beside one without that order."""

import copy
import subprocess
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager
from functools import partial

from harness import loads
from harness.markdown import header, row, times
from harness.rounds import Figures, interleave
from harness.servers import Servers, cluster, single
from harness.session import Failure, Session, spawn

KEYS = 100_000
DOCUMENTS = 10_000
# The number of shards, and the flags of `flotilla bench`.
LOADS = {
    "one shard, `SET`": (1, "--workload set"),
    "one shard, `SET`, depth 16": (1, "--workload set --pipeline 16"),
    "one shard, `GET`, depth 16": (1, "--workload get --pipeline 16"),
    "four shards, `SET`": (4, "--workload set"),
    "four shards, `SET`, depth 16": (4, "--workload set --pipeline 16"),
    "four shards, `SET`, depth 16, zipfian": (
        4,
        "--workload set --pipeline 16 --distribution zipfian",
    ),
    "four shards, `GET`, depth 16": (4, "--workload get --pipeline 16"),
    "four shards, half and half, depth 16, zipfian": (4, "--workload ycsb-a --pipeline 16"),
}
SEARCHES = "four shards, `HSET` beside searches"
MESSAGES = "`PUBLISH`, depth 16, beside Valkey"


def table(session: Session) -> Iterator[str]:
    """Divides each figure by that of the baseline, or of Valkey."""
    if session.options.baseline is None:
        raise Failure("name a release build of an earlier commit with --baseline")
    baseline = copy.copy(session)
    baseline.flotilla = str(session.options.baseline.resolve())
    yield header("", "rate ×", "CPU ×", "busiest ×")
    for name, (shards, flags) in session.selected(LOADS):
        runs = [partial(on_keys, it, shards, flags) for it in (session, baseline)]
        ours, theirs = interleave(session, name, runs)
        yield row(name, *(times(ours.ratio(theirs, it)) for it in ("rate", "cpu", "busiest")))
    if session.wants(SEARCHES):
        runs = [partial(beside_searches, it) for it in (session, baseline)]
        ours, theirs = interleave(session, SEARCHES, runs)
        yield row(SEARCHES, times(ours.ratio(theirs, "rate")), "", "")
        yield row("those searches", times(ours.ratio(theirs, "searches")), "", "")
    if session.wants(MESSAGES):
        systems = [partial(cluster, session), partial(single, session, session.valkey)]
        ours, theirs = interleave(session, MESSAGES, [partial(publish, it) for it in systems])
        yield row(MESSAGES, *(times(ours.ratio(theirs, it)) for it in ("rate", "cpu", "busiest")))


def on_keys(session: Session, shards: int, flags: str) -> Figures:
    """Runs `flotilla bench` on a new cluster."""
    keys = session.size(KEYS, 1_000)
    with cluster(session, "--shards", shards) as nodes:
        loads.fill(nodes, keys)
        return loads.timed_bench(nodes, keys, flags)


def beside_searches(session: Session) -> Figures:
    """Changes indexed hashes, while one client of another node searches without a pause."""
    documents = session.size(DOCUMENTS, 100)
    with cluster(session, "--shards", 4) as nodes, ThreadPoolExecutor(1) as pool:
        client = nodes.client(1)
        client.execute_command("FT.CREATE all PREFIX 1 doc: SCHEMA price NUMERIC")
        writes = (("HSET", f"doc:{number:012}", "price", number) for number in range(documents))
        loads.send(nodes.addresses[0], writes, 100)
        command = ("HSET", "doc:__rand_int__", "price", "__rand_int__")
        requests = session.size(60_000, 500)
        began = time.monotonic()
        writer = pool.submit(loads.redis_benchmark, nodes, requests, f"-r {documents}", *command)
        searches = 0
        while not writer.done():
            client.execute_command("FT.SEARCH", "all", "@price:[0 100]")
            searches += 1
        return {**writer.result(), "searches": searches / (time.monotonic() - began)}


def publish(start: Callable[[], AbstractContextManager[Servers]]) -> Figures:
    """Publishes at the first server, to one subscriber of the last."""
    with start() as servers:
        ip, port = servers.addresses[-1].split(":")
        subscriber = ("redis-cli", "-h", ip, "-p", port, "SUBSCRIBE", "news")
        with spawn(*subscriber, stdout=subprocess.DEVNULL):
            client = servers.client()
            servers.wait_until("the subscription", lambda: client.publish("news", "") == 1)
            requests = servers.session.size(400_000, 1_000)
            return loads.redis_benchmark(servers, requests, "-P 16", "PUBLISH", "news", "x" * 64)
