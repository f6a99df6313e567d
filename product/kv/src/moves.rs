//! The requests with which a node moves keys between two shards (P14), and the format of the pages.
//!
//! The leader of the meta shard copies pages of keys from the *sender* into the log of the
//! *receiver*, while clients go on writing. One transaction then locks both shards and changes the
//! owner. `machine/moves.rs` has the shards' side.
//!
//! | `FLOTILLA …` | to | meaning |
//! |---|---|---|
//! | `move_read measure move keys [bytes]` | sender | the last slot that fits into one move, and the bytes |
//! | `move begin move shard replays` | both | the shard takes part, unless it knows a later move |
//! | `move_read page number page bytes` | sender | the next page; the last one can be read again |
//! | `move piece items number page` | receiver | adds a page to the copy |
//! | `move_lock hold number` | both | behind `HOLD`: locks the shard; a commit releases the keys |
//! | `move_lock adopt number` | receiver | behind `RUN`: commits if the copy is verified |
//! | `move end number` | both | ends the move for good, and replies whether it was committed |
//! | `move_read map` | any | the map after the shard's last move, or null |
//! | `move_read sizes members` | any | the bytes of the shard, of each pin, and of each key |
//! | `store_sharding version sharding` | the meta shard | replaces the placement of keys, by compare-and-swap |
//!
//! The word behind the verb is always the request's JSON or its items, and empty if it has none.
//!
//! A page is a [`Progress`] in one byte, and whole [items](crate::feed). Times are those of the
//! sender's clock, and numbers have 8 bytes, little-endian.
//!
//! | tag | words | meaning |
//! |---|---|---|
//! | `File` | pieces of a snapshot | keys with their values; a value may go on in the next item |
//! | `Command` | `DEL`, a key | the key is gone |
//! | `Databases` | a `FLUSHDB` | from feature level 3 on: the receiver empties that database of its copy |
//! | `Replay` | a key; time, offset and seed; a command | a change of a large value; without a command, a purge of fields |
//! | `End` | keys, digest, time and offset; JSON | the sums that the copy must have, and the watches of its keys |

use flotilla_shard::ShardId;
use flotilla_shard::sharding::{Members, Move, Sharding, to_json};

use crate::args::ArgsBuf;
use crate::internal::Internal;
use crate::metadata::{Kind, Metadata};

/// The key with which a leader reports a move to the nodes of caching clients, in a change of the
/// kind `Flush` (`keyspace/changed_keys.rs`). An older node takes that change for a real flush, and
/// its clients drop their whole caches.
pub const NEW_OWNERS: &[u8] = b"moved";

/// The name of the [`Sharding`] among the settings of the meta shard.
pub(crate) const SHARDING: &[u8] = b"sharding";

/// The receiver's reply to a page if the copy differs from the sender's keys.
pub const COPY_DIFFERS: &[u8] = b"-ERR the copy differs from the sender's keys\r\n";

/// The state of the sender after a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// More is to be sent.
    Behind,
    /// All changes so far are sent. If the shard is locked, the page ends with the sums.
    CaughtUp,
    /// The page ends within a string that is longer than a page. The receiver copies that string
    /// in one piece.
    InString,
}

/// Builds `measure`, for a move of about this many keys.
#[must_use]
pub fn measure(planned: &Move, keys: usize) -> ArgsBuf {
    Internal::MoveRead.encode_with_numbers(&[b"measure", &to_json(planned)], &[keys as u64])
}

/// Builds `measure`, for a move of about this many keys and bytes at most.
#[must_use]
pub fn measure_within(planned: &Move, keys: usize, bytes: u64) -> ArgsBuf {
    let mut args = measure(planned, keys);
    args.push(bytes.to_string().as_bytes());
    args
}

/// Builds `begin`. Without `replays`, a large value is sent again after each change.
#[must_use]
pub fn begin(planned: &Move, shard: ShardId, replays: bool) -> ArgsBuf {
    Internal::Move
        .encode_with_numbers(&[b"begin", &to_json(planned)], &[shard.0.into(), replays.into()])
}

/// Builds `page`. Pages count from 0.
#[must_use]
pub fn page(number: u64, page: u64, bytes: usize) -> ArgsBuf {
    Internal::MoveRead.encode_with_numbers(&[b"page", b""], &[number, page, bytes as u64])
}

/// Builds `piece`.
#[must_use]
pub fn piece(number: u64, page: u64, items: &[u8]) -> ArgsBuf {
    Internal::Move.encode_with_numbers(&[b"piece", items], &[number, page])
}

/// Builds `hold`.
#[must_use]
pub fn hold(number: u64) -> ArgsBuf {
    Internal::MoveLock.encode_with_numbers(&[b"hold", b""], &[number])
}

/// Builds `adopt`.
#[must_use]
pub fn adopt(number: u64) -> ArgsBuf {
    Internal::MoveLock.encode_with_numbers(&[b"adopt", b""], &[number])
}

/// Builds `end`.
#[must_use]
pub fn end(number: u64) -> ArgsBuf {
    Internal::Move.encode_with_numbers(&[b"end", b""], &[number])
}

/// Builds `map`.
#[must_use]
pub fn map() -> ArgsBuf {
    Internal::MoveRead.encode_with_numbers(&[b"map", b""], &[])
}

/// Builds `sizes`.
#[must_use]
pub fn sizes(members: &Members) -> ArgsBuf {
    Internal::MoveRead.encode_with_numbers(&[b"sizes", &to_json(members)], &[])
}

/// Builds `store_sharding`. `version` is that of [`Metadata::sharding`].
#[must_use]
pub fn store(version: u64, sharding: &Sharding) -> ArgsBuf {
    Internal::StoreSharding
        .encode_with_numbers(&[version.to_string().as_bytes(), &to_json(sharding)], &[])
}

/// Encodes the four numbers of an item.
pub(crate) fn to_word(numbers: [u64; 4]) -> Vec<u8> {
    numbers.map(u64::to_le_bytes).concat()
}

/// Decodes the result of [`to_word`].
pub(crate) fn from_word(word: &[u8]) -> Option<[u64; 4]> {
    Some(<[[u8; 8]; 4]>::try_from(word.as_chunks().0).ok()?.map(u64::from_le_bytes))
}

impl Metadata {
    /// The version of the settings, and the encoded [`Sharding`] if there is one.
    #[must_use]
    pub fn sharding(&self) -> (u64, Option<&[u8]>) {
        (self.version_of(Kind::SETTINGS), self.setting(SHARDING))
    }
}
