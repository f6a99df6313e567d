"""django-redis: its patterns, locks and atomic counters, on each node."""

import os

import django
from django.conf import settings

NODES = os.environ["NODES"].split()

settings.configure(
    CACHES={
        name: {
            "BACKEND": "django_redis.cache.RedisCache",
            "LOCATION": f"{node}/1",
            "OPTIONS": {"COMPRESSOR": "django_redis.compressors.zlib.ZlibCompressor"},
        }
        for name, node in zip(["default", "second", "third"], NODES)
    }
)
django.setup()

from django.core.cache import caches

first, second, third = caches["default"], caches["second"], caches["third"]

pages = {f"page:{number}": f"<p>{number}</p>" * 100 for number in range(300)}
first.set_many(pages, timeout=60)
assert second.get_many(pages) == pages
assert 0 < third.ttl("page:1") <= 60
assert second.set("page:1", "new", nx=True) is False
assert sorted(third.iter_keys("page:1*")) == sorted(key for key in pages if key.startswith("page:1"))
assert third.delete_pattern("page:*") == 300
assert first.keys("page:*") == []

first.set("count", 0, timeout=None)
for number in range(30):
    caches[["default", "second", "third"][number % 3]].incr("count")
assert second.get("count") == 30
assert first.expire("count", 100) and 90 < third.ttl("count") <= 100
assert first.persist("count") and third.ttl("count") is None

with first.lock("stock", timeout=10):
    assert second.lock("stock", timeout=10).acquire(blocking=False) is False
lock = second.lock("stock", timeout=10)
assert lock.acquire(blocking=False) is True
lock.release()
