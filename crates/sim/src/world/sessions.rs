//! Sessions: the clients of the mixed workload ([`crate::mixed`]). This file has their connections;
//! `judge.rs` judges each reply, `outcomes.rs` records it, and `generations.rs` keeps the
//! histories.

mod generations;
mod judge;
mod messages;
mod outcomes;

use std::collections::VecDeque;

use flotilla_node::PortKind;
use flotilla_resp::{Value, parse_value};
use flotilla_shard::FEATURE_LEVEL;

use super::{Happening, World};
use crate::check::documents::{Document, Documents};
use crate::check::sequential::brief;
use crate::client::Link;
use crate::config::Config;
use crate::features::Feature;
use crate::mixed::call::Call;
use crate::mixed::composer::{Composer, timeout_ms};
use crate::mixed::replies::canonical;
use crate::network::{Party, Piece};
use crate::queue::Micros;
use crate::scenario::{MILLI, SECOND};
use generations::Generation;
use messages::Messages;

/// A session without a connection dials after about this time.
const REDIAL: Micros = 60 * MILLI;
/// The usual rest of administrators and strangers, and of all sessions after the faults.
const LONG_REST: Micros = 150 * MILLI;
/// The chance that a session closes its connection soon after a pipeline, percent.
const HANG_UP_PERCENT: u64 = 1;
/// The chance that a session goes on without a rest, percent.
const BURST_PERCENT: u64 = 45;
/// After the repair, every call is answered within this time.
const ANSWERED_WITHIN: Micros = 10 * SECOND;

/// What a session does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// Sends any command as the user `default`.
    Default,
    /// Sends commands as a user whose rights change.
    Restricted,
    /// Changes users, functions and scripts.
    Administrator,
    /// Receives messages.
    Subscriber,
    /// Sends a command without the password, as soon as a node accepts the connection.
    Stranger,
}

#[cfg(test)]
impl Role {
    pub(crate) const ALL: [Self; 5] =
        [Self::Default, Self::Restricted, Self::Administrator, Self::Subscriber, Self::Stranger];
}

#[derive(Debug)]
struct Session {
    role: Role,
    link: Link,
    dials: u64,
    connection: Connection,
    /// The calls that end the run, with their generations.
    audit: Vec<(Call, usize)>,
    /// The database of these calls.
    audited: Option<u8>,
}

/// The state of a session's present connection.
#[derive(Debug, Default)]
struct Connection {
    machine: usize,
    database: u8,
    is_resp3: bool,
    unread: Vec<u8>,
    greeting: VecDeque<Call>,
    waiting: VecDeque<Pending>,
    /// The generation of the keys that were sent with `WATCH`, until a transaction is sent.
    pinned: Option<usize>,
    /// The watch that is in force, by the replies so far.
    watch: Option<u64>,
    /// The lowest clock of a shard when that watch began, milliseconds.
    watch_clock_ms: u64,
    /// Whether a failed command has left unknown which keys are watched.
    is_watch_unknown: bool,
}

/// A call without all its replies.
#[derive(Debug)]
struct Pending {
    call: Call,
    number: u64,
    generation: usize,
    sent: Micros,
    /// The lowest clock of a shard at that moment, milliseconds.
    clock_ms: u64,
    /// The feature level of the session's node at that moment.
    level: u8,
    replies: Vec<Value>,
}

/// All sessions, and what they have seen.
#[derive(Debug)]
pub(crate) struct Sessions {
    all: Vec<Session>,
    composer: Composer,
    generations: Vec<Generation>,
    documents: Documents,
    messages: Messages,
    last_call: u64,
    /// Whether sessions draw no more calls.
    pub(crate) is_ending: bool,
}

impl Sessions {
    pub(super) fn new(seed: u64, config: &Config) -> Self {
        let mut composer = Composer::new(seed, config.features, config.workload.filler);
        composer.has_one_shard = config.layout.shard_ids().count() == 1;
        Self {
            all: Vec::new(),
            composer,
            generations: Vec::new(),
            documents: Documents::default(),
            messages: Messages::default(),
            last_call: 0,
            is_ending: false,
        }
    }
}

