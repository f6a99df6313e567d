//! Reads by a lease (P37): a replica answers at once, unless an unapplied entry may change a key.
//!
//! Invariant: a leased read has the reply that the table would give after all committed entries.
//! The lease guarantees that the holder's log has these entries.

use std::cell::RefCell;

use flotilla_kv::command::{Family, Role, Route, Spec, resolve};
use flotilla_kv::entry::EntryView;
use flotilla_kv::{Args, ReadOutcome};
use flotilla_raft::{Index, Term, Time};
use flotilla_shard::ShardId;
use xxhash_rust::xxh3::xxh3_64;

use super::Shards;
use super::raft_driver::ENTRY_PER_READ;
use super::replica::{Replica, payload_of};
use crate::context::Context;
use crate::probe::{self, ReadId, Reply, Step};

/// After a warning that blocked clients may be woken, the leader reads queues for this long.
pub(super) const WAKING_MICROS: u64 = 2_000_000;
/// The leader reads the keys that expire this soon, since only its clock counts (P9).
const EXPIRY_MARGIN_MS: u64 = 100;
/// A replica that is further behind leaves all reads to the leader.
const UNAPPLIED_MAX: u64 = 256;
const BUCKETS: usize = 4_096;

/// The changes that a replica's table still lacks.
#[derive(Debug, Default)]
pub(crate) struct Unapplied {
    /// Reads bring this up to date, so that writes pay nothing.
    changes: RefCell<Changes>,
    waking_until: Time,
}

/// The keys that the entries of a log change.
#[derive(Debug, Default)]
struct Changes {
    /// A later term may replace the entries.
    term: Term,
    through: Index,
    /// The last entry that names a key of each hash bucket.
    buckets: Vec<Index>,
    /// The last entry that may change any key.
    any_key: Index,
    stamp_ms: u64,
}

impl Unapplied {
    pub(super) fn on_waking(&mut self, now: Time) {
        self.waking_until = now + WAKING_MICROS;
    }
}

impl Changes {
    /// Adds the unapplied entries up to `end`. Returns `None` if one is not at hand.
    fn extend(&mut self, replica: &Replica, end: Index) -> Option<()> {
        let term = replica.raft.term();
        // A new leader may have replaced the entries that were parsed.
        if self.term != term {
            *self = Self { term, buckets: vec![Index(0); BUCKETS], ..Self::default() };
        }
        self.through = self.through.max(replica.applied);
        while self.through < end {
            let index = self.through.next();
            let payload = payload_of(replica.raft.entry(index)?);
            if !payload.is_empty() {
                self.add(index, EntryView::parse(payload).ok()?);
            }
            self.through = index;
        }
        Some(())
    }

    fn add(&mut self, index: Index, entry: EntryView<'_>) {
        self.stamp_ms = self.stamp_ms.max(entry.stamp_ms);
        for command in entry.chunks().flat_map(|chunk| chunk.commands()) {
            match named_keys(command.args) {
                Some(keys) => keys.for_each(|key| self.buckets[bucket_of(key)] = index),
                None => self.any_key = index,
            }
        }
        // A new offset of the clock changes the time of day of every expiry.
        if entry.ahead_ms.is_some() {
            self.any_key = index;
        }
    }
}

impl Shards {
    /// Records that blocked clients of these shards may be woken, or that such a warning was lost.
    pub(crate) fn on_waking(&mut self, concerns: impl Fn(ShardId) -> bool, now: Time) {
        for replica in self.replicas.values_mut().filter(|it| concerns(it.shard)) {
            replica.unapplied.on_waking(now);
        }
    }

