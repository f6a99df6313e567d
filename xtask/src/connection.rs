//! A blocking connection to a node, on which an error reply is an error.

use std::io;
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context as _, bail};
use flotilla_client::Client;
use flotilla_resp::{Value, encode_command};

/// The longest wait for a reply.
const TIMEOUT: Duration = Duration::from_mins(15);

/// A client's connection.
pub(crate) struct Connection(Client<TcpStream>);

impl Connection {
    /// Connects to the node at a port of this machine.
    pub(crate) fn open(port: u16) -> io::Result<Self> {
        let stream = TcpStream::connect(("127.0.0.1", port))?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        Ok(Self(Client::over(stream)))
    }

    /// Sends encoded commands.
    pub(crate) fn send(&mut self, request: &[u8]) -> anyhow::Result<()> {
        self.0.send_encoded(request)
    }

    /// Returns the next reply. A closed connection is an [`io::Error`].
    pub(crate) fn reply(&mut self) -> anyhow::Result<Value> {
        match self.0.reply()? {
            Value::Error(text) => bail!("a client was answered '{text}'"),
            value => Ok(value),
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
