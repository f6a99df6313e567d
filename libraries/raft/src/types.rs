//! The basic types of the protocol: numbers, entries, configurations and persistent state.
//!
//! Every number that could be mistaken for another has a type of its own.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;
use core::hash::{Hash, Hasher};
use core::ops::{Add, Range};

macro_rules! number {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub u64);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}", self.0)
            }
        }
    };
}

number! {
    /// A term: the logical clock of elections. 0 means "before the first election" [Raft §5.1].
    Term
}
number! {
    /// A position in the log. The first entry has index 1; 0 is the empty prefix [Raft §5.3].
    Index
}
number! {
    /// One replica of one group. A replica id is never used twice.
    ReplicaId
}
number! {
    /// The sequence number of a write that a core requests from its host. Starts at 1 and has no
    /// gaps.
    WriteSeq
}
number! {
    /// The host's id for a proposal or a read. The core only returns it in the answer.
    RequestId
}
number! {
    /// Microseconds on the host's monotonic clock, from an origin of the host's choice.
    Time
}

impl Term {
    /// The following term.
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl Index {
    /// The following index.
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }

    /// The index before, or 0.
    pub fn previous(self) -> Self {
        Self(self.0.saturating_sub(1))
    }
}

impl WriteSeq {
    /// The following sequence number.
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl Time {
    /// No deadline.
    pub const NEVER: Self = Self(u64::MAX);

    /// Microseconds since `earlier`, or 0.
    #[inline]
    pub fn since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }

    /// Returns the next multiple of `period` µs. All groups of a host share these instants, so one
    /// packet can carry the messages of all of them.
    pub(crate) fn next_turn(self, period: u64) -> Self {
        Self((self.0 / period + 1) * period)
    }
}

impl Add<u64> for Time {
    type Output = Self;

    /// Adds `micros` microseconds, saturating.
    fn add(self, micros: u64) -> Self {
        Self(self.0.saturating_add(micros))
    }
}

/// The content of an entry: a view into a shared block of bytes, opaque to Raft.
#[derive(Clone, Default)]
pub struct Payload {
    /// The shared bytes, such as a received packet. The payload is `block[start..end]`.
    block: Arc<Vec<u8>>,
    start: u32,
    end: u32,
}

impl Payload {
    /// Creates a payload of all of `bytes`. Panics above 4 GiB.
    pub fn new(bytes: Vec<u8>) -> Self {
        let end = u32::try_from(bytes.len()).expect("a payload is below 4 GiB");
        Self { block: Arc::new(bytes), start: 0, end }
    }

    /// Creates a view of `range` in `block`, without copying. Panics if the range is out of bounds.
    pub fn view(block: &Arc<Vec<u8>>, range: Range<usize>) -> Self {
        assert!(range.start <= range.end && range.end <= block.len(), "a view is inside its block");
        let bound = |n: usize| u32::try_from(n).expect("a block is below 4 GiB");
        Self { block: Arc::clone(block), start: bound(range.start), end: bound(range.end) }
    }

    /// The bytes.
    #[inline]
    pub fn bytes(&self) -> &[u8] {
        &self.block[self.start as usize..self.end as usize]
    }

    /// Length in bytes.
    pub fn len(&self) -> usize {
        (self.end - self.start) as usize
    }

    /// Whether there are no bytes.
    pub fn is_empty(&self) -> bool {
        self.start == self.end
    }
}

impl PartialEq for Payload {
    fn eq(&self, other: &Self) -> bool {
        self.bytes() == other.bytes()
    }
}

impl Eq for Payload {}

impl Hash for Payload {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.bytes().hash(hasher);
    }
}

impl fmt::Debug for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Payload({} bytes)", self.len())
    }
}

/// The kind of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum EntryKind {
    /// The no-op that opens a leader's term [Raft §8].
    Empty,
    /// A payload proposed by the host.
    Normal,
    /// A [`Configuration`], encoded by [`Configuration::encode`].
    Configuration,
}

/// One entry of the log.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Entry {
    /// The position in the log.
    pub index: Index,
    /// The term of the leader that created it.
    pub term: Term,
    /// The kind of the entry.
    pub kind: EntryKind,
    /// The content.
    pub payload: Payload,
}

