// The status page: draws /page.json once a second, into the elements that index.html names by id.
//
// The JSON is the status of the node that serves the page, plus the data of page.rs. The types
// below mirror both. Shard 0 is the meta shard, which has no slots and is not listed.
//
// Invariant: strings reach the document only as text nodes, never as HTML. Keys and commands come
// from clients.
"use strict";

/**
 * @typedef {[number, number]} Slots
 * @typedef {{id: number, ip: string, port: number, linked: boolean, tls?: boolean, state: string, zone: string}} Member
 * @typedef {{id: number, ranges: Slots[], voters: number[], leader: ?number}} Shard
 * @typedef {{node: number, cause: string, peer: ?number, text: string}} Finding
 * @typedef {{id: number, round_trip_micros: ?number, sync_micros: number, pause_micros: number, lag_entries: number,
 *   used_memory: number, max_memory: number}} NodeHealth
 * @typedef {{id: number, keys: number, bytes: number, writes_per_second: number, reads_per_second: number}} ShardHealth
 * @typedef {{state: keyof typeof VERDICTS, findings: Finding[], tolerance: ?{lines: string[]}, nodes: NodeHealth[],
 *   shards: ShardHealth[]}} Health
 * @typedef {{shard: number, from: number[], to: number[]}} ReplicaMove
 * @typedef {{shard: number, halt?: {reason: string}}} Replica
 * @typedef {{me: number, cluster: string, health: Health, waiting_for: string[], replicas: Replica[],
 *   nodes: Member[], shards: Shard[], moves: ReplicaMove[], readers?: Reader[]}} Status
 * @typedef {{name: string, place: ?number, age_ms: ?number, lost: boolean, failure?: string}} Reader
 * @typedef {{from: number, to: number, slots: Slots[]}} KeyMove
 * @typedef {{name: string, shard: ?number, members: string[]}} Group
 * @typedef {{node: number, unix_seconds: number, micros: number, command: string, client: string, user: string}} SlowCommand
 * @typedef {{name: string, database?: number, client?: {id: number, name: string, user: string}, text?: string,
 *   percent: number, calls_per_second: number, bytes_per_second: number}} Load
 * @typedef {{name: string, database?: number, type?: string, length?: number, keys?: number, bytes: number}} Size
 * @typedef {{missing_shards: number[], age_seconds: number, keys: number, bytes: number, prefixes: Size[], types: Size[],
 *   indexes: Size[], largest_keys: Size[]}} Memory
 * @typedef {{nodes: number[], silent_nodes: number[], seconds: number, keys: Load[], prefixes: Load[], clients: Load[],
 *   hosts: Load[], users: Load[], commands: Load[], scripts: Load[], memory: Memory}} Top
 * @typedef {{status: Status, samples: Record<string, number>[], latest: Record<string, number>, moving: ?KeyMove,
 *   groups: ?Group[], slow_commands: ?SlowCommand[], activities: string[], top: ?Top}} Page
 * @typedef {Node | string} Child
 */

const SLOTS = 16384;
const VERDICTS = {
  well: "All is well",
  degraded: "Serving, with warnings",
  failing: "This node can't serve some keys",
  unknown: "Serving; the health is unknown",
};
const SVG_TAGS = ["svg", "path", "circle", "text", "title", "polyline"];

/** @type {(tag: string, attributes: Record<string, string | number>, ...children: Child[]) => HTMLElement} */
const element = (tag, attributes, ...children) => {
  const space = SVG_TAGS.includes(tag) ? "2000/svg" : "1999/xhtml";
  const made = /** @type {HTMLElement} */ (document.createElementNS(`http://www.w3.org/${space}`, tag));
  for (const [name, value] of Object.entries(attributes)) made.setAttribute(name, String(value));
  made.append(...children);
  return made;
};

/** Replaces an element's content if it differs, so that selections stay. @type {(id: string, ...children: Child[]) => void} */
const show = (id, ...children) => {
  const target = /** @type {Element} */ (document.getElementById(id));
  const next = /** @type {Element} */ (target.cloneNode());
  next.append(...children);
  if (!next.isEqualNode(target)) target.replaceChildren(...next.childNodes);
};

/** @type {(heads: string[], rows: Child[][]) => Element} */
const table = (heads, rows) => {
  if (rows.length === 0) return element("p", {}, "None.");
  const lines = [heads, ...rows].map((cells, at) => cells.map((cell) => element(at ? "td" : "th", {}, cell)));
  return element("table", {}, ...lines.map((cells) => element("tr", {}, ...cells)));
};

