//! Generates `docs/COMPAT.md`, the page on the differences from Redis.
//!
//! The constants here are the page's general text. The lists of commands come from the command
//! table, where each row states its own `difference`. A test compares the page with
//! [`compat_markdown`], and `UPDATE_COMPAT=1 cargo test -p flotilla-kv` rewrites the page. Links in
//! the texts are relative to `docs/`.

use super::missing_search::MISSING_OF_SEARCH;
use super::{Family, Spec, all};
use std::fmt::Write;

/// The differences from Redis that apply to all commands.
const DIFFERENCES: &[(&str, &str)] = &[
    (
        "Version",
        "Commands and options that Redis 7.4 lacks, such as `HSETEX`, `INCREX`, `MSETEX` and \
         `SET` with `IFEQ`, follow Redis 8.8.",
    ),
    (
        "Guarantees",
        "A majority of replicas syncs every write to disk before the reply. Every read is \
         linearizable, even after `READONLY`. Neither needs configuration. \
         [Guarantees](guarantees.md) describes the rules and the error replies that Redis doesn't \
         have.",
    ),
    (
        "Ordering",
        "A connection's commands take effect in the order sent, also over several shards. A \
         pipeline is fastest within one shard.",
    ),
    (
        "Multi-key commands",
        "A command is atomic even if its keys are in different shards. In that case, a script or a \
         command such as `SINTERSTORE` runs in the shard of its largest values, and the other \
         values are copied there, up to 64 MiB. Keys with the same hash tag (`{tag}`) are in \
         the same shard, which is fastest.",
    ),
    (
        "Whole-keyspace commands",
        "`KEYS`, `DBSIZE`, `RANDOMKEY`, `FLUSHALL`, `FLUSHDB` and `SWAPDB` are atomic across \
         shards. Inside `MULTI`/`EXEC` or a script, they and `SCAN` \
         [lock all shards](sharding.md#scripts-that-need-all-keys).",
    ),
    (
        "Transactions",
        "If a shard is unreachable, or other clients hold the keys for too long, `EXEC` returns \
         `CLUSTERDOWN` and applies nothing.",
    ),
    (
        "Blocking commands",
        "Blocked clients are woken in the order in which they blocked, one client per element. \
         Each woken client then pops its element in a separate step. If the client's keys are in \
         one shard, that pop runs before the commands that follow the push, unless the client's \
         node is unresponsive for 100 ms. Of the commands sent before the reply to the push, these \
         may still go first: further pushes, a script that follows a script or does not declare \
         the key, and any command that has waited for 32 such pushes. A woken client that finds \
         nothing keeps its position in the queue. When more than 32 elements are available, or \
         while the shard changes its leader, clients of different nodes may receive them in a \
         different order. A timeout returns null only if the shards' leaders are reachable, and \
         `CLUSTERDOWN` otherwise. When a stream expires or is evicted, other commands may run \
         before its blocked consumers get their error.",
    ),
    (
        "SCAN",
        "A cursor stays valid on every node and after a failover. A key that exists throughout the \
         scan is returned at least once. On the cluster port, this guarantee has \
         [time limits](internals/cluster-port.md#scans-of-cluster-clients) when slots change \
         their node.",
    ),
    (
        "Expiration",
        "Keys expire according to a replicated clock, which follows the median of the nodes' wall \
         clocks. An expired key is never read or listed again, but `DBSIZE` may briefly count it.",
    ),
    (
        "JSON",
        "The `JSON.*` commands follow RedisJSON 2.8. Paths may also have names without quotes \
         such as `$.José` and `$.@type`, numbers such as `1e3`, `+1` and `01`, and `TRUE` for \
         `true`. The escapes in a filter's strings and regular expressions work; RedisJSON's then \
         match nothing. A write that fails changes no match. `JSON.DEL` removes all its matches; \
         RedisJSON spares a name or a position that begins with another one. Surplus arguments, \
         and text after a value, are errors. Errors begin with `ERR` or `WRONGTYPE`. Doubles are \
         read exactly; RedisJSON may change the last digit. [The listed \
         differences](#json-replies) have the rest.",
    ),
    (
        "Search",
        "[A search](search.md) covers all shards on both ports, and waits until its index is \
         built. A transaction with a search can have only searches, and scripts refuse all \
         commands of indexes. A flush in a script leaves the indexes defined.",
    ),
    (
        "Errors of scripts",
        "In an error or a status reply of a script, bytes that are not UTF-8 become U+FFFD.",
    ),
    (
        "Floating-point numbers",
        "Scores and other doubles are printed with the fewest digits that parse back to the same \
         number. For about one number in 500, Redis prints different digits that parse to the same \
         value.",
    ),
];

