//! The reply of `FLOTILLA TOP`: merges the nodes' reports into the view of one user.
//!
//! | rows | are shown to a user who may |
//! |---|---|
//! | a key | read or write that key |
//! | a prefix | read or write all keys with that prefix |
//! | clients and users, but the user's own; hosts | run `CLIENT LIST` |
//! | functions | run `FUNCTION LIST` |
//! | the text of a script, which may name any key | read or write all keys |
//! | indexes | run `FT._LIST` |
//! | the slow log | run `SLOWLOG GET`; the arguments need the keys too |
//! | activities | run `FLOTILLA STATUS` |
//!
//! The field names are released JSON, as those of the status are.
//!
//! Invariant: each name has passed [`printable`], so no output needs to escape one for a terminal.

use std::cmp::Reverse;
use std::fmt::Write as _;

use flotilla_access::{User, Users};
use flotilla_kv::ArgsBuf;
use flotilla_kv::command::{Role, Route, Spec, resolve};
use flotilla_node_io::transport::codec::{
    Amount, LoadReport, MemoryByName, NodeReport, Row, SlowCommand, TopReport,
};
use flotilla_shard::{META, MemberState, ShardId};
use serde::{Deserialize, Serialize};

use super::Status;
use crate::stats::key_scan::disjoint;
use crate::stats::tally::{NAME_BYTES_MAX, heaviest};

/// A prefix within another one is shown if it has one part in so many of the heaviest prefix.
const NESTED_PARTS: u64 = 100;
/// Rates are summed as integers, in this many parts of one a second.
const RATE_PARTS: u64 = 1_000;

/// The causes of load and of memory in the whole cluster. Each list has its heaviest row first.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Top {
    /// The nodes that have answered.
    pub nodes: Vec<u32>,
    /// The other nodes, whose clients and slow logs are missing.
    pub silent_nodes: Vec<u32>,
    /// The time that the rates cover on all nodes; 0 at the first request.
    pub seconds: f64,
    /// The commands that clients have sent.
    pub commands_per_second: f64,
    /// The hottest keys.
    pub keys: Vec<Load>,
    /// The hottest prefixes. A prefix includes those within it.
    pub prefixes: Vec<Load>,
    /// The busiest connections.
    pub clients: Vec<Load>,
    /// The busiest IP addresses.
    pub hosts: Vec<Load>,
    /// The busiest users.
    pub users: Vec<Load>,
    /// The busiest commands.
    pub commands: Vec<Load>,
    /// The busiest scripts by SHA-1, and functions by name.
    pub scripts: Vec<Load>,
    /// The memory of one copy of the data.
    pub memory: Memory,
    /// The newest entries of all slow logs; `None` without the permission.
    pub slow_log: Option<Vec<Slow>>,
    /// The builds of search indexes and the imports, a sentence each.
    pub activities: Vec<String>,
}

/// The load of a key, a client or the like.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Load {
    /// The name; for a client, its address.
    pub name: String,
    /// The database of a key or a prefix.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub database: Option<u8>,
    /// The details of a client.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client: Option<ClientDetails>,
    /// The start of a script's text.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
    /// The share of the estimated work of all commands.
    pub percent: f64,
    /// The calls.
    pub calls_per_second: f64,
    /// The traffic of requests and replies.
    pub bytes_per_second: f64,
}

/// A connection's fields in `CLIENT LIST`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientDetails {
    /// The id, for `CLIENT KILL ID`.
    pub id: u64,
    /// The name from `CLIENT SETNAME`.
    pub name: String,
    /// The ACL user.
    pub user: String,
}

/// The result of the last scan of the keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Memory {
    /// The shards that no leader has scanned yet, whose keys are missing.
    pub missing_shards: Vec<u32>,
    /// The time since the oldest scan began.
    pub age_seconds: u64,
    /// The number of keys.
    pub keys: u64,
    /// The memory of keys and indexes.
    pub bytes: u64,
    /// The largest prefixes. A prefix includes those within it.
    pub prefixes: Vec<Size>,
    /// The types of values.
    pub types: Vec<Size>,
    /// The search indexes.
    pub indexes: Vec<Size>,
    /// The largest keys.
    pub largest_keys: Vec<Size>,
}