    /// Writes the reply to a read into the empty `out`. Returns `None` if the leader must serve.
    pub(crate) fn read_by_lease(
        &self,
        cx: &Context,
        (shard, slot): (ShardId, u16),
        (spec, args): (&Spec, Args<'_>),
        out: &mut Vec<u8>,
    ) -> Option<()> {
        let replica = self.replicas.get(shard)?;
        let now = cx.last_now;
        let end = replica.raft.leased_index(now.time)?;
        let machine = replica.machine()?;
        assert!(replica.applied <= end, "a lease covers all applied entries");
        // One read would have to parse too many entries.
        if end.0 > replica.applied.0 + UNAPPLIED_MAX {
            return None;
        }
        // A transaction that holds locks here may be committed in its primary already.
        if machine.lock_queue_end().is_some() {
            return None;
        }
        // The leader would evict a hot key whose reads it does not see.
        if self.cache.settings.evicts_from(args.database()) {
            return None;
        }
        // In Redis, no client sees an element that a blocked client takes (P17).
        if now.time < replica.unapplied.waking_until && may_read_queue(spec) {
            return None;
        }
        // Such a reply may depend on the leader's clock or on its access times.
        if spec.tips.contains(&"nondeterministic_output") {
            return None;
        }
        let mut keys = keys_of(spec, args)?;
        let mut changes = replica.unapplied.changes.borrow_mut();
        changes.extend(replica, end)?;
        // An unapplied entry may be committed, and its client may have the reply already.
        if changes.any_key > replica.applied
            || keys.any(|key| changes.buckets[bucket_of(key)] > replica.applied)
        {
            return None;
        }
        let mut clock_ms = machine.clock_ms().max(changes.stamp_ms);
        // An idle shard's clock stands still, while its keys expire by the time of day.
        if machine.next_expiry_ms().is_some() || cx.importer != 0 {
            let median_ms = self.clock.median_ms(replica.voters(), cx.me, now)?;
            clock_ms = clock_ms.max(median_ms.saturating_add(machine.ahead_ms()));
        }
        // A key must not come back here after the leader has shown it as expired.
        if machine.expiring_by(clock_ms + EXPIRY_MARGIN_MS).is_read_by(args) {
            return None;
        }
        let elements_max = cx.options.inline_elements_max(shard) / ENTRY_PER_READ;
        let place = (slot, cx.generation_of(shard));
        let outcome = machine.try_read(args, place, clock_ms, elements_max, out)?;
        // Only the leader can tell whether an error is final: it knows access times and maps.
        if outcome != ReadOutcome::Done || out.first() == Some(&b'-') {
            return None;
        }
        if let Some(probe) = probe::installed() {
            let read = ReadId::Leased;
            let reply = Reply {
                read,
                args,
                slot,
                clock_ms,
                table: machine,
                is_of_leader: false,
                bytes: out,
            };
            probe(shard, Step::ReadIndex(read, end));
            probe(shard, Step::Replied(reply));
        }
        Some(())
    }
}

/// Whether a read may see an element that a blocked client is about to take.
pub(crate) fn may_read_queue(spec: &Spec) -> bool {
    !matches!(spec.family, Family::String | Family::Bitmap | Family::Hash | Family::Set)
}

/// The keys of a command, unless the command may use others, or another database.
pub(super) fn named_keys(args: Args<'_>) -> Option<impl Iterator<Item = &[u8]>> {
    keys_of(resolve(args).ok()?, args)
}

fn keys_of<'a>(spec: &'a Spec, args: Args<'a>) -> Option<impl Iterator<Item = &'a [u8]>> {
    let names_all = spec.route == Route::Keyed
        && spec.has_keys()
        && !matches!(spec.family, Family::Scripting | Family::Transactions | Family::Server)
        && !matches!(spec.role, Role::Sort | Role::Move | Role::Copy);
    Some(spec.keys(args).ok().filter(|_| names_all)?.map(|(_, key)| key))
}

fn bucket_of(key: &[u8]) -> usize {
    xxh3_64(key) as usize % BUCKETS
}

#[cfg(test)]
mod tests {
    use flotilla_kv::{ArgsBuf, ChunkHead, ChunkWriter, EntryWriter, Origin, TABLE_VERSION};

    use super::*;
    use crate::testing::Host;

    const SHARD: ShardId = ShardId(1);

    /// A node that holds the lease of [`SHARD`], which has the key `c`.
    fn holder() -> Host {
        let mut host = Host::start(None, <_>::default());
        host.wait(100_000);
        host.ask("FLOTILLA CHANGE SET reads lease");
        host.wait(1_000_000);
        assert!(is_leased(&host));
        host
    }

    fn is_leased(host: &Host) -> bool {
        let args = ArgsBuf::from_slices(&[b"LLEN", b"c"]);
        let read = (resolve(args.as_args()).expect("a known command"), args.as_args());
        let place = (SHARD, flotilla_shard::slot_of(b"c").0);
        host.node.shards.read_by_lease(&host.node.cx, place, read, &mut Vec::new()).is_some()
    }

    #[test]
    fn a_peers_warning_leaves_the_queues_of_its_shard_to_the_leader() {
        let mut host = holder();
        host.node.shards.on_waking(|shard| shard != SHARD, host.now.time);
        assert!(is_leased(&host));
        host.node.shards.on_waking(|shard| shard == SHARD, host.now.time);
        assert!(!is_leased(&host));
    }

    #[test]
    fn a_holder_that_is_far_behind_leaves_all_reads_to_the_leader() {
        let mut host = holder();
        for _ in 0..UNAPPLIED_MAX + 2 {
            host.ask("INCR {c}other");
        }
        let end = host.node.shards.replicas.get(SHARD).expect("it exists").applied;
        for behind in UNAPPLIED_MAX..=UNAPPLIED_MAX + 2 {
            let replica = host.node.shards.replicas.get_mut(SHARD).expect("it exists");
            replica.applied = Index(end.0 - behind);
            assert_eq!(is_leased(&host), behind == UNAPPLIED_MAX);
        }
    }

    #[test]
    fn an_unapplied_command_without_keys_may_change_any_key() {
        let origin = Origin { node: 1, incarnation: 1, nonce: 1, lane: 0 };
        let head = ChunkHead { origin, epoch: 1, acked: 0, floor: 0, unsettled: None };
        let (mut chunk, flush) = (ChunkWriter::begin(&head), ArgsBuf::from_slices(&[b"FLUSHDB"]));
        chunk.push(1, flotilla_kv::WHOLE_SHARD, 0, false, flush.as_args());
        let mut entry = EntryWriter::new(TABLE_VERSION, 1_000, None);
        entry.push_chunk(&chunk.finish());
        let mut changes = Changes::default();
        changes.add(Index(5), EntryView::parse(&entry.finish()).expect("it was just written"));
        assert_eq!(changes.any_key, Index(5));
    }
}
