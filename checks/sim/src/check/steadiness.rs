//! Steadiness: liveness under load and during faults. A fault may stall only the work that depends
//! on it [Thesis §3.10, §4.2.3, §6.2, §9.6].
//!
//! A machine is *healthy* after some election timeouts without a fault of its own or of its links
//! to other healthy machines. While a shard's leader and a quorum are healthy:
//!
//! - the leader keeps its term, unless it transfers the leadership;
//! - a transfer to a healthy machine completes;
//! - every healthy machine applies committed entries promptly;
//! - the clients of healthy machines are answered.
//!
//! A coordinator that reaches one leader but not another keeps its locks until the request timeout
//! (P16). A client's wait does not count while such a *stranded* lock is younger than that.
//!
//! The check runs only if all faults hit one machine, so that their reach is known, and only if no
//! ordinary delay can reach an election timeout.

use std::collections::{BTreeMap, VecDeque};

use flotilla_kv::{TransactionId, TransactionRole};
use flotilla_node::Inspection;
use flotilla_raft::Term;
use flotilla_shard::{NodeId, ShardId};

use super::View;
use crate::clock::Micros;
use crate::config::{Config, Driver};
use crate::counters::Counters;
use crate::features::Feature;

/// The time between two checks.
const POLL_INTERVAL: Micros = 50_000;
/// A machine is healthy after this many election timeouts without a fault, plus the time to
/// reconnect its links.
const HEALTHY_AFTER: u64 = 6;
const LINKED_AFTER: Micros = 1_000_000;
/// The target of a leadership transfer may get the request this much later.
const HEARD_WITHIN: Micros = 5_000_000;
/// The sender of a snapshot waits for a reply for fewer election timeouts than this.
const UNANSWERED_FOR: u64 = 12;
/// The check is off if snapshots travel more slowly than this, bytes per second.
const RATE_MIN: u64 = 1 << 20;
/// The longest delay, as a multiple of the usual one.
const TAIL: u64 = 90;
/// The check is off if clocks drift by more than this, parts per million, since timeouts then
/// differ.
const DRIFT_MAX: u64 = 1_000;
/// A healthy machine applies a committed entry within this time plus an election timeout.
const LAG_MAX: Micros = 300_000;
/// A client is answered within this time plus an election timeout.
const ANSWERED_WITHIN: Micros = 500_000;
/// A coordinator that still sends but hears nothing holds its locks this much longer: other nodes
/// end its transactions only when it has been silent for an election timeout (P16).
const UNLOCKED_WITHIN: Micros = 2_000_000;

/// The health of the machines and the progress of the shards, as of the last check.
#[derive(Debug, Default)]
pub(crate) struct Steadiness {
    /// The time of the next check.
    due: Micros,
    /// An election timeout.
    timeout: Micros,
    /// By machine: the last time at which it had a fault.
    unhealthy_at: Vec<Micros>,
    shards: BTreeMap<ShardId, ShardProgress>,
    /// The transactions with stranded locks, and when a check first saw each.
    stranded: BTreeMap<TransactionId, Micros>,
    /// The last check at which a stranded lock was within its time.
    stranded_at: Micros,
}

/// The oldest unanswered request of a client.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OpenRequest {
    pub(crate) client: usize,
    pub(crate) connection: u64,
    pub(crate) sent: Micros,
    /// Whether any unanswered command of the client has keys in several slots.
    pub(crate) has_several_slots: bool,
}

/// The progress of one shard.
#[derive(Debug, Default)]
struct ShardProgress {
    /// The leader, its term and since when it leads, if the leader and a quorum are healthy.
    lead: Option<(usize, Term, Micros)>,
    /// The start of the last leadership transfer, until its result is checked.
    handed_at: Option<Micros>,
    /// The leader may change until this time.
    may_go_until: Micros,
    /// Since when a healthy quorum has had no leader.
    alone_since: Option<Micros>,
    /// The commit index at the last checks.
    committed: VecDeque<(Micros, u64)>,
    /// By machine: the last time at which its log was full.
    full_at: BTreeMap<usize, Micros>,
}

