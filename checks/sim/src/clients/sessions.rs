//! Sessions: the clients of the mixed workload ([`crate::mixed`]). This file has their connections;
//! `judge.rs` judges each reply, `outcomes.rs` records it, and `generations.rs` keeps the
//! histories. `cluster_ports.rs` follows redirections.

mod acts;
mod cluster_ports;
mod generations;
mod judge;
mod key_events;
mod messages;
mod outcomes;
mod read_back;

use std::collections::VecDeque;

use flotilla_kv::rare::{Branch, Limit};
use flotilla_node::PortKind;
use flotilla_resp::{Value, parse_value};
use flotilla_shard::FEATURE_LEVEL;

use super::PATIENCE;
use crate::check::metadata::{MetadataChanges, MetadataRecord};
use crate::check::sequential::brief;
use crate::clock::{MILLI, Micros, right_ms};
use crate::cluster::Cluster;
use crate::config::Config;
use crate::event::ClientEvent;
use crate::family::RACES;
use crate::features::Feature;
use crate::forcing::Passage;
use crate::mixed::call::{Call, Item};
use crate::mixed::composer::{Caller, ClusterClient, Composer, Role, timeout_ms};
use crate::mixed::replies::canonical;
use crate::network::{Link, Party, Piece};
use cluster_ports::Redirection;
use generations::Generation;
use messages::Messages;
use read_back::GivenUp;

/// A session without a connection dials after about this time.
const REDIAL: Micros = 60 * MILLI;
/// The usual rest of administrators and strangers, and of all sessions after the faults.
const LONG_REST: Micros = 150 * MILLI;
/// The chance that a session closes its connection soon after a pipeline, percent.
const HANG_UP_PERCENT: u64 = 1;
/// The chance that the idle sessions send at a step of a move, percent.
const JOIN_MOVE_PERCENT: u64 = 30;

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
    /// The redirection that the session follows once it has all its replies.
    redirection: Option<Redirection>,
}

/// The state of a session's present connection.
#[derive(Debug, Default)]
struct Connection {
    machine: usize,
    database: u8,
    is_resp3: bool,
    /// `None` on a plain port.
    cluster_client: Option<ClusterClient>,
    /// The redirection that has led to this connection.
    followed: Option<Redirection>,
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

impl Session {
    fn caller(&self) -> Caller {
        let Connection { database, cluster_client, pinned, .. } = self.connection;
        Caller { role: self.role, database, is_watching: pinned.is_some(), cluster_client }
    }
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
    /// Whether the rules of feature level 6 held at that moment.
    has_latest_rules: bool,
    replies: Vec<Value>,
}

/// All sessions, and what they have seen.
#[derive(Debug)]
pub(crate) struct Sessions {
    all: Vec<Session>,
    composer: Composer,
    generations: Vec<Generation>,
    metadata: MetadataChanges,
    messages: Messages,
    /// The keys of writes with unknown outcomes, by their deadlines.
    given_up: Vec<GivenUp>,
    last_call: u64,
    /// Whether a session has drawn `SCRIPT KILL` or `FUNCTION KILL` like any other command.
    has_sent_kill: bool,
    /// Whether sessions draw no more calls.
    is_ending: bool,
}

impl Sessions {
    pub(super) fn new(seed: u64, config: &Config) -> Self {
        let mut composer = Composer::new(seed, config.features, config.workload.filler);
        if config.is_dense() {
            composer.shorten(config.family == RACES);
        }
        if config.forcing.shrinks(Limit::LongReplyBytes) {
            composer.lengthen_values();
        }
        composer.has_one_shard =
            config.layout.shard_ids().count() == 1 && !config.features.has(Feature::Moves);
        Self {
            all: Vec::new(),
            composer,
            generations: Vec::new(),
            metadata: MetadataChanges::default(),
            messages: Messages::default(),
            given_up: Vec::new(),
            last_call: 0,
            has_sent_kill: false,
            is_ending: false,
        }
    }
}

impl Sessions {
    /// Ends the random calls of all sessions.
    pub(super) fn stop_random_commands(&mut self) {
        self.is_ending = true;
    }

    /// Lets the sessions draw calls again.
    pub(crate) fn resume(&mut self, cluster: &mut Cluster) {
        self.is_ending = false;
        (0..self.all.len()).for_each(|at| self.session_step(cluster, at));
    }

