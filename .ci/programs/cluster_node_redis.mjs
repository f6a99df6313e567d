// node-redis's cluster client: the commands that it sends to all primaries at once.
import assert from "node:assert/strict";
import { createCluster } from "redis";

const shop = "#!lua name=shop\nredis.register_function('price', function() return 1 end)";
const cluster = await createCluster({ rootNodes: [{ url: process.env.NODES.split(" ")[0] }] }).connect();
assert.ok(cluster.masters.length > 1);

await cluster.functionFlush();
// Another node may be the quickest in each round.
for (let round = 0; round < 5; round++) {
  assert.equal(await cluster.functionLoad(shop), "shop");
  assert.equal(await cluster.fCall("price", { keys: ["tea"] }), 1);
  assert.equal(await cluster.functionDelete("shop"), "OK");

  await cluster.aclSetUser("ann", ["on", ">old"]);
  await cluster.aclSetUser("ann", [">new", "<old"]);
  assert.equal(await cluster.aclDelUser("ann"), 1);
}
assert.equal(await cluster.aclDelUser("ann"), 0);

const nodes = await Promise.all(cluster.masters.map((master) => cluster.nodeClient(master)));
await cluster.sSubscribe("news", () => {});
const counts = await Promise.all(nodes.map((node) => node.pubSubShardNumSub("news")));
assert.equal(counts.reduce((sum, count) => sum + count.news, 0), 1);

// The client reports the first error, and leaves its other commands running.
await cluster.functionLoad(shop);
await assert.rejects(cluster.functionLoad(shop), /already exists/);
await assert.rejects(cluster.functionDelete("unknown"), /not found/);
await cluster.functionFlush();
await cluster.close();
