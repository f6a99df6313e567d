"""Sends every command that cluster clients send to several nodes, through five libraries, to Flotilla
and to a Valkey Cluster with as many primaries, and compares the results. `run` in this directory starts the sweep.
"""

import argparse
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import redis
from libraries import Library, start_libraries
from servers import Cluster, Flotilla, Valkey, ask
from steps import (
    ABSENT,
    DUMP,
    KEY_WRITES,
    KEYS,
    LIBRARY,
    POLICIES_OF_REDIS_8,
    READS,
    STEPS,
    WRITE,
    Policy,
    Step,
    policies_in,
    result_of,
)

# The numbers of nodes and of shards. Four shards overlap on four nodes.
LAYOUTS = [(3, 1), (3, 3), (4, 1), (4, 4), (6, 2)]
# The clients go on for this long after a leave, while the node that has left still runs.
AFTER_LEAVE_SECONDS = 1

Client = tuple[Library, str]


class Sweep:
    def __init__(self, clients: list[Client], new_oracle: Callable[[int], Valkey]) -> None:
        self.clients = clients
        self.new_oracle = new_oracle
        self.policies: dict[str, Policy] = {}
        # The oracle's results, by its number of primaries, and then by client and step.
        self.learned: dict[int, dict[Client, list[Any]]] = {}
        self.failures = 0

    def compare(self, where: str, found: Any, expected: Any) -> None:
        if found != expected:
            self.failures += 1
            print(f"{where}\n    Flotilla: {found!s:.400}\n    Valkey:   {expected!s:.400}", flush=True)

    def connect(self, cluster: Cluster, client: Client) -> None:
        library, read_policy = client
        answer = library.ask({"client": read_policy, "port": cluster.seed})
        assert "error" not in answer, f"{library.name} can't connect: {answer}"

    def send(self, client: Client, step: Step, dump: str = "") -> Any:
        library, read_policy = client
        policy = self.policies.get(step.name, Policy())
        arguments = [dump if word == DUMP else word for word in step.arguments]
        request = {"client": read_policy, "name": step.name, "arguments": arguments, "route": policy.request}
        return result_of(step.name, policy, library.ask(request))

    def results(self, cluster: Cluster, client: Client, dump: str) -> Iterator[Any]:
        self.connect(cluster, client)
        for step in STEPS:
            yield self.send(client, step, dump)
            if step.name in KEY_WRITES:
                cluster.await_replicas()

    def expected(self, primaries: int) -> dict[Client, list[Any]]:
        """The results of an oracle with so many primaries."""
        if primaries not in self.learned:
            with closing(self.new_oracle(primaries)) as oracle:
                oracle.start()
                self.learned[primaries] = self.learn(oracle)
        return self.learned[primaries]

    def learn(self, oracle: Valkey) -> dict[Client, list[Any]]:
        policies = policies_in(ask(oracle.seed, "COMMAND"))
        self.policies = {name: policy for name, policy in policies.items() if name not in ABSENT}
        dump = dump_of_library(oracle)
        results = {client: list(self.results(oracle, client, dump)) for client in self.clients}
        for client in self.clients:
            found = results[client][STEPS.index(READS[-1])]
            assert found == sorted(KEYS), f"the driver of {client[0].name} scans {found} in Valkey"
        self.check_roles("Valkey", oracle)
        return results

    def check(self, state: str, cluster: Flotilla) -> None:
        """Takes all steps with each client."""
        of_oracle = self.expected(len(cluster.replicas_by_primary(cluster.seed)))
        began = time.monotonic()
        dump = dump_of_library(cluster)
        for client in self.clients:
            results = self.results(cluster, client, dump)
            for step, found, expected in zip(STEPS, results, of_oracle[client], strict=True):
                self.compare(describe(state, client, step), found, expected)
        self.check_roles(state, cluster)
        print(f"{time.monotonic() - began:6.1f} s  {state}", flush=True)

    def check_roles(self, state: str, cluster: Cluster) -> None:
        """Each replica lists the keys of its one primary, and only that primary flushes them."""
        self.send(self.clients[0], WRITE)
        cluster.await_replicas()
        roles = cluster.replicas_by_primary(cluster.seed)
        listed = sorted([*roles, *(replica for replicas in roles.values() for replica in replicas)])
        self.compare(f"{state}: the nodes in the map, once for each role", listed, sorted(set(listed)))
        for primary, replicas in roles.items():
            keys = set(ask(primary, "KEYS", "*"))
            for replica in replicas:
                scanned = set(ask(replica, "SCAN", 0, "COUNT", 1000)[1])
                found = set(ask(replica, "KEYS", "*")), ask(replica, "DBSIZE"), keys - scanned
                self.compare(f"{state}: KEYS, DBSIZE and SCAN at a replica", found, (keys, len(keys), set()))
                self.compare(f"{state}: FLUSHALL at a replica", refusal_of(replica, "FLUSHALL"), redis.ReadOnlyError)
            others = {other: ask(other, "DBSIZE") for other in roles if other != primary}
            ask(primary, "FLUSHALL")
            left = {it: ask(it, "DBSIZE") for it in roles}
            self.compare(f"{state}: the keys after FLUSHALL at one primary", left, others | {primary: 0})

    def check_leave(self, state: str, cluster: Flotilla, place: int) -> None:
        """Clients that know the map from before a leave write, read and scan until after its end."""
        of_oracle = self.expected(len(cluster.replicas_by_primary(cluster.seed)))
        for client in self.clients:
            self.connect(cluster, client)
        with subprocess.Popen(cluster.command("leave", cluster.address_of(place)), stdout=subprocess.DEVNULL) as leave:
            while leave.poll() is None:
                self.check_keys(f"{state}, during a leave", self.clients[1:], of_oracle)
        assert leave.returncode == 0, "the leave has failed"
        time.sleep(AFTER_LEAVE_SECONDS)
        # The first client has not noticed the leave.
        self.check_keys(f"{state}, after a leave", self.clients, of_oracle)
        cluster.kill(cluster.port_of(place))
        cluster.settle()

    def check_keys(self, state: str, clients: list[Client], of_oracle: dict[Client, list[Any]]) -> None:
        for client in clients:
            for step in (WRITE, *READS):
                expected = of_oracle[client][STEPS.index(step)]
                self.compare(describe(state, client, step), self.send(client, step), expected)


