//! Real replicas, with sockets on loopback and files in temporary directories.

mod api;
mod events;
mod mixed_releases;
mod processes;
mod released;
mod simulation;
mod slow;
mod sqlite;
#[cfg(feature = "tls")]
mod tls;
mod transport;

use std::net::TcpListener;
use std::sync::atomic::{AtomicU16, Ordering};

/// Returns a port that is free, as is the port 10000 above it. Both lie below the range from which
/// Linux takes the ports of outgoing connections, so they stay free during a restart.
fn free_port() -> u16 {
    static TAKEN: AtomicU16 = AtomicU16::new(0);
    let first = 12_000 + (std::process::id() % 200) as u16 * 40;
    let is_free = |port: u16| TcpListener::bind(("127.0.0.1", port)).is_ok();
    loop {
        let port = first + TAKEN.fetch_add(1, Ordering::Relaxed);
        if is_free(port) && is_free(port + 10_000) {
            return port;
        }
    }
}
