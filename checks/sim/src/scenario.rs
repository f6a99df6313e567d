//! The scenarios of the family `planning`. `scenarios/` has their steps.

/// A scenario of the family `planning`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scenario {
    /// A node is told to leave while the id of its first replica is on its way.
    LateAssignment,
    /// The removal of a replica arrives when its node already has a new one.
    LateRemoval,
    /// A node returns, and reaches only a node that has joined meanwhile.
    UnknownMember,
    /// Six nodes are in three processes.
    SharedProcesses,
    /// Two of five nodes fail together.
    Outage,
    /// The planner's node fails.
    NewPlanner,
    /// Five replicas become three while a node is dead.
    DeadSurplus,
    /// The planner's node leaves.
    LeavingPlanner,
    /// The target of a move leaves before the planner knows that the move is done.
    TargetLeaves,
    /// Such a target is told to stop.
    TargetStops,
    /// A node that has joined loses its disk.
    WipedJoiner,
    /// The planner sets a goal for voters that a move has replaced already.
    OutdatedGoal,
    /// A leader wakes from a pause in which a majority of the disks was unmounted.
    WokenLeader,
    /// A blank machine starts under the name of a node that is only down.
    TakenPlace,
    /// A blank machine joins at the IP address of a node that soon returns.
    DisplacedReturns,
    /// A node that has joined at an IP address loses its disk.
    WipedAtIpAddress,
    /// Five replicas become three just after two nodes have died.
    ThreeAfterDeaths,
    /// Three replicas become one just after a node has died.
    OneAfterDeath,
    /// Five replicas become one just after a node has lost its disk.
    OneAfterWipe,
    /// All members move while the only seed has left and is blank.
    BlankSeed,
    /// All members move while the only seed has left and still runs.
    LeftSeed,
    /// A leader assigns a replica id in the turn in which it is deposed.
    DeposedAssigner,
    /// A node replays a long log of jobs.
    LongReplay,
    /// A node returns and connects just before the blank machine that has taken its place.
    ReplacedReturnsFirst,
    /// Each of three uneven zones is lost. No seed draws this scenario; a test runs it.
    LostZones,
    /// A cluster grows, splits by itself, and loses a zone. No seed draws this scenario either.
    Growth,
}

impl Scenario {
    pub(crate) const ALL: [Self; 24] = [
        Self::LateAssignment,
        Self::LateRemoval,
        Self::UnknownMember,
        Self::SharedProcesses,
        Self::Outage,
        Self::NewPlanner,
        Self::DeadSurplus,
        Self::LeavingPlanner,
        Self::TargetLeaves,
        Self::TargetStops,
        Self::WipedJoiner,
        Self::OutdatedGoal,
        Self::WokenLeader,
        Self::TakenPlace,
        Self::DisplacedReturns,
        Self::WipedAtIpAddress,
        Self::ThreeAfterDeaths,
        Self::OneAfterDeath,
        Self::OneAfterWipe,
        Self::BlankSeed,
        Self::LeftSeed,
        Self::DeposedAssigner,
        Self::LongReplay,
        Self::ReplacedReturnsFirst,
    ];

    /// The first seed of the family `planning` that runs this scenario.
    pub fn first_seed(self) -> u64 {
        Self::ALL.iter().take_while(|scenario| **scenario != self).count() as u64
    }
}
