//! The limits on a server's connections.
//!
//! `cargo xtask update` generates `docs/limits.md` from the comments and values here.

use flotilla_node::limits::FORWARDED_REPLY_BYTES_MAX;

/// Clients per node.
///
/// The node refuses new connections. The system's limit on open files is usually lower, and
/// then applies.
pub(crate) const CLIENTS_MAX: u64 = 1 << 20;

/// Unread replies per client.
///
/// The node sends the earlier replies and an error, and closes the connection; at twice the size it
/// closes at once. A client that never reads must not fill the node's memory.
pub(crate) const CLIENT_UNSENT_BYTES_MAX: usize = 640 << 20;

/// HTTP connections that a node serves at once.
///
/// New connections wait. Each takes a file descriptor, which the log may need.
pub(crate) const HTTP_CONNECTIONS_MAX: usize = 32;

/// Connections that a node relays at once, for tools that reach only this node.
///
/// The node closes new ones. Each takes two threads, and counts as two clients.
pub(crate) const RELAYS_MAX: usize = 256;

/// Threads for the sockets of a node (`--io-threads`).
///
/// The node does not start with more.
pub const IO_THREADS_MAX: u16 = 256;

/// Bytes between a node's event loop and its IO threads, in each direction.
///
/// More requests stay in their sockets, and the event loop writes more replies itself.
pub(crate) const IO_WINDOW_BYTES: usize = 2 << 20;

// One long reply closes no connection.
const _: () = assert!(FORWARDED_REPLY_BYTES_MAX < CLIENT_UNSENT_BYTES_MAX);