impl World {
    /// Starts the sessions that the run's features need.
    pub(super) fn open_sessions(&mut self) {
        let features = self.config.features;
        let has = |feature| usize::from(features.has(feature));
        let has_changes = has(Feature::Users) | has(Feature::Functions) | has(Feature::Password);
        let crew = [
            (Role::Default, 4 - has(Feature::Users)),
            (Role::Restricted, 2 * has(Feature::Users)),
            (Role::Administrator, has_changes + has(Feature::Users)),
            (Role::Subscriber, has(Feature::Channels)),
            (Role::Stranger, has(Feature::Password)),
        ];
        for (role, count) in crew {
            for _ in 0..count * has(Feature::Commands) {
                self.add_session(role, Vec::new(), None);
            }
        }
    }

    fn add_session(&mut self, role: Role, audit: Vec<(Call, usize)>, audited: Option<u8>) {
        let (link, connection) = (Link::None, Connection::default());
        self.sessions.all.push(Session { role, link, dials: 0, connection, audit, audited });
        self.step_session_later(self.sessions.all.len() - 1, REDIAL);
    }

    fn step_session_later(&mut self, session: usize, usual: Micros) {
        let delay = self.random.between(usual / 4, usual * 7 / 4);
        self.after(delay, Happening::SessionStep { session });
    }

    /// A session goes on: it dials, or sends.
    pub(super) fn session_step(&mut self, at: usize) {
        let session = &self.sessions.all[at];
        let is_done = self.sessions.is_ending && session.audit.is_empty();
        if is_done || !session.connection.waiting.is_empty() {
            return;
        }
        match session.link {
            Link::Dialing => {}
            Link::None if session.role == Role::Stranger && !self.needs_password() => {
                self.step_session_later(at, LONG_REST);
            }
            Link::None => self.session_dials(at),
            Link::Up(id) => self.session_sends(at, id),
        }
    }

    /// Whether the password was set at the start, or by an acknowledged change.
    fn needs_password(&self) -> bool {
        let open_until = self.sessions.documents.visible_until(Document::Password, |it| it == 0);
        self.config.node.password.is_some()
            || (open_until < Some(self.now) && self.config.checks_freshness())
    }

    fn session_dials(&mut self, at: usize) {
        let (role, audited) = (self.sessions.all[at].role, self.sessions.all[at].audited);
        let out = if self.troubled { Vec::new() } else { self.outcasts() };
        let is_there = |at: &usize| !out.contains(at) && !self.places.spare.contains(at);
        let machines: Vec<usize> = (0..self.machines.len()).filter(is_there).collect();
        let machine = *self.random.pick(&machines);
        let may_select = self.config.features.has(Feature::Databases) && self.level > Some(0);
        let database = audited.unwrap_or(u8::from(may_select && self.random.chance(30)));
        let is_resp3 = self.random.chance(40);
        let greeting = self.sessions.composer.greeting(role, database, is_resp3);
        let session = &mut self.sessions.all[at];
        session.connection =
            Connection { machine, database, is_resp3, greeting, ..Connection::default() };
        (session.link, session.dials) = (Link::Dialing, session.dials + 1);
        let dials = session.dials;
        self.dial(Party::Session { at }, dials, machine, PortKind::Plain);
    }

    fn session_sends(&mut self, at: usize, id: u64) {
        let session = &mut self.sessions.all[at];
        let (role, mut bytes) = (session.role, Vec::new());
        if let Some(call) = session.connection.greeting.pop_front() {
            self.send_call(at, call, 0, &mut bytes);
        } else if session.audited.is_some() {
            for (call, generation) in session.audit.clone() {
                self.send_call(at, call, generation, &mut bytes);
            }
        } else if role == Role::Subscriber {
            let (machine, next_call) = (session.connection.machine, self.sessions.last_call + 1);
            return self.sessions.messages.subscribe(id, machine, next_call);
        } else {
            let depth = if role == Role::Stranger { 1 } else { *self.random.pick(&[1, 1, 2, 3]) };
            for _ in 0..depth {
                self.draw_call(at, &mut bytes);
            }
            if self.random.chance(HANG_UP_PERCENT) {
                let delay = self.random.below(4 * self.config.latency);
                self.after(delay, Happening::HangUp { session: at, id });
            }
        }
        self.trace.mix_bytes(&bytes);
        self.send(id, 0, bytes);
    }

