//! Named points at which a simulator forces a rare branch or shrinks a limit, as FoundationDB's
//! `BUGGIFY` does [Zhou et al., 2021]. No reply may depend on them.
//!
//! The simulator's choice is thread-local, since the points lie deep inside tables and queues. A
//! server never makes a choice.
//!
//! A [`Branch`] is a choice of one node, so the simulator may force it at any time. A [`Limit`] may
//! change replicated state, so all replicas of a run must have the same ones.

use std::cell::Cell;

/// Gets a branch and its condition, and returns whether the branch is taken.
pub type Chooser = fn(Branch, bool) -> bool;

/// Gets the encoded arguments of a command, and panics if the command must end its process.
pub type Killer = fn(&[u8]);

thread_local! {
    static KILLER: Cell<Option<Killer>> = const { Cell::new(None) };
    static CHOOSER: Cell<Option<Chooser>> = const { Cell::new(None) };
    /// One bit for each [`Limit`], so there can be at most 64.
    static SHRUNK: Cell<u64> = const { Cell::new(0) };
    static STEPS_BEFORE_PANIC: Cell<Option<u32>> = const { Cell::new(None) };
}

/// Sets this thread's chooser of branches, and its shrunk limits.
pub fn simulate(chooser: Option<Chooser>, shrunk: &[Limit]) {
    CHOOSER.set(chooser);
    SHRUNK.set(shrunk.iter().fold(0, |all, limit| all | 1 << *limit as u8));
}

/// Whether a simulator drives this thread, and so wants the checks that are too slow for a server.
#[inline]
pub(crate) fn is_simulated() -> bool {
    CHOOSER.get().is_some()
}

/// Makes a step of a search panic on this thread, after this many other steps. Returns the steps
/// that an earlier call still waits for.
pub fn panic_after(steps: Option<u32>) -> Option<u32> {
    STEPS_BEFORE_PANIC.replace(steps)
}

/// Marks a step of a search, at which a test may ask for a panic.
pub fn may_panic() {
    if let Some(steps) = STEPS_BEFORE_PANIC.get() {
        STEPS_BEFORE_PANIC.set(steps.checked_sub(1));
        assert!(steps > 0, "a test has asked for this panic");
    }
}

/// Sets or removes this thread's killer.
pub fn set_killer(killer: Option<Killer>) {
    KILLER.set(killer);
}

/// Marks the start of a script or of a step of a transaction, at which a test may end the process.
#[inline]
pub(crate) fn may_die<'a>(commands: impl Iterator<Item = &'a [u8]>) {
    if let Some(killer) = KILLER.get() {
        commands.for_each(killer);
    }
}

/// Returns a function that gives another thread the limits of this one.
pub fn inherit_limits() -> impl FnOnce() + Send {
    let shrunk = SHRUNK.get();
    move || SHRUNK.set(shrunk)
}