/// The memory of a key, a prefix, a type or an index.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Size {
    /// The name.
    pub name: String,
    /// The database of a key or a prefix.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub database: Option<u8>,
    /// The type of a key.
    #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
    pub type_name: Option<String>,
    /// The bytes of a string, or the entries of a collection.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub length: Option<u64>,
    /// The keys of a prefix or a type.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keys: Option<u64>,
    /// The memory.
    pub bytes: u64,
}

/// An entry of a node's slow log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Slow {
    /// The client's node.
    pub node: u32,
    /// The end of the command's work, seconds since 1970.
    pub unix_seconds: u64,
    /// The time of that work.
    pub micros: u64,
    /// The command's words, joined by spaces.
    pub command: String,
    /// The client's address, and its name if it has one.
    pub client: String,
    /// The client's user, if the viewer may see it.
    pub user: String,
}

/// A user who looks, and the rows that the user wants of each list.
#[derive(Clone, Copy, Debug)]
pub struct Viewer<'a> {
    /// All users.
    pub users: &'a Users,
    /// The viewer.
    pub user: &'a User,
    /// The most rows of each list.
    pub count: usize,
}

impl Top {
    /// Merges the reports of the nodes that have answered. `status` names all nodes and shards.
    pub fn of(reports: &[NodeReport], status: &Status, viewer: Viewer<'_>) -> Self {
        let mut reports: Vec<&TopReport> = reports
            .iter()
            .filter_map(|it| if let NodeReport::Top(top) = it { Some(&**top) } else { None })
            .collect();
        reports.sort_by_key(|report| report.node);
        let nodes: Vec<u32> = reports.iter().map(|report| report.node.0).collect();
        let members = status.nodes.iter().filter(|node| node.state != MemberState::Left);
        let activities = reports.iter().flat_map(|report| &report.activities);
        Self {
            silent_nodes: members.map(|it| it.id).filter(|id| !nodes.contains(id)).collect(),
            nodes,
            memory: viewer.memory(&reports, status),
            slow_log: viewer.may("SLOWLOG GET").then(|| viewer.slow_log(&reports)),
            activities: activities.filter(|_| viewer.may("FLOTILLA STATUS")).cloned().collect(),
            ..viewer.load(&reports)
        }
    }
}

