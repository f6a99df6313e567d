//! The state of one client's waits for the metadata. `metadata/gate.rs` and `metadata/reloads.rs`
//! have the logic.
//!
//! One wait serves all commands that the client had sent when the wait began. Both types mark these
//! commands by `Client::received_bytes` at that time.

use flotilla_raft::Time;

/// A client's wait for the node's metadata lease, without which the node may lack a change.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MetadataLeaseWait {
    /// The time at which the node gives up.
    pub(crate) until: Time,
    /// The commands within this many bytes of the client's input are rejected at `until`.
    pub(crate) received_bytes: u64,
}

/// A read of the metadata's version from the meta shard's leader, for one client.
#[derive(Clone, Copy, Debug)]
pub(crate) struct VersionCheck {
    /// The commands within this many bytes of the client's input arrived before the read.
    pub(crate) received_bytes: u64,
    /// The version; `None` until the reply. A failed read gives `u64::MAX`, which no node has.
    pub(crate) version: Option<u64>,
}
