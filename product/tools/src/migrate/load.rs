//! Writes keys to a cluster in pipelined batches, over several connections.
//!
//! A key always uses the same connection, which has one batch in flight. If a node fails, any of a
//! batch's commands may have been applied, so the connection repeats the whole batch through
//! another node, after commands that undo the first attempt:
//!
//! | the batch has | a repetition |
//! |---|---|
//! | a string, or the start of a collection | overwrites the string, or first deletes the collection |
//! | more elements of a list | first trims the list to the earlier elements |
//! | more of a string, hash, set or sorted set | writes the same bytes or elements again |
//! | more of a stream, as a transaction | finds all or none of these entries, and ignores duplicates |
//!
//! Imports and restores call [`Loader::key`] for each key, and then [`Loader::finish`]. Each
//! connection has a thread, and the caller waits while 16 MiB are under way. Strings without expiry
//! are collected into one `MSET` for each slot. If the same key comes twice, the later value wins.

use std::sync::mpsc::{Receiver, Sender, channel};

use anyhow::{Context as _, bail};
use flotilla_cli::login::Login;
use flotilla_kv::ArgsBuf;
use flotilla_rdb::{Key, Kind, shown};
use flotilla_resp::{Value, encode_command, parse_value};
use flotilla_shard::{SLOTS, slot_of};

use super::filter::KeyFilter;
use super::serialized::{Serialized, is_whole_string};
use crate::restore::Pipe;
use crate::view::ClusterView;

/// A batch ends between keys at this size in bytes, and within a key at twice the size.
const BATCH_BYTES: usize = 256 << 10;
/// The size of all batches that are queued or in flight. A single batch may be larger.
const SENT_BYTES_MAX: usize = 16 << 20;
/// The size at which the `MSET` of a slot ends, and the size at which those of all slots end.
const MSET_BYTES: usize = 16 << 10;
const ALL_MSET_BYTES: usize = 16 << 20;
/// The least and the greatest number of connections, unless the user names one.
const CONNECTIONS_MIN: usize = 4;
const CONNECTIONS_MAX: usize = 32;
/// The size of the filter of written keys: 7% false positives at 10 million keys. A false positive
/// costs only a needless `DEL`.
const FILTER_BYTES: usize = 16 << 20;
/// The error of an `XADD` whose entry exists.
const DUPLICATE_ID: &str = "is equal or smaller than the target stream top item";

/// The connections to a cluster, with their unsent batches.
pub(crate) struct Loader {
    connections: Connections,
    /// If the cluster was empty, the keys that were written. Other keys need no `DEL`.
    written: Option<KeyFilter>,
}

/// The sending side of the connections' threads.
struct Connections {
    /// For each connection, the batch that is being filled, and the channel to its thread.
    all: Vec<(Batch, Sender<Batch>)>,
    /// The position of each slot's connection.
    by_slot: Vec<usize>,
    /// Each slot's unsent strings without expiry, with their database. Nodes store keys several
    /// times faster slot by slot, since each slot has a table of its own.
    msets: Vec<Option<(u64, ArgsBuf)>>,
    /// The size of all `msets`.
    mset_bytes: usize,
    /// The size of each completed batch, or an error.
    completed: Receiver<anyhow::Result<usize>>,
    /// The size of the batches that the threads have got, and whose completion is not counted yet.
    sent_bytes: usize,
}

/// The commands that one connection sends, and repeats, together.
#[derive(Default)]
struct Batch {
    commands: Encoded,
    /// The commands that precede a repetition.
    undo: Encoded,
}

/// Commands that select their own databases.
#[derive(Default)]
struct Encoded {
    bytes: Vec<u8>,
    /// The number of commands in `bytes`, including each `SELECT`.
    count: usize,
    /// The database that the last command has selected.
    database: Option<u64>,
}

