//! A client of the soak, which tells apart the outcomes of `docs/guarantees.md`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use flotilla_cli::client::Client;
use flotilla_cli::login::Login;
use flotilla_resp::Value;
use flotilla_server::{CLUSTER_PORT_DISTANCE, SENTINEL_PORT_DISTANCE};
use flotilla_sim::Random;

use super::roster::{Duty, Roster, WAIT_MAX};
use crate::support::wait_for;

/// Longer than a node is paused and then holds a request.
pub(super) const REPLY_TIMEOUT: Duration = Duration::from_secs(15);
/// A session moves to another node before one step of so many.
const STEPS_PER_NODE: u64 = 30;
/// The errors that promise that a command was not applied.
const NOT_APPLIED: [&str; 7] = [
    "BUSY ",
    "ERR Script killed",
    "ERR script stopped: its shard's leader",
    "ERR No such master with that name: this node is cut off",
    "CLUSTERDOWN ",
    "LOADING ",
    "UNAVAILABLE ",
];

/// Why a step has no result.
#[derive(Debug)]
pub(super) enum Setback {
    /// There was nothing to do.
    Idle,
    /// The command has no effect.
    NotApplied(String),
    /// The command may have an effect, now or later.
    Unknown(String),
    /// The cluster has broken a promise.
    Wrong(String),
}

pub(super) type Outcome<T = ()> = Result<T, Setback>;

/// Ends a step as wrong unless a claim holds.
macro_rules! claim {
    ($holds:expr, $($text:tt)+) => {
        let holds: bool = $holds;
        if !holds {
            return Err($crate::soak::session::Setback::Wrong(format!($($text)+)));
        }
    };
}
pub(super) use claim;

/// A user's connection to some node, which is opened again after each setback.
pub(super) struct Session {
    pub(super) random: Random,
    /// The number of the current step, from 1.
    pub(super) step: u64,
    /// The node of the latest connection.
    pub(super) address: String,
    /// With a roster, the session keeps to serving nodes, and any setback there is wrong.
    pub(super) roster: Option<Arc<Roster>>,
    /// The longest wait for a reply, from the next connection on.
    pub(super) timeout: Duration,
    addresses: Vec<String>,
    tls: Login,
    /// Name and password.
    user: Option<(String, String)>,
    client: Option<Client>,
    /// The moments of the latest connection and of the latest command.
    connected: Instant,
    sent: Instant,
}

impl Session {
    /// A session that connects to any of these addresses by TLS, and does not log in.
    pub(super) fn new(addresses: Vec<String>, tls: Login, seed: u64) -> Self {
        Self {
            random: Random::new(seed),
            step: 0,
            address: String::new(),
            roster: None,
            timeout: REPLY_TIMEOUT,
            addresses,
            tls,
            user: None,
            client: None,
            connected: Instant::now(),
            sent: Instant::now(),
        }
    }

    /// Another session with the same cluster, which does not log in.
    pub(super) fn anonymous(&mut self) -> Self {
        let session = Self::new(self.addresses.clone(), self.tls.clone(), self.random.word());
        Self { roster: self.roster.clone(), ..session }
    }

    /// Another session of the same user.
    pub(super) fn another(&mut self) -> Self {
        Self { user: self.user.clone(), ..self.anonymous() }
    }

    pub(super) fn logged_in(self, name: &str, password: &str) -> Self {
        Self { user: Some((name.to_owned(), password.to_owned())), client: None, ..self }
    }

    /// This session, with one address only.
    pub(super) fn with_node(self, address: String) -> Self {
        Self { addresses: vec![address], client: None, ..self }
    }

    /// This session, on the Sentinel ports of its nodes.
    pub(super) fn with_sentinels(self) -> Self {
        self.with_ports_at(SENTINEL_PORT_DISTANCE)
    }

    /// This session, on the cluster ports of its nodes.
    pub(super) fn with_cluster_ports(self) -> Self {
        self.with_ports_at(CLUSTER_PORT_DISTANCE)
    }

    fn with_ports_at(self, distance: u16) -> Self {
        let shifted = |address: &String| {
            let (host, port) = address.rsplit_once(':')?;
            Some(format!("{host}:{}", port.parse::<u16>().ok()? + distance))
        };
        Self {
            addresses: self.addresses.iter().filter_map(shifted).collect(),
            client: None,
            ..self
        }
    }

    pub(super) fn begin_step(&mut self) {
        self.step += 1;
        if self.random.below(STEPS_PER_NODE) == 0 {
            self.close();
        }
    }

    pub(super) fn close(&mut self) {
        self.client = None;
    }

    /// Repeats a step until it succeeds. Panics if it is wrong or takes too long.
    pub(super) fn insist(&mut self, what: &str, mut step: impl FnMut(&mut Self) -> Outcome) {
        wait_for(what, || match step(self) {
            Ok(()) => Some(()),
            Err(Setback::Idle) => None,
            Err(Setback::Wrong(text)) => panic!("{what}: {text}"),
            Err(Setback::NotApplied(text) | Setback::Unknown(text)) => {
                // A place may be empty.
                if !text.contains("Connection refused") {
                    eprintln!("{what}: not yet: {text}");
                }
                None
            }
        });
    }

    /// Runs a command whose arguments have no spaces.
    pub(super) fn run(&mut self, command: &str) -> Outcome<Value> {
        self.call(&command.split(' ').collect::<Vec<_>>())
    }

    /// Runs a command with one argument that may have spaces, such as a script.
    pub(super) fn run_with(&mut self, before: &str, text: &str, after: &str) -> Outcome<Value> {
        let words = before.split(' ').chain([text]).chain(after.split_whitespace());
        self.call(&words.collect::<Vec<_>>())
    }

