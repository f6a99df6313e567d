// The status page in Chromium, under load, while a node joins, keys move, and nodes are killed.
// FLOTILLA names the binary. With SCREENSHOTS, pictures go into that directory.
import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { chromium } from "playwright-core";

const { FLOTILLA = "flotilla", SCREENSHOTS } = process.env;
const MARKUP = "<img src=x onerror=alert(1)>";
const password = "open-sesame";
const env = { ...process.env, FLOTILLA_PASSWORD: password };
const data = mkdtempSync(`${tmpdir()}/page-`);
const children = [];
process.on("exit", () => {
  for (const child of children) child.kill("SIGKILL");
  rmSync(data, { recursive: true, maxRetries: 5 });
});

const listeners = Array.from({ length: 8 }, () => createServer().listen(0, "127.0.0.1"));
await Promise.all(listeners.map((it) => once(it, "listening")));
const ports = listeners.map((it) => it.address().port);
await Promise.all(listeners.map((it) => once(it.close(), "close")));
const address = (at) => `127.0.0.1:${ports[at]}`;
const start = (line) => children[children.push(spawn(FLOTILLA, line.split(" "), { env, stdio: "ignore" })) - 1];
const serve = (at) =>
  start(
    `serve --seeds ${[0, 1, 2].map(address)} --advertise ${address(at)} --data ${data}/${at} --insecure ` +
      `--http-port ${ports[at + 4]} --cluster-port 0 --sentinel-port 0 --founding-delay-ms 100`,
  );
const flotilla = (...words) => execFileSync(FLOTILLA, [...words, "--at", address(0)], { env });

const nodes = [0, 1, 2].map(serve);
flotilla("status", "--wait", "60");
const url = `http://${address(4)}/`;
for (const path of ["", "page.json"]) assert.equal((await fetch(url + path)).status, 401);

const args = ["--disable-background-networking", "--disable-component-update", "--disable-quic"];
const browser = await chromium.launch({ executablePath: "/usr/bin/chromium", args });
async function open(username) {
  const page = await browser.newPage({ httpCredentials: { username, password }, viewport: { width: 1180, height: 800 } });
  page.setDefaultTimeout(90_000);
  page.on("request", (request) => assert(request.url().startsWith(url), request.url()));
  page.on("pageerror", assert.fail);
  await page.goto(url);
  return page;
}
const page = await open("default");
const shows = (id, hasText, where = page) => where.locator(`#${id}`, { hasText }).waitFor();
const shoot = (name) => SCREENSHOTS && page.screenshot({ path: `${SCREENSHOTS}/${name}.png`, fullPage: true });
await shows("verdict", "All is well");
await shows("losses", "Any one node may fail");

// The load goes to another node than that of the page.
const load = start(`bench --at ${address(1)} --keys 400000 --workload mixed --rate 2000 --seconds 600`);
await shows("shards", "400,000");
await shows("charts", /^[1-9][\d,]+commands/);
await shows("memory", /400,000/);
await shows("activities", "the cluster has no archive");
flotilla("shell", "SETRANGE", MARKUP, "99999", "x");
const cli = ["-p", ports[2], "-a", password, "--no-auth-warning"];
const hot = spawn("redis-cli", [...cli, "-r", "-1", "-i", "0.002", "STRLEN", MARKUP], { stdio: "ignore" });
children.push(hot);
await page.locator("#load tr:nth-child(2)", { hasText: MARKUP }).waitFor({ timeout: 5000 });
await shows("memory", MARKUP);
const archiver = start(`backup --follow --to ${data}/archive --at ${address(0)}`);
await shows("activities", /can restore the data of \d+ s ago/);
flotilla("groups", "add", "mail", "--prefix", "bull:mail:");
serve(3);
await shows("nodes", address(3));
// The page looks once a second, and may miss the moves of one split.
const isMoving = () => page.waitForSelector("#ring .moving", { state: "attached", timeout: 5000 }).catch(() => false);
for (let round = 0; ; round++) {
  assert(round < 12, "the ring shows no move");
  flotilla("set", "shards", round % 2 ? "1" : "4", "--no-wait");
  if (await isMoving()) break;
}
flotilla("set", "shards", "4");
await shows("shards", /(4,09\d.*){4}/);
await shows("load", MARKUP);
await shows("memory-note", "400,001 keys");
await shoot("wide");
for (const child of [load, hot, archiver]) child.kill("SIGKILL");
flotilla("shell", "DEL", MARKUP);

// A build takes some seconds only with many documents, which a script writes quickly.
const documents = "for i = 1, 20000 do redis.call('HSET', 'doc:' .. KEYS[1] .. i, 't', string.rep('w' .. i .. ' x' .. i % 97 .. ' ', 20)) end";
for (let round = 0; round < 5; round++) execFileSync("redis-cli", [...cli, "EVAL", documents, "1", `{${round}}`]);
await shows("slow", /127\.0\.0\.1:\d+ user=defaultEVAL/);
const isBuilding = () => page.locator("#activities", { hasText: "builds the index" }).waitFor({ timeout: 3000 }).then(() => true, () => false);
for (let round = 0; ; round++) {
  assert(round < 8, "the page shows no build");
  const creation = start(`shell FT.CREATE texts${round} PREFIX 1 doc: SCHEMA t TEXT --at ${address(0)}`);
  const [hasShown] = await Promise.all([isBuilding(), once(creation, "exit")]);
  if (hasShown) break;
}
await shows("memory", "texts0");

flotilla("groups", "add", "odd", "--key", MARKUP, "--no-wait");
flotilla("shell", "ACL", "SETUSER", "watcher", "on", `>${password}`, "+flotilla|status");
flotilla("shell", "CONFIG", "SET", "slowlog-log-slower-than", "0");
flotilla("shell", "GET", MARKUP);
const restricted = await open("watcher");
for (const id of ["groups", "slow"]) {
  await shows(id, MARKUP);
  await shows(id, "This user lacks", restricted);
}
for (const id of ["load", "memory"]) await shows(id, "This user lacks +flotilla|top", restricted);
flotilla("shell", "ACL", "SETUSER", "watcher", "+flotilla|top", "~doc:*");
await shows("memory", "doc:*", restricted);
assert.doesNotMatch(await restricted.locator("#memory").innerText(), /key:|texts0/);
assert.equal(await page.locator("img").count(), 0);

nodes[1].kill("SIGSTOP");
await shows("reasons", "node 2 is hung");
await shows("load-note", "without the clients of node 2");
nodes[1].kill("SIGKILL");
await shows("reasons", "node 2 is down");
await shows("losses", "would stop without node");
await page.setViewportSize({ width: 380, height: 700 });
assert(await page.evaluate(() => document.documentElement.scrollWidth <= 380));
await shoot("narrow");
nodes[2].kill("SIGKILL");
await shows("verdict", "This node can't serve some keys");
nodes[0].kill("SIGKILL");
await shows("verdict", "This node gives no status");
await browser.close();
process.exit(0);
