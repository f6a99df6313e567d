//! One request on a connection of its own, and the rules for its reply.
//!
//! An unknown command follows each request. Its error repeats its name in every state of a
//! connection, and so shows that the node has finished the request.

use std::fmt;

use flotilla_kv::command::{AclVerb, ClientVerb, DebugVerb, Flag, Local, Route, Spec};
use flotilla_node::PortKind;
use flotilla_resp::{Value, encode_command, parse_value};

use super::forms::{Form, Words, words};
use super::keys::REFUSED_WRITE;
use crate::clock::{MILLI, Micros};
use crate::world::World;

const LAST_COMMAND: &str = "end-of-exchange";
/// A client waits this long for a reply that need not come.
const SILENCE: Micros = 200 * MILLI;

/// The way in which a client sends a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wrapping {
    Alone,
    Transaction,
    /// In a script that declares the request's keys.
    Script,
    /// In a script that declares no key.
    BareScript,
}

/// The reason why a row's command may not get exactly one reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Exception {
    /// The command stops the node.
    Stops,
    /// The command may close connections, also those of other clients.
    Closes,
    /// The command may hold up all clients.
    Pauses,
    /// The command waits as long as its arguments say.
    Waits,
    /// The command may turn replies off, or begin a stream that is not RESP.
    EndsReplies,
    /// The command may have several replies.
    RepliesOften,
}

impl Exception {
    pub(super) fn of(spec: &Spec) -> Option<Self> {
        Some(match spec.route {
            Route::Local(Local::Shutdown) => Self::Stops,
            Route::Local(
                Local::Quit | Local::Client(ClientVerb::Kill) | Local::Acl(AclVerb::DelUser),
            ) => Self::Closes,
            Route::Local(Local::Client(ClientVerb::Pause)) => Self::Pauses,
            Route::Local(Local::Client(ClientVerb::Reply)) | Route::Replica(_) => Self::EndsReplies,
            Route::Subscribe(_)
            | Route::Unsubscribe(_)
            | Route::Local(Local::Monitor | Local::Debug(DebugVerb::Protocol)) => {
                Self::RepliesOften
            }
            Route::Local(Local::Wait | Local::WaitAof) => Self::Waits,
            _ if spec.has(Flag::Blocking) => Self::Waits,
            _ => return None,
        })
    }
}

/// A request, and the circumstances in which a client sends it.
#[derive(Clone, Debug)]
pub(super) struct Exchange {
    pub(super) form: Form,
    /// Whether the request has odd arguments, such as an endless timeout.
    pub(super) is_distorted: bool,
    pub(super) machine: usize,
    pub(super) port: PortKind,
    pub(super) is_resp3: bool,
    pub(super) wrapping: Wrapping,
}

impl Exchange {
    fn pipeline(&self) -> Vec<Words> {
        let request = self.form.words.clone();
        let mut pipeline = match self.wrapping {
            Wrapping::Alone => vec![request],
            Wrapping::Transaction => vec![words(&["MULTI"]), request, words(&["EXEC"])],
            Wrapping::BareScript => vec![self.script_call(Vec::new())],
            Wrapping::Script => {
                let keys = self.form.declared_keys().into_iter().map(|(_, key)| key);
                vec![self.script_call(keys.collect())]
            }
        };
        if self.is_resp3 {
            pipeline.insert(0, words(&["HELLO", "3"]));
        }
        pipeline.push(words(&[LAST_COMMAND]));
        pipeline
    }

    fn script_call(&self, keys: Words) -> Words {
        let protocol = if self.is_resp3 { 3 } else { 2 };
        let script = format!("redis.setresp({protocol}) return redis.call(unpack(ARGV))");
        [words(&["EVAL", &script, &keys.len().to_string()]), keys, self.form.words.clone()].concat()
    }

    /// Whether the row allows that the last reply never comes.
    fn may_stay_unanswered(&self, is_connected: bool) -> bool {
        match Exception::of(self.form.spec) {
            Some(Exception::Stops | Exception::EndsReplies) => true,
            Some(Exception::Closes) => !is_connected,
            Some(Exception::Waits | Exception::Pauses) => self.is_distorted,
            Some(Exception::RepliesOften) | None => false,
        }
    }