/// The voters and learners of a group. `outgoing` is the old half of a joint configuration, and
/// empty otherwise [Raft §6].
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Configuration {
    /// The voters, ascending.
    pub voters: Vec<ReplicaId>,
    /// The voters of the old half while joint, ascending; else empty.
    pub outgoing: Vec<ReplicaId>,
    /// Replicas that receive the log without a vote, ascending.
    pub learners: Vec<ReplicaId>,
    /// The highest id of any former member; 0 if there is none. This detects the reuse of an id
    /// even after a snapshot has replaced the entries that named it.
    pub retired: ReplicaId,
    /// The lease duration, µs; 0 if leases are off. With leader leases, a voter that hears from a
    /// leader promises not to vote for another replica for this long. After
    /// [`crate::Raft::enable_read_leases`], this is the duration of read leases instead.
    pub lease: u64,
}

/// The state that must be durable before a replica votes or acknowledges
/// [Raft Figure 2, persistent state].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct HardState {
    /// The latest term seen.
    pub term: Term,
    /// The candidate that this replica voted for in that term.
    pub voted_for: Option<ReplicaId>,
}

/// The metadata of a snapshot, which holds the state after applying `index`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct SnapshotMeta {
    /// The index of the last entry that the snapshot covers.
    pub index: Index,
    /// The term of that entry.
    pub term: Term,
    /// The configuration as of that entry.
    pub configuration: Configuration,
}

/// The state of one replica that the host recovered from disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Recovered {
    /// The last durable term and vote.
    pub hard_state: HardState,
    /// The snapshot at the start of the log. A new replica has index 0 and the group's initial
    /// configuration.
    pub snapshot: SnapshotMeta,
    /// The entries from `snapshot.index + 1` on, without gaps.
    pub entries: Vec<Entry>,
    /// The indexes of the entries whose payload is unreadable. Their index, term and kind must be
    /// correct. If the kind is unknown, use [`EntryKind::Configuration`].
    pub damaged: Vec<Index>,
}

/// Data that the host must persist, in this order: `hard_state`, `snapshot`, `entries`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Write {
    /// The number to report with [`crate::Input::Written`]. The host performs writes in order.
    pub seq: WriteSeq,
    /// The term and vote after this write. Always present, because each frame on disk records them.
    pub hard_state: HardState,
    /// The log now starts at this snapshot, whose file is already durable. Discard the entries up
    /// to its index. Keep the later entries only if the log has an entry with the snapshot's index
    /// and term.
    pub snapshot: Option<Box<SnapshotMeta>>,
    /// Entries that replace the log from `entries[0].index` on. Contiguous; may be empty.
    pub entries: Vec<Entry>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::format;
    use alloc::vec;

    #[test]
    fn a_payload_is_a_view() {
        let block = Arc::new(vec![1, 2, 3, 4]);
        let view = Payload::view(&block, 1..3);
        assert_eq!((view.bytes(), view.len(), view.is_empty()), (&[2, 3][..], 2, false));
        assert_eq!(view, Payload::new(vec![2, 3]));
        assert_ne!(view, Payload::new(vec![2, 4]));
        let empty = Payload::view(&block, 4..4);
        assert_eq!((empty.len(), empty.is_empty()), (0, true));
        assert_eq!(Payload::view(&block, 0..4).len(), 4);
        assert_eq!(format!("{view:?}"), "Payload(2 bytes)", "it may be large, or secret");
    }

    #[test]
    #[should_panic(expected = "a view is inside its block")]
    fn a_view_ends_with_its_block() {
        Payload::view(&Arc::new(vec![1, 2]), 1..3);
    }

    #[test]
    #[should_panic(expected = "a view is inside its block")]
    fn a_view_does_not_end_before_it_begins() {
        #[expect(clippy::reversed_empty_ranges, reason = "that is the point")]
        Payload::view(&Arc::new(vec![1, 2]), 2..1);
    }

    #[test]
    fn numbers_count_and_time_saturates() {
        assert_eq!((Term(1).next(), Index(1).next()), (Term(2), Index(2)));
        assert_eq!((Index(5).previous(), Index(0).previous()), (Index(4), Index(0)));
        assert_eq!(WriteSeq(1).next(), WriteSeq(2));
        assert_eq!(Time(5) + 3, Time(8));
        assert_eq!(Time::NEVER + 1, Time::NEVER);
        assert_eq!((Time(5).since(Time(3)), Time(3).since(Time(5))), (2, 0));
        assert_eq!(format!("{} {}", Term(7), ReplicaId(8)), "7 8");
    }
}
