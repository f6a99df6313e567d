//! `FLOTILLA RELAY`: connects a client's socket to a port of a node, for a tool that can reach only
//! this node.
//!
//! The node checks the command and chooses the address; this file checks nothing. The node sends
//! its reply and closes the connection. Once that reply is written, the socket leaves the event
//! loop: two threads copy its bytes, which may be those of a TLS session between the client and the
//! other node. The relay ends when either side closes.

use std::io;
use std::net::{Shutdown, TcpStream, ToSocketAddrs as _};
use std::sync::Arc;
use std::thread;

use flotilla_node::ConnId;

use super::Network;
use crate::connection::DIAL_TIMEOUT;
use crate::limits::RELAYS_MAX;
use crate::ports::connect;
use crate::text_log::{Level, log_line};
use crate::worker::spawn;

impl Network {
    /// Has the next close of a client's connection begin a relay to `address`.
    pub(crate) fn relay_at_close(&mut self, conn: ConnId, address: &str) {
        let Some(&at) = self.index_by_id.get(&conn) else { return };
        if let Some(connection) = self.connections[at].as_mut() {
            connection.relay_to = Some(address.into());
        }
    }

    /// The number of sockets that relays hold: two for each clone of `relays`.
    pub(super) fn relayed_sockets(&self) -> usize {
        2 * (Arc::strong_count(&self.relays) - 1)
    }

    /// Hands a closed connection, whose replies are all sent, to a thread. After any failure the
    /// client only sees its socket close.
    pub(super) fn start_relay(&mut self, at: usize, address: String) {
        let Some(connection) = self.take(at) else { return };
        if self.relayed_sockets() >= 2 * RELAYS_MAX {
            return warn(&address, &format_args!("{RELAYS_MAX} relays are running"));
        }
        if let Err(error) = self.readiness.remove(&*connection.socket) {
            return warn(&address, &error);
        }
        // A delegated socket counts as having unsent bytes, so no IO thread shares this one.
        let socket = Arc::into_inner(connection.socket).expect("a flushed socket is not delegated");
        let client = TcpStream::from(socket);
        let counted = Arc::clone(&self.relays);
        let target = address.clone();
        let started = spawn("relay", move || {
            if let Err(error) = relay(&client, &target) {
                warn(&target, &error);
            }
            drop(counted);
        });
        if let Err(error) = started {
            warn(&address, &error);
        }
    }
}

/// Connects to the first address of `address` that answers, and copies in both directions until the
/// end.
fn relay(client: &TcpStream, address: &str) -> io::Result<()> {
    let mut node = Err(io::ErrorKind::NotFound.into());
    for one in address.to_socket_addrs()? {
        node = node.or_else(|_| connect(one, DIAL_TIMEOUT));
    }
    let node = &node?;
    node.set_nodelay(true)?;
    client.set_nonblocking(false)?;
    thread::scope(|scope| {
        thread::Builder::new().spawn_scoped(scope, || copy(client, node))?;
        copy(node, client);
        Ok(())
    })
}

/// Copies bytes until the end or an error, and then ends the other direction too.
fn copy(mut from: &TcpStream, mut to: &TcpStream) {
    // An error only ends the relay. The shutdowns wake the thread of the other direction.
    let _ = io::copy(&mut from, &mut to);
    for socket in [from, to] {
        let _ = socket.shutdown(Shutdown::Both);
    }
}

fn warn(address: &str, reason: &dyn std::fmt::Display) {
    log_line(Level::Warning, format_args!("can't relay a client to {address}: {reason}"));
}