def describe(state: str, client: Client, step: Step) -> str:
    return f"{state}: {client[0].name} ({client[1]}): {step.name} {' '.join(step.arguments)[:40]!r}"


def refusal_of(port: int, *words: str) -> type[redis.RedisError] | None:
    try:
        ask(port, *words)
    except redis.RedisError as error:
        return type(error)
    return None


def dump_of_library(cluster: Cluster) -> str:
    primary = min(cluster.replicas_by_primary(cluster.seed))
    ask(primary, "FUNCTION", "LOAD", "REPLACE", LIBRARY)
    dump = ask(primary, "FUNCTION", "DUMP")
    ask(primary, "FUNCTION", "FLUSH")
    return dump.decode("latin-1")


def sweep_layout(sweep: Sweep, cluster: Flotilla, nodes: int, shards: int) -> None:
    """Takes a cluster through all states. The first node is a primary in each of them."""
    state = f"nodes {nodes}, shards {shards}"
    sweep.check(state, cluster)
    cluster.lead_from_first_zone()
    sweep.check(f"{state}, leader-zone", cluster)
    # Six nodes lose a primary under a leader zone, and four without one.
    if nodes == 4:
        cluster.run("set", "leader-zone", "off")
        cluster.settle()
    if nodes > 3:
        sweep.check_leave(state, cluster, 1)
        sweep.check(f"{state}, a node has left", cluster)
    cluster.kill(cluster.port_of(4 if nodes > 3 else 1))
    cluster.await_one_map()
    sweep.check(f"{state}, a node is down", cluster)


def sweep_briefly(sweep: Sweep, cluster: Flotilla, nodes: int, shards: int) -> None:
    state = f"nodes {nodes}, shards {shards}"
    sweep.check(state, cluster)
    cluster.lead_from_first_zone()
    sweep.check(f"{state}, leader-zone", cluster)
    if nodes > 3:
        sweep.check_leave(state, cluster, 1)


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--flotilla", type=Path, required=True)
    parser.add_argument("--valkey-server", type=Path, required=True)
    parser.add_argument("--redis-crate", type=Path, required=True, help="the driver of the redis crate")
    parser.add_argument("--port", type=int, default=7301, help="the first of 40 ports, and of 6 more 1000 above")
    parser.add_argument("--short", action="store_true", help="one policy for replicas of each library")
    parser.add_argument("--layout", type=int, nargs=2, metavar=("NODES", "SHARDS"), help="only this layout, in all states")
    return parser.parse_args()


def main() -> None:
    # The servers must end with the sweep.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("the sweep was stopped"))
    options = parse_arguments()
    if options.layout:
        layouts, sweep_states = [options.layout], sweep_layout
    elif options.short:
        layouts, sweep_states = [(4, 1), (3, 3)], sweep_briefly
    else:
        layouts, sweep_states = LAYOUTS, sweep_layout
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        libraries = [stack.enter_context(closing(it)) for it in start_libraries(options.redis_crate)]
        chosen = slice(1, 2) if options.short else slice(None)
        clients = [(library, read_policy) for library in libraries for read_policy in library.read_policies[chosen]]

        def new_oracle(primaries: int) -> Valkey:
            return Valkey(directory / f"valkey-{primaries}", options.valkey_server, options.port + 20, primaries)

        sweep = Sweep(clients, new_oracle)
        # The first oracle also tells the policies.
        sweep.expected(min(layouts[0]))
        policies = sweep.policies
        unswept = set(policies) - {step.name for step in STEPS}
        assert not unswept, f"these commands have a request policy, but no step: {unswept}"

        for nodes, shards in layouts:
            with closing(Flotilla(directory / f"{nodes}-{shards}", options.flotilla, options.port)) as cluster:
                cluster.start(nodes, shards)
                own = policies_in(ask(cluster.seed, "COMMAND"))
                expected = policies | POLICIES_OF_REDIS_8
                for name in sorted({*own, *expected}):
                    sweep.compare(f"the policies of {name}", own.get(name), expected.get(name))
                sweep_states(sweep, cluster, nodes, shards)
    if sweep.failures:
        sys.exit(f"{sweep.failures} results differ from Valkey Cluster's")


main()
