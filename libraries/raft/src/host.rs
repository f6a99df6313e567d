//! Coalesced heartbeats: one heartbeat per pair of hosts for many groups.
//!
//! An idle group sends only heartbeats, and a thousand idle groups send a thousand times as many. A
//! host with many groups instead sends one [`Heartbeat`] to each other host. The heartbeat carries
//! claims (`claim.rs`) of the sending host's leaders about their followers on the receiving host.
//! The list of claims is sent only when it has changed. While the list's generation stays the same,
//! each heartbeat renews all its claims. The reply lists the rejected claims.
//!
//! A follower has contact with its leader if the leader's host sent a heartbeat **and** claims this
//! group in this term. A leader has contact with a follower if the follower's host replied **and**
//! accepted this exact claim. A live host alone says nothing about a group.
//!
//! # How to use it
//!
//! - Set [`crate::Config::shares_heartbeats`] for each core. A leader then sends no heartbeats of
//!   its own to followers that are up to date ([`Raft::claims`]).
//! - After each step of a leader, pass its claims to [`Heartbeats::set_claim`]. When a core's
//!   leader or term changes, call [`Heartbeats::lapse`].
//! - Before stepping a core, call [`Heartbeats::contacts`] and step the inputs it returns, once per
//!   turn of the host's loop. Deadlines, leader stickiness and CheckQuorum all depend on them.
//! - At [`Heartbeats::deadline`], send the heartbeats that [`Heartbeats::wake`] returns. Step
//!   [`Input::Claim`] for each claim that [`Heartbeats::on_heartbeat`] asks about, and
//!   [`Input::ClaimRefused`] for each claim that [`Heartbeats::on_reply`] returns.
//!
//! # Invariants
//!
//! A leader counts a claim as contact from the first reply to a generation that contained the
//! claim. A follower counts a claim until its leader or its term changes. Replies addressed to
//! another incarnation of a host are ignored.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::{Index, Input, Raft, ReplicaId, Term, Time};

/// The id of a host that takes part in coalesced heartbeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HostId(pub u64);

/// The id of a Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GroupId(pub u64);

/// A leader's statement to one follower that the leader is alive and has nothing left to send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Claim {
    /// The group.
    pub group: GroupId,
    /// The leader.
    pub from: ReplicaId,
    /// The follower.
    pub to: ReplicaId,
    /// The leader's term.
    pub term: Term,
    /// The leader's commit index.
    pub commit: Index,
}

/// A coalesced heartbeat from one host to another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Heartbeat {
    /// The sender's incarnation, which increases at each start.
    pub incarnation: u64,
    /// The version of the list of claims, which increases with each change.
    pub generation: u64,
    /// The claims, unless the receiver is known to have this generation.
    pub claims: Option<Vec<Claim>>,
}

/// The reply to a coalesced heartbeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeartbeatReply {
    /// The incarnation in the heartbeat being answered.
    pub incarnation: u64,
    /// The generation in the heartbeat being answered.
    pub generation: u64,
    /// Whether the replying host has the claims of that generation. If not, they must be resent.
    pub known: bool,
    /// The groups whose claims were rejected.
    pub refused: Vec<GroupId>,
}

/// The heartbeats of one host.
#[derive(Debug)]
pub struct Heartbeats {
    incarnation: u64,
    /// The time between two heartbeats, µs.
    interval: u64,
    /// The time of the next heartbeats.
    at: Time,
    /// This host's claims, by receiving host.
    own: BTreeMap<HostId, Outgoing>,
    /// The other hosts' claims, by sending host.
    theirs: BTreeMap<HostId, Incoming>,
}

/// This host's claims on the followers of one other host.
#[derive(Debug, Default)]
struct Outgoing {
    /// The version of `claims`.
    generation: u64,
    claims: BTreeMap<GroupId, Claimed>,
    /// The newest generation that was acknowledged, and the time of the reply.
    answered: Option<(u64, Time)>,
}

/// A claim in the current list.
#[derive(Debug)]
struct Claimed {
    claim: Claim,
    /// The first generation that contained the claim.
    since: u64,
}

/// The newest list of one other host, without the claims that this host has rejected.
#[derive(Debug)]
struct Incoming {
    incarnation: u64,
    generation: u64,
    claims: BTreeMap<GroupId, Claim>,
    /// The groups whose claims were accepted earlier and have lapsed since. The next reply rejects
    /// them.
    lapsed: Vec<GroupId>,
    /// The time of the last heartbeat of this generation.
    heard_at: Time,
}

impl Heartbeats {
    /// Creates the heartbeat state for this incarnation of a host. Heartbeats are sent every
    /// `interval` µs.
    pub fn new(incarnation: u64, interval: u64) -> Self {
        let own = BTreeMap::new();
        let theirs = BTreeMap::new();
        Self { incarnation, interval, at: Time(0), own, theirs }
    }

    /// Sets a local leader's claim on the follower of `group` on host `peer`. `None` removes the
    /// claim.
    pub fn set_claim(&mut self, peer: HostId, group: GroupId, claim: Option<Claim>) {
        let own = self.own.entry(peer).or_default();
        if own.claims.get(&group).map(|known| known.claim) == claim {
            return;
        }
        own.generation += 1;
        let since = own.generation;
        match claim {
            Some(claim) => own.claims.insert(group, Claimed { claim, since }),
            None => own.claims.remove(&group),
        };
    }