/** @type {(color: string, text: string) => Element} */
const dot = (color, text) => {
  const made = element("span", { class: "dot" }, text);
  made.style.setProperty("--dot", color);
  return made;
};

/** @type {(lines: string[]) => Element[]} */
const items = (lines) => lines.map((line) => element("li", {}, line));
/** @type {(shard: number) => string} */
const colorOf = (shard) => `oklch(0.68 0.13 ${(shard * 137.5 + 110) % 360})`;
/** @type {(health: Health, node: Member) => string[]} */
const causesOf = ({ findings }, { id }) => [
  ...new Set(findings.flatMap((it) => (it.node === id || it.peer === id ? it.cause.replaceAll("_", " ").replace("cpu", "CPU") : []))),
];
/** @type {(health: Health, node: Member) => string} */
const stateColor = (health, node) => {
  if (!node.linked) return "var(--failure)";
  return causesOf(health, node).length > 0 ? "var(--warning)" : "var(--well)";
};
/** @type {(shard: ?number) => Child} */
const shardLabel = (shard) => (shard ? dot(colorOf(shard), String(shard)) : "–");
/** @type {(number: number) => string} */
const whole = (number) => Math.round(number).toLocaleString("en");
/** @type {(bytes: number) => string} */
const size = (bytes) => {
  const power = Math.min(3, Math.floor(Math.log2(bytes || 1) / 10));
  return power > 0 ? `${(bytes / 1024 ** power).toFixed(1)} ${"KMG"[power - 1]}iB` : `${whole(bytes)} B`;
};
/** @type {(seconds: number) => string} */
const period = (seconds) => {
  if (seconds < 120) return `${whole(seconds)} s`;
  return seconds < 7200 ? `${whole(seconds / 60)} minutes` : `${whole(seconds / 3600)} hours`;
};
/** @type {(command: string) => string} */
const withheld = (command) => `This user lacks +${command}, or the node can't confirm its users.`;
/** @type {(micros: number) => string} */
const duration = (micros) => (micros < 1000 ? `${micros} µs` : `${(micros / 1000).toFixed(1)} ms`);
/** @type {(ranges: Slots[]) => number} */
const slotCount = (ranges) => ranges.reduce((sum, [first, last]) => sum + last - first + 1, 0);

/** @type {(state: string, verdict: string, losses: string, reasons: string[]) => void} */
const showVerdict = (state, verdict, losses, reasons) => {
  document.getElementById("health")?.setAttribute("data-state", state);
  show("verdict", verdict);
  show("losses", losses);
  show("reasons", ...items(reasons));
};

/** @param {Status} status */
function showHealth({ health: { state, findings, tolerance }, waiting_for, replicas }) {
  const lines = tolerance?.lines ?? ["the failures that the cluster would survive are unknown"];
  const losses = lines.map((line) => `${line[0].toUpperCase()}${line.slice(1)}.`).join(" ");
  const halts = replicas.flatMap(({ shard, halt }) => (halt ? [`shard ${shard}: ${halt.reason}`] : []));
  showVerdict(state, VERDICTS[state], losses, [...findings.map((it) => it.text), ...waiting_for, ...halts]);
}

/** The point at a share of a full turn. @type {(radius: number, turn: number) => number[]} */
const point = (radius, turn) => [radius * Math.sin(2 * Math.PI * turn), -radius * Math.cos(2 * Math.PI * turn)];

/** Two arcs for each range, since one arc can't close a circle. @type {(radius: number, ranges: Slots[]) => string} */
const arcs = (radius, ranges) =>
  ranges
    .map(([first, last]) => [first, (first + last + 1) / 2, last + 1].map((slot) => point(radius, slot / SLOTS)))
    .map((points) => `M${points.join(`A${radius},${radius} 0 0 1 `)}`)
    .join("");

/** @param {Page} page */
function showRing({ status: { shards, nodes, moves, health }, moving }) {
  const parts = shards.map(({ id, ranges }) =>
    element("path", { d: arcs(105, ranges), stroke: colorOf(id) }, element("title", {}, `shard ${id}`)),
  );
  const lines = moves.map(({ shard, from, to }) =>
    to.length > 0 ? `Node ${to.join(", ")} gets a replica of shard ${shard}.` : `Node ${from.join(", ")} gives up shard ${shard}.`,
  );
  if (moving) {
    parts.push(element("path", { class: "moving", d: arcs(123, moving.slots), stroke: colorOf(moving.to) }));
    lines.push(`Keys of ${whole(slotCount(moving.slots))} slots move from shard ${moving.from} to shard ${moving.to}.`);
  }
  for (const [at, node] of nodes.entries()) {
    const [x, y] = point(58, at / nodes.length);
    const r = Math.min(19, 150 / nodes.length);
    const label = element("text", { x, y }, `${r > 17 ? "node " : ""}${node.id}`);
    parts.push(element("circle", { cx: x, cy: y, r, stroke: stateColor(health, node) }), label);
  }
  show("ring", ...parts);
  show("moves", ...items(lines));
}