    /// Closes the connections to machines that will never run again.
    pub(crate) fn leave_lost_machines(&mut self, cluster: &mut Cluster) {
        let out = cluster.lost_machines();
        for at in 0..self.all.len() {
            let Session { link, ref connection, .. } = self.all[at];
            if let (Link::Up(id), true) = (link, out.contains(&connection.machine)) {
                self.hang_up_session(cluster, at, id);
            }
        }
    }

    /// Adds sessions that read every key of every generation.
    pub(crate) fn begin_audit(&mut self, cluster: &mut Cluster) {
        let has_databases =
            cluster.config.features.has(Feature::Databases) && cluster.level().is_some();
        for database in 0..=u8::from(has_databases) {
            let audit = self.audit_calls();
            if !audit.is_empty() {
                self.add_session(cluster, Role::Default, audit, Some(database));
            }
        }
    }

    /// The failure message for the first session that awaits a reply, if there is one.
    pub(crate) fn describe_unanswered(&self) -> Option<String> {
        let is_busy = |it: &Session| !it.connection.waiting.is_empty() || !it.audit.is_empty();
        let at = self.all.iter().position(is_busy)?;
        let Connection { machine, waiting, .. } = &self.all[at].connection;
        let call = waiting.front().map(|pending| pending.call.text());
        Some(format!("session {at} of node {} has no answer yet: {call:?}", machine + 1))
    }

    /// Starts the sessions that the run's features need.
    pub(super) fn open_sessions(&mut self, cluster: &mut Cluster) {
        let features = cluster.config.features;
        let has = |feature| usize::from(features.has(feature));
        let has_changes = has(Feature::Users) | has(Feature::Functions) | has(Feature::Password);
        let crew = [
            (Role::Default, cluster.config.workload.sessions - has(Feature::Users)),
            (Role::Restricted, 2 * has(Feature::Users)),
            (Role::Administrator, has_changes + has(Feature::Users)),
            (Role::Subscriber, has(Feature::Channels)),
            (Role::Stranger, has(Feature::Password)),
        ];
        for (role, count) in crew {
            for _ in 0..count * has(Feature::Commands) {
                self.add_session(cluster, role, Vec::new(), None);
            }
        }
    }

    fn add_session(
        &mut self,
        cluster: &mut Cluster,
        role: Role,
        audit: Vec<(Call, usize)>,
        audited: Option<u8>,
    ) {
        let (link, connection) = (Link::None, Connection::default());
        self.all.push(Session {
            role,
            link,
            dials: 0,
            connection,
            audit,
            audited,
            redirection: None,
        });
        step_session_later(cluster, self.all.len() - 1, REDIAL);
    }

    /// A session goes on: it dials, or sends.
    pub(super) fn session_step(&mut self, cluster: &mut Cluster, at: usize) {
        let session = &self.all[at];
        let is_done = self.is_ending && session.audit.is_empty();
        if is_done || !session.connection.waiting.is_empty() {
            return;
        }
        match session.link {
            Link::Dialing => {}
            Link::None if session.role == Role::Stranger && !self.needs_password(cluster) => {
                step_session_later(cluster, at, LONG_REST);
            }
            Link::None => self.session_dials(cluster, at),
            Link::Up(id) => self.session_sends(cluster, at, id),
        }
    }

    /// Whether the password was set at the start, or by an acknowledged change.
    fn needs_password(&self, cluster: &Cluster) -> bool {
        let open_until = self.metadata.visible_until(MetadataRecord::Password, |it| it == 0);
        cluster.config.node.password.is_some()
            || (open_until < Some(cluster.now) && cluster.config.checks_freshness())
    }