impl Viewer<'_> {
    fn may(&self, command: &str) -> bool {
        self.users.allows(self.user, command)
    }

    /// The rates and the lists of load.
    fn load(&self, reports: &[&TopReport]) -> Top {
        let mut total = Amount::default();
        for report in reports {
            total.add(per_second(report.load.total, &report.load));
        }
        let merged = |of: fn(&LoadReport) -> &Vec<Row>, is_shown: &dyn Fn(&Row) -> bool| {
            let mut rows = Vec::new();
            for TopReport { load, .. } in reports {
                let shown = of(load).iter().filter(|row| is_shown(row));
                rows.extend(
                    shown.map(|it| Row { amount: per_second(it.amount, load), ..it.clone() }),
                );
            }
            heaviest(&rows, usize::MAX)
        };
        let list = |rows: Vec<Row>, describe: &dyn Fn(&Row, Load) -> Load| {
            rows.iter().take(self.count).map(|row| describe(row, load_of(row, total))).collect()
        };
        let plain = |_: &Row, load| load;
        let of_key = |row: &Row, load| Load { database: Some(row.database), ..load };
        let sees_clients = self.may("CLIENT LIST");
        let sees_user = |name: &[u8]| sees_clients || name == self.user.name();
        let sees_functions = self.may("FUNCTION LIST");
        let scripts = merged(|it| &it.scripts, &|_| true);
        let functions = merged(|it| &it.functions, &|_| sees_functions);
        let prefixes = merged(|it| &it.prefixes, &|row| self.user.may_access_prefix(&row.name));
        let clients = merged(|it| &it.clients, &|row| sees_user(client_words(row)[1]));
        Top {
            seconds: reports.iter().map(|it| it.load.micros / 100_000).min().unwrap_or(0) as f64
                / 10.0,
            commands_per_second: rate_of(total.count),
            keys: list(merged(|it| &it.keys, &|row| sees_key(self.user, &row.name)), &of_key),
            prefixes: list(without_details(prefixes), &of_key),
            clients: list(clients, &client_load),
            hosts: list(merged(|it| &it.hosts, &|_| sees_clients), &plain),
            users: list(merged(|it| &it.users, &|row| sees_user(&row.name)), &plain),
            commands: list(merged(|it| &it.commands, &|_| true), &plain),
            scripts: list(heaviest(scripts.iter().chain(&functions), self.count), &|row, load| {
                Load { text: self.script_text(reports, &row.name), ..load }
            }),
            ..Top::default()
        }
    }

    fn script_text(&self, reports: &[&TopReport], sha1: &[u8]) -> Option<String> {
        let mut texts = reports.iter().flat_map(|report| &report.script_texts);
        let (_, text) = texts.find(|(known, _)| known == sha1)?;
        let words: Vec<_> =
            text.split(u8::is_ascii_whitespace).filter(|it| !it.is_empty()).collect();
        self.user.may_access_prefix(b"").then(|| printable(&words.join(&b' ')))
    }

    fn memory(&self, reports: &[&TopReport], status: &Status) -> Memory {
        let mut scans: Vec<&MemoryByName> = reports.iter().flat_map(|it| &it.memory).collect();
        scans.sort_by_key(|scan| scan.age_ms);
        let (scans, missing) = disjoint(scans, |scan| &scan.shards, &data_shards(status));
        let merged = |of: fn(&MemoryByName) -> &Vec<Row>| {
            heaviest(scans.iter().flat_map(|scan| of(scan)), usize::MAX)
        };
        let types = merged(|it| &it.types);
        let indexes = merged(|it| &it.indexes);
        let mut total = Amount::default();
        types.iter().chain(&indexes).for_each(|row| total.add(row.amount));
        let mut prefixes = merged(|it| &it.prefixes);
        prefixes.retain(|row| self.user.may_access_prefix(&row.name));
        let mut largest: Vec<_> = scans.iter().flat_map(|scan| &scan.largest).collect();
        largest.retain(|(row, _)| sees_key(self.user, &row.name));
        largest.sort_by_key(|(row, _)| Reverse(row.amount.bytes));

        let size = |row: &Row| Size {
            name: printable(&row.name),
            bytes: row.amount.bytes,
            ..Size::default()
        };
        let of_type = |row: &Row| Size { keys: Some(row.amount.count), ..size(row) };
        let of_prefix = |row: &Row| Size { database: Some(row.database), ..of_type(row) };
        let of_key = |(row, type_name): &(Row, String)| Size {
            database: Some(row.database),
            type_name: Some(printable(type_name.as_bytes())),
            length: Some(row.amount.count),
            ..size(row)
        };
        let index_count = if self.may("FT._LIST") { self.count } else { 0 };
        Memory {
            missing_shards: missing.iter().map(|shard| shard.0).collect(),
            age_seconds: scans.iter().map(|scan| scan.age_ms / 1_000).max().unwrap_or(0),
            keys: total.count,
            bytes: total.bytes,
            prefixes: without_details(prefixes).iter().take(self.count).map(of_prefix).collect(),
            types: types.iter().map(of_type).collect(),
            indexes: indexes.iter().take(index_count).map(size).collect(),
            largest_keys: largest.into_iter().take(self.count).map(of_key).collect(),
        }
    }

    /// The newest entries of all nodes.
    fn slow_log(&self, reports: &[&TopReport]) -> Vec<Slow> {
        let sees_users = self.may("CLIENT LIST");
        let mut entries = Vec::new();
        for report in reports {
            for SlowCommand { unix_seconds, micros, words, client } in &report.slow_log {
                let names = [client.address.as_bytes(), &client.name].join(&b' ');
                let is_shown = sees_users || client.user == self.user.name();
                entries.push(Slow {
                    node: report.node.0,
                    unix_seconds: *unix_seconds,
                    micros: *micros,
                    command: self.command(words),
                    client: printable(names.trim_ascii()),
                    user: if is_shown { printable(&client.user) } else { String::new() },
                });
            }
        }
        entries.sort_by_key(|entry| Reverse(entry.unix_seconds));
        entries.truncate(self.count);
        entries
    }

    /// A command, or only its name if an argument may name a key that the user must not see.
    fn command(&self, words: &[Vec<u8>]) -> String {
        let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
        let request = ArgsBuf::from_slices(&words);
        let args = request.as_args();
        // The patterns of `SORT` name further keys.
        let is_plain = |spec: &&Spec| spec.route == Route::Keyed && spec.role != Role::Sort;
        let keys = resolve(args).ok().filter(is_plain).and_then(|spec| spec.keys(args).ok());
        let has_only_own_keys =
            keys.is_some_and(|mut keys| keys.all(|(_, key)| self.user.may_access_key(key)));
        if has_only_own_keys || self.user.may_access_prefix(b"") {
            printable(&words.join(&b' '))
        } else {
            printable(args.get(0).unwrap_or_default())
        }
    }
}