impl Steadiness {
    pub(crate) fn new(config: &Config) -> Self {
        let timeout = config.node.election_timeout_ms * 1_000;
        let written = if config.driver == Driver::Inline { config.disk_latency } else { 0 };
        let tail = TAIL * (config.latency + written) + 3 * config.turn_delay;
        let beats = 2 * config.node.heartbeat_ms * 1_000;
        let is_judged = config.victim.is_some()
            && tail + beats < timeout
            && config.drift_ppm <= DRIFT_MAX
            && config.node.snapshot_bytes_per_second >= RATE_MIN;
        let due = if is_judged { 0 } else { Micros::MAX };
        let unhealthy_at = vec![0; config.layout.nodes.len() + config.joiners];
        Self { due, timeout, unhealthy_at, ..Self::default() }
    }

    pub(crate) fn is_due(&self, now: Micros) -> bool {
        self.due <= now
    }

    /// Records that a machine has a fault.
    pub(crate) fn mark_unhealthy(&mut self, at: usize, now: Micros) {
        self.unhealthy_at[at] = self.unhealthy_at[at].max(now);
    }

    /// Records the loss of a snapshot message, after which the sender waits long before it
    /// restarts.
    pub(crate) fn vanished(&mut self, (one, other): (usize, usize), now: Micros) {
        for at in [one, other] {
            self.mark_unhealthy(at, now + UNANSWERED_FOR * self.timeout);
        }
    }

    /// Records a broken connection as a fault of the end that has been healthy for less long.
    pub(crate) fn broken(&mut self, (one, other): (usize, usize), now: Micros) {
        let first = self.unhealthy_at[one] >= self.unhealthy_at[other];
        self.mark_unhealthy(if first { one } else { other }, now);
    }

    /// Records the start of a leadership transfer.
    pub(crate) fn handed_over(&mut self, shard: ShardId, now: Micros) {
        let progress = self.shards.entry(shard).or_default();
        (progress.handed_at, progress.may_go_until) = (Some(now), now + HEARD_WITHIN);
    }

    /// Records that held messages arrive now. An old pre-vote among them still counts, and may
    /// cause an election.
    pub(crate) fn released(&mut self, now: Micros) {
        for progress in self.shards.values_mut() {
            progress.may_go_until = progress.may_go_until.max(now + 2 * self.timeout);
        }
    }

    /// Whether the run is judged, and this machine and a quorum of every shard are healthy.
    pub(crate) fn vouches_for(&self, at: usize, now: Micros) -> bool {
        self.due < Micros::MAX
            && self.healthy_since(at, now).is_some()
            && self.shards.values().all(|shard| shard.lead.is_some())
    }

    /// The time since which a machine is healthy.
    fn healthy_since(&self, at: usize, now: Micros) -> Option<Micros> {
        let since = self.unhealthy_at[at] + HEALTHY_AFTER * self.timeout + LINKED_AFTER;
        (since <= now).then_some(since)
    }

    /// Records the machines that have a fault now. A faulty link counts against the end with the
    /// most faulty links.
    pub(crate) fn note_unhealthy(&mut self, view: View<'_>) {
        let (now, late) = (view.now, view.now + self.timeout);
        let mut links = view.network.faulty_links(late);
        let touches = |at: usize| move |link: &(usize, usize)| link.0 == at || link.1 == at;
        for (at, _) in view.machines.iter().enumerate().filter(|(_, one)| one.is_unhealthy(now)) {
            self.mark_unhealthy(at, now);
            links.retain(|link| !touches(at)(link));
        }
        while !links.is_empty() {
            let count = |at: usize| links.iter().filter(|link| touches(at)(link)).count();
            let worst = (0..view.machines.len())
                .max_by_key(|&at| (count(at), self.unhealthy_at[at]))
                .expect("there are machines");
            self.mark_unhealthy(worst, now);
            links.retain(|link| !touches(worst)(link));
        }
    }

