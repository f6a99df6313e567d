"""Django's cache in database 1 overflows, while Celery's queue in database 0 loses nothing."""

import os

from celery import Celery
from celery.contrib.testing.worker import start_worker
from django.conf import settings
from django.core.cache import cache
from redis import Redis

NODES = os.environ["NODES"].split()
BUDGET, PAGE_BYTES, PAGES, JOBS = 1_000_000, 5_000, 20, int(os.environ.get("JOBS", "200"))

BACKEND = "django.core.cache.backends.redis.RedisCache"
settings.configure(CACHES={"default": {"BACKEND": BACKEND, "LOCATION": f"{NODES[1]}/1"}})
app = Celery("pages", broker=NODES[0], backend=NODES[2])


@app.task(name="render")
def render(job: int) -> int:
    """Adds pages to the cache."""
    cache.set_many({f"page:{job}:{page}": os.urandom(PAGE_BYTES) for page in range(PAGES)})
    return job


operator = Redis.from_url(f"{NODES[0]}/1")
operator.execute_command("FLOTILLA CACHE DATABASE 1", BUDGET)
results = [render.delay(job) for job in range(JOBS)]
with start_worker(app, perform_ping_check=False):
    assert [result.get(timeout=50) for result in results] == list(range(JOBS))

assert BUDGET / 2 < operator.dbsize() * PAGE_BYTES <= BUDGET + PAGES * PAGE_BYTES
assert len(Redis.from_url(NODES[0]).keys("celery-task-meta-*")) == JOBS
operator.execute_command("FLOTILLA CACHE DATABASE 1 0")