    fn draw_call(&mut self, at: usize, bytes: &mut Vec<u8>) {
        let pinned = self.sessions.all[at].connection.pinned;
        let generation = pinned.unwrap_or_else(|| self.present_generation());
        let Sessions { all, composer, generations, .. } = &mut self.sessions;
        let call = composer.call(all[at].role, &generations[generation].theme, pinned.is_some());
        generations[generation].calls += usize::from(call.steps().any(|step| step.keys != 0));
        all[at].connection.pinned = match &call {
            Call::Watch(_) => Some(generation),
            Call::Transaction(..) => None,
            Call::Unchecked(step) if step.spec.name == "unwatch" => None,
            _ => pinned,
        };
        self.send_call(at, call, generation, bytes);
    }

    fn send_call(&mut self, at: usize, call: Call, generation: usize, bytes: &mut Vec<u8>) {
        self.sessions.last_call += 1;
        let (number, sent) = (self.sessions.last_call, self.now);
        self.tell(|| format!("session {at} sends call {number}: {}", call.text()));
        self.counters.commands += 1;
        if let Call::Change(_, document, version) = call {
            self.sessions.documents.send(document, number, version, sent);
        }
        bytes.append(&mut call.encode());
        let connection = &mut self.sessions.all[at].connection;
        let level = match &self.machines[connection.machine].process {
            _ if self.config.old_percent == 0 => FEATURE_LEVEL,
            process => process.as_ref().map_or(0, |process| process.node.level()),
        };
        let (clock_ms, replies) = (self.shard_clocks.bounds_ms().0, Vec::new());
        let pending = Pending { call, number, generation, sent, clock_ms, level, replies };
        connection.waiting.push_back(pending);
    }

    /// Bytes of replies and messages.
    pub(super) fn session_reads(&mut self, at: usize, id: u64, bytes: &[u8]) {
        if self.sessions.all[at].link != Link::Up(id) {
            return;
        }
        let mut unread = std::mem::take(&mut self.sessions.all[at].connection.unread);
        unread.extend_from_slice(bytes);
        let mut rest = unread.as_slice();
        while self.sessions.all[at].link == Link::Up(id) {
            let judged = match parse_value(rest) {
                Ok(None) => return self.sessions.all[at].connection.unread = rest.to_vec(),
                Ok(Some((_, length))) => {
                    let reply;
                    (reply, rest) = rest.split_at(length);
                    self.session_has(at, id, canonical(reply))
                }
                Err(error) => Err(format!("its replies can't be read: {error}")),
            };
            if let Err(wrong) = judged {
                return self.fail(format!("session {at}: {wrong}"));
            }
        }
    }

    fn session_has(&mut self, at: usize, id: u64, reply: Value) -> Result<(), String> {
        self.tell(|| format!("session {at} reads {}", brief(&reply)));
        let session = &mut self.sessions.all[at];
        let role = session.role;
        if role == Role::Subscriber && self.sessions.messages.receive(id, &reply)? {
            self.counters.messages_heard += 1;
            return Ok(());
        }
        let waiting = &mut session.connection.waiting;
        let first = waiting.front_mut().ok_or_else(|| format!("{reply:?} answers no call"))?;
        first.replies.push(reply);
        let is_complete = |it: &mut Pending| it.replies.len() == it.call.replies();
        let Some(pending) = waiting.pop_front_if(is_complete) else { return Ok(()) };
        let has_failed = pending.replies.iter().any(|reply| reply.as_error().is_some());
        self.judge_replies(at, id, &pending).map_err(|wrong| {
            let replies = brief(&Value::Array(pending.replies.clone()));
            format!("{wrong}: call {}, {} -> {replies}", pending.number, pending.call.text())
        })?;
        let session = &mut self.sessions.all[at];
        let is_greeting = matches!(pending.call, Call::Greeting(..));
        if role == Role::Stranger || (is_greeting && has_failed) {
            self.hang_up_session(at, id);
        } else if is_greeting {
            self.session_sends(at, id);
        } else if session.connection.waiting.is_empty() {
            session.audit.clear();
            let rest = self.session_rest(role);
            self.after(rest, Happening::SessionStep { session: at });
        }
        Ok(())
    }