/// The shards that may have keys.
pub(crate) fn data_shards(status: &Status) -> Vec<ShardId> {
    status.shards.iter().map(|shard| ShardId(shard.id)).filter(|shard| *shard != META).collect()
}

/// Whether a user may see a key, of which `name` may be only the start.
pub(crate) fn sees_key(user: &User, name: &[u8]) -> bool {
    if name.len() < NAME_BYTES_MAX {
        user.may_access_key(name)
    } else {
        user.may_access_prefix(name)
    }
}

/// Drops the light prefixes that lie within another one, such as `user:17:`.
fn without_details(prefixes: Vec<Row>) -> Vec<Row> {
    let weight_min = prefixes.first().map_or(0, |row| row.amount.weight / NESTED_PARTS);
    let mut kept: Vec<Row> = Vec::new();
    for row in prefixes {
        let contains_row = |outer: &Row| {
            outer.database == row.database
                && !outer.name.is_empty()
                && row.name.starts_with(&outer.name)
        };
        if row.amount.weight >= weight_min || !kept.iter().any(contains_row) {
            kept.push(row);
        }
    }
    kept
}

/// The sums of a report as rates, in [`RATE_PARTS`].
fn per_second(amount: Amount, report: &LoadReport) -> Amount {
    let factor = (RATE_PARTS * 1_000_000) as f64 / report.micros.max(1) as f64;
    let rate = |sum: u64| (sum as f64 * factor) as u64;
    Amount { count: rate(amount.count), bytes: rate(amount.bytes), weight: rate(amount.weight) }
}

/// A rate per second, to a tenth.
fn rate_of(parts: u64) -> f64 {
    (parts as f64 / RATE_PARTS as f64 * 10.0).round() / 10.0
}

fn load_of(row: &Row, total: Amount) -> Load {
    // The undeclared keys of scripts add to no total.
    let share = (row.amount.weight as f64 / total.weight.max(1) as f64).min(1.0);
    Load {
        name: printable(&row.name),
        percent: (share * 1_000.0).round() / 10.0,
        calls_per_second: rate_of(row.amount.count),
        bytes_per_second: rate_of(row.amount.bytes),
        ..Load::default()
    }
}

/// The id, the user, the name and the address in a client's row.
fn client_words(row: &Row) -> [&[u8]; 4] {
    let mut words = row.name.splitn(4, |byte| *byte == b' ');
    std::array::from_fn(|_| words.next().unwrap_or_default())
}

fn client_load(row: &Row, load: Load) -> Load {
    let [id, user, name, address] = client_words(row).map(printable);
    let client = ClientDetails { id: id.parse().unwrap_or(0), name, user };
    Load { name: address, client: Some(client), ..load }
}

/// A name as text. A backslash is doubled, and each byte of a control character, of an invisible
/// one or of invalid UTF-8 becomes `\xNN`, as `redis-cli` reads it within double quotes.
pub(crate) fn printable(name: &[u8]) -> String {
    let mut text = String::new();
    let escape = |bytes: &[u8], text: &mut String| {
        for byte in bytes {
            _ = write!(text, "\\x{byte:02x}");
        }
    };
    for chunk in name.utf8_chunks() {
        for letter in chunk.valid().chars() {
            match letter {
                '\\' => text.push_str("\\\\"),
                ' '..='~' => text.push(letter),
                _ if letter.is_alphanumeric() || letter.escape_debug().len() == 1 => {
                    text.push(letter);
                }
                _ => escape(letter.encode_utf8(&mut [0; 4]).as_bytes(), &mut text),
            }
        }
        escape(chunk.invalid(), &mut text);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_keep_letters_and_lose_control_characters() {
        assert_eq!(printable("größe:'東京'".as_bytes()), "größe:'東京'");
        assert_eq!(printable(b"a\\\x1b[2J\n\xff"), r"a\\\x1b[2J\x0a\xff");
        assert_eq!(printable("\u{202e}\u{9b}".as_bytes()), r"\xe2\x80\xae\xc2\x9b");
    }
}