/// The differences between the plain port and the cluster port.
const PORTS: &str = "\
| | plain port | cluster port |
|---|---|---|
| clients | any | cluster clients that follow `MOVED`, such as `RedisCluster` |
| keys | all | keys in [the node's slots](sharding.md#cluster-clients); after `READONLY`, also \
reads of the shards and the primary that it replicates; other keys return `MOVED` |
| `KEYS`, `SCAN`, `DBSIZE` | the whole keyspace | the slots of the node, or of a replica's primary |
| `FLUSHALL`, `FLUSHDB` | the whole keyspace | the slots of the node; a replica answers \
`READONLY` |
| databases | 16 | 1 |
";

/// The pointer to the limits.
const LIMITS: &str = "[Limits](limits.md) lists the maximum sizes of values, requests and replies.
";

/// The Redis commands that Flotilla lacks. A test in `flotilla-access` compares the names with the
/// ones that ACL rules accept.
const MISSING: &str = "Not implemented: `BGREWRITEAOF`, `CLUSTER ADDSLOTS`, \
    `CLUSTER ADDSLOTSRANGE`, `CLUSTER BUMPEPOCH`, `CLUSTER COUNT-FAILURE-REPORTS`, \
    `CLUSTER DELSLOTS`, `CLUSTER DELSLOTSRANGE`, `CLUSTER FAILOVER`, `CLUSTER FLUSHSLOTS`, \
    `CLUSTER FORGET`, `CLUSTER MEET`, `CLUSTER REPLICATE`, `CLUSTER RESET`, `CLUSTER SAVECONFIG`, \
    `CLUSTER SET-CONFIG-EPOCH`, `CLUSTER SETSLOT`, `CLUSTER SLAVES`, `FAILOVER`, \
    `MIGRATE`, `MODULE LOAD`, `MODULE LOADEX`, `MODULE UNLOAD`, `PFDEBUG`, `PFSELFTEST`, \
    `RESTORE-ASKING`, `SCRIPT DEBUG`.";

/// The text after the list of missing commands.
const MISSING_NOTES: &str = "These commands return an error, but ACL rules may still name them. \
    `DEBUG` has only the subcommands listed under [Server](#server). No module can be \
    loaded; JSON and search are built in.";

/// The features of later servers that Flotilla lacks.
const MISSING_OF_LATER_SERVERS: &str = "\
| Redis 8 and Valkey 9 also have | missing here |
|---|---|
| arrays | `ARSET` and the other `AR…` commands |
| vector sets | `VADD` and the other `V…` commands |
| parts of JSON | `FORMAT` of `JSON.GET` and `JSON.SET`, `FPHA` of `JSON.SET` |
| statistics | `CLUSTER SLOT-STATS`, `COMMANDLOG` |
| migration of slots | `TRIMSLOTS`, and the `CLUSTER` subcommands `MIGRATION`, `SYNCSLOTS`, \
`MIGRATESLOTS`, `GETSLOTMIGRATIONS`, `CANCELSLOTMIGRATIONS` and `FLUSHSLOT` |
| other commands | `CLIENT CAPA`, `CLIENT IMPORT-SOURCE`, `CLUSTERSCAN`, `SCRIPT SHOW` |
| options | `BYPOLYGON` of `GEOSEARCH` |
| classes of `notify-keyspace-events` | `S`, `T`, `I`, `V`, `a`, `c`, `o` |
| eviction policies | `allkeys-lrm`, `volatile-lrm` |
";

/// The rows that follow the missing commands of search.
const REFUSED_OPTIONS_OF_SEARCH: &str = "\
| scripts | every command of indexes inside them |
| transactions | searches beside other commands or after `WATCH`; other commands of indexes |
| options of `FT.HYBRID` | `WITHCURSOR`, `EXPLAINSCORE`, parameters of a `SCORER` |
| options of an index | `FILTER`, `TEMPORARY`, `SKIPINITIALSCAN` (also of `FT.ALTER`), \
`LANGUAGE_FIELD`, `PAYLOAD_FIELD`, `NOOFFSETS`, `NOFIELDS`, `NOFREQS`, `INDEXALL` |
| fields | vector algorithms other than `FLAT` and `HNSW`, such as \
`SVS-VAMANA` |
| languages | Chinese, and all others but Arabic, Danish, Dutch, English, Finnish, French, German, \
Greek, Hungarian, Italian, Norwegian, Portuguese, Romanian, Russian, Spanish, Swedish, Tamil \
and Turkish |
| options of a search or an aggregation | `EXPANDER`, `EXPLAINSCORE`, \
`PAYLOAD`, `WITHPAYLOADS`, `WITHSCHEMA`; every `FORMAT` but `STRING`; every \
`SCORER` but `BM25STD`, `BM25`, `DISMAX`, `TFIDF` and `TFIDF.DOCNORM` |
| attributes in a query | all but `$weight`, `$slop`, `$inorder`, `$phonetic` and \
those of vectors |
| reducers | `HLL` and `HLL_SUM`, which Redis has for its own shards |
| settings | every change by `FT.CONFIG SET` |
";

/// The headings of the families.
const HEADINGS: &[(Family, &str)] = &[
    (Family::String, "Strings"),
    (Family::Bitmap, "Bitmaps"),
    (Family::HyperLogLog, "HyperLogLog"),
    (Family::Hash, "Hashes"),
    (Family::List, "Lists"),
    (Family::Set, "Sets"),
    (Family::SortedSet, "Sorted sets"),
    (Family::Geo, "Geospatial indexes"),
    (Family::Stream, "Streams"),
    (Family::Json, "JSON"),
    (Family::Bloom, "Bloom filters"),
    (Family::Cuckoo, "Cuckoo filters"),
    (Family::CountMin, "Count-min sketches"),
    (Family::TopK, "Top-k lists"),
    (Family::TDigest, "T-digests"),
    (Family::TimeSeries, "Time series"),
    (Family::Suggestion, "Suggestions"),
    (Family::Generic, "Keys"),
    (Family::Search, "Search"),
    (Family::PubSub, "Pub/Sub"),
    (Family::Transactions, "Transactions"),
    (Family::Scripting, "Scripts"),
    (Family::Connection, "Connections"),
    (Family::Server, "Server"),
    (Family::Cluster, "Cluster"),
];

/// The whole of `docs/COMPAT.md`: the differences from Redis, then every command.
pub fn compat_markdown() -> String {
    let mut page = String::from(
        "# Redis commands\n\n\
         Flotilla speaks RESP2 and RESP3 and behaves like Redis 7.4, except as described on this \
         page. Some\nRedis commands are [missing](#missing-commands). To see a command's \
         arguments, type `help COMMAND` in\n`flotilla shell`.\n\n\
         This page is generated from the command table by `UPDATE_COMPAT=1 cargo test -p \
         flotilla-kv`.\n\n\
         ## General differences\n\n",
    );
    for (topic, text) in DIFFERENCES {
        line(&mut page, format_args!("- **{topic}.** {text}"));
    }
    line(&mut page, format_args!("\n{PORTS}\n{LIMITS}"));
    line(&mut page, format_args!("## Missing commands\n\n{MISSING}\n\n{MISSING_NOTES}\n"));
    line(&mut page, format_args!("{MISSING_OF_LATER_SERVERS}"));
    line(&mut page, format_args!("| Redis's search also has | refused here |\n|---|---|"));
    for (feature, commands) in MISSING_OF_SEARCH {
        line(&mut page, format_args!("| {feature} | `{}` |", commands.join("`, `")));
    }
    line(&mut page, format_args!("{REFUSED_OPTIONS_OF_SEARCH}"));
    for (family, heading) in HEADINGS {
        let listed = all().filter(|spec| spec.family == *family).flat_map(listed);
        let (own, listed): (Vec<&Spec>, Vec<&Spec>) = listed.partition(|spec| spec.is_own());
        section(&mut page, heading, &listed);
        if !own.is_empty() {
            section_of_own(&mut page, &own);
        }
    }
    page
}

/// A command with its subcommands; omits a container that requires a subcommand.
fn listed(spec: &'static Spec) -> impl Iterator<Item = &'static Spec> {
    // A container such as `COMMAND` also runs alone if its arity allows that.
    let is_command = spec.subcommands.is_empty() || spec.arity >= -1;
    is_command.then_some(spec).into_iter().chain(spec.subcommands)
}

/// Writes the names of the commands that behave as in Redis, and a row for each difference.
fn section(page: &mut String, heading: &str, specs: &[&Spec]) {
    let (same, others): (Vec<&Spec>, Vec<&Spec>) =
        specs.iter().partition(|spec| spec.difference.is_empty());
    line(page, format_args!("## {heading}\n"));
    if !same.is_empty() {
        line(page, format_args!("Same as in Redis: {}.\n", names(&same)));
    }
    if others.is_empty() {
        return;
    }
    line(page, format_args!("| command | difference |\n|---|---|"));
    // Commands with the same difference share one row.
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
        specs.iter().partition(|spec| !spec.is_between_nodes());
    line(page, format_args!("| Flotilla command | purpose |\n|---|---|"));
    for spec in for_people {
        line(page, format_args!("| {} | {} |", names(&[spec]), spec.summary));
    }
    line(page, format_args!("| {} | Internal: used between nodes. |\n", names(&for_nodes)));
}

/// The commands' names as users write them, such as `CLIENT ID`, separated by commas.
fn names(specs: &[&Spec]) -> String {
    let name = |spec: &&Spec| format!("`{}`", spec.name.replace('|', " ").to_ascii_uppercase());
    specs.iter().map(name).collect::<Vec<_>>().join(", ")
}

fn line(page: &mut String, text: std::fmt::Arguments<'_>) {
    writeln!(page, "{text}").expect("writing to a string can't fail");
}
