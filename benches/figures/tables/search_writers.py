"""The build of a text index on three nodes, and a writer's rate beside vector searches."""

import random
import string
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from statistics import median

import numpy

from harness import loads
from harness.costs import LOAD_DEPTH, wait_until_idle
from harness.markdown import header, row, tenths, times, whole
from harness.rounds import Figures, Run, interleave, once
from harness.servers import Servers, cluster
from harness.session import Failure, Session
from harness.usage import CpuMeter

DIMENSIONS = 768
TEXT_BYTES = 1000
VOCABULARY = 50_000
# The requests of one run, the connections, and whether the writer replaces indexed vectors.
WRITERS = {
    "`SET`, 1 connection": (5_000, 1, False),
    "`SET`, 50 connections": (100_000, 50, False),
    "`HSET` of an indexed vector, 1 connection": (5_000, 1, True),
}


def table(session: Session) -> Iterator[str]:
    """Yields a sentence on the text index, and then the table of the writers."""
    documents = session.size(100_000, 1_000)
    with cluster(session) as nodes:
        yield index_texts(nodes, documents)
        store(nodes, documents, vector)
        build(
            nodes, documents, f"VECTOR FLAT 6 TYPE FLOAT32 DIM {DIMENSIONS} DISTANCE_METRIC COSINE"
        )
        # A search waits only for the leader's index.
        wait_until_idle(nodes)
        yield header("writer", "writes per second, alone", "beside the searches ×", "a search")
        for name, (requests, connections, is_indexed) in session.selected(WRITERS):
            command = ("SET", "key:__rand_int__", "value")
            indexed = ("HSET", "doc:__rand_int__", "value", vector())
            words = (f"-c {connections} -r 1000", *(indexed if is_indexed else command))
            write = partial(loads.redis_benchmark, nodes, session.size(requests, 200), *words)
            alone, beside = interleave(session, name, [write, partial(with_searches, nodes, write)])
            ratio = times(beside.ratio(alone, "rate"))
            yield row(
                name, whole(alone.median("rate")), ratio, whole(beside.median("search"), "ms")
            )


def index_texts(nodes: Servers, documents: int) -> str:
    """Indexes texts that draw their words by Zipf's law, and describes the build."""
    letters = string.ascii_lowercase.encode()
    words = [bytes(random.choices(letters, k=random.randint(3, 9))) for _ in range(VOCABULARY)]

    def text() -> bytes:
        ranks = (VOCABULARY ** numpy.random.random(TEXT_BYTES // 4)).astype(int)
        drawn = b" ".join(words[rank] for rank in ranks.tolist())
        return drawn[: drawn.index(b" ", TEXT_BYTES)]

    store(nodes, documents, text)
    terms_before = terms(nodes)
    [built] = once(nodes.session, "the text index", [partial(build, nodes, documents, "TEXT")])
    cpu_seconds = built.median("busiest") / 1e6
    elections = terms(nodes) - terms_before
    return (
        f"Each node indexed {documents:,} texts with at most {cpu_seconds:.1f} s of CPU time,"
        f" in {tenths(built.median('seconds'), 's')}. Elections: {elections}.\n"
    )


def store(nodes: Servers, documents: int, draw: Callable[[], bytes]) -> None:
    """Replaces all keys and indexes by hashes with one field, and waits for their snapshots."""
    nodes.client().flushall()
    writes = (("HSET", f"doc:{number}", "value", draw()) for number in range(documents))
    loads.send(nodes.addresses[0], writes, LOAD_DEPTH)
    wait_until_idle(nodes)


def build(nodes: Servers, documents: int, field_type: str) -> Figures:
    """Creates the index, and measures until a search finds all documents."""
    client = nodes.client()
    meter = CpuMeter(nodes.pids)
    began = time.monotonic()
    client.execute_command(f"FT.CREATE all PREFIX 1 doc: SCHEMA value {field_type}")
    if (found := client.execute_command("FT.SEARCH all * LIMIT 0 0")) != [documents]:
        raise Failure(f"a search finds {found} of {documents} documents")
    return {"seconds": time.monotonic() - began, **meter.per_operation()}


def terms(nodes: Servers) -> int:
    """Returns the sum of the shards' terms, which each election raises."""
    shards = nodes.client().info("raft").values()
    return sum(shard["term"] for shard in shards if isinstance(shard, dict))


def vector() -> bytes:
    """Returns a vector whose bytes can be an argument of a program."""
    return numpy.random.random(DIMENSIONS).astype("<f4").tobytes().replace(b"\0", b"\1")


def with_searches(nodes: Servers, write: Run) -> Figures:
    """Runs the writer while a client searches. Adds the median ms of a search to the figures."""
    client = nodes.client()
    durations = []
    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(write)
        while not writer.done():
            began = time.monotonic()
            query = ["*=>[KNN 10 @value $v]", "NOCONTENT", "DIALECT", 2, "PARAMS", 2, "v", vector()]
            if client.execute_command("FT.SEARCH", "all", *query)[0] != 10:
                raise Failure("a search has not found ten vectors")
            durations.append(time.monotonic() - began)
    return {**writer.result(), "search": median(durations) * 1000}
