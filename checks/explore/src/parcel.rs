//! The items in flight: messages, snapshots, and the results of snapshot transfers.

use flotilla_raft::{Index, Input, Message, ReplicaId, SnapshotMeta, Term};

/// An item in flight, which may arrive once, repeatedly, or never.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Parcel {
    /// A message from core to core.
    Message(Message),
    /// A signal from core to core.
    Signal(flotilla_raft::Signal),
    /// A snapshot, from host to host.
    Snapshot {
        /// The sender.
        from: ReplicaId,
        /// The receiver.
        to: ReplicaId,
        /// The term in the core's request for the snapshot.
        term: Term,
        /// The snapshot's metadata.
        meta: SnapshotMeta,
    },
    /// The result of a snapshot transfer, for the host that sent the snapshot.
    Sent {
        /// The snapshot's receiver.
        from: ReplicaId,
        /// The snapshot's sender.
        to: ReplicaId,
        /// The snapshot's index, if it was delivered.
        delivered: Option<Index>,
    },
}

impl Parcel {
    /// The receiver.
    pub(crate) fn to(&self) -> ReplicaId {
        match self {
            Self::Message(message) => message.to,
            Self::Signal(signal) => signal.to,
            Self::Snapshot { to, .. } | Self::Sent { to, .. } => *to,
        }
    }

    /// The input that the receiver's core gets on delivery.
    pub(crate) fn input(&self) -> Input {
        match self.clone() {
            Self::Message(message) => Input::Message(message),
            Self::Signal(_) => unreachable!("a signal is no input"),
            Self::Snapshot { from, term, meta, .. } => {
                Input::SnapshotReceived { from, term, meta: Box::new(meta) }
            }
            Self::Sent { from, delivered, .. } => Input::SnapshotSent { to: from, delivered },
        }
    }

    /// The parcel that results from losing this one: a host notices that its snapshot was not
    /// delivered.
    pub(crate) fn lost(&self) -> Option<Self> {
        match self {
            Self::Snapshot { from, to, .. } => {
                Some(Self::Sent { from: *to, to: *from, delivered: None })
            }
            Self::Message(_) | Self::Signal(_) | Self::Sent { .. } => None,
        }
    }
}
