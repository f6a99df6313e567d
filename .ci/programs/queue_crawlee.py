"""Crawlee: a request queue that drops duplicates by Bloom filters, and a dataset of results."""

import asyncio
import os

from crawlee.crawlers import BasicCrawler
from crawlee.storage_clients import RedisStorageClient

NODES = os.environ["NODES"].split()
PAGES = 40


def url(page):
    return f"https://example.com/{page}"


async def main():
    storage = RedisStorageClient(connection_string=NODES[1], queue_dedup_strategy="bloom")
    # This crawler fetches nothing, and only calls the handler.
    crawler = BasicCrawler(storage_client=storage)

    @crawler.router.default_handler
    async def visit(context):
        page = int(context.request.url.rsplit("/", 1)[1])
        await context.push_data({"page": page})
        await context.add_requests([url((page + step) % PAGES) for step in (0, 1, 2, 7)])

    await crawler.run([url(0)])
    visited = [item["page"] for item in (await crawler.get_data()).items]
    assert sorted(visited) == list(range(PAGES)), visited


asyncio.run(main())
