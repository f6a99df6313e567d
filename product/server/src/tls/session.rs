//! The TLS session of one connection: decrypts incoming bytes and encrypts outgoing bytes. The
//! session has no socket: the connection does the reading and writing.
//!
//! One thread at a time owns a session: the event loop, or an IO thread. No call blocks.
//!
//! Clients and other nodes connect to one port, but their certificates have different authorities.
//! So an accepted session first reads the `ClientHello`. A node asks there for the ALPN protocol of
//! links, and gets the configuration that requires a node's certificate. Anybody may ask for that
//! protocol, so the request counts only once the handshake has succeeded.
//!
//! # Invariants
//! - No plaintext is accepted for sending before the handshake is complete.
//! - The session buffers at most one write's ciphertext. The rest stays with the caller, whose
//!   limits count it.

use std::fmt;
use std::io::{self, BufRead as _, ErrorKind, IoSlice, Write};
use std::sync::Arc;

use rustls::pki_types::ServerName;
use rustls::server::Acceptor;
use rustls::{ClientConnection, Connection};

use super::Certificates;
use super::advice::explain;
use super::certificates::LINK;

/// The first byte of a handshake: the type of its record [RFC 8446 §5.1].
const HANDSHAKE: u8 = 22;

/// The TLS session of a connection.
#[derive(Debug)]
pub(crate) struct Session {
    state: State,
    /// Whether the session is a link, for which the remote side must present a node's certificate.
    of_node: bool,
}

enum State {
    /// The `ClientHello` is not complete yet.
    Greeted(Acceptor, Arc<Certificates>),
    /// The handshake is in progress or complete.
    Begun(Connection),
    /// The received bytes were not valid TLS.
    Failed,
}

impl fmt::Debug for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Greeted(..) => "Greeted",
            Self::Begun(_) => "Begun",
            Self::Failed => "Failed",
        })
    }
}

/// The stage of a session after receiving bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The handshake is not complete.
    Handshake,
    /// In use.
    Open,
    /// The other side sends no more.
    Ended,
}

impl Session {
    /// Whether these first bytes of a connection begin a TLS handshake.
    pub(crate) fn begins_handshake(first_bytes: &[u8]) -> bool {
        first_bytes.first() == Some(&HANDSHAKE)
    }

    /// Creates the session of an accepted connection.
    pub(crate) fn accept(certificates: Arc<Certificates>) -> Self {
        Self { state: State::Greeted(Acceptor::default(), certificates), of_node: false }
    }

    /// Creates the session of an outgoing link; `None` if links don't use TLS.
    pub(crate) fn dial(certificates: &Certificates, node: ServerName<'static>) -> Option<Self> {
        let config = Arc::clone(&certificates.links.as_ref()?.dialed);
        let tls = ClientConnection::new(config, node).ok()?;
        Some(Self { state: State::Begun(tls.into()), of_node: true })
    }

    /// Whether the other side is a node, by its certificate.
    pub(crate) fn is_of_node(&self) -> bool {
        self.of_node && self.is_open()
    }

    /// Whether the handshake is complete.
    pub(crate) fn is_open(&self) -> bool {
        matches!(&self.state, State::Begun(tls) if !tls.is_handshaking())
    }

    /// Decrypts received bytes and appends the result to `plaintext`. On an error the session
    /// writes an alert to `answer`, accepts no more bytes, and returns the reason for the log.
    /// Other messages of TLS wait for the next write.
    pub(crate) fn decrypt(
        &mut self,
        mut ciphertext: &[u8],
        plaintext: &mut Vec<u8>,
        answer: &mut impl Write,
    ) -> Result<Stage, String> {
        while !ciphertext.is_empty() {
            let stage = match &mut self.state {
                State::Greeted(..) => self.read_hello(&mut ciphertext, answer)?,
                State::Begun(tls) => match decrypt_records(tls, &mut ciphertext, plaintext) {
                    Ok(stage) => stage,
                    Err(error) => {
                        // Send the alert, if the socket has space.
                        let _ = tls.write_tls(answer);
                        self.state = State::Failed;
                        return Err(explain(&error));
                    }
                },
                State::Failed => return Err("the TLS session has already failed".to_owned()),
            };
            if stage == Stage::Ended {
                return Ok(stage);
            }
        }
        Ok(if self.is_open() { Stage::Open } else { Stage::Handshake })
    }

