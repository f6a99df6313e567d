//! `docs/COMPAT.md`, generated from the table.

use super::{Spec, all};
use std::fmt::Write;

/// The differences from Redis that apply to all commands.
const DIFFERENCES: &[(&str, &str)] = &[
    (
        "Version",
        "`DELEX`, `DIGEST`, `MSETEX` and the conditions of `SET` such as `IFEQ` are those of Redis \
         8.4.",
    ),
    (
        "Guarantees",
        "Every write is synced by a majority before the reply, and every read is linearizable, \
         also after `READONLY`. There is nothing to configure. \
         [Guarantees](guarantees.md) has the rules, and error replies that Redis doesn't know.",
    ),
    (
        "Order",
        "Commands of one connection take effect in the order sent, per shard. Commands for \
         different shards run concurrently.",
    ),
    (
        "Several keys",
        "The keys of a command may lie in several shards, and it takes effect at one moment all \
         the same. Commands such as `SINTERSTORE` then bring the values to one node, at most 64 \
         MiB. `SORT` with `BY` or `GET` needs all keys in one shard. Keys with the same `{tag}` \
         are in one shard, which is quickest.",
    ),
    (
        "Whole keyspace",
        "`KEYS`, `SCAN`, `DBSIZE`, `FLUSHALL`, `FLUSHDB` and `SWAPDB` reach each shard at a moment \
         of its own. Between `MULTI` and `EXEC` they take effect at one moment. Over several \
         shards, a transaction can have one of these: listing or counting keys; `FLUSHALL`, \
         `FLUSHDB` and `SWAPDB`; a command such as `RENAME` or `SINTERSTORE` with keys in two \
         shards.",
    ),
    (
        "Transactions",
        "If shards can't be reached, or other clients use the keys for too long, `EXEC` answers \
         `CLUSTERDOWN`, and nothing was applied.",
    ),
    (
        "Blocking",
        "Clients are woken in the order in which they blocked, one per element, and then each \
         takes its element with a command of its own. If a client's keys are in one shard, that \
         command comes before all commands sent after the reply to the push, unless the client's \
         node is silent for 100 ms. A command sent earlier, such as an `LPOP` pipelined behind \
         the `RPUSH`, may take the element; the woken client then keeps its place. Clients of \
         different nodes that find more than 32 elements may get them in another order. A null \
         reply after a timeout needs the shards' leaders; without them the reply is \
         `CLUSTERDOWN`.",
    ),
    (
        "SCAN",
        "A cursor is valid on every node and after every failover. A key that exists during the \
         whole scan is listed at least once; on the cluster port only if no leader changes \
         meanwhile.",
    ),
    (
        "Expiry",
        "Keys expire by a replicated clock, which follows the median of the nodes' wall clocks. An \
         expired key is never read or listed again, and `DBSIZE` may count it for a moment.",
    ),
    (
        "Doubles",
        "Scores and other doubles have the fewest digits that read back as the same number. Redis \
         writes one of 500 in other digits, which read back alike.",
    ),
];

/// The differences between the plain port and the cluster port.
const PORTS: &str = "\
| | plain port | cluster port |
|---|---|---|
| clients | all | those that follow `MOVED`, such as `RedisCluster` |
| keys | all | those of shards that the node leads, and after `READONLY` of its replicas; others \
answer `MOVED` |
| `KEYS`, `SCAN`, `DBSIZE` | the whole keyspace | the shards that the node leads |
| databases | 16 | 1 |
";

/// The limits; exceeding one is an error.
const LIMITS: &str = "\
| limit | |
|---|---|
| value; request; reply of `MGET`, `KEYS` or `SCAN` | 16 MiB; 64 MiB; 64 MiB |
| arguments of a command; length of a pattern | 1,000,000; 1 KiB |
| elements that a command goes through | 100,000,000 |
| keys of a shard for `KEYS` in a script, or in a transaction that writes | 1,000,000 |
| old values that writes such as `GETDEL` return, not yet taken by a node from a shard | 64 MiB |
| replies that a client has not read; then it is closed | 256 MiB |
";

