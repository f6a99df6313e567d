//! Reads by a lease (P37): a replica answers at once, unless an unapplied entry may change a key.
//!
//! While a replica holds a lease, its log has every committed entry. Its table may lack the last
//! entries, and a follower can't tell which of those are committed. So the replica notes the keys
//! that the unapplied entries name, and answers only reads of other keys. For example, with
//! `SET a 1` unapplied, `GET b` is answered here, and `GET a` goes to the leader.
//!
//! A read-only script changes no key, and any other script may change all keys. An eviction changes
//! the keys that it lists.
//!
//! Invariant: a leased read has the reply that the table would give after all committed entries.
//! [`ReadGuard`] adds the rules that leased reads share with follower reads.

use std::cell::RefCell;

use flotilla_kv::command::{Family, Role, Route, Spec, resolve};
use flotilla_kv::entry::EntryView;
use flotilla_kv::eviction::{evicted_hashes, is_eviction};
use flotilla_kv::scripts::ScriptCall;
use flotilla_kv::{Args, Machine};
use flotilla_node_base::facts::Facts;
use flotilla_node_base::probe::ReadId;
use flotilla_raft::{Index, Term};
use flotilla_shard::ShardId;
use xxhash_rust::xxh3::xxh3_64;

use crate::cache::Cache;
use crate::leader::clock::Clock;
use crate::leader::reads::OVERDUE_MICROS;
use crate::read_guard::{LocalRead, NeedsLeader, ReadClock, ReadGuard};
use crate::replica::{Replica, payload_of};
use crate::replicas::Replicas;
use crate::wake_warnings::Warnings;

/// The leader reads the keys that expire this soon: a holder only estimates its clock (P9).
const EXPIRY_MARGIN_MS: u64 = 100;
/// A replica with more unapplied entries leaves all reads to the leader.
pub const UNAPPLIED_MAX: u64 = 256;
/// Keys are tracked by hash, in fixed memory. A collision only sends a read to the leader.
/// Warnings name these buckets, so all nodes must agree on the number and on [`bucket_of`].
const BUCKETS: usize = 4_096;

/// The changes that a replica's table still lacks.
#[derive(Debug, Default)]
pub struct Unapplied {
    /// Reads bring this up to date, so that writes pay nothing.
    changes: RefCell<Changes>,
    /// The pops of blocked clients that are not even in the log yet.
    pub warnings: Warnings,
}

/// The keys that the entries of a log change. An index counts only while its entry is unapplied, so
/// nothing needs to be cleared.
#[derive(Debug, Default)]
struct Changes {
    /// The replica's term when the entries were parsed.
    term: Term,
    /// All entries up to this index are parsed or applied.
    through: Index,
    /// The last entry that names a key of each hash bucket.
    buckets: Vec<Index>,
    /// The last entry that may change any key.
    any_key: Index,
    /// The last eviction. An eviction knows its keys, and so their buckets, by the table's hash.
    eviction: Index,
    /// The leader's latest timestamp in these entries.
    stamp_ms: u64,
}

impl Changes {
    /// Adds the unapplied entries up to `end`. Fails at an entry whose keys are unknown.
    fn extend(&mut self, replica: &Replica, end: Index) -> Result<(), NeedsLeader> {
        let term = replica.raft.term();
        // A new leader may have replaced the entries that were parsed.
        if self.term != term {
            *self = Self { term, buckets: vec![Index(0); BUCKETS], ..Self::default() };
        }
        self.through = self.through.max(replica.applied);
        while self.through < end {
            let index = self.through.next();
            // The entry may be damaged, or only on disk.
            let entry = replica.raft.entry(index).ok_or(NeedsLeader::Stale)?;
            let payload = payload_of(entry);
            if is_eviction(payload) {
                self.add_eviction(index, payload);
            } else if !payload.is_empty() {
                // An entry of another format, such as a script's verdict, may change any key.
                let commands = EntryView::parse(payload).map_err(|_| NeedsLeader::Stale)?;
                self.add(index, commands);
            }
            self.through = index;
        }
        Ok(())
    }

