//! A blocking connection to a node, on which an error reply is an error.
//!
//! The client of `flotilla-cli` would bring TLS and the server into every build of the simulator.

use std::io::{self, Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context as _, bail};
use flotilla_resp::{Value, encode_command, parse_value};

/// The longest wait for a reply.
const TIMEOUT: Duration = Duration::from_mins(15);

/// A client's connection.
pub(crate) struct Connection {
    stream: TcpStream,
    received: Vec<u8>,
}

impl Connection {
    /// Connects to the node at a port of this machine.
    pub(crate) fn open(port: u16) -> io::Result<Self> {
        let stream = TcpStream::connect(("127.0.0.1", port))?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        Ok(Self { stream, received: Vec::new() })
    }

    /// Sends encoded commands.
    pub(crate) fn send(&mut self, request: &[u8]) -> io::Result<()> {
        self.stream.write_all(request)
    }

    /// Returns the next reply. A closed connection is an [`io::Error`].
    pub(crate) fn reply(&mut self) -> anyhow::Result<Value> {
        loop {
            if let Some((value, len)) = parse_value(&self.received)? {
                self.received.drain(..len);
                if let Value::Error(text) = value {
                    bail!("a client was answered '{text}'");
                }
                return Ok(value);
            }
            let mut buffer = [0; 16 << 10];
            match self.stream.read(&mut buffer)? {
                0 => return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
                len => self.received.extend_from_slice(&buffer[..len]),
            }
        }
    }

    /// Sends `count` encoded commands, and returns the last reply.
    pub(crate) fn pipeline(&mut self, request: &[u8], count: usize) -> anyhow::Result<Value> {
        self.send(request)?;
        (0..count).try_fold(Value::Null, |_, _| self.reply())
    }

    /// Pipelines commands whose arguments have no spaces, and returns the last reply.
    pub(crate) fn run(&mut self, commands: &[&str]) -> anyhow::Result<Value> {
        let mut request = Vec::new();
        for command in commands {
            let args: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
            encode_command(&args, &mut request);
        }
        self.pipeline(&request, commands.len())
    }

    /// Runs a command that replies with a number.
    pub(crate) fn number(&mut self, command: &str) -> anyhow::Result<i64> {
        number(&self.run(&[command])?).with_context(|| command.to_owned())
    }
}

/// The number in a reply; a missing value counts as 0.
pub(crate) fn number(reply: &Value) -> anyhow::Result<i64> {
    match reply {
        Value::Integer(number) => Ok(*number),
        Value::Null => Ok(0),
        Value::Bulk(digits) => Ok(str::from_utf8(digits)?.parse()?),
        other => bail!("{other:?} is not a number"),
    }
}
