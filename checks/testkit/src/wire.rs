//! A client without any comfort: the bytes of requests out, one reply at a time in.

use std::io::{ErrorKind, Read as _, Result, Write as _};
use std::net::TcpStream;

use flotilla_resp::{Value, encode_command, parse_value};

use super::PATIENCE;

/// Bytes read at once.
const READ_BYTES: usize = 16 << 10;
/// A longer reply is parsed only when it may be complete.
const HUGE_BYTES: usize = 32 << 20;

/// A connection of which each byte is the test's own.
#[derive(Debug)]
pub struct Wire {
    stream: TcpStream,
    unread: Vec<u8>,
    /// Where in `unread` the first reply not given out begins.
    start: usize,
}

impl Wire {
    /// Connects to a port of this host.
    pub fn connect(port: u16) -> Result<Self> {
        let stream = TcpStream::connect(("127.0.0.1", port))?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(PATIENCE))?;
        stream.set_write_timeout(Some(PATIENCE))?;
        Ok(Self { stream, unread: Vec::new(), start: 0 })
    }

    /// Sends bytes, all of them.
    pub fn send(&mut self, bytes: &[u8]) -> Result<()> {
        self.stream.write_all(bytes)
    }

    /// Waits for the next reply. The end of the connection is an error.
    pub fn reply(&mut self) -> Result<Value> {
        loop {
            let parsed = parse_value(&self.unread[self.start..]);
            if let Some((value, consumed)) = parsed.expect("a node replies in RESP") {
                self.start += consumed;
                return Ok(value);
            }
            self.unread.drain(..self.start);
            self.start = 0;
            self.read_more()?;
        }
    }

    /// Sends one command and waits for its reply.
    pub fn ask(&mut self, words: &[&[u8]]) -> Result<Value> {
        self.send(&request(words))?;
        self.reply()
    }

    /// Sends the words of a command, and returns those of its reply.
    pub fn say(&mut self, command: &str) -> String {
        let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
        text(&self.ask(&words).expect("the node answers"))
    }

    /// Waits for the next message, and returns its words.
    pub fn next_words(&mut self) -> String {
        text(&self.reply().expect("a message arrives"))
    }

    /// Waits for one byte, and takes no more from the system.
    pub fn read_byte(&mut self) -> Result<()> {
        let mut byte = [0];
        self.stream.read_exact(&mut byte)?;
        self.unread.push(byte[0]);
        Ok(())
    }

    /// Waits for the end of the connection, whatever comes before it.
    pub fn ended(mut self) -> Result<()> {
        let mut bytes = [0; READ_BYTES];
        loop {
            match self.stream.read(&mut bytes) {
                Ok(0) => return Ok(()),
                Ok(_) => {}
                Err(error) => match error.kind() {
                    ErrorKind::ConnectionReset | ErrorKind::BrokenPipe => return Ok(()),
                    ErrorKind::Interrupted => {}
                    _ => return Err(error),
                },
            }
        }
    }

    fn read_more(&mut self) -> Result<()> {
        // A long reply is parsed again after each read, so the reads grow with it.
        let mut bytes = vec![0; self.unread.len().clamp(READ_BYTES, HUGE_BYTES / 4)];
        loop {
            match self.stream.read(&mut bytes) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(count) => self.unread.extend_from_slice(&bytes[..count]),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
            if self.unread.len() < HUGE_BYTES || self.unread.ends_with(b"\r\n") {
                return Ok(());
            }
        }
    }
}

/// The bytes of one command.
pub fn request(words: &[&[u8]]) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_command(words, &mut bytes);
    bytes
}

/// The words of a reply, with spaces between them.
fn text(reply: &Value) -> String {
    match reply {
        Value::Array(items) | Value::Push(items) => {
            items.iter().map(text).collect::<Vec<_>>().join(" ")
        }
        Value::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        Value::Simple(line) | Value::Error(line) => line.clone(),
        Value::Integer(number) => number.to_string(),
        _ => String::new(),
    }
}
