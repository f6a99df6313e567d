//! The scopes of a search: an initial state, and a budget for each kind of action.

use flotilla_raft::{Configuration, ReplicaId};

use crate::cluster::Cluster;

/// An initial cluster, and bounds that make its state space finite or nearly so.
#[derive(Clone, Debug)]
pub struct Scope {
    /// The scope's name.
    pub name: &'static str,
    /// The initial state.
    pub begin: Begin,
    /// No replica enters a higher term.
    pub term_max: u64,
    /// The maximum number of times that each kind of action occurs.
    pub budget: Budget,
    /// The maximum number of messages in flight. Further messages are lost.
    pub under_way_max: usize,
    /// The search ends after this many distinct states.
    pub states_max: u64,
    /// The maximum depth of the search, in actions.
    pub actions_max: usize,
    /// A deliberate violation of the host's contract, to test that the checker detects it.
    pub fault: Option<HostFault>,
    /// The options that save round trips.
    pub shortcuts: Shortcuts,
}

/// The options that save round trips; each includes the former.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Shortcuts {
    /// Only the leader commits.
    None,
    /// The replica after the leader commits each proposal early.
    EarlyCommits,
    /// Voters hold read leases that outlast the search, so only messages end them.
    Leases,
}

/// The initial state of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Begin {
    /// Three empty voters.
    Blank,
    /// Three voters; the first and the third ask for votes in the first term.
    Split,
    /// Three voters; the first leads, and all know that its first entry is committed.
    Led,
    /// As [`Begin::Led`], plus two entries that the third replica did not get.
    Lagging,
    /// As [`Begin::Lagging`], and the other two have compacted those entries into snapshots.
    Compacted,
    /// Two voters, one of which leads, and an empty third replica.
    Two,
    /// As [`Begin::Two`], and the change to the first and third as voters has become joint.
    Joint,
    /// As [`Begin::Led`], and the first replica has restarted and leads again. That replica is
    /// loading an entry that only its disk has, and has announced a later one to the second.
    Announced,
}

/// The maximum number of times that each kind of action occurs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Budget {
    /// A replica loses power and restarts.
    pub crashes: u8,
    /// A message is lost.
    pub losses: u8,
    /// A message is delivered and delivered again later.
    pub repeats: u8,
    /// A leader receives a proposal.
    pub proposals: u8,
    /// A read is requested.
    pub reads: u8,
    /// A replica takes a snapshot of its applied state.
    pub snapshots: u8,
    /// A leader is asked to change the voters.
    pub changes: u8,
    /// A leader is asked to transfer its leadership.
    pub transfers: u8,
    /// A replica is paused for longer than any timeout.
    pub sleeps: u8,
    /// A payload that is only on disk is damaged.
    pub damages: u8,
    /// A deadline fires; `None` for no limit. With few deadlines, a search gets much deeper.
    pub wakes: Option<u8>,
}

/// A way in which a host breaks its contract.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HostFault {
    /// A vote is gone after a crash.
    ForgetsVote,
    /// The last entry is gone after a crash.
    ForgetsEntry,
    /// A damaged entry is taken for a torn tail after a crash, and the log is cut there.
    CutsAtDamage,
}

impl Scope {
    /// The voters that a change asks for.
    pub(crate) const CHANGED: [ReplicaId; 2] = [ReplicaId(1), ReplicaId(3)];

    /// Builds the initial cluster. Panics if the core fails to reach the described state.
    pub(crate) fn root(&self) -> Cluster {
        let ids = |ids: &[u64]| Configuration::of_voters(ids.iter().map(|&id| ReplicaId(id)));
        let all = [0, 1, 2];
        let some = [0, 1];
        let founding = match self.begin {
            Begin::Two | Begin::Joint => ids(&[1, 2]),
            _ => ids(&[1, 2, 3]),
        };
        let lease = if self.shortcuts == Shortcuts::Leases { 1 << 20 } else { 0 };
        let mut cluster = Cluster::founded(&Configuration { lease, ..founding });
        match self.begin {
            Begin::Blank => {}
            Begin::Split => cluster.split(),
            Begin::Led => cluster.elect(&all),
            Begin::Lagging => {
                cluster.elect(&all);
                cluster.commit(2, &some);
            }
            Begin::Compacted => {
                cluster.elect(&all);
                cluster.commit(2, &some);
                cluster.compact(&some);
            }
            Begin::Two => cluster.elect(&some),
            Begin::Joint => {
                cluster.elect(&some);
                cluster.make_joint();
            }
            Begin::Announced => {
                cluster.elect(&all);
                cluster.announce_past_unloaded(self);
            }
        }
        if lease > 0 && !matches!(self.begin, Begin::Joint) {
            assert!(cluster.holders() >= 2, "the search begins with holders");
        }
        cluster.budget = self.budget;
        cluster
    }

    /// The scopes that are explored by default, with up to `states_max` states each.
    pub fn all(states_max: u64) -> Vec<Self> {
        let scope = |name, begin, term_max, budget| Self {
            name,
            begin,
            term_max,
            budget,
            under_way_max: 6,
            states_max,
            actions_max: usize::MAX,
            shortcuts: Shortcuts::None,
            fault: None,
        };
        let none = Budget::default();
        let every = Budget { crashes: 1, losses: 1, repeats: 1, ..none };
        let with = |shortcuts, name, begin, budget| Self {
            shortcuts,
            under_way_max: 8,
            ..scope(name, begin, 2, Budget { proposals: 1, ..budget })
        };
        let damage = |name, budget| Self {
            shortcuts: Shortcuts::EarlyCommits,
            under_way_max: 8,
            ..scope(name, Begin::Announced, 4, Budget { damages: 1, ..budget })
        };
        vec![
            scope("pre-votes", Begin::Blank, 2, every),
            scope("elections", Begin::Split, 3, every),
            scope("replication", Begin::Led, 3, Budget { proposals: 2, ..every }),
            scope("overtaking", Begin::Lagging, 3, Budget { proposals: 1, ..every }),
            scope("snapshots", Begin::Lagging, 3, Budget { snapshots: 2, proposals: 1, ..every }),
            scope("installing", Begin::Compacted, 3, Budget { proposals: 1, ..every }),
            scope("membership", Begin::Two, 3, Budget { changes: 1, sleeps: 1, ..every }),
            scope("joint", Begin::Joint, 3, Budget { proposals: 1, ..every }),
            scope("reads", Begin::Led, 3, Budget { reads: 2, proposals: 1, ..every }),
            scope(
                "everything",
                Begin::Two,
                4,
                Budget {
                    proposals: 1,
                    reads: 1,
                    snapshots: 1,
                    changes: 1,
                    transfers: 1,
                    sleeps: 1,
                    ..every
                },
            ),
            with(
                Shortcuts::EarlyCommits,
                "early",
                Begin::Led,
                Budget { reads: 1, crashes: 1, ..none },
            ),
            with(Shortcuts::EarlyCommits, "early-joint", Begin::Joint, every),
            damage("early-damage", Budget { wakes: Some(2), ..none }),
            damage(
                "early-repair",
                Budget { wakes: Some(2), reads: 1, snapshots: 1, crashes: 1, ..none },
            ),
            with(
                Shortcuts::Leases,
                "leases",
                Begin::Led,
                Budget { transfers: 1, crashes: 1, ..none },
            ),
            with(
                Shortcuts::Leases,
                "leases-transfer",
                Begin::Led,
                Budget { transfers: 1, wakes: Some(0), ..none },
            ),
            with(Shortcuts::Leases, "leases-change", Begin::Led, Budget { changes: 1, ..none }),
        ]
    }
}