/// The headings of the groups.
const GROUPS: &[(&str, &str)] = &[
    ("string", "Strings"),
    ("bitmap", "Bitmaps"),
    ("hyperloglog", "HyperLogLog"),
    ("hash", "Hashes"),
    ("list", "Lists"),
    ("set", "Sets"),
    ("sorted-set", "Sorted sets"),
    ("geo", "Geographic indexes"),
    ("stream", "Streams"),
    ("generic", "Keys"),
    ("pubsub", "Channels"),
    ("transactions", "Transactions"),
    ("scripting", "Scripts"),
    ("connection", "Connections"),
    ("server", "Server"),
    ("cluster", "Cluster"),
];

/// The name prefix of our own commands.
const OWN: &str = "flotilla|";

/// The whole of `docs/COMPAT.md`: the differences from Redis, then every command.
pub fn compat_markdown() -> String {
    let mut page = String::from(
        "# Redis commands\n\n\
         Flotilla speaks RESP2 and RESP3 and answers as Redis 7.4 does, unless this page says \
         otherwise. Commands\nthat are not listed are unknown. `help COMMAND` in `flotilla shell` \
         shows the arguments.\n\n\
         This page is generated from the command table by `UPDATE_COMPAT=1 cargo test -p \
         flotilla-kv`.\n\n\
         ## What differs everywhere\n\n",
    );
    for (topic, text) in DIFFERENCES {
        line(&mut page, format_args!("- **{topic}.** {text}"));
    }
    line(&mut page, format_args!("\n{PORTS}\n{LIMITS}"));
    for (group, heading) in GROUPS {
        let listed = all().filter(|spec| spec.group == *group).flat_map(listed);
        let (own, listed): (Vec<&Spec>, Vec<&Spec>) =
            listed.partition(|spec| spec.name.starts_with(OWN));
        section(&mut page, heading, &listed);
        if !own.is_empty() {
            section_of_own(&mut page, &own);
        }
    }
    page
}

/// A command with its subcommands; omits a container that requires a subcommand.
fn listed(spec: &'static Spec) -> impl Iterator<Item = &'static Spec> {
    let is_command = spec.subcommands.is_empty() || spec.arity >= -1;
    is_command.then_some(spec).into_iter().chain(spec.subcommands)
}

/// Writes the names of the commands that behave as in Redis, and a row for each difference.
fn section(page: &mut String, heading: &str, specs: &[&Spec]) {
    let (same, others): (Vec<&Spec>, Vec<&Spec>) =
        specs.iter().partition(|spec| spec.difference.is_empty());
    line(page, format_args!("## {heading}\n"));
    if !same.is_empty() {
        line(page, format_args!("As in Redis: {}.\n", names(&same)));
    }
    if others.is_empty() {
        return;
    }
    line(page, format_args!("| command | difference |\n|---|---|"));
    let mut written: Vec<&str> = Vec::new();
    for spec in &others {
        if !written.contains(&spec.difference) {
            written.push(spec.difference);
            let alike = others.iter().copied().filter(|other| other.difference == spec.difference);
            let alike = names(&alike.collect::<Vec<_>>());
            line(page, format_args!("| {alike} | {} |", spec.difference));
        }
    }
    page.push('\n');
}

/// Writes the commands that Redis lacks: those for users, then the internal ones.
fn section_of_own(page: &mut String, specs: &[&Spec]) {
    let (for_people, for_nodes): (Vec<&Spec>, Vec<&Spec>) =
        specs.iter().partition(|spec| !spec.difference.contains("Nodes ask"));
    line(page, format_args!("| not in Redis | |\n|---|---|"));
    for spec in for_people {
        line(page, format_args!("| {} | {} |", names(&[spec]), spec.summary));
    }
    line(page, format_args!("| {} | Used by nodes among themselves. |\n", names(&for_nodes)));
}

fn names(specs: &[&Spec]) -> String {
    let name = |spec: &&Spec| format!("`{}`", spec.name.replace('|', " ").to_ascii_uppercase());
    specs.iter().map(name).collect::<Vec<_>>().join(", ")
}

fn line(page: &mut String, text: std::fmt::Arguments<'_>) {
    writeln!(page, "{text}").expect("writing to a string can't fail");
}