impl Loader {
    /// Prepares connections to the shards' leaders. `count` is their number, if the user has named
    /// one. `is_empty` says that the cluster has none of the keys to come; a wrong `true` would
    /// merge a collection with an old one. `token` is that of [`Pipe::with_token`].
    pub(crate) fn new(
        view: &ClusterView,
        login: &Login,
        count: Option<usize>,
        is_empty: bool,
        token: Option<u64>,
    ) -> Self {
        let addresses: Vec<_> = view.nodes.iter().map(|node| node.address.clone()).collect();
        let shards: Vec<_> = view.shards.iter().filter(|shard| !shard.ranges.is_empty()).collect();
        let (least, most) = count.map_or((CONNECTIONS_MIN, CONNECTIONS_MAX), |it| (it, it));
        let per_shard = least.div_ceil(shards.len().max(1));
        let mut all = Vec::new();
        let mut by_slot = vec![0; SLOTS.into()];
        let (report, completed) = channel();
        for (number, shard) in shards.iter().enumerate() {
            for slot in shard.ranges.iter().flat_map(|&(first, last)| first..=last) {
                // Each shard's slots alternate among its connections. Beyond the limit, shards
                // share the first connections.
                let at = number * per_shard + usize::from(slot) % per_shard;
                by_slot[usize::from(slot)] = at % most;
            }
            let leader = view.nodes.iter().position(|node| Some(node.id) == shard.leader);
            for _ in 0..per_shard.min(most - all.len()) {
                let mut pipe = Pipe::new(addresses.clone(), login.clone(), leader.unwrap_or(0))
                    .with_token(token);
                let (sender, batches) = channel::<Batch>();
                let report = report.clone();
                std::thread::spawn(move || {
                    for batch in batches {
                        let written = batch.write(&mut pipe).map(|()| batch.bytes());
                        let has_failed = written.is_err();
                        if report.send(written).is_err() || has_failed {
                            break;
                        }
                    }
                });
                all.push((Batch::default(), sender));
            }
        }
        let written = is_empty.then(|| KeyFilter::new(FILTER_BYTES));
        let msets = vec![None; SLOTS.into()];
        let connections =
            Connections { all, by_slot, msets, mset_bytes: 0, completed, sent_bytes: 0 };
        Self { connections, written }
    }

    /// Reads a key's value, and replaces the key in the cluster, at the latest in `finish`.
    pub(crate) fn key(&mut self, key: &Key, value: Serialized<'_, '_>) -> anyhow::Result<()> {
        let database = key.database;
        let name = &key.name[..];
        let slot = usize::from(slot_of(name).0);
        let connections = &mut self.connections;
        let at = connections.by_slot[slot];
        let is_new = self.written.as_mut().is_some_and(|keys| keys.insert((database, name)));
        if key.kind != Kind::String && !is_new {
            // An earlier source may have a string of this name that still waits in the slot's
            // `MSET`. That string must go first, or it would overwrite this value.
            connections.end_mset(slot)?;
        }
        // A collection's commands add to whatever the key holds. A key that is certainly new needs
        // its `DEL` only before a repetition.
        if key.kind != Kind::String {
            let Batch { commands, undo } = connections.batch(at);
            let encoded = if is_new { undo } else { commands };
            encoded.push(database, &[b"DEL", name]);
        }
        let mut list_length = 0;
        let mut is_begun = false;
        let mut is_in_transaction = false;
        value.commands(key, &mut |words| {
            if key.expires_at_ms.is_none() && is_whole_string(words) {
                return connections.add_to_mset(slot, database, &words[1..]);
            }
            // As above, for a string that is no part of an `MSET`.
            if key.kind == Kind::String && !is_begun && !is_new {
                connections.end_mset(slot)?;
            }
            // A large key goes on in the next batch, which must be safe to repeat by itself.
            if is_begun && connections.batch(at).bytes() >= 2 * BATCH_BYTES {
                if is_in_transaction {
                    connections.batch(at).commands.push(database, &[b"EXEC"]);
                }
                connections.send(at)?;
                let Batch { commands, undo } = connections.batch(at);
                if key.kind == Kind::List {
                    let last = (list_length - 1).to_string();
                    undo.push(database, &[b"LTRIM", name, b"0", last.as_bytes()]);
                } else if key.kind == Kind::Stream {
                    commands.push(database, &[b"MULTI"]);
                    is_in_transaction = true;
                }
            }
            is_begun = true;
            // A list's commands are `RPUSH key element…`. For other types, the sum is not used.
            list_length += words.len() - 2;
            connections.batch(at).commands.push(database, words);
            Ok(())
        })?;
        if is_in_transaction {
            connections.batch(at).commands.push(database, &[b"EXEC"]);
        }
        connections.send_if_full(at)
    }

    /// Sends all unsent keys, and waits until the cluster has acknowledged every key.
    pub(crate) fn finish(&mut self) -> anyhow::Result<()> {
        let connections = &mut self.connections;
        connections.end_msets()?;
        (0..connections.all.len()).try_for_each(|at| connections.send(at))?;
        connections.wait_until(0)
    }

    /// After a failure, waits until no write is under way. The loader takes no more keys.
    pub(crate) fn abandon(&mut self) {
        // Each thread ends after its last batch, and the last one closes `completed`.
        self.connections.all.clear();
        self.connections.completed.iter().for_each(drop);
    }
}

impl Connections {
    fn batch(&mut self, at: usize) -> &mut Batch {
        &mut self.all[at].0
    }

    /// Adds a key and its value to the slot's `MSET`.
    fn add_to_mset(&mut self, slot: usize, database: u64, pair: &[&[u8]]) -> anyhow::Result<()> {
        let bytes: usize = pair.iter().map(|word| word.len()).sum();
        let size = |mset: &ArgsBuf| mset.as_args().bytes().len();
        let begun = self.msets[slot].as_ref();
        if begun.is_some_and(|(of, mset)| *of != database || size(mset) + bytes > MSET_BYTES) {
            self.end_mset(slot)?;
        }
        self.mset_bytes -= self.msets[slot].as_ref().map_or(0, |(_, mset)| size(mset));
        let new = || (database, ArgsBuf::from_slices(&[b"MSET"]));
        let (_, mset) = self.msets[slot].get_or_insert_with(new);
        for word in pair {
            mset.push(word);
        }
        self.mset_bytes += size(mset);
        if self.mset_bytes >= ALL_MSET_BYTES { self.end_msets() } else { Ok(()) }
    }

