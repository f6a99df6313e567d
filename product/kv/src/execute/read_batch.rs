//! Read batches: one request with many clients' parts of cross-shard reads (P16).
//!
//! A cross-shard read such as `MGET` takes no locks. Each shard returns its values with a read
//! version of their keys. The client's node then checks that no version has changed, or that none
//! exceeds an index which the shard had applied before the read began. So a version must rise with
//! every change of one of its keys. A read batch is in no log.
//!
//! A read batch is `FLOTILLA reads key word [key word ...]`. Like a [compound], the batch lists all
//! keys, so that the leader waits for their expiries and reservations. Each read's part is a run of
//! keys:
//!
//! | word after a key | meaning |
//! |---|---|
//! | `+` | the part has further keys |
//! | an encoded command | the part ends, and this command reads its keys |
//! | empty | the part ends, and asks only for its version |
//!
//! The reply is a sequence of bulk strings. Numbers have 8 bytes, little-endian.
//!
//! | string | content |
//! |---|---|
//! | first | the index of the last entry that the shard's keys have seen |
//! | one for each part | the read version, which is the highest of the keys; the command's reply |
//!
//! The parts belong to different clients, so a read batch never waits for a lock or a job. A part
//! that would have to wait gets an empty string, and its read is repeated alone.

use flotilla_resp::encode;
use flotilla_shard::{Slot, slot_of};

use super::event_loop::without_limit;
use super::with_limit;
use super::{Failure, ReadCall, compound};
use crate::args::{Args, ArgsBuf};
use crate::internal::Internal;
use crate::keyspace::{LOOKED_AT, Upcoming};
use crate::scope::Scope;
use crate::state::ShardView;
use crate::transactions::LockQueue;

/// The most parts of one read batch, and the most keys of these parts together.
pub const PARTS_MAX: usize = 256;
/// The most elements that a part may process for each of its keys, and in all. The limit on the
/// part's reply follows from these numbers.
const KEY_ELEMENTS_MAX: usize = 100;
const PART_ELEMENTS_MAX: usize = 10_000;
/// No further command runs once the reply has this many bytes.
const BYTES_MAX: usize = 1 << 20;
/// The word after each key of a part but the last. No encoded command is this short.
const FURTHER_KEYS: &[u8] = b"+";

/// A value that changes whenever one of its keys does.
pub type ReadVersion = [u8; 8];

/// A key of a read batch, with the word that follows the key.
struct ListedKey<'a> {
    slot: Slot,
    name: &'a [u8],
    word: &'a [u8],
}

/// Begins a read batch in one database.
pub fn begin(database: u8) -> ArgsBuf {
    let mut batch = Internal::ReadBatch.encode([]);
    batch.set_database(database);
    batch
}

/// Adds a part: its keys, and a command that reads only these keys, if any. A part must have a key,
/// since keys and words alternate.
pub fn add<'a>(
    batch: &mut ArgsBuf,
    keys: impl Iterator<Item = &'a [u8]>,
    command: Option<Args<'_>>,
) {
    for (position, key) in keys.enumerate() {
        if position > 0 {
            batch.push(FURTHER_KEYS);
        }
        batch.push(key);
    }
    batch.push(command.map_or(&[], |command| command.bytes()));
}

/// Takes the shard's index off the start of a reply. `None` if the whole read batch has failed.
pub fn take_index(replies: &mut &[u8]) -> Option<u64> {
    compound::next_bulk(replies)?.try_into().ok().map(u64::from_le_bytes)
}

/// Takes the next part's version and reply off the reply of a read batch. `None` if the shard has
/// skipped the part, or if the whole read batch has failed.
pub fn next_part<'a>(replies: &mut &'a [u8]) -> Option<(ReadVersion, &'a [u8])> {
    let (version, reply) = compound::next_bulk(replies)?.split_first_chunk()?;
    Some((*version, reply))
}

/// Whether the keys of a part with this version have not changed after the entry `index`.
pub fn is_unchanged_since(version: ReadVersion, index: u64) -> bool {
    u64::from_le_bytes(version) <= index
}

/// `FLOTILLA reads key word [key word ...]`
pub(crate) fn serve(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    encode::bulk(out, call.keyspace.index().to_le_bytes());
    let ReadCall { keyspace, lock_queue, .. } = *call;
    let read_version_of = |key: &ListedKey<'_>| {
        let at = keyspace.table(key.slot, call.args.database());
        keyspace.version_of(at, key.name, call.scope.now_ms)
    };
    let keys = listed_keys(call.args);
    let end = out.len() + BYTES_MAX;
    let mut string = Vec::new();
    let mut reached = 0;
    let mut prefetched = 0;
    for part in keys.split_inclusive(|key| key.word != FURTHER_KEYS) {
        reached += part.len();
        while prefetched < reached {
            keyspace
                .prefetch(keys[prefetched..].iter().map(|key| Upcoming::key(key.name, key.slot)));
            prefetched += LOOKED_AT;
        }
        let is_locked = |queue: &LockQueue| {
            part.iter()
                .any(|key| queue.is_taken(keyspace.locked_key(key.slot.0, key.name), u64::MAX))
        };
        let command = part[part.len() - 1].word;
        string.clear();
        // A transaction that holds a key may have committed in another shard, and the version would
        // not show that yet. A version alone is short, so a full reply still has room for it.
        if !lock_queue.is_some_and(is_locked) && (command.is_empty() || out.len() < end) {
            string.extend(part.iter().map(read_version_of).fold(0, u64::max).to_le_bytes());
            if !command.is_empty() && !read(call, part, command, &mut string)? {
                string.clear();
            }
        }
        encode::bulk(out, &string);
    }
    Ok(())
}

fn listed_keys(batch: Args<'_>) -> Vec<ListedKey<'_>> {
    let mut keys = Vec::with_capacity(batch.len() / 2);
    let mut words = batch.iter().skip(2);
    while let (Some(name), Some(word)) = (words.next(), words.next()) {
        keys.push(ListedKey { slot: slot_of(name), name, word });
    }
    keys
}

/// Appends the reply of a part's encoded command. Returns false if the command is too heavy.
fn read(
    call: &ReadCall<'_>,
    part: &[ListedKey<'_>],
    command: &[u8],
    out: &mut Vec<u8>,
) -> Result<bool, Failure> {
    let args = Args::parse(command).map_err(|_| Failure::NotExecutableHere)?;
    let ReadCall { keyspace, metadata, context, lock_queue, .. } = *call;
    let view = ShardView { keyspace, metadata, context, lock_queue };
    let scope = Scope { slot: Some(part[0].slot), ..*call.scope };
    let elements_max = (part.len() * KEY_ELEMENTS_MAX).min(PART_ELEMENTS_MAX);
    // The reply shows which parts are too heavy, so the limit of the event loop must play no part.
    Ok(without_limit(|| with_limit(elements_max, || view.try_read(&scope, args, out))))
}