    fn add_eviction(&mut self, index: Index, entry: &[u8]) {
        self.eviction = index;
        for hash in evicted_hashes(entry) {
            self.buckets[hash as usize % BUCKETS] = index;
        }
    }

    fn add(&mut self, index: Index, entry: EntryView<'_>) {
        self.stamp_ms = self.stamp_ms.max(entry.stamp_ms);
        for command in entry.chunks().flat_map(|chunk| chunk.commands()) {
            match changed_keys(command.args) {
                Some(keys) => keys.for_each(|key| self.buckets[bucket_of(key)] = index),
                None => self.any_key = index,
            }
        }
        // A new offset of the clock changes the time of day of every expiry.
        if entry.ahead_ms.is_some() {
            self.any_key = index;
        }
    }

    /// Whether an entry after `applied` names this key, or another key of its bucket.
    fn names(&self, machine: &Machine, key: &[u8], applied: Index) -> bool {
        let is_evicted = self.eviction > applied
            && self.buckets[machine.key_hash(key) as usize % BUCKETS] > applied;
        is_evicted || self.buckets[bucket_of(key)] > applied
    }
}

/// The parts that a leased read needs.
pub(super) struct LeasedReader<'a> {
    pub(super) replicas: &'a Replicas,
    pub(super) cache: &'a Cache,
    pub(super) clock: &'a Clock,
}

impl LeasedReader<'_> {
    /// Writes the reply to a read into the empty `out`, if this node's lease allows that.
    #[inline]
    pub(super) fn read(
        &self,
        facts: &Facts,
        shard: ShardId,
        slot: u16,
        spec: &Spec,
        args: Args<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), NeedsLeader> {
        let now = facts.last_now.time;
        let replica = self.replicas.get(shard).ok_or(NeedsLeader::NoTable)?;
        // No entry after `end` is committed.
        let end = replica.raft.leased_index(now).ok_or(NeedsLeader::NoLease)?;
        let machine = replica.machine().ok_or(NeedsLeader::NoTable)?;
        assert!(replica.applied <= end, "a lease covers all applied entries");
        // One read would have to parse too many entries.
        if end.0 > replica.applied.0 + UNAPPLIED_MAX {
            return Err(NeedsLeader::Stale);
        }
        let keys = || keys_of(spec, args).ok_or(NeedsLeader::UnsupportedCommand);
        let warnings = &replica.unapplied.warnings;
        let may_wake_clients =
            warnings.is_active(now) && keys()?.any(|key| warnings.covers(key, now));
        let guard = ReadGuard::new(facts, shard, machine, may_wake_clients)?;
        guard.check_blocked_clients(args)?;
        // Such a reply may depend on the leader's clock or on its access times.
        if spec.tips.contains(&"nondeterministic_output") {
            return Err(NeedsLeader::UnsupportedCommand);
        }

        let mut changes = replica.unapplied.changes.borrow_mut();
        changes.extend(replica, end)?;
        // An unapplied entry may be committed, and its client may have the reply already.
        if changes.any_key > replica.applied
            || keys()?.any(|key| changes.names(machine, key, replica.applied))
        {
            return Err(NeedsLeader::Stale);
        }
        if self.may_lack_overdue_write(facts, replica, machine, changes.stamp_ms) {
            return Err(NeedsLeader::Stale);
        }
        // The leader would evict a hot key whose reads it does not see.
        let database = args.database();
        if self.cache.settings().counts_uses_in(database)
            && replica.lead.is_none()
            && spec.uses_keys()
        {
            self.cache.note_leased_uses(facts, shard, machine, database, keys()?)?;
        }

        let now_ms = self.estimated_clock_ms(facts, replica, machine)?.max(changes.stamp_ms);
        let expiring = machine.expiring_by(now_ms + EXPIRY_MARGIN_MS);
        let read = LocalRead { args, slot, generation: facts.generation_of(shard) };
        guard.read(read, &mut ReadClock { now_ms, expiring }, out)?;
        guard.probe(ReadId::Leased, end, read, now_ms, out);
        Ok(())
    }

    /// Whether commits have stalled for so long that a logged write may have been given up (P7).
    /// A follower may lack that entry, and judges by the timestamp of its last one.
    #[inline]
    fn may_lack_overdue_write(
        &self,
        facts: &Facts,
        replica: &Replica,
        machine: &Machine,
        last_stamp_ms: u64,
    ) -> bool {
        let committed = replica.raft.commit_index();
        if committed == replica.raft.last_index() {
            return false;
        }
        if let Some(lead) = &replica.lead {
            return lead.has_overdue_write(committed, facts.last_now.time);
        }
        let median_ms = self.clock.median_ms(replica.voters(), facts.me, facts.last_now);
        median_ms.is_none_or(|it| it + machine.ahead_ms() >= last_stamp_ms + OVERDUE_MICROS / 1_000)
    }

    /// Estimates the shard's clock at the leader, which follows the median of the voters' clocks.
    #[inline]
    fn estimated_clock_ms(
        &self,
        facts: &Facts,
        replica: &Replica,
        machine: &Machine,
    ) -> Result<u64, NeedsLeader> {
        // While the cluster follows a Redis, a shard reports no next expiry, but has TTLs (P31).
        let may_have_ttls = machine.next_expiry_ms().is_some() || facts.importer != 0;
        if !may_have_ttls {
            return Ok(machine.clock_ms());
        }
        // An idle shard's clock stands still, while its keys expire by the time of day.
        let median_ms = self.clock.median_ms(replica.voters(), facts.me, facts.last_now);
        let median_ms = median_ms.ok_or(NeedsLeader::Expiry)?;
        Ok(machine.clock_ms().max(median_ms.saturating_add(machine.ahead_ms())))
    }
}