/** @param {Status} status */
function showNodes({ nodes, shards, health }) {
  /** @type {(it: NodeHealth) => string[]} */
  const figures = (it) => [
    it.round_trip_micros ? duration(it.round_trip_micros) : "–",
    it.sync_micros ? duration(it.sync_micros) : "–",
    duration(it.pause_micros),
    whole(it.lag_entries),
    size(it.used_memory) + (it.max_memory ? ` of ${size(it.max_memory)}` : ""),
  ];
  const rows = nodes.map((node) => {
    const known = health.nodes.find((it) => it.id === node.id);
    return [
      String(node.id),
      dot(stateColor(health, node), causesOf(health, node).join(", ") || node.state.toLowerCase()),
      `${node.ip}:${node.port}${node.zone && ` (${node.zone})`}`,
      node.tls === undefined ? "–" : node.tls ? "TLS" : "plain",
      shards.flatMap((shard) => (shard.id > 0 && shard.leader === node.id ? shard.id : [])).join(", ") || "–",
      ...(known ? figures(known) : ["unknown", "", "", "", ""]),
    ];
  });
  show("nodes", table(["node", "state", "address", "link", "leads shards", "round trip", "sync", "wait for CPU", "lag, entries", "memory"], rows));
}

/** @param {Status} status */
function showShards({ shards, health }) {
  const rows = shards.slice(1).map(({ id, ranges, leader, voters }) => {
    const it = health.shards.find((shard) => shard.id === id);
    const data = it ? [whole(it.keys), size(it.bytes), whole(it.writes_per_second), whole(it.reads_per_second)] : ["unknown", "", "", ""];
    return [shardLabel(id), whole(slotCount(ranges)), leader ? `node ${leader}` : "none", voters.join(", "), ...data];
  });
  show("shards", table(["shard", "slots", "leader", "on nodes", "keys", "size", "writes/s", "reads/s"], rows));
}

/** @param {Page} page */
function showCharts({ samples, latest }) {
  const last = samples.at(-1);
  if (!last) return;
  const span = last.uptime_ms - samples[0].uptime_ms || 1;
  show("span", `The cluster in the last ${period(span / 1000)}`);
  /** @type {(title: string, field: string, format: (value: number) => string) => Element} */
  const chart = (title, field, format) => {
    const peak = Math.max(...samples.map((sample) => sample[field]));
    const points = samples.map((it) => [100 - (100 * (last.uptime_ms - it.uptime_ms)) / span, 100 - (100 * it[field]) / (peak || 1)]);
    const line = element("polyline", { points: points.join(" ") });
    const caption = element("figcaption", {}, `${title}; peak ${format(Math.max(peak, latest[field]))}`);
    const drawing = element("svg", { viewBox: "0 0 100 100", preserveAspectRatio: "none" }, line);
    return element("figure", {}, element("strong", {}, format(latest[field])), caption, drawing);
  };
  show(
    "charts",
    chart("commands/s", "commands_per_second", whole),
    chart("errors/s", "errors_per_second", whole),
    chart("p99 latency", "p99_micros", duration),
    chart("fullest node", "memory_bytes", size),
  );
}

/** @param {Page} page */
function showActivities({ activities, status: { readers = [] } }) {
  const archives = readers.flatMap(({ name, place, age_ms, lost, failure }) => {
    if (place === null) return [];
    const age = age_ms === null ? "has no moment that can be restored" : `can restore the data of ${period(age_ms / 1000)} ago`;
    return `the archive "${name}" ${age}${lost ? "; it has lost changes" : ""}${failure ? `; ${failure}` : ""}`;
  });
  const builds = activities.length > 0 ? activities : ["no index is being built, and no import runs"];
  show("activities", ...items([...builds, ...(archives.length > 0 ? archives : ["the cluster has no archive"])]));
}

