//! Builds a machine from a snapshot, one chunk of pieces at a time. [`super`] has the format.
//!
//! A replica restores at its start, and when a leader sends a snapshot. The bytes come from a disk
//! or a peer, so damage gives [`Malformed`]. No machine leaves the restorer before `finish` has
//! recomputed the snapshot's hash from the restored state.
//!
//! To restore faster, the host may *detach* a part with whole keys, build its tables on another
//! thread, and *attach* them. The parts may return in any order, but all before `finish`, which
//! would otherwise miss their keys in the hash.
//!
//! A key's piece names its table, and not its database: `SWAPDB` only changes which table a
//! database has.

use std::sync::Arc;

use flotilla_shard::{ClusterMap, Slot};

use super::PART_MAX;
use super::pieces::{Decoder, Piece, SnapshotKey};
use crate::args::Malformed;
use crate::execute::{WORK_PER_BYTE, charge};
use crate::keyspace::{Backlog, Keyspace, TableId, Watches};
use crate::machine::Machine;
use crate::scripts::ScriptCache;
use crate::session::{NodeSession, Session};

/// A machine being restored. The work for a chunk is linear in its length.
#[derive(Debug)]
pub struct Restorer {
    decoder: Decoder,
    builder: StateBuilder,
    /// Each detached part holds a clone, so the reference count tells the number of such parts.
    token: Arc<()>,
}

/// A part with whole keys, whose tables another thread can build.
#[derive(Debug)]
pub struct DetachedPart {
    bytes: Vec<u8>,
    keys: Keyspace,
    outcome: Result<(), Malformed>,
    /// Identifies the restorer, and counts its detached parts.
    token: Arc<()>,
}

impl DetachedPart {
    /// Builds the tables.
    pub fn build(&mut self) {
        charge(self.bytes.len() as u64 * WORK_PER_BYTE);
        self.outcome = KeyLoader::new(self.keys.hash_seed()).load(&self.bytes, &mut self.keys);
    }
}

impl Restorer {
    /// Starts a restore with the cluster's hash seed.
    pub fn new(hash_seed: u64) -> Self {
        Self {
            decoder: Decoder::default(),
            builder: StateBuilder::new(hash_seed),
            token: Arc::default(),
        }
    }

    /// Restores the next whole pieces.
    ///
    /// # Errors
    /// The bytes are not valid pieces, or the pieces are out of order. The restorer must then be
    /// discarded.
    pub fn chunk(&mut self, bytes: &[u8]) -> Result<(), Malformed> {
        charge(bytes.len() as u64 * WORK_PER_BYTE);
        self.decoder.chunk(bytes, &mut |piece| match piece {
            Piece::Key(SnapshotKey { slot, key, expires_at_ms, .. }, value, database) => {
                let keyspace = &mut self.builder.machine.state.keyspace;
                keyspace.set_value(TableId::new(slot.0, database), key, value, expires_at_ms);
                Ok(())
            }
            piece => self.builder.take(piece),
        })
    }

    /// Takes the next part, which has keys, in place of [`Self::chunk`]. Returns `None` if the part
    /// may begin or end within a key.
    pub fn detach(&self, bytes: &mut Vec<u8>) -> Option<DetachedPart> {
        // The writer ends a part between two slots, unless the part has reached `PART_MAX`. So a
        // shorter part ends with a whole key.
        (self.decoder.is_between_keys() && bytes.len() < PART_MAX).then(|| DetachedPart {
            bytes: std::mem::take(bytes),
            keys: Keyspace::new(self.builder.machine.state.keyspace.hash_seed()),
            outcome: Ok(()),
            token: Arc::clone(&self.token),
        })
    }

    /// Adds the keys of a part that was built. Ignores the parts of other restorers.
    pub fn attach(&mut self, part: DetachedPart) -> Result<(), Malformed> {
        if Arc::ptr_eq(&part.token, &self.token) {
            part.outcome?;
            self.builder.machine.state.keyspace.restore_tables(part.keys);
        }
        Ok(())
    }

    /// Whether the last chunk has ended within a large collection.
    pub fn is_within_tree(&self) -> bool {
        self.decoder.is_within_tree()
    }

    /// The number of parts that are detached.
    pub fn detached(&self) -> usize {
        Arc::strong_count(&self.token) - 1
    }

    /// Bytes of the keys and values that are restored so far, as [`Machine::bytes`] counts them.
    pub fn bytes(&self) -> u64 {
        self.builder.machine.bytes()
    }

    /// The restored machine.
    ///
    /// # Errors
    /// The snapshot is incomplete, or the restored state doesn't match its hash.
    pub fn finish(self) -> Result<Machine, Malformed> {
        let machine = &self.builder.machine;
        self.builder.check_end(machine.state.keyspace.digest(), machine.key_count())?;
        Ok(self.builder.machine)
    }
}

/// Stores the keys that [`write_key`](super::write_key) has encoded, for a detached part or a move.
#[derive(Debug)]
pub(crate) struct KeyLoader(Decoder);

impl KeyLoader {
    pub(crate) fn new(hash_seed: u64) -> Self {
        Self(Decoder::of_keys(hash_seed))
    }

    /// Stores the keys that end within the next whole pieces.
    pub(crate) fn load(&mut self, bytes: &[u8], keyspace: &mut Keyspace) -> Result<(), Malformed> {
        self.0.chunk(bytes, &mut |piece| {
            let Piece::Key(key, value, database) = piece else { return Err(Malformed::new("key")) };
            keyspace.set_value(
                keyspace.table(key.slot, database),
                key.key,
                value,
                key.expires_at_ms,
            );
            Ok(())
        })
    }
}

