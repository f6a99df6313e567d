//! The limits on users and on the ACL log.
//!
//! `cargo xtask update` generates `docs/limits.md` from the comments and values here.

use flotilla_kv::limits::{ACL_PATTERN_BYTES_MAX, USERS_BYTES_MAX};

/// Size of one user's rules, as text.
///
/// `ACL SETUSER` fails and changes nothing. Every node keeps the rules in memory.
pub const RULES_BYTES_MAX: usize = 64 << 10;

/// Entries of a node's `ACL LOG`.
///
/// The node drops the oldest entry, as Redis does by default.
pub const ENTRIES_MAX: usize = 128;

/// Size of a key, channel or user name in `ACL LOG`.
///
/// The entry shows the name's beginning. A denied client must not fill the node's memory.
pub(crate) const OBJECT_BYTES_MAX: usize = 1 << 10;

// A user can have the longest pattern, and a cluster can store the largest user.
const _: () = assert!(ACL_PATTERN_BYTES_MAX < RULES_BYTES_MAX && RULES_BYTES_MAX < USERS_BYTES_MAX);
