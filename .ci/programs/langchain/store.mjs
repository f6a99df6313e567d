// LangChain.js with node-redis 4, which reads FT.INFO by position. LangChain names each new key by
// the count in that reply, so a count that is too low overwrites documents.
//
// Each run adds documents to those of earlier runs. KEPT is the number of the earlier ones.
import assert from "node:assert/strict";
import { RedisVectorStore } from "@langchain/redis";
import { createClient } from "redis";

const LOADED = 3000;
const ADDED_SINGLY = 30;
const kept = Number(process.env.KEPT ?? 0);

// Each note lies at its own angle on a circle.
function embed(text) {
  const angle = Number(text.split(" ")[1]) / 1000;
  return [Math.cos(angle), Math.sin(angle)];
}

const embeddings = {
  embedQuery: async (text) => embed(text),
  embedDocuments: async (texts) => texts.map(embed),
};
const note = (n) => ({
  pageContent: `note ${n}`,
  metadata: { kind: n % 2 ? "an odd one" : "an even one" },
});

const redisClient = createClient({ url: process.env.NODES.split(" ")[0] });
await redisClient.connect();
const store = new RedisVectorStore(embeddings, { redisClient, indexName: "notes" });

let count = kept;
if (kept === 0) {
  await store.addDocuments(Array.from({ length: LOADED }, (_, n) => note(n)));
  count = LOADED;
}
for (let added = 0; added < ADDED_SINGLY; added++) {
  await store.addDocuments([note(count++)]);
}
assert.equal(await redisClient.dbSize(), count);
assert.equal(Number((await redisClient.ft.info("notes")).numDocs), count);

const texts = (documents) => documents.map((document) => document.pageContent);
for (const n of [0, 1500, count - 1]) {
  assert.deepEqual(texts(await store.similaritySearch(`note ${n}`, 1)), [`note ${n}`]);
}
const odd = await store.similaritySearch("note 1500", 2, ["odd"]);
assert.deepEqual(texts(odd).sort(), ["note 1499", "note 1501"]);
await redisClient.quit();