    fn session_dials(&mut self, cluster: &mut Cluster, at: usize) {
        let (role, audited) = (self.all[at].role, self.all[at].audited);
        let out = if cluster.is_in_fault_phase() { Vec::new() } else { cluster.lost_machines() };
        let is_there = |at: &usize| !out.contains(at) && !cluster.hosts.spare.contains(at);
        let machines: Vec<usize> = (0..cluster.machines.len()).filter(is_there).collect();
        let followed = self.all[at].redirection.take().filter(|it| machines.contains(&it.machine));
        let any = *cluster.random.pick(&machines);
        let machine = followed.as_ref().map_or(any, |it| it.machine);
        let cluster_client =
            if matches!(role, Role::Default | Role::Restricted) && audited.is_none() {
                cluster_ports::draw_client(cluster, followed.as_ref())
            } else {
                None
            };
        let may_select = cluster.config.features.has(Feature::Databases)
            && cluster.level().is_some()
            && cluster_client.is_none();
        let is_of_cache =
            cluster.config.is_short() && cluster.config.features.has(Feature::Eviction);
        let selects = may_select && cluster.random.chance(if is_of_cache { 85 } else { 30 });
        let database = audited.unwrap_or(selects.into());
        let is_resp3 = cluster.random.chance(40);
        let session = &mut self.all[at];
        session.connection = Connection {
            machine,
            database,
            is_resp3,
            cluster_client,
            followed,
            ..Connection::default()
        };
        session.connection.greeting = self.composer.greeting(session.caller(), is_resp3);
        (session.link, session.dials) = (Link::Dialing, session.dials + 1);
        let dials = session.dials;
        let port = if cluster_client.is_some() { PortKind::Cluster } else { PortKind::Plain };
        cluster.dial(Party::Session { at }, dials, machine, port);
    }

    fn session_sends(&mut self, cluster: &mut Cluster, at: usize, id: u64) {
        let session = &mut self.all[at];
        let (role, mut bytes) = (session.role, Vec::new());
        if let Some(call) = session.connection.greeting.pop_front() {
            self.send_call(cluster, at, call, 0, &mut bytes);
        } else if session.audited.is_some() {
            for (call, generation) in session.audit.clone() {
                self.send_call(cluster, at, call, generation, &mut bytes);
            }
        } else if role == Role::Subscriber {
            let machine = session.connection.machine;
            return self.messages.deliveries.subscribe(
                id,
                machine,
                cluster.now,
                cluster.promises_order(),
            );
        } else {
            let depth =
                if role == Role::Stranger { 1 } else { *cluster.random.pick(&[1, 1, 2, 3]) };
            for _ in 0..depth {
                if !self.read_given_up(cluster, at, &mut bytes)
                    && !self.read_own_write(cluster, at, &mut bytes)
                {
                    self.draw_call(cluster, at, &mut bytes);
                }
            }
            if cluster.random.chance(HANG_UP_PERCENT) {
                let delay = cluster.random.below(4 * cluster.config.latency);
                cluster.after(delay, ClientEvent::HangUp { session: at, id });
            } else if cluster.config.workload.has_timeouts {
                let (call, delay) = (self.last_call, cluster.random.below(PATIENCE));
                cluster.after(delay, ClientEvent::SessionTimeout { session: at, call });
            }
        }
        cluster.trace.mix_bytes(&bytes);
        cluster.send(id, 0, bytes);
    }

    fn draw_call(&mut self, cluster: &mut Cluster, at: usize, bytes: &mut Vec<u8>) {
        let pinned = self.all[at].connection.pinned;
        let generation = pinned.unwrap_or_else(|| self.present_generation(cluster));
        let Self { all, composer, generations, .. } = self;
        let (role, theme) = (all[at].role, &generations[generation].theme);
        let calls = composer.batch(role, theme).or_else(|| composer.burst(all[at].caller(), theme));
        if let Some(calls) = calls {
            generations[generation].calls += calls.len();
            for call in calls {
                self.send_call(cluster, at, call, generation, bytes);
            }
            return;
        }
        let call = composer.call(all[at].caller(), theme);
        generations[generation].calls += usize::from(call.steps().any(|step| step.keys != 0));
        all[at].connection.pinned = match &call {
            Call::Watch(_) => Some(generation),
            Call::Transaction(..) => None,
            Call::Unchecked(step) if step.spec.name == "unwatch" => None,
            _ => pinned,
        };
        self.send_call(cluster, at, call, generation, bytes);
    }

    fn send_call(
        &mut self,
        cluster: &mut Cluster,
        at: usize,
        call: Call,
        generation: usize,
        bytes: &mut Vec<u8>,
    ) {
        self.last_call += 1;
        let (number, sent) = (self.last_call, cluster.now);
        cluster.trace_line(|| format!("session {at} sends call {number}: {}", call.text()));
        cluster.counters.commands += 1;
        self.has_sent_kill |= call.steps().any(|step| step.spec.name.ends_with("|kill"));
        if let Call::Change(_, record, version) = call {
            self.metadata.send(record, number, version, sent);
        }
        bytes.append(&mut call.encode());
        let connection = &mut self.all[at].connection;
        let level = match &cluster.machines[connection.machine].process {
            _ if cluster.config.old_percent == 0 => FEATURE_LEVEL,
            process => process.as_ref().map_or(0, |process| process.node.level()),
        };
        let (clock_ms, replies) = (cluster.checkers.shard_clocks.bounds_ms().0, Vec::new());
        // A shard's clock stands still between entries, but reads go by the time of day.
        let clock_ms =
            if cluster.config.is_short() { clock_ms.max(right_ms(sent)) } else { clock_ms };
        let has_latest_rules = cluster.has_latest_rules();
        let pending =
            Pending { call, number, generation, sent, clock_ms, level, has_latest_rules, replies };
        connection.waiting.push_back(pending);
    }