    /// Judges all bytes that the client has received.
    fn check(&self, mut bytes: &[u8], is_connected: bool) -> Result<(), &'static str> {
        if String::from_utf8_lossy(bytes).contains(REFUSED_WRITE) {
            return Err("a shard has refused a key");
        }
        if !is_complete(bytes) {
            let fault = if is_connected { "the node hangs" } else { "the node has hung up" };
            return if self.may_stay_unanswered(is_connected) { Ok(()) } else { Err(fault) };
        }
        if let Some(Exception::Stops | Exception::EndsReplies | Exception::RepliesOften) =
            Exception::of(self.form.spec)
        {
            return Ok(());
        }
        let may_be_resp3 = self.is_resp3 || self.form.spec.route == Route::Local(Local::Hello);
        let mut replies = 0;
        while !bytes.is_empty() {
            let (reply, length) = parse_value(bytes).ok().flatten().ok_or("a reply is not RESP")?;
            if !may_be_resp3 && (bytes[0] == b'_' || !is_resp2(&reply)) {
                return Err("a RESP2 client gets a type of RESP3");
            }
            replies += usize::from(!matches!(reply, Value::Push(_)));
            bytes = &bytes[length..];
        }
        if replies == self.pipeline().len() {
            Ok(())
        } else {
            Err("the number of replies is wrong")
        }
    }
}

impl fmt::Display for Exchange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { form, machine, port, wrapping, .. } = self;
        let protocol = if self.is_resp3 { "RESP3" } else { "RESP2" };
        write!(
            f,
            "{} ({wrapping:?}, {protocol}, {port:?} port of machine {})",
            form.text(),
            machine + 1
        )
    }
}

/// Exchanges that run at the same time, each with its client.
pub(super) struct Round<'a>(Vec<(&'a Exchange, usize)>);

impl<'a> Round<'a> {
    /// Connects a client for each exchange.
    pub(super) fn connect(world: &mut World, exchanges: &'a [Exchange]) -> Result<Self, String> {
        let World { clients, cluster, .. } = world;
        let dial = |it: &'a Exchange| (it, clients.scripted.dial(cluster, it.machine, it.port));
        let round = Self(exchanges.iter().map(dial).collect());
        world.run_for(MILLI)?;
        Ok(round)
    }

    /// Sends all requests, waits for their replies, judges them, and hangs up.
    pub(super) fn run(self, world: &mut World, patience: Micros) -> Result<(), String> {
        for (exchange, client) in &self.0 {
            let bytes = pipeline_bytes(&exchange.pipeline());
            world.clients.scripted.send_raw(&mut world.cluster, *client, bytes);
        }
        let began = world.now();
        let mut open = self.0.clone();
        let mut pause = MILLI;
        while !open.is_empty() && world.now() < began + patience {
            world.run_for(pause)?;
            pause += pause / 2;
            let clients = &world.clients.scripted;
            open.retain(|(_, it)| clients.is_ready(*it) && !is_complete(clients.raw_bytes(*it)));
            if world.now() >= began + SILENCE {
                open.retain(|(exchange, _)| !exchange.may_stay_unanswered(true));
            }
        }
        for (exchange, client) in self.0 {
            let clients = &mut world.clients.scripted;
            let bytes = clients.raw_bytes(client);
            if let Err(fault) = exchange.check(bytes, clients.is_ready(client)) {
                let end = &bytes[bytes.len().saturating_sub(300)..];
                return Err(format!("{exchange}: {fault}, after \"{}\"", end.escape_ascii()));
            }
            clients.hang_up(&mut world.cluster, client);
        }
        Ok(())
    }
}

fn pipeline_bytes(pipeline: &[Words]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for words in pipeline {
        encode_command(&words.iter().map(Vec::as_slice).collect::<Vec<_>>(), &mut bytes);
    }
    bytes
}

fn is_complete(received: &[u8]) -> bool {
    String::from_utf8_lossy(received).contains(LAST_COMMAND)
}

fn is_resp2(reply: &Value) -> bool {
    match reply {
        Value::Array(items) => items.iter().all(is_resp2),
        Value::Simple(_) | Value::Error(_) | Value::Integer(_) | Value::Bulk(_) | Value::Null => {
            true
        }
        _ => false,
    }
}
