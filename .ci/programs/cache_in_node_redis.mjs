// node-redis's client-side cache saves reads, and follows the writes on another node.
import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { BasicClientSideCache, createClient } from "redis";

const nodes = process.env.NODES.split(" ");
const cache = new BasicClientSideCache();
const reader = await createClient({ url: nodes[1], RESP: 3, clientSideCache: cache }).connect();
const writer = await createClient({ url: nodes[2] }).connect();

for (let version = 0; version < 30; version++) {
  const key = `page:${version % 5}`;
  await writer.set(key, String(version));
  const deadline = Date.now() + 10_000;
  while ((await reader.get(key)) !== String(version)) {
    assert.ok(Date.now() < deadline, `${key} stays stale`);
    await sleep(1);
  }
}

const before = cache.stats().missCount;
for (let read = 0; read < 1000; read++) assert.equal(await reader.get("page:4"), "29");
assert.ok(cache.stats().missCount - before < 10, "the reads are not served from the cache");
await Promise.all([reader.close(), writer.close()]);