    /// Runs commands between `MULTI` and `EXEC`, in one pipeline, and returns their replies.
    pub(super) fn transaction(&mut self, commands: &[&str]) -> Outcome<Vec<Value>> {
        let all = ["MULTI"].iter().chain(commands).chain(&["EXEC"]);
        let mut replies =
            self.exchange(&all.map(|it| it.split(' ').collect()).collect::<Vec<_>>())?;
        let last = replies.pop().expect("EXEC has a reply");
        let refusal = replies.into_iter().find(|reply| reply.as_error().is_some());
        match self.judge(refusal.unwrap_or(last))? {
            Value::Null => Err(Setback::NotApplied("a watched key has changed".to_owned())),
            Value::Array(replies) if replies.iter().all(|it| it.as_error().is_none()) => {
                Ok(replies)
            }
            other => Err(Setback::Wrong(format!("{commands:?} is answered with {other:?}"))),
        }
    }

    /// Runs commands whose arguments have no spaces in one pipeline. Any error is a setback.
    pub(super) fn pipeline(&mut self, commands: &[&str]) -> Outcome<Vec<Value>> {
        let commands: Vec<_> = commands.iter().map(|it| it.split(' ').collect()).collect();
        self.exchange(&commands)?.into_iter().map(|reply| self.judge(reply)).collect()
    }

    /// Sends commands in one pipeline, and returns their replies as they are.
    pub(super) fn exchange(&mut self, commands: &[Vec<&str>]) -> Outcome<Vec<Value>> {
        self.connect()?;
        for words in commands {
            self.send(&words.iter().map(|word| word.as_bytes()).collect::<Vec<_>>());
        }
        commands.iter().map(|_| self.receive()).collect()
    }

    /// Sends a command on the open connection.
    pub(super) fn send(&mut self, words: &[&[u8]]) {
        self.sent = Instant::now();
        // A node that has closed the connection may have sent replies before.
        let _ = self.client.as_mut().expect("it is connected").send(words);
    }

    /// The next reply or message of the open connection.
    pub(super) fn receive(&mut self) -> Outcome<Value> {
        let reply = self.client.as_mut().expect("a command was sent").reply();
        let waited = self.sent.elapsed();
        let text = match reply {
            Ok(_) if waited > WAIT_MAX && self.duty() == Duty::Serving => {
                format!("{} answers after {waited:?}", self.address)
            }
            Ok(reply) => return Ok(reply),
            Err(error) => format!("{}: {error:#}", self.address),
        };
        self.close();
        Err(match self.duty() {
            Duty::Serving => Setback::Wrong(text),
            Duty::Leaving => Setback::NotApplied(text),
            Duty::Off => Setback::Unknown(text),
        })
    }

    /// The promise of the latest connection's node.
    fn duty(&self) -> Duty {
        self.roster.as_ref().map_or(Duty::Off, |roster| roster.duty(&self.address, self.connected))
    }

    /// Connects and logs in, unless a connection is open.
    pub(super) fn connect(&mut self) -> Outcome {
        if self.client.is_some() {
            return Ok(());
        }
        self.address = self.random.pick(&self.addresses).clone();
        self.connected = Instant::now();
        if self.roster.is_some() && self.duty() != Duty::Serving {
            return Err(Setback::NotApplied(format!("{} does not serve", self.address)));
        }
        let client = self.tls.connect(&self.address, self.timeout);
        self.client = Some(client.map_err(|error| match self.duty() {
            Duty::Serving => Setback::Wrong(format!("{error:#}")),
            Duty::Leaving | Duty::Off => Setback::NotApplied(format!("{error:#}")),
        })?);
        let Some((name, password)) = self.user.clone() else { return Ok(()) };
        match self.call(&["AUTH", &name, &password]) {
            Err(Setback::Unknown(text)) => Err(Setback::NotApplied(text)),
            Err(Setback::Wrong(text)) => Err(Setback::Wrong(format!("AUTH {name}: {text}"))),
            other => other.map(drop),
        }
    }

    /// Runs a command whose arguments may all have spaces.
    pub(super) fn call(&mut self, words: &[&str]) -> Outcome<Value> {
        let reply = self.exchange(&[words.to_vec()])?.remove(0);
        self.judge(reply)
    }

    /// Turns an error reply into its setback.
    pub(super) fn judge(&mut self, reply: Value) -> Outcome<Value> {
        let Value::Error(error) = &reply else { return Ok(reply) };
        self.close();
        let text = format!("{} answers '{error}'", self.address);
        Err(match error {
            _ if self.duty() == Duty::Serving => Setback::Wrong(text),
            _ if error.starts_with("UNCERTAIN ") => Setback::Unknown(text),
            _ if NOT_APPLIED.iter().any(|code| error.starts_with(code)) => {
                Setback::NotApplied(text)
            }
            _ => Setback::Wrong(text),
        })
    }
}

/// The number in a reply, or in a list of one; a missing value counts as 0.
pub(super) fn number(reply: &Value) -> Outcome<i64> {
    match reply {
        Value::Integer(number) => Some(*number),
        Value::Null => Some(0),
        Value::Array(list) if list.len() == 1 => number(&list[0]).ok(),
        other => text(other).parse().ok(),
    }
    .ok_or_else(|| Setback::Wrong(format!("{reply:?} is no number")))
}

/// The text of a reply; empty if it has none.
pub(super) fn text(reply: &Value) -> &str {
    reply.as_bytes().and_then(|bytes| str::from_utf8(bytes).ok()).unwrap_or_default()
}

/// The elements of a reply; none if it is no list.
pub(super) fn elements(reply: &Value) -> &[Value] {
    if let Value::Array(elements) = reply { elements } else { &[] }
}
