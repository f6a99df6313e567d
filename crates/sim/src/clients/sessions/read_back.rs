//! Reads that follow a write at once, through another node if possible. A replica is stale for
//! less than a round trip, which a session that draws its own moments hardly ever meets.

use super::{Pending, Session, Sessions};
use crate::cluster::Cluster;
use crate::family::RACES;
use crate::mixed::call::{Call, Item};
use crate::mixed::composer::Role;
use crate::mixed::{KEYS, Step, members};
use crate::network::Link;

impl Sessions {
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
            let name = &self.generations[pending.generation].theme.keys.names[key];
            let own = self.generations[pending.generation].theme.plain_read(key);
            let verb = *cluster.random.pick(&[own, own, "DUMP", "EXISTS", "PTTL"]);
            let step = Step { keys: 1 << key, ..Step::new(&[verb.as_bytes(), name]) };
            let call = Call::Single(Item::Command(step));
            self.send_call(cluster, at, call, pending.generation, &mut bytes);
        }
        cluster.trace.mix_bytes(&bytes);
        cluster.send(id, 0, bytes);
    }
}
