//! The limits of a cluster's size.
//!
//! `cargo xtask update` generates `docs/limits.md` from the comments and values here.

/// Nodes of a cluster, where each lane counts as one.
///
/// A larger cluster is not founded, and another node can't join, unless it replaces a dead one.
/// Every node has a link to every other node.
pub const MAX_NODES: usize = 64;