macro_rules! points {
    ($(#[$head:meta])+ $kind:ident { $($(#[$doc:meta])+ $name:ident,)+ }) => {
        $(#[$head])+
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $kind {
            $($(#[$doc])+ $name,)+
        }

        impl $kind {
            /// All variants.
            pub const ALL: &[Self] = &[$(Self::$name),+];
        }
    };
}

points! {
    /// A branch that one node may take at any time. None changes the result of an entry. The last
    /// ones are never forced, and only [noted](Branch::note).
    Branch {
        /// The requests for one shard wait, as after a refusal.
        RequestsWait,
        /// A node resends its open requests.
        RequestsResent,
        /// A turn ends with work left.
        TurnEnds,
        /// A follower can't serve a read that it has kept.
        FollowerRefuses,
        /// A shared read over several shards goes on alone.
        SharedReadFails,
        /// A key has changed between the two rounds of a read.
        ReadChanged,
        /// A shard does not grant the locks of a transaction.
        LockRefused,
        /// Calls that would share a commit run one by one.
        BatchSplits,
        /// A call locks the keys in its home before it runs.
        HomeLocked,
        /// A call over several shards locks all of them.
        CallIsExclusive,
        /// A coordinator sends its decision late.
        DecisionWaits,
        /// A request of the second phase fails.
        DecisionRepeated,
        /// A leader takes a coordinator for dead.
        OrphanRecovered,
        /// A move locks its shards before the copy has caught up.
        MoveSwitchesEarly,
        /// A step of a move fails.
        MoveFails,
        /// A replica makes a snapshot although its log is short.
        SnapshotDue,
        /// Too many invalidations wait for a client.
        InvalidationsOverflow,
        /// A Redis replica does not take its bytes.
        FeedCongested,
        /// A client's node has no room for a long reply.
        ReplyPostponed,
        /// A leader has no room for a long reply.
        LinkSaturated,
        /// An entry pauses at a reservation of work, and a job resumes it.
        EntryPauses,
        /// A shard skips the rest of a batch, since the replies to its origin pile up.
        WritePostponed,
        /// For the same reason, a shard skips a write that leaves the lock queue.
        WaitingWritePostponed,
        /// A client waits for room in a request queue.
        QueueFull,
        /// A client of the cluster port reads by a lease.
        LeasedClusterRead,
        /// A shard skips the rest of a batch that has used its room.
        GrowthPostponed,
        /// A full shard refuses a command beyond the room of its batch.
        GrowthRefused,
        /// A write edits a JSON document that is in pieces.
        JsonPiecesEdited,
        /// A write changes a part of a string that is in pieces.
        StringPiecesWritten,
        /// A run of writes to a string ends with a block that it has not hashed.
        OverwritesHashed,
    }
}

points! {
    /// A limit that small runs would never reach. All replicas of a run have the same value.
    Limit {
        /// Keys in one hash table.
        TableKeys,
        /// Expired keys that an entry removes.
        Purges,
        /// Bytes of a snapshot that one turn writes.
        SnapshotSlice,
        /// Steps of one such slice.
        SnapshotSteps,
        /// Size from which a move replays the changes of a value.
        FollowedBytes,
        /// Bytes of scripts that a shard caches.
        ShardScripts,
        /// Bytes of scripts that a node caches.
        NodeScripts,
        /// Commands from which a transaction is packed.
        PackedCommands,
        /// Pipelined commands that share a transaction.
        BatchedCommands,
        /// Attempts of a read before it takes locks.
        ReadAttempts,
        /// Time between two searches for orphaned transactions.
        RecoveryMicros,
        /// Time without follower reads after a failed one.
        FollowerPauseMicros,
        /// Bytes of the values that an exclusive call fetches and keeps.
        FetchedBytes,
        /// Bytes of replies to the reads of one pass.
        ServedBytes,
        /// Bytes after which a packet ends.
        PacketBytes,
        /// Bytes of messages that one turn delivers.
        DeliveredBytes,
        /// Channels whose subscribers one turn reports.
        SharedNames,
        /// Bytes of effects after which a node acknowledges them, and a backlog ends a block.
        FeedAckBytes,
        /// The memory budget.
        Budget,
        /// Bytes of replies from which a read or a write may be postponed.
        LongReplyBytes,
        /// Bytes of a value from which nodes expect long turns.
        LongValueBytes,
        /// Bytes of a page of a move.
        MovePageBytes,
        /// Bytes of dirty keys from which a replica builds its indexes anew.
        DirtyBytes,
        /// Work that one job spends on indexes.
        IndexWork,
        /// Scans of vectors that one node has under way, and the sizes of their parts and blocks.
        VectorScans,
        /// Keys that `FT.DROPINDEX DD` deletes in one round.
        DroppedKeys,
        /// Bytes of documents that a shard loads before the origin of a search knows the page.
        EagerBytes,
        /// Bytes of a piece of a JSON document or a string.
        PieceBytes,
    }
}

impl Branch {
    /// Whether to take the branch: if `is_due`, or if the simulator forces it.
    #[inline]
    pub fn or(self, is_due: bool) -> bool {
        CHOOSER.get().map_or(is_due, |choose| choose(self, is_due))
    }

    /// Whether the simulator forces the branch.
    #[inline]
    pub fn is_forced(self) -> bool {
        self.or(false)
    }

    /// Tells the simulator that the branch is taken.
    #[cold]
    pub fn note(self) {
        self.or(true);
    }
}

impl Limit {
    /// The `usual` value, or `tiny` if the simulator has shrunk the limit.
    #[inline]
    pub fn of<T>(self, usual: T, tiny: T) -> T {
        if SHRUNK.get() >> self as u8 & 1 == 0 { usual } else { tiny }
    }
}
