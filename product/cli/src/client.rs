//! Opens blocking connections to nodes, with or without TLS.
//!
//! This file has the socket and the [`Stream`] over it. `login.rs` adds the TLS handshake, relays
//! and `AUTH`, and `flotilla_client` speaks the protocol. Every connection has timeouts, so no tool
//! waits for ever on a node that hangs.

use std::io;
use std::net::{SocketAddr, TcpStream, ToSocketAddrs as _};
use std::time::Duration;

use anyhow::{Context as _, ensure};
pub use flotilla_client::is_late;
use flotilla_server::{NodeStatus, TlsClient, TlsStream};

use crate::login::first_answer;

/// A connection to a node.
pub type Client = flotilla_client::Client<Stream>;

/// The byte stream of a connection.
#[derive(Debug)]
pub enum Stream {
    /// Plain TCP.
    Plain(TcpStream),
    /// TLS over TCP.
    Tls(Box<TlsStream>),
}

impl Stream {
    /// Sets the timeout of each read.
    pub fn set_read_timeout(&self, timeout: Duration) -> io::Result<()> {
        self.socket().set_read_timeout(Some(timeout))
    }

    /// Drops the TLS session, if any, without telling the other side.
    pub(crate) fn into_socket(self) -> TcpStream {
        match self {
            Self::Plain(socket) => socket,
            Self::Tls(stream) => stream.sock,
        }
    }

    /// The underlying TCP socket.
    pub fn socket(&self) -> &TcpStream {
        match self {
            Self::Plain(socket) => socket,
            Self::Tls(stream) => &stream.sock,
        }
    }
}

impl io::Read for Stream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Plain(socket) => socket.read(buffer),
            Self::Tls(stream) => stream.read(buffer).map_err(TlsClient::explained),
        }
    }
}

impl io::Write for Stream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Plain(socket) => socket.write(bytes),
            Self::Tls(stream) => stream.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Self::Plain(socket) => socket.flush(),
            Self::Tls(stream) => stream.flush(),
        }
    }
}

/// Connects to `ip:port` without TLS; connecting and each reply may take `timeout`.
pub fn connect_plain(address: &str, timeout: Duration) -> anyhow::Result<Client> {
    connect(address, timeout).map(|socket| Client::over(Stream::Plain(socket)))
}

/// Connects to `ip:port`; connecting, each read and each write may take `timeout`.
pub fn connect(address: &str, timeout: Duration) -> anyhow::Result<TcpStream> {
    let addresses: Vec<SocketAddr> = address
        .to_socket_addrs()
        .with_context(|| {
            format!("cannot resolve address '{address}': use HOST:PORT, such as db1:7000")
        })?
        .collect();
    ensure!(!addresses.is_empty(), "'{address}' does not resolve to any IP address");
    let stream = connect_to_one(&addresses, timeout).with_context(|| {
        format!(
            "cannot connect to {address}; check that the node is running and that --at is correct"
        )
    })?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(timeout))?;
    stream.set_write_timeout(Some(timeout))?;
    Ok(stream)
}

/// Connects to the first reachable address. A host name may resolve to several addresses, and
/// `localhost` may include one without a listener.
fn connect_to_one(addresses: &[SocketAddr], timeout: Duration) -> anyhow::Result<TcpStream> {
    first_answer(addresses.iter().map(|one| Ok(flotilla_server::connect(*one, timeout)?)))
}

/// `ip:port` of a node.
pub fn address(node: &NodeStatus) -> String {
    match node.ip.parse() {
        // An IPv6 address needs brackets. Any other text is a host name.
        Ok(ip) => SocketAddr::new(ip, node.port).to_string(),
        Err(_) => format!("{}:{}", node.ip, node.port),
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn a_name_stands_for_whoever_answers() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("some port is free");
        let there = listener.local_addr().expect("it is bound");
        let gone = TcpListener::bind("127.0.0.1:0").expect("some port is free");
        let nobody = gone.local_addr().expect("it was bound");
        drop(gone);
        let connect = |addresses: &[SocketAddr]| {
            let stream = connect_to_one(addresses, Duration::from_secs(5)).ok()?;
            Some(stream.peer_addr().expect("it is connected"))
        };
        assert_eq!(connect(&[nobody, there]), Some(there));
        assert_eq!(connect(&[nobody]), None);
        assert_eq!(connect(&[]), None);
    }
}
