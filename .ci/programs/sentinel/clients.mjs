// Works through Sentinel with the library that the argument names, and prints a line per success.
import { setTimeout as sleep } from "node:timers/promises";
import { Queue, Worker } from "bullmq";
import Redis from "ioredis";
import { createSentinel } from "redis";

const sentinels = process.env.SENTINELS.split(" ").map((port) => ({ host: "127.0.0.1", port: Number(port) }));
const name = "mymaster";
const report = (error) => console.error(String(error));

const libraries = {
  async ioredis() {
    const client = new Redis({ sentinels, name }).on("error", report);
    return () => client.incr("ioredis").then(console.log);
  },
  async "node-redis"() {
    const client = await createSentinel({ sentinelRootNodes: sentinels, name }).on("error", report).connect();
    return () => client.incr("node-redis").then(console.log);
  },
  async bullmq() {
    const connection = { sentinels, name, maxRetriesPerRequest: null };
    const queue = new Queue("mail", { connection }).on("error", report);
    new Worker("mail", async (job) => console.log(job.id), { connection }).on("error", report);
    return () => queue.add("send", {});
  },
};

const step = await libraries[process.argv[2]]();
for (;;) {
  await step().catch(report);
  await sleep(50);
}
