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
use crate::{Case, CaseReply, Command, Verdict, judge};

/// The longest wait for a reply or for the build of an index.
const TIMEOUT: Duration = Duration::from_mins(1);
/// A pipeline of this many commands fits into the buffers of a socket.
const PIPELINE_MAX: usize = 24;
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
    pub fn run(&mut self, case: &Case) -> anyhow::Result<Vec<CaseReply>> {
        self.expect_success(&case.protocol.hello())?;
        self.flush()?;
        let mut answers = Vec::new();
        for commands in case.commands.chunk_by(can_share_pipeline) {
            if case.uses_transactions {
                for command in commands {
                    answers.push(self.run_alone(command)?);
                }
                continue;
            }
            for pipeline in commands.chunks(PIPELINE_MAX) {
                answers.extend(self.run_pipeline(pipeline)?);
            }
        }
        Ok(answers)
    }

    /// Runs a search and its rankings in one transaction, and any other command as it is.
    fn run_alone(&mut self, command: &Command) -> anyhow::Result<CaseReply> {
        let is_search = ["FT.SEARCH", "FT.AGGREGATE", "FT.HYBRID"].iter().any(|it| command.is(it));
        if !is_search || opens_cursor(command) {
            return Ok(self.run_pipeline(std::slice::from_ref(command))?.remove(0));
        }
        self.expect_success(&Command::new("MULTI"))?;
        let queued = self.ask(command)?;
        for ranking in rankings(command) {
            self.ask(&ranking)?;
        }
        Ok(match self.ask(&Command::new("EXEC"))? {
            Value::Array(replies) => CaseReply::of(replies),
            _ => CaseReply::of([queued]),
        })
    }

    fn run_pipeline(&mut self, commands: &[Command]) -> anyhow::Result<Vec<CaseReply>> {
        let mut bytes = Vec::new();
        let mut sent = Vec::new();
        for command in commands {
            let rankings = rankings(command);
            command.encode(&mut bytes);
            for ranking in &rankings {
                ranking.encode(&mut bytes);
            }
            sent.push((command, rankings));
        }
        self.client.send_encoded(&bytes)?;
        let mut answers = Vec::new();
        for (command, rankings) in sent {
            let mut replies = vec![self.reply_to(command)?];
            for ranking in &rankings {
                replies.push(self.reply_to(ranking)?);
            }
            let mut answer = CaseReply::of(replies);
            // Such commands end their pipeline, so no reply is outstanding.
            if opens_cursor(command) {
                answer.reply = self.read_cursor(command, answer.reply)?;
            } else if starts_build(command) && answer.reply.as_error().is_none() {
                self.await_build(command)?;
            }
            answers.push(answer);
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

/// Whether a command asks for a cursor. In a spoiled command, `LOAD` may take the word for a field.
pub(crate) fn opens_cursor(command: &Command) -> bool {
    let is_loaded = command.list_of("LOAD").is_some_and(|names| names.contains(&"WITHCURSOR"));
    command.is("FT.AGGREGATE") && command.has("WITHCURSOR") && !is_loaded
}

fn starts_build(command: &Command) -> bool {
    ["FT.CREATE", "FT.ALTER", "FT.SYNUPDATE"].iter().any(|name| command.is(name))
}

/// The commands for [`CaseReply::ranking`] and [`CaseReply::verbatim_ranking`].
fn rankings(command: &Command) -> Vec<Command> {
    let mut ranking = if command.is("FT.SEARCH") {
        without_limit(command)
    } else if command.is("FT.AGGREGATE") && !["*", ""].contains(&command.text(2)) {
        query_as_search(command)
    } else {
        return Vec::new();
    };
    ranking.words(&format!("NOCONTENT WITHSCORES WITHSORTKEYS WITHCOUNT LIMIT 0 {ROWS_MAX}"));
    let mut verbatim = ranking.clone();
    verbatim.arg("VERBATIM");
    vec![ranking, verbatim]
}

fn without_limit(search: &Command) -> Command {
    let mut search = search.clone();
    while let Some(start) = search.position("LIMIT") {
        search.args.drain(start..search.args.len().min(start + 3));
    }
    search
}

/// The search for the documents that enter an aggregation.
fn query_as_search(aggregation: &Command) -> Command {
    let mut search = Command::new("FT.SEARCH");
    search.args.extend_from_slice(&aggregation.args[1..3]);
    let parameters: usize =
        aggregation.option("PARAMS").and_then(|count| count.parse().ok()).unwrap_or(0);
    for (option, values) in [("VERBATIM", 0), ("DIALECT", 1), ("PARAMS", 1 + parameters)] {
        if let Some(start) = aggregation.position(option) {
            search.args.extend(aggregation.args[start..].iter().take(1 + values).cloned());
        }
    }
    search
}
