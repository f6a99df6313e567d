//! A pipelined connection that fails over to another node. Restores, imports and other tools send
//! their commands through it.
//!
//! A *request* is one or more commands that succeed or are repeated together. After a broken
//! connection or a transient error, the pipe sends the request again, until nothing has succeeded
//! for a minute. Any other error reply goes to the caller as a value.
//!
//! # The caller's part
//! - Every request must be safe to send twice, and after later requests of the same call.
//!   [`Pipe::ask_once`] is for all others.
//! - A new connection has no state but the login and the importer's token. So a request must itself
//!   select any database other than 0.

use std::time::Duration;

use anyhow::{Context as _, bail};
use flotilla_cli::client::Client;
use flotilla_cli::login::Login;
use flotilla_resp::{Value, encode_command};

use crate::patience::{Attempts, PATIENCE};

/// The reply timeout, which includes the time that a node holds a request.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);

/// Transient errors, after which a request is retried. Every request must be safe to send twice.
const RETRIED: [&str; 6] =
    ["BUSY", "CLUSTERDOWN", "UNCERTAIN", "TRYAGAIN", "LOADING", "UNAVAILABLE"];

/// A connection to some node of a cluster.
#[derive(Debug)]
pub(crate) struct Pipe {
    addresses: Vec<String>,
    login: Login,
    /// The index of the address to use, modulo the number of addresses.
    next: usize,
    /// The connection; `None` before the first request, and after a failure.
    open: Option<Client>,
    /// `None` unless the pipe is that of an import. With `--follow`, the token is not 0: the
    /// cluster then takes the import's writes only with this token (`migrate/follow/marker.rs`).
    token: Option<u64>,
    /// Retries end after this time without a successful request.
    patience: Duration,
}

/// The encoded commands of requests that are sent together. A request may have several commands.
#[derive(Debug, Default)]
pub(crate) struct Requests {
    bytes: Vec<u8>,
    commands: usize,
}

impl Requests {
    /// Adds commands that are encoded already: their bytes, and their number.
    pub(crate) fn extend(&mut self, bytes: &[u8], commands: usize) {
        self.bytes.extend_from_slice(bytes);
        self.commands += commands;
    }

    /// Adds a command.
    pub(crate) fn push(&mut self, words: &[&[u8]]) {
        encode_command(words, &mut self.bytes);
        self.commands += 1;
    }

    /// Adds a `SELECT`.
    pub(crate) fn select(&mut self, database: u8) {
        self.push(&[b"SELECT", database.to_string().as_bytes()]);
    }

    /// The encoded commands.
    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// The number of commands.
    pub(crate) fn count(&self) -> usize {
        self.commands
    }
}

impl Pipe {
    /// Creates an unconnected pipe, which starts with the address at index `first`. `addresses`
    /// must not be empty.
    pub(crate) fn new(addresses: Vec<String>, login: Login, first: usize) -> Self {
        Self { addresses, login, next: first, open: None, token: None, patience: PATIENCE }
    }

    /// Makes the pipe give up at the first transient error.
    #[cfg(test)]
    pub(crate) fn without_patience(self) -> Self {
        Self { patience: Duration::ZERO, ..self }
    }

    /// Makes each connection that of an import with this token, if there is one.
    pub(crate) fn with_token(self, token: Option<u64>) -> Self {
        Self { token, ..self }
    }

    /// Sends commands that are not safe to repeat, on the connection of the last request. The pipe
    /// never connects anew here, so a `WATCH` of that request still holds. The error is a transient
    /// one, after which the commands' outcome is unknown.
    pub(crate) fn ask_once(&mut self, requests: &Requests) -> Result<Vec<Value>, String> {
        let open = self.open.as_mut().ok_or("the connection broke")?;
        let replies: anyhow::Result<Vec<Value>> = open
            .send_encoded(&requests.bytes)
            .and_then(|()| (0..requests.commands).map(|_| open.reply()).collect());
        let replies = replies.map_err(|error| self.lost(&error))?;
        if let Some(error) = replies.iter().find_map(transient_error) {
            return Err(error.to_owned());
        }
        Ok(replies)
    }

    /// Sends one command, retrying after transient errors. The command must be safe to repeat.
    pub(crate) fn ask(&mut self, words: &[&[u8]]) -> anyhow::Result<Value> {
        self.ask_all(&mut |requests| requests.push(words))?
            .pop()
            .context("a reply for each command")
    }

    /// Like [`Pipe::ask`], in a database.
    pub(crate) fn ask_in(&mut self, database: u8, words: &[&[u8]]) -> anyhow::Result<Value> {
        if database == 0 {
            return self.ask(words);
        }
        let replies = self.ask_all(&mut |requests| {
            requests.select(database);
            requests.push(words);
            requests.select(0);
        })?;
        // After a refused `SELECT`, the command's reply would be of another database.
        let at = usize::from(replies.first().is_some_and(|it| it.as_error().is_none()));
        replies.into_iter().nth(at).context("a reply for each command")
    }