    /// Bytes of replies and messages.
    pub(super) fn session_reads(
        &mut self,
        cluster: &mut Cluster,
        at: usize,
        id: u64,
        bytes: &[u8],
    ) {
        if self.all[at].link != Link::Up(id) {
            return;
        }
        let mut unread = std::mem::take(&mut self.all[at].connection.unread);
        unread.extend_from_slice(bytes);
        let mut rest = unread.as_slice();
        while self.all[at].link == Link::Up(id) {
            let judged = match parse_value(rest) {
                Ok(None) => return self.all[at].connection.unread = rest.to_vec(),
                Ok(Some((_, length))) => {
                    let reply;
                    (reply, rest) = rest.split_at(length);
                    self.session_has(cluster, at, id, canonical(reply))
                }
                Err(error) => Err(format!("its replies can't be read: {error}")),
            };
            if let Err(wrong) = judged {
                return cluster.fail(format!("session {at}: {wrong}"));
            }
        }
    }

    fn session_has(
        &mut self,
        cluster: &mut Cluster,
        at: usize,
        id: u64,
        reply: Value,
    ) -> Result<(), String> {
        cluster.trace_line(|| format!("session {at} reads {}", brief(&reply)));
        let session = &mut self.all[at];
        let role = session.role;
        if role == Role::Subscriber && self.messages.receive(id, &reply)? {
            cluster.counters.messages_heard += 1;
            let machine = session.connection.machine;
            cluster.record_now_on_machine(Feature::Channels, machine);
            let keys = key_events::key_in(&reply).into_iter().collect();
            cluster.record_now_on_keys(Feature::Channels, keys, machine);
            return Ok(());
        }
        let waiting = &mut session.connection.waiting;
        let first = waiting.front_mut().ok_or_else(|| format!("{reply:?} answers no call"))?;
        first.replies.push(reply);
        let is_complete = |it: &mut Pending| it.replies.len() == it.call.replies();
        let Some(pending) = waiting.pop_front_if(is_complete) else { return Ok(()) };
        if cluster.config.features.has(Feature::Kills)
            && pending.call.items().iter().any(Item::is_long)
        {
            let is_watched = self.all.iter().any(|session| session.connection.watch.is_some());
            cluster.counters.trials_beside_watches += u64::from(is_watched);
        }
        let has_failed = pending.replies.iter().any(|reply| reply.as_error().is_some());
        let judged = self.judge_replies(cluster, at, id, &pending);
        judged.and_then(|()| self.follow_moved(cluster, at, &pending)).map_err(|wrong| {
            let replies = brief(&Value::Array(pending.replies.clone()));
            format!("{wrong}: call {}, {} -> {replies}", pending.number, pending.call.text())
        })?;
        if !has_failed
            && role == Role::Subscriber
            && pending.call.steps().any(|it| it.has_word("__key*"))
        {
            let links = cluster.network.links_of(self.all[at].connection.machine);
            let news =
                cluster.network.waiting().into_iter().filter(|it| links.contains(&(it.0, it.1)));
            let known_at = news.map(|it| it.2).fold(cluster.now, Micros::max);
            self.messages.events.subscribe(cluster, known_at);
        }
        self.read_back(cluster, at, &pending);
        let session = &mut self.all[at];
        let is_greeting = matches!(pending.call, Call::Greeting(..));
        let is_redirected = session.redirection.is_some() && session.connection.waiting.is_empty();
        if role == Role::Stranger || (is_greeting && has_failed) || is_redirected {
            self.hang_up_session(cluster, at, id);
        } else if is_greeting {
            self.session_sends(cluster, at, id);
        } else if session.connection.waiting.is_empty() {
            session.audit.clear();
            let rest = session_rest(cluster, role);
            cluster.after(rest, ClientEvent::SessionStep { session: at });
        }
        Ok(())
    }

