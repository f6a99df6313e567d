//! A blocking connection to a node, for single commands and for pipelines.

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs as _};
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use flotilla_resp::{Value, encode_command, parse_value};
use flotilla_server::{NodeStatus, TlsClient, TlsStream};

/// The minimum read size. A long reply grows the buffer by half per read, because every read is
/// followed by parsing from the start.
const READ_BYTES: usize = 16 << 10;

/// A connection to a node.
#[derive(Debug)]
pub struct Client {
    stream: Stream,
    unread: Vec<u8>,
    /// The offset of the next reply in `unread`.
    start: usize,
}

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

impl Client {
    /// Connects to `ip:port` without TLS; connecting and each reply may take `timeout`.
    pub fn connect(address: &str, timeout: Duration) -> anyhow::Result<Self> {
        connect(address, timeout).map(|socket| Self::over(Stream::Plain(socket)))
    }

    /// Wraps a newly opened stream.
    pub fn over(stream: Stream) -> Self {
        Self { stream, unread: Vec::new(), start: 0 }
    }

    /// Sends a command and waits for its reply. The connection is unusable after an error.
    pub fn command(&mut self, args: &[&[u8]]) -> anyhow::Result<Value> {
        self.send(args)?;
        loop {
            match self.reply()? {
                Value::Push(_) => {}
                reply => return Ok(reply),
            }
        }
    }

    /// Sends a command.
    pub fn send(&mut self, args: &[&[u8]]) -> anyhow::Result<()> {
        let mut bytes = Vec::new();
        encode_command(args, &mut bytes);
        self.send_encoded(&bytes)
    }

    /// Sends any number of encoded commands.
    pub fn send_encoded(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        let sent = self.stream.write_all(bytes).and_then(|()| self.stream.flush());
        sent.context("the connection broke")
    }

    /// Waits for the next reply or push message, without a timeout.
    pub fn await_reply(&mut self) -> anyhow::Result<Value> {
        loop {
            match self.reply() {
                Err(error) if is_late(&error) => {}
                reply => return reply,
            }
        }
    }

    /// Returns the underlying stream. No reply may be outstanding.
    pub fn into_stream(self) -> Stream {
        self.stream
    }

    /// Waits for the next reply or push message, up to the read timeout.
    pub fn reply(&mut self) -> anyhow::Result<Value> {
        loop {
            let unread = &self.unread[self.start..];
            if unread.starts_with(b"HTTP/") {
                bail!(
                    "this is an HTTP port: use the node's client port, which by default is 20,000 \
                     lower"
                );
            }
            let parsed = parse_value(unread).map_err(|error| {
                anyhow!("the reply is not valid Redis protocol (RESP): {error}")
            })?;
            if let Some((value, consumed)) = parsed {
                self.start += consumed;
                return Ok(value);
            }
            self.unread.drain(..std::mem::take(&mut self.start));
            let end = self.unread.len();
            self.unread.resize(end + READ_BYTES.max(end / 2), 0);
            let read = self.stream.read(&mut self.unread[end..]);
            self.unread.truncate(end + *read.as_ref().unwrap_or(&0));
            match read {
                Ok(0) => bail!("the node closed the connection"),
                Ok(_) => {}
                Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
                Err(error)
                    if matches!(
                        error.kind(),
                        std::io::ErrorKind::WouldBlock | std::io::ErrorKind::TimedOut
                    ) =>
                {
                    return Err(Late.into());
                }
                Err(error) => return Err(error).context("the connection broke"),
            }
        }
    }
}

/// The node did not reply within the timeout.
#[derive(Debug, thiserror::Error)]
#[error("timed out waiting for the node; the command may or may not have been applied")]
struct Late;

/// Whether an error is a reply timeout.
pub fn is_late(error: &anyhow::Error) -> bool {
    error.is::<Late>()
}

/// Connects to `ip:port`; connecting, each read and each write may take `timeout`.
pub fn connect(address: &str, timeout: Duration) -> anyhow::Result<TcpStream> {
    let addresses: Vec<SocketAddr> = address
        .to_socket_addrs()
        .with_context(|| {
            format!("cannot resolve address '{address}': use HOST:PORT, such as db1:7000")
        })?
        .collect();
    let stream = connect_to_one(&addresses, timeout)
        .ok_or_else(|| anyhow!("'{address}' does not resolve to any IP address"))?
        .with_context(|| {
            format!(
                "cannot connect to {address}; check that the node is running and that --at is \
                 correct"
            )
        })?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(timeout))?;
    stream.set_write_timeout(Some(timeout))?;
    Ok(stream)
}

/// Connects to the first reachable address. A host name may resolve to several addresses, and
/// `localhost` may include one without a listener. Returns `None` if `addresses` is empty.
fn connect_to_one(addresses: &[SocketAddr], timeout: Duration) -> Option<io::Result<TcpStream>> {
    first_success(addresses.iter().map(|one| flotilla_server::connect(*one, timeout)))
}

/// Returns the first successful attempt without making further ones, or else the error of the first
/// attempt. Returns `None` if there are no attempts.
pub fn first_success<T, E>(
    mut attempts: impl Iterator<Item = Result<T, E>>,
) -> Option<Result<T, E>> {
    let first = attempts.next()?;
    Some(first.or_else(|error| attempts.find_map(Result::ok).ok_or(error)))
}

/// `ip:port` of a node.
pub fn address(node: &NodeStatus) -> String {
    match node.ip.parse() {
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
            let outcome = connect_to_one(addresses, Duration::from_secs(5))?;
            Some(outcome.ok().and_then(|stream| stream.peer_addr().ok()))
        };
        assert_eq!(connect(&[nobody, there]), Some(Some(there)));
        assert_eq!(connect(&[nobody]), Some(None));
        assert_eq!(connect(&[]), None);
    }
}
