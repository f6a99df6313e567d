//! A blocking client of the Redis protocol, for single commands and for pipelines. The command-line
//! tools and the project's automation share it; the caller opens the stream.
//!
//! The caller also sets the stream's timeouts. An error reply is a [`Value`] like any other, and an
//! `Err` means that no reply has come. Replies arrive in the order of the commands, so a pipeline
//! is [`Client::send_encoded`], and then one [`Client::reply`] for each command.

use std::io::{self, ErrorKind, Read, Write};

use anyhow::{Context as _, anyhow, bail};
use flotilla_resp::{Value, encode_command, parse_value};

/// The minimum read size. A long reply grows the buffer by half per read, because every read is
/// followed by parsing from the start.
const READ_BYTES: usize = 16 << 10;

/// A connection to a node.
#[derive(Debug)]
pub struct Client<S> {
    stream: S,
    /// The bytes that have arrived.
    unread: Vec<u8>,
    /// The offset of the next reply in `unread`.
    start: usize,
}

impl<S: Read + Write> Client<S> {
    /// Wraps a newly opened stream.
    pub fn over(stream: S) -> Self {
        Self { stream, unread: Vec::new(), start: 0 }
    }

    /// Sends a command and waits for its reply, skipping push messages. The connection is unusable
    /// after an error, since a late reply would pass for that of the next command.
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

    /// Returns the underlying stream. No reply may be outstanding, since buffered bytes are lost.
    pub fn into_stream(self) -> S {
        self.stream
    }

    /// Waits for the next reply or push message, up to the read timeout. A closed or broken
    /// connection is an [`io::Error`]. After a timeout ([`is_late`]), the next call goes on with
    /// the same reply.
    pub fn reply(&mut self) -> anyhow::Result<Value> {
        loop {
            let unread = &self.unread[self.start..];
            // A node's HTTP port is easily mistaken for its client port.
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
                Ok(0) => {
                    let closed = "the node closed the connection";
                    return Err(io::Error::new(ErrorKind::UnexpectedEof, closed).into());
                }
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error)
                    if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) =>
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
