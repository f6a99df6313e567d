//! Reads that follow a write at once, through another node if possible. A replica is stale for
//! less than a round trip, which a session that draws its own moments hardly ever meets. Other
//! reads follow their write in the same pipeline, and must not overtake that write (P8). A write
//! with an unknown outcome is read back after its deadline.

use flotilla_resp::Value;

use super::{Pending, Session, Sessions};
use crate::clients::CLOSE_ARRIVES_WITHIN;
use crate::clock::Micros;
use crate::cluster::Cluster;
use crate::family::RACES;
use crate::mixed::call::{Call, Item};
use crate::mixed::composer::Role;
use crate::mixed::{KEYS, Step, members};
use crate::network::Link;

/// A key that a write with an unknown outcome may change.
#[derive(Debug)]
pub(super) struct GivenUp {
    deadline: Micros,
    generation: usize,
    database: u8,
    key: usize,
}

impl Sessions {
    /// Plans a read of a key that these writes may change. Their generation soon goes out of use,
    /// and only a read after their deadline shows that they come too late.
    pub(super) fn read_after_deadline(
        &mut self,
        cluster: &Cluster,
        generation: usize,
        writes: &[(Step, Option<Value>)],
    ) {
        let deadline = cluster.checkers.deadlines.after(cluster.now + CLOSE_ARRIVES_WITHIN);
        let written = writes.iter().find_map(|(step, _)| Some((step, members(step.keys).next()?)));
        if let Some((step, key)) = written {
            let database = step.args.as_args().database();
            self.given_up.push(GivenUp { deadline, generation, database, key });
        }
    }

    /// Sends such a read, if one is due and suits the session. Returns whether so.
    pub(super) fn read_given_up(
        &mut self,
        cluster: &mut Cluster,
        at: usize,
        bytes: &mut Vec<u8>,
    ) -> bool {
        let Session { role: Role::Default, connection, .. } = &self.all[at] else { return false };
        let is_due = |it: &GivenUp| it.deadline < cluster.now && it.database == connection.database;
        let Some(position) = self.given_up.iter().position(is_due) else { return false };
        let GivenUp { generation, key, .. } = self.given_up.remove(position);
        let read = self.generations[generation].theme.read("DUMP", key);
        self.send_call(cluster, at, Call::Single(Item::Command(read)), generation, bytes);
        true
    }

    /// Now and then pipelines a read of a key that the session's last call may change. Returns
    /// whether so.
    pub(super) fn read_own_write(
        &mut self,
        cluster: &mut Cluster,
        at: usize,
        bytes: &mut Vec<u8>,
    ) -> bool {
        let connection = &self.all[at].connection;
        let Some(last) = connection.waiting.back() else { return false };
        let write = last.call.steps().filter(|step| step.spec.is_write()).last();
        let Some(key) = write.and_then(|step| members(step.keys).last()) else { return false };
        let is_read_only = connection.cluster_client.is_some_and(|client| client.is_read_only);
        if !cluster.random.chance(if is_read_only { 70 } else { 15 }) {
            return false;
        }
        cluster.counters.reads_behind_writes += u64::from(is_read_only);
        let generation = last.generation;
        let theme = &self.generations[generation].theme;
        let call = Call::Single(Item::Command(theme.read(theme.plain_read(key), key)));
        self.generations[generation].calls += 1;
        self.send_call(cluster, at, call, generation, bytes);
        true
    }

    /// Lets an idle session read the keys that an answered call of `writer` may have changed.
    pub(super) fn read_back(&mut self, cluster: &mut Cluster, writer: usize, pending: &Pending) {
        let percent = cluster.config.workload.read_back_percent;
        let writes = pending.call.steps().filter(|step| step.spec.is_write());
        let keys = writes.fold(0, |all, step| all | step.keys);
        if percent == 0 || keys == 0 || self.is_ending || !cluster.random.chance(percent) {
            return;
        }
        let written = &self.all[writer].connection;
        let idle = self.all.iter().enumerate().filter_map(|(at, session)| {
            let Session { role: Role::Default, link: Link::Up(id), connection, .. } = session
            else {
                return None;
            };
            let is_free = connection.waiting.is_empty() && connection.greeting.is_empty();
            (at != writer && is_free && connection.database == written.database).then_some((
                connection.machine != written.machine,
                at,
                *id,
            ))
        });
        let Some((_, at, id)) = idle.max() else { return };
        // A write to one key also proves that the transactions before it are complete elsewhere.
        let is_wide = cluster.config.family == RACES && cluster.random.chance(50);
        let keys = if is_wide { 1 << cluster.random.position(KEYS) } else { keys };
        let mut bytes = Vec::new();
        for key in members(keys) {
            let theme = &self.generations[pending.generation].theme;
            let own = theme.plain_read(key);
            let verb = *cluster.random.pick(&[own, own, "DUMP", "EXISTS", "PTTL"]);
            let call = Call::Single(Item::Command(theme.read(verb, key)));
            self.send_call(cluster, at, call, pending.generation, &mut bytes);
        }
        cluster.trace.mix_bytes(&bytes);
        cluster.send(id, 0, bytes);
    }
}