    /// Checks that every shard with a healthy leader and quorum makes progress.
    pub(crate) fn check(
        &mut self,
        view: View<'_>,
        voters: &BTreeMap<ShardId, Vec<usize>>,
        requests: &[OpenRequest],
        counters: &mut Counters,
    ) -> Result<(), String> {
        self.due = view.now + POLL_INTERVAL;
        self.note_unhealthy(view);
        let processes = view.machines.iter().enumerate();
        let processes = processes.filter_map(|(at, one)| Some((at, one.process.as_ref()?)));
        let replicas: Vec<(usize, Inspection)> = processes
            .flat_map(|(at, process)| process.node.inspect().map(move |replica| (at, replica)))
            .collect();
        let mut all_since = Some(0);
        for (&shard, voters) in voters {
            let of_shard: Vec<&(usize, Inspection)> =
                replicas.iter().filter(|(_, replica)| replica.shard == shard).collect();
            let since = self
                .check_shard(shard, voters, &of_shard, view.now)
                .map_err(|wrong| format!("shard {shard}: {wrong}"))?;
            counters.steady_looks += u64::from(since.is_some());
            all_since = all_since.zip(since).map(|(one, other)| one.max(other));
        }
        self.note_stranded(view, &replicas);
        let since = all_since.map(|since| since.max(self.stranded_at));
        since.map_or(Ok(()), |since| self.judge_clients(view, requests, since))
    }

    /// Records the locks whose coordinator is heard by their shard's leader, but not by another
    /// leader. The first leader can't tell such a coordinator from one that waits for a lock.
    fn note_stranded(&mut self, view: View<'_>, replicas: &[(usize, Inspection)]) {
        let before = std::mem::take(&mut self.stranded);
        let leaders = || replicas.iter().filter(|(_, replica)| replica.leads);
        for (at, replica) in leaders() {
            let is_stranded = |coordinator: &usize| {
                !view.network.is_cut(*coordinator, *at)
                    && leaders().any(|(other, _)| view.network.is_cut(*coordinator, *other))
            };
            let Some(process) = &view.machines[*at].process else { continue };
            for open in process.node.open_transactions(replica.shard) {
                if matches!(open.role, TransactionRole::Prepared(_))
                    && view.hosts.machines.get(&NodeId(open.id.node)).is_some_and(is_stranded)
                {
                    self.stranded.insert(open.id, *before.get(&open.id).unwrap_or(&view.now));
                }
            }
        }
        let age_max = view.config.node.request_timeout_ms * 1_000 + self.timeout;
        if self.stranded.values().any(|since| view.now - since <= age_max) {
            self.stranded_at = view.now;
        }
    }

    /// Checks that no client waits too long, given that all shards are healthy since `since`.
    fn judge_clients(
        &self,
        view: View<'_>,
        requests: &[OpenRequest],
        since: Micros,
    ) -> Result<(), String> {
        let locked = if has_deaf_coordinator(view, requests) { UNLOCKED_WITHIN } else { 0 };
        let (node, has_leases) = (&view.config.node, view.config.features.has(Feature::Leases));
        let lease = if has_leases {
            2 * node.read_lease_micros() + 3 * node.heartbeat_ms * 1_000
        } else {
            0
        };
        let patience = ANSWERED_WITHIN + self.timeout + locked + lease;
        for &OpenRequest { client: number, connection: id, sent, .. } in requests {
            // A client that got `MOVED` stays connected here until it has all its replies.
            let asked = view.network.connection(id).and_then(|it| it.parties[1].machine());
            let Some(healthy_since) = asked.and_then(|at| self.healthy_since(at, view.now)) else {
                continue;
            };
            let waits = view.now - sent.max(since).max(healthy_since);
            if waits > patience && view.network.is_reading(id, 0) {
                return Err(format!("client {number} has no answer after {waits} µs"));
            }
        }
        Ok(())
    }