    /// The answer to a session's dial.
    pub(super) fn session_connected(&mut self, cluster: &mut Cluster, at: usize, id: Option<u64>) {
        self.all[at].link = id.map_or(Link::None, Link::Up);
        match id {
            Some(_) => self.session_step(cluster, at),
            None => step_session_later(cluster, at, REDIAL),
        }
    }

    /// A session closes its connection, whatever it waits for.
    pub(super) fn hang_up_session(&mut self, cluster: &mut Cluster, at: usize, id: u64) {
        if self.all[at].link == Link::Up(id) {
            cluster.send_piece(id, 0, Piece::Half);
            cluster.network.leave(id, 0);
            self.session_loses(cluster, at, id);
        }
    }

    /// A session gives up if it still awaits the replies to this call.
    pub(super) fn time_out(&mut self, cluster: &mut Cluster, at: usize, call: u64) {
        let Session { link: Link::Up(id), connection, .. } = &self.all[at] else { return };
        if connection.waiting.iter().any(|pending| pending.number == call) {
            self.hang_up_session(cluster, at, *id);
        }
    }

    /// A session's connection has ended.
    pub(super) fn session_loses(&mut self, cluster: &mut Cluster, at: usize, id: u64) {
        let session = &mut self.all[at];
        if session.link != Link::Up(id) {
            return;
        }
        session.link = Link::None;
        let usual = match session.role {
            Role::Stranger => LONG_REST,
            _ if session.redirection.is_some() => cluster.config.latency,
            _ => REDIAL,
        };
        for pending in std::mem::take(&mut session.connection.waiting) {
            self.record_unknown(cluster, at, id, &pending, false);
        }
        cluster.trace_line(|| format!("session {at} has no connection"));
        if self.all[at].role == Role::Subscriber {
            self.messages.events.unsubscribe();
        }
        self.messages.deliveries.close(id);
        step_session_later(cluster, at, usual);
    }

    /// Lets the idle sessions of a machine send at once.
    pub(super) fn wake_sessions(&mut self, cluster: &mut Cluster, machine: usize) {
        for at in 0..self.all.len() {
            let Session { link, connection, .. } = &self.all[at];
            if matches!(link, Link::Up(_)) && connection.machine == machine {
                self.session_step(cluster, at);
            }
        }
    }

    /// Now and then lets all idle sessions send, if a node has just taken a step of a move. The
    /// switch lasts only a few round trips.
    pub(crate) fn join_move(&mut self, cluster: &mut Cluster, passage: Passage) {
        if passage.has_passed(Branch::MoveFails) && cluster.random.chance(JOIN_MOVE_PERCENT) {
            (0..cluster.machines.len()).for_each(|machine| self.wake_sessions(cluster, machine));
        }
    }

    /// A call that a machine has read and not answered. Blocked calls do not count.
    pub(crate) fn owed_reply(&self, cluster: &Cluster, machine: usize) -> Option<String> {
        self.all.iter().find_map(|Session { link, connection, .. }| {
            let (Link::Up(id), Some(pending)) = (*link, connection.waiting.front()) else {
                return None;
            };
            let is_quiet = [0, 1].iter().all(|side| cluster.network.under_way(id, *side) == 0);
            let blocks = pending.call.steps().any(|step| timeout_ms(step).is_some());
            (connection.machine == machine && is_quiet && !blocks).then(|| pending.call.text())
        })
    }
}

fn step_session_later(cluster: &mut Cluster, session: usize, usual: Micros) {
    let delay = cluster.random.between(usual / 4, usual * 7 / 4);
    cluster.after(cluster.rest(delay), ClientEvent::SessionStep { session });
}

/// Sessions work in bursts that begin together, so that few calls meet often.
fn session_rest(cluster: &mut Cluster, role: Role) -> Micros {
    let usual = cluster.config.workload.session_rest;
    let is_busy = (cluster.is_in_fault_phase() || cluster.now >= cluster.calm_from)
        && role != Role::Administrator;
    let period = if is_busy { usual } else { usual * cluster.rest(LONG_REST).div_ceil(usual) };
    let until_burst = if is_busy && cluster.random.chance(cluster.config.workload.burst_percent) {
        0
    } else {
        period - cluster.now % period
    };
    until_burst + cluster.random.below(4 * cluster.config.latency)
}
