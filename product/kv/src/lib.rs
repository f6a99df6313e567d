//! The replicated state machine of a shard: commands, per-slot tables, values, sessions, expiry.
//!
//! The replicas of a shard agree on a log of entries, and this crate turns that log into state and
//! replies. The state machine is pure: no IO, no clock, no thread, no randomness. Two machines with
//! the same hash seed that apply the same entries hold the same state and give the same replies,
//! byte for byte; [`Machine::state_hash`] summarizes the state in 64 bits.
//!
//! Only this crate knows the semantics of commands. The crate knows nothing of Raft, sockets, files
//! or connections: an [`entry`] comes in, [`Answers`] go out.
//!
//! ```
//! use flotilla_kv::{Answers, ArgsBuf, ChunkHead, ChunkWriter, EntryWriter, Machine, Origin, Slot};
//! use flotilla_shard::slot_of;
//!
//! let mut machine = Machine::new(7, &[(Slot(0), Slot(16383))]);
//! let origin = Origin { node: 1, incarnation: 1, nonce: 99, lane: 0 };
//! let head = ChunkHead { origin, epoch: 1, acked: 0, floor: 0, unsettled: Some(Vec::new()) };
//!
//! let mut chunk = ChunkWriter::begin(&head);
//! let set = ArgsBuf::from_slices(&[b"SET", b"cart:7", b"x"]);
//! chunk.push(1, slot_of(b"cart:7").0, 0, false, set.as_args());
//! let mut entry = EntryWriter::new(flotilla_kv::TABLE_VERSION, 1_000, None);
//! entry.push_chunk(&chunk.finish());
//!
//! let mut answers = Answers::default();
//! machine.apply(1, &entry.finish(), &mut answers).expect("nothing to diverge from");
//! let answer = answers.iter().next().expect("one command, one answer");
//! assert_eq!(answers.reply(answer), b"+OK\r\n");
//! ```
//!
//! A number such as P7 names a rule in `docs/internals/protocols.md`. Each entry names its feature
//! level, and replays as it ran.
//!
//! # The layers
//! A module uses only its own layer and those below it.
//!
//! | layer | modules | contents |
//! |---|---|---|
//! | machine | `machine`, `snapshot`, `cluster`, `replay`, `eviction`, `indexes` | applying entries, reads, waiting for locks, the state hash; snapshots; the cluster map; the replay of an append-only file; the choice of keys to evict; a replica's search indexes |
//! | sessions | `session` | the replies that make a retried command run once |
//! | commands | `command`, `commands`, `execute` | the table's columns; rows and functions by family; the call of a row's function |
//! | | `state`, `transactions`, `entry`, `witness` | `ShardState`, on which commands run; its lock queue and decisions; the format of entries and of waiting commands; the names of requests that may end a process |
//! | | `scripts`, `exclusive`, `functions`, `permissions`, `publications` | Lua calls and the script cache; calls that lock all shards; stored libraries; ACL checks; messages |
//! | keys | `keyspace`, `metadata`, `cache_settings`, `selection`, `following`, `index_catalog`, `live_documents`, `feed`, `changes`, `moves` | hash tables, expiry, watches, the undo log; functions, scripts, users, settings and the definitions of indexes; the formats of effects, of their readers and of moves |
//! | values | `values` | lists, sets, hashes, sorted sets and streams, packed or as trees; JSON documents and strings, whole or in pieces |
//! | base | `args`, `internal`, `parse`, `hashing`, `scope`, `prefix_set`, `level`, `limits` | encoded commands, those that nodes send to shards, numbers and globs, hash functions, owned slots, prefixes of keys, the running command's feature level, limits |
//!
//! The layer of commands is one cycle by nature: `EVAL` is a command that runs commands, and the
//! lock queue stores commands. A [`Machine`] owns the sessions and a `ShardState`. That state owns
//! the `Keyspace`, the transactions, metadata and scripts, and the running entry's context.
//!
//! # Invariants
//! - The applied index and the entry timestamp never decrease.
//! - Replies, purge order and snapshot bytes never depend on the layout of a table (P12).
//! - One call does bounded work: an entry purges at most [`machine::PURGED_PER_ENTRY`] keys, plus
//!   two per command or new expiry, and frees at most [`machine::FREED_PER_ENTRY`]; one hash table
//!   holds at most 1,000 keys, and a slot with more keys has several.

pub mod args;
pub mod cache_settings;
pub mod changes;
pub mod cluster;
pub mod command;
pub mod entry;
pub mod eviction;
pub mod exclusive;
pub mod execute;
pub mod feed;
pub mod following;
pub mod functions;
pub mod index_catalog;
pub mod indexes;
pub mod internal;
pub mod keyspace;
pub mod limits;
mod live_documents;
pub mod machine;
pub mod metadata;
pub mod moves;
pub mod permissions;
pub mod publications;
pub mod rare;
pub mod scope;
pub mod scripts;
pub mod selection;
pub mod session;
pub mod snapshot;

mod commands;
mod hashing;
mod level;
mod parse;
mod prefix_set;
mod replay;
mod state;
mod transactions;
mod values;
mod witness;

pub use args::{Args, ArgsBuf, Malformed};
pub use command::{Readiness, TABLE_VERSION, awaited_keys};
pub use commands::generic::dump::is_module_dump;
pub use entry::{
    Chunk, ChunkCommand, ChunkHead, ChunkWriter, EntryView, EntryWriter, Origin, WHOLE_SHARD,
};
pub use flotilla_shard::Slot;
pub use keyspace::Relocation;
pub use keyspace::{AwaitedChanges, AwaitedKey, ItemDigest, KeyEvent, Keyspace};
pub use machine::{Answer, Answers, Diverged, Expiring, LOOKED_AT, Machine, Outcome, ReadOutcome};
pub use metadata::{Metadata, MetadataChange, MetadataKind, change_metadata};
pub use prefix_set::PrefixSet;
pub use publications::{Publication, Recorded};
pub use replay::Replay;
pub use scope::{Scope, SlotSet};
pub use snapshot::{Audit, Audited, KeySums, Part, Restorer, SnapshotItem, SnapshotKey, Walked};
pub use state::ShardState;
pub use transactions::WatchCheck;
pub use transactions::{OpenTransaction, TransactionId, TransactionRole};
pub use values::encode::{Encoder, STRING_BYTES_PER_COMMAND};
pub use values::module::MODULE_TYPES;
pub use values::serialize::{Loss, Server};
pub use values::{VALUE_KINDS, stream::StreamStateEffect};