/// Restores all of a machine except its keys.
#[derive(Debug)]
pub(super) struct StateBuilder {
    pub(super) machine: Machine,
    /// The node and the lane whose sessions are being restored.
    node: Option<u32>,
    lane: Option<u16>,
    /// Installed after all keys are restored, since both would take a restored key for a change.
    watches: Watches,
    backlog: Option<Backlog>,
    /// The number of keys and the hash from the end piece.
    end: Option<(u64, u64)>,
}

impl StateBuilder {
    pub(super) fn new(hash_seed: u64) -> Self {
        let machine = Machine::new(hash_seed, &[]);
        let watches = Watches::default();
        Self { machine, watches, backlog: None, node: None, lane: None, end: None }
    }

    /// Restores a piece that is not a key.
    pub(super) fn take(&mut self, piece: Piece<'_>) -> Result<(), Malformed> {
        match piece {
            Piece::Head { hash_seed, applied_index, clock_ms } => {
                if hash_seed != self.machine.state.keyspace.hash_seed() {
                    return Err(Malformed::new("snapshot: hash seed of another cluster"));
                }
                self.machine.applied_index = applied_index;
                self.machine.state.keyspace.begin_at(applied_index);
                self.machine.clock_ms = clock_ms;
            }
            Piece::Owned { first, last } => {
                let slots = (first.0..=last.0).map(Slot);
                slots.for_each(|slot| self.machine.ownership.owned.insert(slot));
            }
            Piece::Moves(body) => self.machine.restore_moves(body)?,
            Piece::Backlog(body) => Backlog::restore(&mut self.backlog, body)?,
            Piece::Databases(databases) => {
                let order = self.machine.state.keyspace.restore_databases(databases);
                order.ok_or(Malformed::new("snapshot: databases"))?;
            }
            Piece::Watch(entry) => {
                if self.watches.since_ms(entry.watcher).is_some_and(|ms| ms != entry.since_ms) {
                    return Err(Malformed::new("snapshot: time of a watch"));
                }
                self.watches.add(entry);
            }
            // No entry has the index 0. This piece has the clock's offset plus one.
            Piece::Checkpoint { index: 0, hash: word } => {
                let ahead_ms = word.checked_sub(1);
                let wrong = Malformed::new("snapshot: clock offset");
                self.machine.state.keyspace.ahead_ms = ahead_ms.ok_or(wrong)?;
            }
            Piece::Checkpoint { index, hash } => self.machine.checkpoints.push_back((index, hash)),
            Piece::Map(encoded) => {
                let map = ClusterMap::decode(encoded);
                let map = map.map_err(|_| Malformed::new("snapshot: a cluster map"))?;
                self.machine.cluster_map = Some(Box::new(map));
            }
            Piece::Transactions(bytes) => {
                self.machine.state.transactions.restore(bytes)?;
            }
            Piece::Scripts(bytes) => {
                self.machine.state.scripts = ScriptCache::from_bytes(bytes)?;
            }
            Piece::Documents(kind, version) => {
                let metadata = &mut self.machine.state.metadata;
                metadata.get_or_insert_default().restore_version(kind, version)?;
            }
            Piece::Document { kind, name, bytes } => {
                let metadata = &mut self.machine.state.metadata;
                metadata.get_or_insert_default().restore(kind, name, bytes)?;
            }
            Piece::Node { id, min_incarnation, incarnation, nonce } => {
                let lanes = std::collections::BTreeMap::new();
                let node = NodeSession { min_incarnation, incarnation, nonce, lanes };
                if !self.machine.sessions.restore_node(id, node) {
                    return Err(Malformed::new("snapshot: duplicate node"));
                }
                self.node = Some(id);
                self.lane = None;
            }
            Piece::Session { lane, epoch, acked, floor } => {
                return self.session(lane, Session::new(epoch, acked, floor));
            }
            Piece::Record { seq, slot, reply } => return self.record(seq, slot, reply),
            Piece::Key(..) => {
                unreachable!("the caller handles keys")
            }
            Piece::End { keys, hash } => {
                self.machine.state.keyspace.restore_watches(std::mem::take(&mut self.watches));
                if let Some(backlog) = self.backlog.take() {
                    let Machine { state, ownership, .. } = &mut self.machine;
                    state.keyspace.restore_backlog(&ownership.owned, backlog);
                }
                self.end = Some((keys, hash));
            }
        }
        Ok(())
    }

    /// Checks the end piece against the restored state and the keys' digest and number.
    pub(super) fn check_end(&self, keys_digest: u64, keys: u64) -> Result<(), Malformed> {
        let end = self.end.ok_or(Malformed::new("snapshot: the end piece is missing"))?;
        if end != (keys, self.machine.snapshot_hash(keys_digest, keys)) {
            return Err(Malformed::new("snapshot: its hash is another"));
        }
        Ok(())
    }

    fn session(&mut self, lane: u16, session: Session) -> Result<(), Malformed> {
        let node = self.node.and_then(|id| self.machine.sessions.node_mut(id));
        let node = node.ok_or(Malformed::new("snapshot: a session without its node"))?;
        if node.lanes.insert(lane, session).is_some() {
            return Err(Malformed::new("snapshot: duplicate session"));
        }
        self.lane = Some(lane);
        Ok(())
    }

    fn record(&mut self, seq: u64, slot: u16, reply: &[u8]) -> Result<(), Malformed> {
        let node = self.node.and_then(|id| self.machine.sessions.node_mut(id));
        let session = self.lane.and_then(|lane| node?.lanes.get_mut(&lane));
        let session = session.ok_or(Malformed::new("snapshot: a record without a session"))?;
        // `Session::record` would panic.
        if seq <= session.acked || session.has_record(seq) {
            return Err(Malformed::new("snapshot: an acked or duplicate record"));
        }
        session.record(seq, slot, reply);
        Ok(())
    }
}
