//! Starts commands again after their keys have moved between shards.
//!
//! **Refused commands** (P14). A shard refuses a request that was routed by an older slot map, and
//! has then applied nothing of it. The node reads the new map, and plans the command again; the
//! client notices only a delay. `connection/replanning.rs` keeps the order: all of a client's open
//! commands end first, then the refused ones start in their order, and only then new ones.
//!
//! **Gatherings** (P32). A call over several shards copies values to one of them. If the values are
//! too large for that, the node asks the planner to move the keys into one shard, and the call
//! waits. The call has had no effect, and afterwards starts again like a refused command.

use flotilla_kv::command::Spec;
use flotilla_kv::execute::home_call::TOO_MUCH;
use flotilla_node_base::event::ConnId;
use flotilla_node_base::facts::Facts;
use flotilla_node_coordinator::WaitingClient;
use flotilla_node_io::Io;
use flotilla_node_requests::errors;
use flotilla_node_requests::shard_reply::KEYS_MOVED;
use flotilla_node_shards::Shards;
use flotilla_raft::Time;
use flotilla_shard::SlotMap;

use crate::connection::{Caller, Replan, Start, Wait};
use crate::plan::shard_of;
use crate::{Backend, Clients};

/// A refused command gets its error once it is this old and the node finds no newer map,
/// microseconds.
const REPLANNED_MICROS_MAX: u64 = 60_000_000;

/// A call waits this many request timeouts for its keys to meet.
const GATHERING_TIMEOUTS: u64 = 12;

/// A call whose values are too large to travel. It starts again once one shard has its keys.
#[derive(Debug)]
pub(super) struct Gathering {
    client: WaitingClient,
    keys: Vec<Vec<u8>>,
    /// The time at which the call fails.
    until: Time,
}

impl Gathering {
    /// Whether one shard has all the keys.
    fn has_met(&self, facts: &Facts) -> bool {
        let mut owners = self.keys.iter().map(|key| facts.map.as_ref()?.owner_of(key));
        owners.next().is_none_or(|first| owners.all(|it| it == first))
    }
}

impl Clients {
    /// Lets a call wait while the planner moves its keys into one shard, or else fails the call.
    pub(super) fn gather_keys(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        client: WaitingClient,
        keys: Vec<Vec<u8>>,
    ) {
        let until =
            facts.last_now.time + GATHERING_TIMEOUTS * facts.options.request_timeout_ms * 1_000;
        let call = Gathering { client, keys, until };
        // If the keys share a shard already, no move would help.
        if !call.has_met(facts) && backend.sharding.ask_for_group(facts, &call.keys) {
            self.gatherings.push(call);
        } else {
            self.answer_waiting(facts, io, backend, &call.client, &[TOO_MUCH]);
        }
    }

    /// Restarts the calls whose keys have met, and fails those that have waited too long.
    pub fn review_gatherings(&mut self, facts: &Facts, io: &mut Io, backend: &mut Backend<'_>) {
        for call in std::mem::take(&mut self.gatherings) {
            if call.has_met(facts) {
                // This reply never reaches the client: it makes the node plan the call again.
                self.answer_waiting(facts, io, backend, &call.client, &[KEYS_MOVED]);
            } else if facts.last_now.time < call.until
                && backend.sharding.ask_for_group(facts, &call.keys)
            {
                self.gatherings.push(call);
            } else {
                self.answer_waiting(facts, io, backend, &call.client, &[TOO_MUCH]);
            }
        }
    }

    /// Starts a client's refused commands again. Returns whether its later commands may follow.
    #[cold]
    pub(super) fn restart_refused(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        conn: ConnId,
    ) -> bool {
        loop {
            let (spec, restart) =
                match self.connections.next_replan(conn, backend.sharding.awaits_map()) {
                    Replan::Restart(spec, restart) => (spec, restart),
                    step => return matches!(step, Replan::Done),
                };
            // A restart skips `check_node` in `dispatch.rs`: the command has passed that check at
            // its first start, and has been open ever since. So the command is concurrent with any
            // later change of users, of the importer or of the replicas, like a request that its
            // queue resends (P19). But a restart must obey `CLIENT PAUSE`, on which a backup
            // relies.
            let is_paused = self.connections.connection(conn).is_some_and(|it| it.is_paused(spec));
            let Some(caller) = self.connections.get_mut(conn) else { return false };
            let start = if is_paused {
                Start::Wait(Wait::Pause)
            } else if caller.client.is_pipeline_paused() || caller.changes_metadata() {
                // A command that has just started again must run alone, as a transaction over
                // several shards does. The later refused commands wait for its reply.
                Start::Wait(Wait::Replies)
            } else if let Some(error) = error_of_restart(facts, io, backend, caller, spec) {
                let place = caller.client.defer();
                caller.fill(place, &error);
                Start::Done
            } else {
                self.start_in_order(facts, io, backend, conn, spec, facts.last_now)
            };
            if !self.connections.end_restart(conn, *restart, start) {
                return false;
            }
        }
    }

    /// Prepares for a new map, while `facts` still has the former one.
    pub fn before_new_map(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &mut Shards,
        map: &SlotMap,
    ) {
        self.tracking.before_new_map(facts, io, shards, &self.connections, map);
        // In a single shard no script has lacked a key, so its runs so far prove nothing for
        // several.
        if facts.data_shards.len() == 1 {
            self.scripts.forget_history();
        }
    }

    /// Lets refused and blocked commands try again under the new map. `has_skipped` says that the
    /// node has missed a map in between.
    pub fn on_new_map(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &mut Shards,
        has_skipped: bool,
    ) {
        // A next command would go by the new map, and overtake open ones that may still be refused.
        self.connections.drain_all();
        self.blocked.on_new_map(facts, io, shards, has_skipped);
    }
}

/// The error for a refused command that must not start again, or would only wait in vain.
fn error_of_restart(
    facts: &Facts,
    io: &Io,
    backend: &Backend<'_>,
    caller: &mut Caller,
    spec: &Spec,
) -> Option<Vec<u8>> {
    if let Some(error) = caller.refusal_of_restart(spec, facts.last_now.time) {
        return Some(error.to_vec());
    }
    // During a restart, `last_input_at` is the arrival of the refused command.
    let age_micros = facts.last_now.time.since(caller.client.last_input_at());
    // Another attempt by the same map would be refused again.
    if age_micros > REPLANNED_MICROS_MAX && facts.map_epoch() == backend.sharding.refused_epoch() {
        return Some(KEYS_MOVED.to_vec());
    }
    // The commands of a batch that has timed out would otherwise time out again, one by one.
    let (shard, ..) = shard_of(spec, caller.client.args(), facts.map.as_ref()?)?;
    let timeout_micros = facts.options.request_timeout_ms * 1_000;
    let is_lost = backend.shards.target_of(facts, io, shard).is_none();
    if !is_lost || age_micros + facts.deadline_slack() < timeout_micros {
        return None;
    }
    // A batch gives up a little before the timeout, and then proves no long lack of a leader.
    let error = if age_micros < timeout_micros { errors::not_locked } else { errors::no_leader };
    Some(error(facts, shard).into_bytes())
}
