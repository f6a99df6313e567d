"""Measures the build of a text index, and a writer's rate beside a client that searches vectors.

With --costs, compares the CPU time and memory of single servers instead:

    search.py redis://127.0.0.1:7379,unix:///run/redis.sock --costs --documents 1000000 --peaks

Empties all servers. Each needs 1 GB, and 3 GB for a million documents.
Needs `redis-benchmark`, redis-py and NumPy.
"""

import argparse
import random
import string
import subprocess
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from statistics import median

import numpy
from compare import cpu_seconds
from cost_table import Table
from redis import Redis
from search_costs import PARTS, measure_costs

DOCUMENTS = 100_000
DIMENSIONS = 768
TEXT_BYTES = 1000
VOCABULARY = 50_000
# The connections of the writer, and its commands in one run.
WRITERS = {1: 5_000, 50: 100_000}


def fill(server: Redis, draw: Callable[[], bytes]) -> None:
    """Replaces all keys and indexes by hashes with one field."""
    server.flushall()
    with server.pipeline(transaction=False) as pipeline:
        for number in range(DOCUMENTS):
            pipeline.hset(f"doc:{number}", "value", draw())
            if len(pipeline) == 1000:
                pipeline.execute()


def build(server: Redis, field_type: str) -> float:
    """Creates the index. Returns the seconds until a search finds all documents."""
    began = time.monotonic()
    server.execute_command(f"FT.CREATE all PREFIX 1 doc: SCHEMA value {field_type}")
    assert server.execute_command("FT.SEARCH all * LIMIT 0 0") == [DOCUMENTS]
    return time.monotonic() - began


def terms(server: Redis) -> int:
    """Returns the sum of the shards' terms, which each election raises."""
    return sum(shard["term"] for shard in server.info("raft").values() if isinstance(shard, dict))


def measure_text(server: Redis, urls: list[str]) -> None:
    """Indexes texts that draw their words by Zipf's law."""
    letters = string.ascii_lowercase.encode()
    words = [bytes(random.choices(letters, k=random.randint(3, 9))) for _ in range(VOCABULARY)]

    def text() -> bytes:
        ranks = (VOCABULARY ** numpy.random.random(TEXT_BYTES // 4)).astype(int)
        drawn = b" ".join(words[rank] for rank in ranks.tolist())
        return drawn[: drawn.index(b" ", TEXT_BYTES)]

    fill(server, text)
    terms_before = terms(server)
    cpu_before = [cpu_seconds(url) for url in urls]
    seconds = build(server, "TEXT")
    cpu = max(cpu_seconds(url) - before for url, before in zip(urls, cpu_before))
    elections = terms(server) - terms_before
    print(f"text index: {seconds:.1f} s, {cpu:.1f} s of a node's CPU, {elections} elections")


def vector() -> bytes:
    """Returns a vector whose bytes can be an argument of a program."""
    return numpy.random.random(DIMENSIONS).astype("<f4").tobytes().replace(b"\0", b"\1")


def write_rate(url: str, connections: int, command: list[bytes]) -> float:
    """Returns the commands per second of one run."""
    load = f"redis-benchmark --csv -u {url} -c {connections} -n {WRITERS[connections]} -r 1000"
    table = subprocess.check_output(load.encode().split() + command, stderr=subprocess.DEVNULL)
    return float(table.split(b'","')[-7])


def beside_searches(server: Redis, write: Callable[[], float]) -> tuple[float, float]:
    """Returns the writer's rate, and the median seconds of the searches that ran meanwhile."""
    durations = []
    with ThreadPoolExecutor() as pool:
        writer = pool.submit(write)
        while not writer.done():
            began = time.monotonic()
            query = ["*=>[KNN 10 @value $v]", "NOCONTENT", "DIALECT", 2, "PARAMS", 2, "v", vector()]
            assert server.execute_command("FT.SEARCH", "all", *query)[0] == 10
            durations.append(time.monotonic() - began)
    return writer.result(), median(durations)


def measure_vectors(server: Redis, url: str, rounds: int) -> None:
    """Prints a Markdown table with the medians of interleaved runs."""
    fill(server, vector)
    build(server, f"VECTOR FLAT 6 TYPE FLOAT32 DIM {DIMENSIONS} DISTANCE_METRIC COSINE")
    plain = [b"SET", b"key:__rand_int__", b"value"]
    indexed = [b"HSET", b"doc:__rand_int__", b"value", vector()]
    print("| writer | alone | beside searches × | a search |\n|---|--:|--:|--:|")
    for command, connections in (plain, 1), (plain, 50), (indexed, 1):
        write = partial(write_rate, url, connections, command)
        runs = []
        for _ in range(rounds):
            alone = write()
            beside, seconds = beside_searches(server, write)
            runs.append((alone, beside / alone, seconds))
        alone, ratio, seconds = map(median, zip(*runs))
        name = f"{command[0].decode()}, {connections} at once"
        print(f"| {name} | {alone:,.0f} | {ratio:.2f} | {seconds * 1000:.0f} ms |")


def main() -> None:
    """Runs both measurements at the first node, or compares the costs of all servers."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("urls", help="the URLs of all nodes, between commas")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--costs", action="store_true", help="each URL is a server of its own")
    parser.add_argument("--documents", type=int, default=50_000, help="the documents of --costs")
    parser.add_argument("--rows", default="", help="only the rows of --costs that contain this text")
    parser.add_argument("--parts", nargs="+", choices=PARTS, default=PARTS, help="the data of --costs")
    parser.add_argument("--peaks", action="store_true", help="the servers are local: read their peaks in /proc")
    flags = parser.parse_args()
    urls = flags.urls.split(",")
    if flags.costs:
        measure_costs(Table(urls, flags.rounds, flags.rows, flags.peaks), flags.parts, flags.documents)
        return
    server = Redis.from_url(urls[0], protocol=2, socket_timeout=None)
    measure_text(server, urls)
    measure_vectors(server, urls[0], flags.rounds)


if __name__ == "__main__":
    main()
