//! Runs cases on a server.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use flotilla_client::Client;
use flotilla_resp::Value;

use crate::reply::{entry, number};
use crate::{Answer, Case, Command, Verdict, judge};

/// The longest wait for a reply or for the build of an index.
const TIMEOUT: Duration = Duration::from_mins(1);
/// A pipeline of this many commands fits into the buffers of a socket.
const PIPELINE_MAX: usize = 32;
/// More rows than any case has documents.
const ROWS_MAX: usize = 1000;

trait Stream: Read + Write {}

impl<S: Read + Write> Stream for S {}

/// A connection to a server that the differ may empty.
pub struct Server {
    address: String,
    client: Client<Box<dyn Stream>>,
}

impl Server {
    /// Connects to `HOST:PORT`, or to the Unix socket at a path that contains a slash.
    pub fn connect(address: &str) -> anyhow::Result<Self> {
        let stream = open(address).with_context(|| format!("cannot connect to {address}"))?;
        Ok(Self { address: address.to_owned(), client: Client::over(stream) })
    }

    /// Whether the server has no keys, in any database, and no indexes.
    pub fn is_empty(&mut self) -> anyhow::Result<bool> {
        let keyspace = self.ask(&Command::new("INFO keyspace"))?;
        let keyspace = String::from_utf8_lossy(keyspace.as_bytes().unwrap_or_default());
        let indexes = self.ask(&Command::new("FT._LIST"))?;
        Ok(!keyspace.contains("keys=") && indexes == Value::Array(Vec::new()))
    }

    /// Deletes all keys and indexes.
    pub fn flush(&mut self) -> anyhow::Result<()> {
        self.expect_success(&Command::new("FLUSHALL"))
    }

    /// Empties the server, runs a case, and returns an answer for each command.
    pub fn run(&mut self, case: &Case) -> anyhow::Result<Vec<Answer>> {
        self.expect_success(&case.protocol.hello())?;
        self.flush()?;
        let mut answers = Vec::new();
        for commands in case.commands.chunk_by(can_share_pipeline) {
            for pipeline in commands.chunks(PIPELINE_MAX) {
                answers.extend(self.run_pipeline(pipeline)?);
            }
        }
        Ok(answers)
    }

    fn run_pipeline(&mut self, commands: &[Command]) -> anyhow::Result<Vec<Answer>> {
        let rankings: Vec<Option<Command>> = commands.iter().map(ranking).collect();
        let mut bytes = Vec::new();
        for (command, ranking) in commands.iter().zip(&rankings) {
            command.encode(&mut bytes);
            if let Some(ranking) = ranking {
                ranking.encode(&mut bytes);
            }
        }
        self.client.send_encoded(&bytes)?;
        let mut answers = Vec::new();
        for (command, ranking) in commands.iter().zip(&rankings) {
            let mut reply = self.reply_to(command)?;
            let ranking = match ranking {
                Some(ranking) => self.reply_to(ranking)?,
                None => Value::Null,
            };
            // Such commands end their pipeline, so no reply is outstanding.
            if opens_cursor(command) {
                reply = self.read_cursor(command, reply)?;
            } else if starts_build(command) && reply.as_error().is_none() {
                self.await_build(command)?;
            }
            answers.push(Answer { reply, ranking });
        }
        Ok(answers)
    }

    /// Reads a cursor to its end, and returns its pages. Returns any other reply unchanged.
    fn read_cursor(&mut self, command: &Command, mut reply: Value) -> anyhow::Result<Value> {
        let mut pages = Vec::new();
        while let Value::Array(parts) = &reply
            && let [page, Value::Integer(cursor)] = parts.as_slice()
        {
            pages.push(page.clone());
            if *cursor == 0 {
                return Ok(Value::Array(pages));
            }
            ensure!(pages.len() < ROWS_MAX, "{}: endless cursor of {command}", self.address);
            let mut read = Command::new("FT.CURSOR READ");
            read.arg(&command.args[1]).arg(cursor.to_string());
            reply = self.ask(&read)?;
        }
        Ok(reply)
    }

    /// Waits until an index is built, since Redis answers searches from a partial index.
    fn await_build(&mut self, command: &Command) -> anyhow::Result<()> {
        let mut info = Command::new("FT.INFO");
        info.arg(command.text(1));
        let start = Instant::now();
        while entry(&self.ask(&info)?, "indexing").and_then(number).is_some_and(|it| it > 0.0) {
            ensure!(start.elapsed() < TIMEOUT, "{}: endless build after {command}", self.address);
            thread::sleep(Duration::from_millis(1));
        }
        Ok(())
    }

    fn expect_success(&mut self, command: &Command) -> anyhow::Result<()> {
        let reply = self.ask(command)?;
        ensure!(reply.as_error().is_none(), "{} refuses {command}: {reply:?}", self.address);
        Ok(())
    }

    fn ask(&mut self, command: &Command) -> anyhow::Result<Value> {
        let mut bytes = Vec::new();
        command.encode(&mut bytes);
        self.client.send_encoded(&bytes)?;
        self.reply_to(command)
    }

    fn reply_to(&mut self, command: &Command) -> anyhow::Result<Value> {
        self.client.reply().with_context(|| {
            format!("{} fails at this command or later in its pipeline: {command}", self.address)
        })
    }
}

/// The two servers that are compared.
pub struct Pair {
    /// The server under test.
    pub ours: Server,
    /// The reference.
    pub theirs: Server,
}

impl Pair {
    /// Runs a case on both servers, and judges the answers.
    pub fn compare(&mut self, case: &Case) -> anyhow::Result<Vec<Verdict>> {
        let ours = self.ours.run(case)?;
        let theirs = self.theirs.run(case)?;
        Ok(judge(case, &ours, &theirs))
    }
}

fn open(address: &str) -> std::io::Result<Box<dyn Stream>> {
    if address.contains('/') {
        let stream = UnixStream::connect(address)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        return Ok(Box::new(stream));
    }
    let stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.set_nodelay(true)?;
    Ok(Box::new(stream))
}

/// Whether `second` may be sent before the reply to `first`.
fn can_share_pipeline(first: &Command, second: &Command) -> bool {
    !opens_cursor(first) && !starts_build(first) && !starts_build(second)
}

/// Whether a command asks for a cursor.
pub(crate) fn opens_cursor(command: &Command) -> bool {
    command.is("FT.AGGREGATE") && command.has("WITHCURSOR")
}

fn starts_build(command: &Command) -> bool {
    ["FT.CREATE", "FT.ALTER", "FT.SYNUPDATE"].iter().any(|name| command.is(name))
}

/// The command for [`Answer::ranking`].
fn ranking(command: &Command) -> Option<Command> {
    if !command.is("FT.SEARCH") {
        return None;
    }
    let mut ranking = command.clone();
    while let Some(start) = ranking.position("LIMIT") {
        ranking.args.drain(start..ranking.args.len().min(start + 3));
    }
    ranking.words(&format!("NOCONTENT WITHSCORES WITHSORTKEYS LIMIT 0 {ROWS_MAX}"));
    Some(ranking)
}