    /// Sessions work in bursts that begin together, so that few calls meet often.
    fn session_rest(&mut self, role: Role) -> Micros {
        let usual = self.config.workload.session_rest;
        let is_busy = self.troubled && role != Role::Administrator;
        let period = if is_busy { usual } else { usual * LONG_REST.div_ceil(usual) };
        let until_burst = if is_busy && self.random.chance(BURST_PERCENT) {
            0
        } else {
            period - self.now % period
        };
        until_burst + self.random.below(4 * self.config.latency)
    }

    /// The answer to a session's dial.
    pub(super) fn session_connected(&mut self, at: usize, id: Option<u64>) {
        self.sessions.all[at].link = id.map_or(Link::None, Link::Up);
        match id {
            Some(_) => self.session_step(at),
            None => self.step_session_later(at, REDIAL),
        }
    }

    /// A session closes its connection, whatever it waits for.
    pub(super) fn hang_up_session(&mut self, at: usize, id: u64) {
        if self.sessions.all[at].link == Link::Up(id) {
            self.send_piece(id, 0, Piece::Half);
            self.network.leave(id, 0);
            self.session_loses(at, id);
        }
    }

    /// A session's connection has ended.
    pub(super) fn session_loses(&mut self, at: usize, id: u64) {
        let session = &mut self.sessions.all[at];
        if session.link != Link::Up(id) {
            return;
        }
        session.link = Link::None;
        let usual = if session.role == Role::Stranger { LONG_REST } else { REDIAL };
        for pending in std::mem::take(&mut session.connection.waiting) {
            self.record_unknown(at, id, &pending);
        }
        self.tell(|| format!("session {at} has no connection"));
        self.sessions.messages.unsubscribe(id);
        self.step_session_later(at, usual);
    }

    /// Lets the idle sessions of a machine send at once.
    pub(super) fn hurry_sessions(&mut self, machine: usize) {
        for at in 0..self.sessions.all.len() {
            let Session { link, connection, .. } = &self.sessions.all[at];
            if matches!(link, Link::Up(_)) && connection.machine == machine {
                self.session_step(at);
            }
        }
    }

    /// A call that a machine has read and not answered. Blocked calls do not count.
    pub(super) fn owed_reply(&self, machine: usize) -> Option<String> {
        self.sessions.all.iter().find_map(|Session { link, connection, .. }| {
            let (Link::Up(id), Some(pending)) = (*link, connection.waiting.front()) else {
                return None;
            };
            let is_quiet = [0, 1].iter().all(|side| self.network.under_way(id, *side) == 0);
            let blocks = pending.call.steps().any(|step| timeout_ms(step).is_some());
            (connection.machine == machine && is_quiet && !blocks).then(|| pending.call.text())
        })
    }

    /// Waits for all replies, and then reads every key of every generation.
    pub(crate) fn close_sessions(&mut self) -> Result<(), String> {
        let out = self.outcasts();
        for at in 0..self.sessions.all.len() {
            let Session { link, ref connection, .. } = self.sessions.all[at];
            if let (Link::Up(id), true) = (link, out.contains(&connection.machine)) {
                self.hang_up_session(at, id);
            }
        }
        self.await_sessions()?;
        let has_databases = self.config.features.has(Feature::Databases) && self.level > Some(0);
        for database in 0..=u8::from(has_databases) {
            let audit = self.sessions.audit_calls();
            if !audit.is_empty() {
                self.add_session(Role::Default, audit, Some(database));
            }
        }
        self.await_sessions()
    }

    fn await_sessions(&mut self) -> Result<(), String> {
        let until = self.now + ANSWERED_WITHIN;
        let is_busy = |it: &Session| !it.connection.waiting.is_empty() || !it.audit.is_empty();
        while let Some(at) = self.sessions.all.iter().position(is_busy) {
            if self.now >= until {
                let Connection { machine, waiting, .. } = &self.sessions.all[at].connection;
                let call = waiting.front().map(|pending| pending.call.text());
                return Err(format!(
                    "session {at} of node {} has no answer yet: {call:?}",
                    machine + 1
                ));
            }
            self.run_until(self.now + REDIAL)?;
        }
        Ok(())
    }
}