    /// Sends the commands of one request, retrying until no reply is a transient error.
    pub(crate) fn ask_all(
        &mut self,
        build: &mut dyn FnMut(&mut Requests),
    ) -> anyhow::Result<Vec<Value>> {
        let mut answers = Vec::new();
        self.settle(1, &mut |_, requests| build(requests), &mut |_, replies| {
            answers = replies.to_vec();
            Ok(())
        })?;
        Ok(answers)
    }

    /// Pipelines `count` requests, built by `build`, and passes each request's replies to `take`.
    /// Retries a request if any of its replies is a transient error. Both functions get the
    /// request's number, and `build` runs again for each retry. An error of `take` ends the call.
    pub(crate) fn settle(
        &mut self,
        count: usize,
        build: &mut dyn FnMut(usize, &mut Requests),
        take: &mut dyn FnMut(usize, &[Value]) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let mut open: Vec<usize> = (0..count).collect();
        let mut attempts = Attempts::within(self.patience);
        while !open.is_empty() {
            let before = open.len();
            let Some(trouble) = self.attempt(&mut open, build, take)? else { continue };
            // Some request has succeeded, so the time limit begins anew.
            if open.len() < before {
                attempts = Attempts::within(self.patience);
            }
            if !attempts.await_next() {
                let seconds = self.patience.as_secs();
                bail!("no request has succeeded for {seconds} seconds: {trouble}");
            }
        }
        Ok(())
    }

    /// Sends the open requests once, and removes the completed ones from `open`. Returns the
    /// transient error, if there was one; an `Err` is fatal.
    fn attempt(
        &mut self,
        open: &mut Vec<usize>,
        build: &mut dyn FnMut(usize, &mut Requests),
        take: &mut dyn FnMut(usize, &[Value]) -> anyhow::Result<()>,
    ) -> anyhow::Result<Option<String>> {
        let mut requests = Requests::default();
        // For each open request, the number of commands up to its end.
        let ends: Vec<usize> = open
            .iter()
            .map(|&request| {
                build(request, &mut requests);
                requests.commands
            })
            .collect();
        let connection = match self.send(&requests.bytes) {
            Ok(connection) => connection,
            // A refused login is retried too: the password has changed during the tool's run, and
            // its file or this node may yet follow.
            Err(error) => return Ok(Some(self.lost(&error))),
        };
        let mut left = Vec::new();
        let mut trouble = None;
        let mut begin = 0;
        for (position, &request) in open.iter().enumerate() {
            let mut replies = Vec::with_capacity(ends[position] - begin);
            while replies.len() < ends[position] - begin {
                match connection.reply() {
                    Ok(reply) => replies.push(reply),
                    Err(error) => {
                        // This request and all later ones may or may not have been applied.
                        left.extend_from_slice(&open[position..]);
                        *open = left;
                        return Ok(Some(self.lost(&error)));
                    }
                }
            }
            begin = ends[position];
            if let Some(text) = replies.iter().find_map(transient_error) {
                trouble = Some(text.to_owned());
                left.push(request);
            } else if let Err(error) = take(request, &replies) {
                // The next call must not get the unread replies of the later requests.
                self.open = None;
                return Err(error);
            }
        }
        *open = left;
        Ok(trouble)
    }

    /// Connects if necessary, sends the bytes, and returns the connection for the replies.
    fn send(&mut self, bytes: &[u8]) -> anyhow::Result<&mut Client> {
        if self.open.is_none() {
            let address = &self.addresses[self.next % self.addresses.len()];
            let mut client = self.login.connect(address, ANSWER_TIMEOUT)?;
            if self.token.is_some() {
                // The status page knows an import by this name. A refusal does no harm.
                client.command(&[b"CLIENT", b"SETNAME", b"flotilla-import"])?;
            }
            if let Some(token @ 1..) = self.token {
                let token = token.to_string();
                let reply = client.command(&[b"FLOTILLA", b"IMPORTER", token.as_bytes()])?;
                // A user without this permission learns of it at the reservation.
                if let Some(error) = transient_error(&reply) {
                    bail!("{error}");
                }
            }
            self.open = Some(client);
        }
        let open = self.open.as_mut().expect("it was opened just now");
        open.send_encoded(bytes)?;
        Ok(open)
    }

    /// Drops the broken connection, so that the next attempt uses the next node. Returns the
    /// error's text.
    fn lost(&mut self, error: &anyhow::Error) -> String {
        let address = self.addresses[self.next % self.addresses.len()].clone();
        self.open = None;
        self.next += 1;
        format!("{address}: {error:#}")
    }
}

/// The text of the reply if it is a transient error.
fn transient_error(reply: &Value) -> Option<&str> {
    let text = reply.as_error()?;
    let code = text.split(' ').next().unwrap_or_default();
    RETRIED.contains(&code).then_some(text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mock;

    #[test]
    fn call_after_a_failed_one_gets_its_own_reply() {
        let address = mock::start(|name| if name == b"PING" { "+PONG" } else { ":7" });
        let mut pipe = Pipe::new(vec![address], Login::default(), 0).without_patience();
        let failed = pipe.settle(2, &mut |_, requests| requests.push(&[b"PING"]), &mut |_, _| {
            Err(anyhow::anyhow!("the key differs"))
        });
        assert!(failed.is_err());
        assert_eq!(pipe.ask(&[b"DBSIZE"]).ok(), Some(Value::Integer(7)));
    }
}
