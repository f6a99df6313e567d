"""arq: a worker on one node and its clients on others; retries, delays, unique jobs, aborts."""

import asyncio
import os

from arq import Retry, create_pool
from arq.connections import RedisSettings
from arq.worker import Worker

NODES = [RedisSettings.from_dsn(node) for node in os.environ["NODES"].split()]


async def double(_, number):
    return 2 * number


async def third_time_lucky(context):
    if context["job_try"] < 3:
        raise Retry(defer=0.05)
    return context["job_try"]


async def sleeps(_):
    await asyncio.sleep(60)


async def main():
    worker = Worker(
        [double, third_time_lucky, sleeps],
        redis_settings=NODES[0],
        allow_abort_jobs=True,
        handle_signals=False,
        poll_delay=0.05,
    )
    running = asyncio.create_task(worker.async_run())
    second, third = await create_pool(NODES[1]), await create_pool(NODES[2])

    jobs = [await pool.enqueue_job("double", n) for n in range(25) for pool in (second, third)]
    assert [await job.result(timeout=60) for job in jobs] == [n // 2 * 2 for n in range(50)]
    assert await (await second.enqueue_job("third_time_lucky")).result(timeout=60) == 3
    assert await (await third.enqueue_job("double", 4, _defer_by=0.5)).result(timeout=60) == 8

    both = await asyncio.gather(*(pool.enqueue_job("sleeps", _job_id="one") for pool in (second, third)))
    assert both.count(None) == 1, f"a unique job must be taken once: {both}"
    job = next(job for job in both if job)
    await asyncio.sleep(0.2)
    assert await job.abort(timeout=60)
    assert len(await second.all_job_results()) == 53

    await worker.close()
    await asyncio.gather(running, return_exceptions=True)
    await second.aclose()
    await third.aclose()


asyncio.run(main())
