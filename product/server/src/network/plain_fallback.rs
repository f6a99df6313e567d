//! Lets a node with TLS link to a peer that has no TLS yet, while a cluster switches to TLS.
//!
//! A node without TLS takes a handshake for the start of a command, and may never answer it. So the
//! dialling node can't ask: it tries TLS, and after a handshake that failed for any reason it makes
//! the *next* connection to that address without TLS. The attempt after that uses TLS again, so a
//! peer that restarts with a certificate gets an encrypted link. If that peer's start has failed
//! the handshake too, the node closes the plain link again (`node-cluster/start_options.rs`).
//!
//! The network consults this type only if the operator has allowed links without TLS.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use flotilla_node::ConnId;

/// Addresses of vanished peers are never dialled again, and would pile up without this limit.
const FAILED_MAX: usize = 1_024;

/// The outcomes of the handshakes that this node has begun.
#[derive(Debug, Default)]
pub(super) struct PlainFallback {
    /// The open connections whose handshake is not complete.
    unfinished: BTreeMap<ConnId, SocketAddr>,
    /// The addresses whose next connection goes without TLS.
    failed: BTreeSet<SocketAddr>,
}

impl PlainFallback {
    /// Decides whether a connection that has just reached `address` begins a handshake.
    pub(super) fn tries_tls(&mut self, conn: ConnId, address: SocketAddr) -> bool {
        if self.failed.remove(&address) {
            return false;
        }
        self.unfinished.insert(conn, address);
        true
    }

    /// Records that a connection has completed its handshake.
    pub(super) fn on_handshake_done(&mut self, conn: ConnId) {
        self.unfinished.remove(&conn);
    }

    /// Records the end of any connection.
    pub(super) fn on_removed(&mut self, conn: ConnId) {
        let Some(address) = self.unfinished.remove(&conn) else { return };
        if self.failed.len() >= FAILED_MAX {
            // A forgotten peer only costs one more handshake.
            self.failed.clear();
        }
        self.failed.insert(address);
    }
}