/** A table whose names lie on bars. It is left out without rows. @type {(heads: string[], rows: [number, ...Child[]][]) => Element[]} */
const ranking = (heads, rows) => {
  if (rows.length === 0) return [];
  const made = table(heads, rows.map(([, ...cells]) => cells));
  made.querySelectorAll("tr").forEach((line, at) => line.style.setProperty("--share", `${at && rows[at - 1][0]}%`));
  return [element("div", { class: "table" }, made)];
};

/** A row's name, and behind it what else is known. @type {(title: string, row: Partial<Load & Size>) => Element} */
const label = (title, { name = "", database, client, text, type }) => {
  const shown = title !== "prefix" ? name : name ? `${name}*` : "(keys without a prefix)";
  const details = [client?.name, client?.user, client && `id ${client.id}`, type, database && `db ${database}`, text];
  return element("code", {}, shown, " ", element("small", {}, details.filter(Boolean).join(", ")));
};

/** @param {Top} top */
function showLoad({ keys, prefixes, clients, hosts, users, commands, scripts, silent_nodes, seconds }) {
  const silent = silent_nodes.length > 0 ? `, without the clients of node ${silent_nodes.join(", ")}` : "";
  show("load-note", seconds > 0 ? `in the last seconds${silent}` : "is being measured");
  const lists = { key: keys, prefix: prefixes, client: clients, script: scripts, command: commands, user: users, host: hosts };
  const tables = Object.entries(lists).flatMap(([title, rows]) =>
    ranking(
      [title, "load", "calls/s", "bytes/s"],
      rows.map((it) => [it.percent, label(title, it), `${it.percent.toFixed(1)} %`, whole(it.calls_per_second), size(it.bytes_per_second)]),
    ),
  );
  show("load", ...(tables.length > 0 || seconds === 0 ? tables : ["No commands."]));
}

/** @param {Memory} memory */
function showMemory({ prefixes, largest_keys, types, indexes, keys, bytes, age_seconds, missing_shards }) {
  const total = `of one copy: ${whole(keys)} keys in ${size(bytes)}, counted ${period(age_seconds)} ago`;
  show("memory-note", missing_shards.length > 0 ? `is being counted in shard ${missing_shards.join(", ")}` : total);
  const lists = { prefix: prefixes, "largest key": largest_keys, type: types, index: indexes };
  const tables = Object.entries(lists).flatMap(([title, rows]) =>
    ranking(
      [title, "memory", { "largest key": "length", index: "" }[title] ?? "keys"],
      rows.map((it) => [(100 * it.bytes) / bytes, label(title, it), size(it.bytes), title === "index" ? "" : whole(it.keys ?? it.length ?? 0)]),
    ),
  );
  show("memory", ...tables);
}

/** @param {Page} page */
function showUsersText({ groups, slow_commands, top }) {
  const groupRows = groups?.map((it) => [element("code", {}, it.name), shardLabel(it.shard), element("code", {}, it.members.join("\n"))]);
  const slowRows = slow_commands?.map((it) => [
    new Date(it.unix_seconds * 1000).toLocaleTimeString(),
    duration(it.micros),
    String(it.node),
    element("code", {}, it.client, " ", element("small", {}, it.user && `user=${it.user}`)),
    element("code", {}, it.command),
  ]);
  show("groups", groupRows ? table(["group", "shard", "pins and keys"], groupRows) : withheld("flotilla|sharding"));
  show("slow", slowRows ? table(["at", "took", "node", "client", "command"], slowRows) : withheld("slowlog|get"));
  if (top) {
    showLoad(top);
    showMemory(top.memory);
    return;
  }
  for (const id of ["load", "memory"]) {
    show(`${id}-note`);
    show(id, withheld("flotilla|top"));
  }
}

async function refresh() {
  // The nodes measure their load only while a page asks.
  if (document.hidden) return void setTimeout(refresh, 1000);
  try {
    // Without the credentials that the page's own address may hold.
    const response = await fetch(`${location.origin}${location.pathname}page.json`, { signal: AbortSignal.timeout(5000) });
    if (!response.ok) throw new Error(await response.text());
    /** @type {Page} */
    const page = await response.json();
    show("viewpoint", `cluster ${page.status.cluster.slice(0, 8)}, as node ${page.status.me} sees it`);
    showHealth(page.status);
    showRing(page);
    showNodes(page.status);
    showShards(page.status);
    showCharts(page);
    showActivities(page);
    showUsersText(page);
  } catch (error) {
    showVerdict("silent", "This node gives no status", "The figures below are old. Open the page of another node.", [String(error)]);
  }
  setTimeout(refresh, 1000);
}

refresh();