/// The keys that a command of the log may change; `None` if these may be any keys.
pub(super) fn changed_keys(args: Args<'_>) -> Option<impl Iterator<Item = &[u8]>> {
    // Every replica refuses the writes of such a script.
    let is_read_only = ScriptCall::forbids_writes(args);
    let keys = if is_read_only { None } else { Some(keys_of(resolve(args).ok()?, args)?) };
    Some(keys.into_iter().flatten())
}

/// The keys of a command, unless the command may use others, or another database.
fn keys_of<'a>(spec: &'a Spec, args: Args<'a>) -> Option<impl Iterator<Item = &'a [u8]>> {
    if spec.route != Route::Keyed || !spec.has_keys() {
        return None;
    }
    // These commands may run other commands, on keys that they don't declare.
    if matches!(spec.family, Family::Scripting | Family::Transactions | Family::Server) {
        return None;
    }
    // `SORT` finds keys by patterns. `MOVE` and `COPY` may write to another database.
    if matches!(spec.role, Role::Sort | Role::Move | Role::Copy) {
        return None;
    }
    // A time series names further keys.
    if spec.may_use_partners(args) {
        return None;
    }
    let keys = spec.keys(args).ok()?;
    Some(keys.map(|(_, key)| key))
}

/// The bucket in which a write of this key invalidates leased reads.
pub fn bucket_of(key: &[u8]) -> usize {
    xxh3_64(key) as usize % BUCKETS
}

#[cfg(test)]
mod tests {
    use flotilla_kv::{ArgsBuf, ChunkHead, ChunkWriter, EntryWriter, Origin, TABLE_VERSION};

    use super::*;

    #[test]
    fn an_unapplied_command_without_keys_may_change_any_key() {
        let origin = Origin { node: 1, incarnation: 1, nonce: 1, lane: 0 };
        let head = ChunkHead { origin, epoch: 1, acked: 0, floor: 0, unsettled: None };
        let mut chunk = ChunkWriter::begin(&head);
        let flush = ArgsBuf::from_slices(&[b"FLUSHDB"]);
        chunk.push(1, flotilla_kv::WHOLE_SHARD, 0, false, flush.as_args());
        let mut entry = EntryWriter::new(TABLE_VERSION, 1_000, None);
        entry.push_chunk(&chunk.finish());
        let mut changes = Changes::default();
        changes.add(Index(5), EntryView::parse(&entry.finish()).expect("it was just written"));
        assert_eq!(changes.any_key, Index(5));
    }
}
