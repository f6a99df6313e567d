//! Tells the leaders which keys this node has read by its leases (P27, P37).
//!
//! A leader ranks keys by their uses, and would evict a hot key that only followers read. So a
//! follower collects the hashes of those keys, and reports them in batches. No client waits for a
//! report, and a lost report only makes its keys look colder.

use std::collections::BTreeMap;

use flotilla_kv::Machine;
use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::Control;
use flotilla_raft::Time;
use flotilla_shard::ShardId;

use crate::cache::Cache;
use crate::leader_table::Leaders;
use crate::read_guard::NeedsLeader;
use crate::replicas::Replicas;

/// A use waits this long for further ones, unless [`BATCH_USES`] are there earlier.
const DELAY_MICROS: u64 = 20_000;
const BATCH_USES: usize = 1_024;
/// With this many unreported uses, further reads go to their leaders.
const USES_MAX: usize = 16 * BATCH_USES;

/// The uses of keys that their leaders don't know yet.
#[derive(Debug)]
pub(super) struct LeasedUses {
    /// The hashes of the keys, by shard and database.
    hashes: BTreeMap<(ShardId, u8), Vec<u64>>,
    /// The number of all hashes.
    count: usize,
    /// The time of the next report.
    pub(super) due_at: Time,
}

impl Default for LeasedUses {
    fn default() -> Self {
        Self { hashes: BTreeMap::new(), count: 0, due_at: Time::NEVER }
    }
}

impl Cache {
    /// Records a follower's leased read of these keys. Fails if the leader can't be told.
    pub(crate) fn note_leased_uses<'a>(
        &self,
        facts: &Facts,
        shard: ShardId,
        machine: &Machine,
        database: u8,
        keys: impl Iterator<Item = &'a [u8]>,
    ) -> Result<(), NeedsLeader> {
        let mut uses = self.leased_uses.borrow_mut();
        if uses.count >= USES_MAX {
            return Err(NeedsLeader::Eviction);
        }
        // A read of a missing key does not count, as at the leader.
        for key in keys.filter(|key| machine.contains_key(database, key)) {
            uses.hashes.entry((shard, database)).or_default().push(machine.key_hash(key));
            uses.count += 1;
            let delay = if uses.count < BATCH_USES { DELAY_MICROS } else { 0 };
            uses.due_at = uses.due_at.min(facts.last_now.time + delay);
        }
        Ok(())
    }

    /// Sends the collected uses to the leaders, if a report is due.
    pub(crate) fn report_uses(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        replicas: &Replicas,
        leaders: &Leaders,
        now: Time,
    ) {
        if now < self.leased_uses.get_mut().due_at {
            return;
        }
        for ((shard, database), mut hashes) in self.leased_uses.take().hashes {
            // The leader, too, counts uses in quick succession once.
            hashes.sort_unstable();
            hashes.dedup();
            if let Some((_, leader)) = leaders.reachable(facts, io, replicas, shard) {
                io.queue_control(leader, &Control::Uses(shard, database, hashes));
            }
        }
    }
}