    /// Invalidates all accepted claims for `group`. Call this when the local replica changes its
    /// leader, loses its leader, or enters another term.
    pub fn lapse(&mut self, group: GroupId) {
        for theirs in self.theirs.values_mut() {
            if theirs.claims.remove(&group).is_some() {
                theirs.lapsed.push(group);
            }
        }
    }

    /// Returns the time at which to call [`Heartbeats::wake`].
    pub fn deadline(&self) -> Time {
        if self.own.values().any(|own| !own.claims.is_empty()) { self.at } else { Time::NEVER }
    }

    /// Returns the heartbeats to send, or none before the deadline.
    pub fn wake(&mut self, now: Time) -> Vec<(HostId, Heartbeat)> {
        if now < self.deadline() {
            return Vec::new();
        }
        self.at = now + self.interval;
        let incarnation = self.incarnation;
        let claiming = self.own.iter().filter(|(_, own)| !own.claims.is_empty());
        let heartbeat = |(peer, own): (&HostId, &Outgoing)| {
            let known = own.answered.is_some_and(|(generation, _)| generation == own.generation);
            let list = || own.claims.values().map(|claimed| claimed.claim).collect();
            let generation = own.generation;
            let claims = (!known).then(list);
            (*peer, Heartbeat { incarnation, generation, claims })
        };
        claiming.map(heartbeat).collect()
    }

    /// Handles a heartbeat. The callback `upholds` must step the claim's core with [`Input::Claim`]
    /// and return the result of [`Raft::upholds`]. Returns the reply, or `None` if the heartbeat is
    /// from an earlier incarnation or generation.
    pub fn on_heartbeat(
        &mut self,
        from: HostId,
        heartbeat: Heartbeat,
        now: Time,
        mut upholds: impl FnMut(&Claim) -> bool,
    ) -> Option<HeartbeatReply> {
        let Heartbeat { incarnation, generation, claims } = heartbeat;
        let known = self.theirs.get(&from);
        let version = (incarnation, generation);
        if known.is_some_and(|known| version < (known.incarnation, known.generation)) {
            return None;
        }
        let mut refused = Vec::new();
        if let Some(claims) = claims {
            let (upheld, others): (Vec<Claim>, Vec<Claim>) =
                claims.into_iter().partition(|claim| upholds(claim));
            refused.extend(others.into_iter().map(|claim| claim.group));
            let claims = upheld.into_iter().map(|claim| (claim.group, claim)).collect();
            let lapsed = Vec::new();
            let heard = Incoming { incarnation, generation, claims, lapsed, heard_at: now };
            self.theirs.insert(from, heard);
        }
        // A heartbeat without a list renews only the list of exactly its generation.
        let theirs = self.theirs.get_mut(&from);
        let theirs = theirs.filter(|known| (known.incarnation, known.generation) == version);
        let known = theirs.is_some();
        if let Some(theirs) = theirs {
            theirs.heard_at = now;
            refused.append(&mut theirs.lapsed);
        }
        Some(HeartbeatReply { incarnation, generation, known, refused })
    }

    /// Handles a reply. Returns the rejected claims, for [`Input::ClaimRefused`]. They are dropped
    /// until the core makes them again.
    pub fn on_reply(&mut self, from: HostId, reply: HeartbeatReply, now: Time) -> Vec<Claim> {
        let Some(own) = self.own.get_mut(&from) else { return Vec::new() };
        // Generations begin anew at each start, so such a reply is about another list.
        if reply.incarnation != self.incarnation || reply.generation > own.generation {
            return Vec::new();
        }
        let mut refused = Vec::new();
        for group in reply.refused {
            // The rejection does not apply to a claim made in a later generation.
            let meant = |claimed: &Claimed| claimed.since <= reply.generation;
            if own.claims.get(&group).is_some_and(meant) {
                refused.extend(own.claims.remove(&group).map(|claimed| claimed.claim));
                own.generation += 1;
            }
        }
        // Replies may be reordered. A host that lacks the list, as after its restart, must get the
        // list again, and upholds no claim until then.
        let newest = own.answered.map_or(0, |(generation, _)| generation);
        if reply.known && reply.generation >= newest {
            own.answered = Some((reply.generation, now));
        } else if !reply.known {
            own.answered = None;
        }
        refused
    }

    /// Returns the inputs to step before any other: the peers that the core has had contact with,
    /// and when. `host_of` maps a replica to its host.
    pub fn contacts(
        &self,
        group: GroupId,
        raft: &Raft,
        host_of: impl Fn(ReplicaId) -> Option<HostId>,
    ) -> Vec<Input> {
        let term = raft.term();
        if raft.is_leader() {
            let upheld = |peer: HostId| {
                let own = self.own.get(&peer)?;
                let claimed = own.claims.get(&group).filter(|known| known.claim.term == term)?;
                let (generation, at) = own.answered?;
                // A reply to an older list says nothing about this claim.
                (claimed.since <= generation).then_some((claimed.claim.to, at))
            };
            let upheld = self.own.keys().filter_map(|&peer| upheld(peer));
            return upheld.map(|(peer, at)| Input::Contact { peer, at }).collect();
        }
        let heard = |leader: ReplicaId| {
            let theirs = self.theirs.get(&host_of(leader)?)?;
            let claim = theirs.claims.get(&group)?;
            let same = claim.from == leader && claim.term == term;
            same.then_some(Input::Contact { peer: leader, at: theirs.heard_at })
        };
        raft.leader().and_then(heard).into_iter().collect()
    }
}