    /// Reads bytes of the `ClientHello`, and chooses the certificates once the message is complete.
    fn read_hello(
        &mut self,
        ciphertext: &mut &[u8],
        answer: &mut impl Write,
    ) -> Result<Stage, String> {
        let State::Greeted(acceptor, certificates) = &mut self.state else {
            return Ok(Stage::Handshake);
        };
        let mut failed = |error: rustls::Error, mut alert: rustls::server::AcceptedAlert| {
            // The session fails whether or not the socket takes the alert.
            let _ = alert.write(answer);
            error.to_string()
        };
        let begun = acceptor
            .read_tls(ciphertext)
            .map_err(|error| error.to_string())
            .and_then(|_| acceptor.accept().map_err(|(error, alert)| failed(error, alert)));
        let begun = match begun {
            Ok(None) => return Ok(Stage::Handshake),
            Ok(Some(hello)) => {
                let asked = hello.client_hello().alpn().into_iter().flatten();
                let links = if asks_for_link(asked) { certificates.links.as_ref() } else { None };
                self.of_node = links.is_some();
                let config = links.map_or(&certificates.clients, |links| &links.accepted);
                hello
                    .into_connection(Arc::clone(config))
                    .map_err(|(error, alert)| failed(error, alert))
            }
            Err(error) => Err(error),
        };
        match begun {
            Ok(connection) => {
                self.state = State::Begun(connection.into());
                Ok(Stage::Handshake)
            }
            Err(error) => {
                self.state = State::Failed;
                Err(error)
            }
        }
    }

    /// Whether encrypted bytes wait to be written.
    pub(crate) fn has_unsent(&self) -> bool {
        matches!(&self.state, State::Begun(tls) if tls.wants_write())
    }

    /// Queues a `close_notify` alert.
    pub(crate) fn end(&mut self) {
        if let State::Begun(tls) = &mut self.state {
            tls.send_close_notify();
        }
    }

    /// Returns a writer that encrypts bytes with this session and writes them to `socket`.
    pub(crate) fn over<'a, W: Write>(&'a mut self, socket: &'a mut W) -> TlsWriter<'a, W> {
        TlsWriter { session: self, socket, has_written: false }
    }
}

fn asks_for_link<'a>(mut protocols: impl Iterator<Item = &'a [u8]>) -> bool {
    protocols.any(|protocol| protocol == LINK)
}

/// Consumes some of the bytes, and decrypts all records that they complete.
fn decrypt_records(
    tls: &mut Connection,
    ciphertext: &mut &[u8],
    plaintext: &mut Vec<u8>,
) -> Result<Stage, rustls::Error> {
    let refused = |error: io::Error| rustls::Error::General(error.to_string());
    let taken = tls.read_tls(ciphertext).map_err(refused)?;
    tls.process_new_packets()?;
    let mut reader = tls.reader();
    loop {
        match reader.fill_buf() {
            // The other side has sent `close_notify`.
            Ok([]) => return Ok(Stage::Ended),
            Ok(bytes) => {
                plaintext.extend_from_slice(bytes);
                let count = bytes.len();
                reader.consume(count);
            }
            // All plaintext is taken. Without progress, the caller's loop would never end.
            Err(error) if error.kind() == ErrorKind::WouldBlock && taken > 0 => {
                return Ok(Stage::Open);
            }
            Err(error) => return Err(refused(error)),
        }
    }
}

/// A writer that encrypts plain bytes, and returns `WouldBlock` while encrypted bytes are unsent.
#[derive(Debug)]
pub(crate) struct TlsWriter<'a, W> {
    session: &'a mut Session,
    socket: &'a mut W,
    /// Whether any bytes were written to the socket.
    pub(crate) has_written: bool,
}

impl<W: Write> TlsWriter<'_, W> {
    /// Writes the pending encrypted bytes; fails unless all of them are written.
    fn write_ciphertext(&mut self) -> io::Result<&mut Connection> {
        let State::Begun(tls) = &mut self.session.state else {
            return Err(ErrorKind::WouldBlock.into());
        };
        while tls.wants_write() {
            match tls.write_tls(self.socket) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(_) => self.has_written = true,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(tls)
    }
}

impl<W: Write> Write for TlsWriter<'_, W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    /// Accepts as many bytes as `rustls` encrypts at once. Bytes that do not fit into the socket
    /// are buffered, and no more are accepted until those are sent.
    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let tls = self.write_ciphertext()?;
        if tls.is_handshaking() {
            return Err(ErrorKind::WouldBlock.into());
        }
        let count = tls.writer().write_vectored(slices)?;
        // The session has taken the bytes, so a full socket must not make the caller repeat them.
        match self.write_ciphertext() {
            Err(error) if error.kind() != ErrorKind::WouldBlock => Err(error),
            _ => Ok(count),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.write_ciphertext().map(drop)
    }
}
