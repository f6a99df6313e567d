"""redis-py's client-side cache saves reads, and follows the writes on another node."""

import os
import time

from redis import Redis
from redis.cache import CacheConfig

NODES = os.environ["NODES"].split()
reader = Redis.from_url(NODES[1], protocol=3, cache_config=CacheConfig())
witness, writer = Redis.from_url(NODES[1]), Redis.from_url(NODES[2])


def reads() -> int:
    """The number of GETs that the reader's node has run."""
    return int(witness.info("commandstats")["cmdstat_get"]["calls"])


for version in range(30):
    key, value = f"page:{version % 5}", str(version).encode()
    writer.set(key, value)
    deadline = time.monotonic() + 10
    while reader.get(key) != value:
        assert time.monotonic() < deadline, f"{key} stays stale"

before = reads()
assert all(reader.get(key) == value for _ in range(1000))
assert reads() - before < 10, "the reads are not served from the cache"
