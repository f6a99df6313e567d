"""Three nodes in three zones beside one Valkey, with a plot. Needs root.

The data lies in memory, and a sync takes a millisecond.
"""

import re
import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import NamedTuple

from matplotlib import pyplot

from harness import loads
from harness.markdown import MISSING, header, row, whole
from harness.rounds import Figures, Series, interleave
from harness.servers import HTTP_PORT_OFFSET, Servers, cluster, http_get, single
from harness.session import Session
from harness.zones import ZONES, Zones

KEYS = 10_000
PLACES = ("leader's zone", "follower's zone", "Valkey, same zone", "Valkey, other zone")
METRICS_DELAY_SECONDS = 0.2
# The flags of `flotilla bench`, and the setting `reads`.
ROWS = {
    "SET, 1 client": ("--workload set --connections 1", "quorum"),
    "SET, 4 clients": ("--workload set --connections 4", "quorum"),
    "SET, 50 clients": ("--workload set", "quorum"),
    "SET, 50 clients, depth 16": ("--workload set --pipeline 16", "quorum"),
    "SET, open loop of 5,000": ("--workload set --rate 5000 --connections 200", "quorum"),
    "GET, 1 client": ("--workload get --connections 1", "quorum"),
    "GET, 50 clients": ("--workload get", "quorum"),
    "GET, open loop of 5,000": ("--workload get --rate 5000 --connections 200", "quorum"),
    "GET beside 5 % SET, 50 clients": ("--read-share 0.95", "quorum"),
    "EVAL of a rate limiter, 50 clients": ("--workload eval", "quorum"),
    "BullMQ": ("", "quorum"),
    "leases: GET, 1 client": ("--workload get --connections 1", "lease"),
    "leases: GET, 50 clients": ("--workload get", "lease"),
    "leases: GET beside 5 % SET, 50 clients": ("--read-share 0.95", "lease"),
    "leases: SET, 1 client": ("--workload set --connections 1", "lease"),
    "leases: SET, 50 clients": ("--workload set", "lease"),
}


class Place(NamedTuple):
    """The zone of the clients, and the server that they ask."""

    zone: int
    servers: Servers
    number: int


def table(session: Session) -> Iterator[str]:
    """Measures all rows with a round trip of 1 ms."""
    return across(session, ROWS, round_trip_ms=1, plot_name="zones.svg")


def across(
    session: Session, rows: Mapping[str, tuple[str, str]], round_trip_ms: float, plot_name: str
) -> Iterator[str]:
    """Measures each row from the four `PLACES`."""
    p50s = {}
    with ExitStack() as stack:
        zones = Zones(session, stack, round_trip_ms)
        stack.enter_context(zones.inside(ZONES[0]))
        nodes, at_valkey = start_servers(session, stack, zones)
        yield header("", *PLACES, "bytes", "syncs")
        for name, (flags, reads) in session.selected(rows):
            nodes.verb("set", "reads", reads)
            time.sleep(session.size(1, 0))
            leader = leader_zone(nodes)
            at_nodes = [Place(zone, nodes, zone - 1) for zone in (leader, next_zone(leader))]
            places = at_nodes + at_valkey
            # The row of BullMQ empties the servers.
            for place in places[1:3]:
                loads.fill(place.servers, KEYS)
            runs = [partial(measure, zones, nodes, place, flags) for place in places]
            series = interleave(session, name, runs)
            if leader_zone(nodes) != leader:
                session.caveats.append(f"{name}: the leader has changed during the row")
            costs = [whole(series[1].median(it)) if flags else MISSING for it in ("bytes", "syncs")]
            yield row(name, *map(cell, series), *costs)
            if name.endswith(", 1 client"):
                p50s[name.split(",")[0]] = [it.median("p50") / 1000 for it in series]
    if p50s:
        plot(p50s, session.work / plot_name)


def start_servers(session: Session, stack: ExitStack, zones: Zones) -> tuple[Servers, list[Place]]:
    """Starts a node in each zone, and one Valkey. Returns the nodes, and Valkey's `PLACES`."""
    machines = [zones.machine(zone) for zone in ZONES]
    nodes = stack.enter_context(cluster(session, "--shards", 1, machines=machines, in_memory=True))
    home = leader_zone(nodes)
    at_home = zones.machine(home)
    valkey = stack.enter_context(single(session, session.valkey, machine=at_home, in_memory=True))
    return nodes, [Place(zone, valkey, 0) for zone in (home, next_zone(home))]


def leader_zone(nodes: Servers) -> int:
    """Returns the zone of the node that leads the shard with the keys."""
    client = nodes.client()
    # A read waits for the end of an election.
    nodes.wait_until("a leader", client.dbsize)
    # Nodes are numbered from 1 in the order of the seeds, as the zones are. Shard 0 holds no keys.
    return client.info("raft")["shard1"]["leader"]


def next_zone(zone: int) -> int:
    """Returns another zone."""
    return zone % len(ZONES) + 1


def measure(zones: Zones, nodes: Servers, place: Place, flags: str) -> Figures:
    """Runs a load from a place. Without flags, the load is BullMQ's."""
    seconds = nodes.session.seconds()
    with zones.inside(place.zone):
        if not flags:
            return loads.jobs(place.servers, "BullMQ", seconds, place.number)
        node = nodes.addresses[place.zone - 1]
        sent_before = zones.sent_bytes()
        syncs_before = syncs_of(node)
        # The counters would include a warm-up.
        flags += f" --filled --keys {KEYS} --seconds {seconds} --warmup 0"
        figures = loads.bench(place.servers, flags, [place.servers.addresses[place.number]])
        time.sleep(METRICS_DELAY_SECONDS)
        bytes_each = (zones.sent_bytes() - sent_before) / figures["operations"]
        return {**figures, "bytes": bytes_each, "syncs": (syncs_of(node) - syncs_before) / seconds}


def syncs_of(node: str) -> int:
    """Returns the number of syncs by the node at an address."""
    ip, port = node.split(":")
    metrics = http_get(f"http://{ip}:{int(port) + HTTP_PORT_OFFSET}/metrics")
    return int(re.findall(r"flotilla_sync_duration_seconds_count (\d+)", metrics)[0])


def cell(place: Series) -> str:
    """Formats the p50 and the p99 in ms, if the load has them, and the rate."""
    rate = whole(place.median("rate"))
    if "p50" not in place.rounds[0] or not place.has_clock:
        return rate
    return f"{place.median('p50') / 1000:.2f} · {place.median('p99') / 1000:.1f} · {rate}"


def plot(p50s: dict[str, list[float]], file: Path) -> None:
    """Draws a group of bars for each row."""
    pyplot.rcParams["svg.fonttype"] = "none"
    figure, axes = pyplot.subplots(figsize=(7, 3.5), layout="constrained")
    width = 1 / (len(PLACES) + 1)
    for column, color in enumerate(("#2563eb", "#93c5fd", "#64748b", "#cbd5e1")):
        offset = (column - (len(PLACES) - 1) / 2) * width
        centers = [group + offset for group in range(len(p50s))]
        heights = [of_row[column] for of_row in p50s.values()]
        bars = axes.bar(centers, heights, width, color=color, label=PLACES[column])
        axes.bar_label(bars, fmt="%.2f", fontsize="small")
    axes.set_xticks(range(len(p50s)), list(p50s))
    axes.set(ylabel="median latency of one client, ms", ymargin=0.1)
    figure.legend(loc="outside upper center", ncols=len(PLACES), fontsize="small")
    figure.savefig(file)