    /// Moves a slot's `MSET`, if it has one, into its connection's batch.
    fn end_mset(&mut self, slot: usize) -> anyhow::Result<()> {
        let Some((database, mset)) = self.msets[slot].take() else { return Ok(()) };
        let at = self.by_slot[slot];
        let mset = mset.as_args();
        self.mset_bytes -= mset.bytes().len();
        self.batch(at).commands.push(database, &mset.iter().collect::<Vec<_>>());
        self.send_if_full(at)
    }

    fn end_msets(&mut self) -> anyhow::Result<()> {
        (0..self.msets.len()).try_for_each(|slot| self.end_mset(slot))
    }

    fn send_if_full(&mut self, at: usize) -> anyhow::Result<()> {
        if self.batch(at).bytes() >= BATCH_BYTES { self.send(at) } else { Ok(()) }
    }

    /// Hands a connection's batch to its thread, once few enough bytes are under way.
    fn send(&mut self, at: usize) -> anyhow::Result<()> {
        let batch = std::mem::take(self.batch(at));
        self.wait_until(SENT_BYTES_MAX.saturating_sub(batch.bytes()))?;
        self.sent_bytes += batch.bytes();
        // A thread that has ended has reported its error, which a later wait returns.
        if batch.bytes() > 0 {
            let _ = self.all[at].1.send(batch);
        }
        Ok(())
    }

    /// Waits until at most so many bytes are under way. Fails with the first error of a thread.
    fn wait_until(&mut self, sent_bytes_max: usize) -> anyhow::Result<()> {
        while self.sent_bytes > sent_bytes_max {
            self.sent_bytes -=
                self.completed.recv().context("all connections to the cluster are closed")??;
        }
        Ok(())
    }
}

impl Batch {
    /// Sends the batch until the cluster has answered all of it, and fails if a command was
    /// rejected.
    fn write(&self, pipe: &mut Pipe) -> anyhow::Result<()> {
        let mut attempts = 0;
        let replies = pipe.ask_all(&mut |requests| {
            if attempts > 0 {
                requests.extend(&self.undo.bytes, self.undo.count);
            }
            attempts += 1;
            requests.extend(&self.commands.bytes, self.commands.count);
        })?;
        let (undone, done) = replies.split_at(replies.len() - self.commands.count);
        // The undo commands have no transaction, so no error of theirs is a harmless duplicate.
        self.undo.check(undone, false)?;
        let is_repeated = attempts > 1;
        self.commands.check(done, is_repeated)
    }

    fn bytes(&self) -> usize {
        self.commands.bytes.len()
    }
}

impl Encoded {
    fn push(&mut self, database: u64, words: &[&[u8]]) {
        if self.database.replace(database) != Some(database) {
            encode_command(&[b"SELECT", database.to_string().as_bytes()], &mut self.bytes);
            self.count += 1;
        }
        encode_command(words, &mut self.bytes);
        self.count += 1;
    }

    /// Fails if a command was rejected. A repeated transaction may find its entries and groups.
    fn check(&self, replies: &[Value], is_repeated: bool) -> anyhow::Result<()> {
        let is_duplicate =
            |text: &str| text.starts_with("BUSYGROUP") || text.contains(DUPLICATE_ID);
        for (at, reply) in replies.iter().enumerate() {
            // The replies in that of `EXEC` belong to the commands just before it.
            let failure = match reply {
                Value::Error(text) => Some((at, text.as_str())),
                Value::Array(inner) => (1..=at)
                    .zip(inner.iter().rev())
                    .filter_map(|(back, reply)| Some((at - back, reply.as_error()?)))
                    .find(|(_, text)| !(is_repeated && is_duplicate(text))),
                _ => None,
            };
            if let Some((at, text)) = failure {
                bail!("the cluster rejected {}: {text}", self.shown(at).unwrap_or_default());
            }
        }
        Ok(())
    }

    /// The name and the first argument of the command at a position.
    fn shown(&self, position: usize) -> Option<String> {
        let mut rest = &self.bytes[..];
        let mut commands = std::iter::from_fn(|| {
            let (command, len) = parse_value(rest).ok()??;
            rest = &rest[len..];
            Some(command)
        });
        let Value::Array(words) = commands.nth(position)? else { return None };
        let name = String::from_utf8_lossy(words.first()?.as_bytes()?);
        let argument = words.get(1).and_then(Value::as_bytes).map_or_default(shown);
        Some(format!("{name} {argument}"))
    }
}