    /// Checks a shard's replicas. Returns since when its leader and a quorum are healthy, if they
    /// are.
    fn check_shard(
        &mut self,
        shard: ShardId,
        voters: &[usize],
        replicas: &[&(usize, Inspection)],
        now: Micros,
    ) -> Result<Option<Micros>, String> {
        let healthy: Vec<usize> =
            voters.iter().copied().filter(|at| self.healthy_since(*at, now).is_some()).collect();
        let has_quorum = healthy.len() > voters.len() / 2;
        let timeout = self.timeout;
        let home_since = voters.first().and_then(|at| self.healthy_since(*at, now));
        let progress = self.shards.entry(shard).or_default();
        let leaders = replicas.iter().filter(|(_, replica)| replica.leads);
        let leader = leaders.max_by_key(|(_, replica)| replica.term);
        let before = progress.lead.take().filter(|(at, ..)| has_quorum && healthy.contains(at));
        if !has_quorum {
            (progress.alone_since, progress.handed_at) = (None, None);
            progress.committed.clear();
            return Ok(None);
        }
        let may_go = now <= progress.may_go_until;
        let Some((at, replica)) = leader else {
            let alone = now - *progress.alone_since.get_or_insert(now);
            return match before {
                Some((at, term, _)) if !may_go => {
                    Err(format!("node {} lost its leadership of term {term} while healthy", at + 1))
                }
                _ if alone > 4 * timeout => Err("a healthy quorum has no leader".to_string()),
                _ => Ok(None),
            };
        };
        progress.alone_since = None;
        let same = before.filter(|(leader, term, _)| (*leader, *term) == (*at, replica.term));
        if let (None, Some((one, term, _)), false) = (same, before, may_go) {
            return Err(format!(
                "node {} leads term {}, although the healthy node {} led term {term}",
                at + 1,
                replica.term,
                one + 1
            ));
        }
        if let Some(handed_at) = progress.handed_at {
            let late = now - handed_at > timeout + POLL_INTERVAL;
            let home_is_healthy = home_since.is_some_and(|since| since <= handed_at);
            if late && home_is_healthy && same.is_some_and(|(_, _, since)| since <= handed_at) {
                return Err(format!("node {} does not complete its leadership transfer", at + 1));
            }
            if late || Some(at) == voters.first() {
                progress.handed_at = None;
            }
        }
        if !healthy.contains(at) {
            progress.committed.clear();
            return Ok(None);
        }
        let since = same.map_or(now, |(.., since)| since);
        progress.lead = Some((*at, replica.term, since));
        progress.committed.push_back((now, replica.commit.0));
        let long_ago = now.saturating_sub(LAG_MAX + timeout);
        let mut due = None;
        while let Some((_, commit)) = progress.committed.pop_front_if(|(at, _)| *at <= long_ago) {
            due = Some(commit);
        }
        for (at, _) in replicas.iter().filter(|(_, replica)| replica.has_full_log) {
            progress.full_at.insert(*at, now);
        }
        // A replica whose log was full may lag while it catches up.
        let had_room =
            |at: &usize| progress.full_at.get(at).is_none_or(|full_at| *full_at <= long_ago);
        let late = |(at, replica): &&&(usize, Inspection)| {
            healthy.contains(at) && had_room(at) && Some(replica.applied.0) < due
        };
        if let Some((at, replica)) = replicas.iter().find(late) {
            let due = due.unwrap_or_default();
            return Err(format!(
                "node {} has applied {}, and {due} was committed long ago",
                at + 1,
                replica.applied
            ));
        }
        Ok(Some(since))
    }
}

/// Whether a machine that sends to another one without hearing it has a command over several
/// slots open.
fn has_deaf_coordinator(view: View<'_>, requests: &[OpenRequest]) -> bool {
    let cut = &view.network.cut;
    let is_deaf = |at| cut.iter().any(|&(from, to)| to == at && !cut.contains(&(to, from)));
    requests.iter().any(|request| {
        let asked =
            view.network.connection(request.connection).and_then(|it| it.parties[1].machine());
        asked.is_some_and(is_deaf) && request.has_several_slots
    })
}
