//! Basic clients: they send the commands of [`crate::workload`], and record a history per key.

mod client;
mod expiry;
mod replies;
mod slow_readers;

use std::collections::{BTreeSet, VecDeque};

use flotilla_node::PortKind;

use super::{CLOSE_ARRIVES_WITHIN, PATIENCE};
use crate::check::steadiness::OpenRequest;
use crate::clock::{Micros, SECOND};
use crate::cluster::{BEGIN, Cluster};
use crate::config::{Mutant, Workload};
use crate::event::ClientEvent;
use crate::history::{Call, FullCopy, History, KeyReply, OperationId, Outcome, Request};
use crate::marks::Mark;
use crate::network::{Link, Party, Piece};
use crate::workload::{Command, Commands, Shape};
use client::{Ask, Client, Pending};

/// A client whose dial failed tries again after about this time.
const REDIAL: Micros = 60_000;
/// A client that is behind the run's target rate divides its pauses by this factor.
const CATCH_UP_FACTOR: Micros = 8;
/// Clients that send together do so within this time.
const TOGETHER_WITHIN: Micros = 1_000;
/// An auditor's usual pause.
const STRICT_REST: Micros = 2_000;
/// A client that does not wait for its replies sends more within this time.
const EAGER_WITHIN: Micros = 10_000;
/// Such a client has at most this many unanswered requests.
const EAGER_MAX: usize = 40;

/// All basic clients, and their history.
#[derive(Debug)]
pub(crate) struct BasicClients {
    all: Vec<Client>,
    commands: Commands,
    history: History,
    /// The keys that `KEYS *` must list during the final audit.
    listing: BTreeSet<Vec<u8>>,
    /// Whether clients hold back their random commands.
    is_paused: bool,
    /// The keys of appends with unknown outcomes, by their deadlines. Such keys soon go out of use,
    /// and only a read after the deadline shows that an append comes too late.
    given_up: VecDeque<(Micros, String)>,
}

impl BasicClients {
    /// Starts the clients of the run's workload.
    pub(super) fn start(cluster: &mut Cluster) -> Self {
        let workload = cluster.config.workload.clone();
        let mut clients = Self {
            all: Vec::new(),
            commands: Commands::new(workload.clone()),
            history: History::default(),
            listing: BTreeSet::new(),
            is_paused: false,
            given_up: VecDeque::new(),
        };
        for number in 0..workload.plain_clients + workload.cluster_clients {
            let port_kind =
                if number < workload.plain_clients { PortKind::Plain } else { PortKind::Cluster };
            let home = cluster.random.position(cluster.machines.len());
            clients.add_client(cluster, Client::new(port_kind, home));
        }
        for number in 0..workload.ballast {
            let command = Commands::ballast(number, &mut cluster.random);
            clients.all[0].script.push_back(Ask { command, again: None });
        }
        clients
    }

    /// Adds a client that sends these commands to one machine; any error fails the run. Returns the
    /// client's index.
    pub(crate) fn add_auditor(
        &mut self,
        cluster: &mut Cluster,
        at: usize,
        commands: impl IntoIterator<Item = Command>,
    ) -> usize {
        let mut auditor = Client::auditor(at);
        auditor.script.extend(commands.into_iter().map(|command| Ask { command, again: None }));
        self.add_client(cluster, auditor)
    }

    /// Adds an auditor for one command that the history does not record.
    pub(crate) fn add_single_auditor(
        &mut self,
        cluster: &mut Cluster,
        at: usize,
        words: &[&[u8]],
        shape: Shape,
    ) -> usize {
        self.add_auditor(cluster, at, [Command::unrecorded(words, shape)])
    }

    /// Lets an auditor accept the errors that other clients accept.
    pub(crate) fn allow_errors(&mut self, client: usize) {
        self.all[client].strict = false;
    }

    /// Drops the unsent commands of the clients from index `first` on.
    pub(crate) fn cancel_unsent(&mut self, first: usize) {
        self.all[first..].iter_mut().for_each(|client| client.script.clear());
    }

    /// Ends the random commands of all clients.
    pub(crate) fn stop_random_commands(&mut self) {
        self.all.iter_mut().for_each(|client| client.sends_random = false);
    }

    pub(crate) fn set_paused(&mut self, is_paused: bool) {
        self.is_paused = is_paused;
    }

    /// Sets the keys that `KEYS *` must list.
    pub(crate) fn expect_listing(&mut self, keys: BTreeSet<Vec<u8>>) {
        self.listing = keys;
    }

    /// The number of clients, which is the index of the next one.
    pub(crate) fn len(&self) -> usize {
        self.all.len()
    }

    /// Adds another client's copy of all keys to the history.
    pub(super) fn record_copy(&mut self, copy: FullCopy) {
        self.history.record_copy(copy);
    }

    pub(crate) fn history(&self) -> &History {
        &self.history
    }

    /// The first client from index `first` on that has commands to send or replies to await.
    pub(crate) fn first_unanswered(&self, first: usize) -> Option<usize> {
        (first..self.all.len()).find(|at| !self.all[*at].is_done())
    }

    /// The failure message for a client that has waited too long.
    pub(crate) fn describe_unanswered(&self, at: usize) -> String {
        let client = &self.all[at];
        format!(
            "client {at} of node {} has no answer yet: {:?}, waiting for {:?}",
            client.home + 1,
            client.link,
            client.waiting.front()
        )
    }

    /// The oldest unanswered request of each connected client.
    pub(crate) fn open_requests(&self) -> Vec<OpenRequest> {
        let oldest = |(number, client): (usize, &Client)| {
            let (Link::Up(id), Some(pending)) = (client.link, client.waiting.front()) else {
                return None;
            };
            let has_several_slots = client.waiting.iter().any(|it| it.command.has_several_slots());
            Some(OpenRequest {
                client: number,
                connection: id,
                sent: pending.sent,
                has_several_slots,
            })
        };
        self.all.iter().enumerate().filter_map(oldest).collect()
    }

    /// Starts a client. Returns its index.
    fn add_client(&mut self, cluster: &mut Cluster, client: Client) -> usize {
        self.all.push(client);
        let client = self.all.len() - 1;
        let delay = cluster.random.below(100_000);
        cluster.after(delay, ClientEvent::Step { client });
        client
    }

    /// Dials if the client has no connection, and otherwise sends.
    pub(super) fn client_step(&mut self, cluster: &mut Cluster, at: usize) {
        let client = &mut self.all[at];
        if client.is_done() || !client.waiting.is_empty() || client.half_closed {
            return;
        }
        if client.sends_random && client.script.is_empty() && self.is_paused {
            let rest = cluster.config.workload.rest;
            return cluster.after(rest, ClientEvent::Step { client: at });
        }
        let client = &mut self.all[at];
        match client.link {
            Link::Dialing => {}
            Link::None => {
                client.link = Link::Dialing;
                client.dials += 1;
                let (dials, home, port_kind) = (client.dials, client.home, client.port_kind);
                cluster.dial(Party::Client { at }, dials, home, port_kind);
            }
            Link::Up(id) => self.ask(cluster, at, id),
        }
    }

    fn ask(&mut self, cluster: &mut Cluster, at: usize, id: u64) {
        let workload = &cluster.config.workload;
        let (pipeline, impatient) = (workload.pipeline_max, workload.impatient_permille);
        let (eager, has_timeouts) = (workload.eager_percent, workload.has_timeouts);
        let mut count =
            if cluster.random.chance(60) { 1 } else { cluster.random.between(1, pipeline) };
        if self.all[at].strict {
            count = 1;
        }
        let mut bytes = Vec::new();
        for _ in 0..count {
            let ask = match self.all[at].script.pop_front() {
                Some(ask) => ask,
                None if self.all[at].sends_random => {
                    Ask { command: self.draw_command(cluster), again: None }
                }
                None => break,
            };
            self.ask_one(cluster, at, ask, &mut bytes);
        }
        if !bytes.is_empty() {
            cluster.trace.mix_bytes(&bytes);
            cluster.send(id, 0, bytes);
        }
        // A client with nothing more to send may half-close its connection.
        let last = self.all[at].strict && self.all[at].script.is_empty();
        let ends = last || cluster.random.below(1_000) < impatient / 2;
        if self.all[at].waiting.is_empty() {
            cluster.after(1_000, ClientEvent::Step { client: at });
        } else if ends && cluster.random.chance(50) {
            cluster.send_piece(id, 0, Piece::Half);
            self.all[at].half_closed = true;
        } else if eager > 0 && self.all[at].sends_random && cluster.random.chance(eager) {
            let delay = cluster.random.heavy_tailed(EAGER_WITHIN / 10).min(EAGER_WITHIN);
            cluster.after(delay, ClientEvent::SendMore { client: at, id });
        } else if !self.all[at].strict && (has_timeouts || cluster.random.below(1_000) < impatient)
        {
            let (dials, sent) = (self.all[at].dials, cluster.now);
            let delay = cluster.random.below(PATIENCE);
            cluster.after(delay, ClientEvent::ClientTimeout { client: at, dials, sent });
        }
    }

    /// The read of a key whose write has passed its deadline, or else a random command.
    fn draw_command(&mut self, cluster: &mut Cluster) -> Command {
        match self.given_up.pop_front_if(|(deadline, _)| *deadline < cluster.now) {
            Some((_, key)) => Command::read(&key),
            None => self.commands.next(&mut cluster.random),
        }
    }

    /// Sends more requests before the client has its replies.
    pub(super) fn send_more(&mut self, cluster: &mut Cluster, at: usize, id: u64) {
        let client = &self.all[at];
        let waits = (1..EAGER_MAX).contains(&client.waiting.len());
        let goes_on = client.sends_random && !client.half_closed && client.moves_to.is_none();
        if client.link == Link::Up(id) && waits && goes_on {
            self.ask(cluster, at, id);
        }
    }

    fn ask_one(&mut self, cluster: &mut Cluster, at: usize, ask: Ask, bytes: &mut Vec<u8>) {
        let Ask { mut command, again } = ask;
        expiry::make_expiry_absolute(cluster, &mut command);
        cluster.counters.commands += 1;
        let operations = again.unwrap_or_else(|| self.invoke(cluster, at, &command));
        cluster.trace_line(|| format!("client {at} asks {}", words(&command)));
        if cluster.is_mutant(Mutant::LosesWrites)
            && command.shape == Shape::Ok
            && cluster.random.chance(3)
        {
            for id in operations {
                self.settle(cluster, id, Outcome::Known(KeyReply::Done));
            }
            return;
        }
        if cluster.is_mutant(Mutant::HastyExpiry)
            && let Some(lives_ms) = command.lives_ms
        {
            let key = command.words[1].clone();
            let hasty = (lives_ms / 2).max(1).to_string().into_bytes();
            let words = [b"SET".to_vec(), key, command.words[2].clone(), b"PX".to_vec(), hasty];
            Command { words: words.to_vec(), ..command.clone() }.encode(bytes);
        } else {
            command.encode(bytes);
        }
        let (sent, before) = (cluster.now, command.replies_before());
        self.all[at].waiting.push_back(Pending { command, operations, before, sent });
    }

    /// Records a command's operations in the history, with the id of their connection.
    fn invoke(&mut self, cluster: &mut Cluster, at: usize, command: &Command) -> Vec<OperationId> {
        let Link::Up(connection) = self.all[at].link else { unreachable!("the client sends") };
        let mut ids = Vec::new();
        for (key, call) in &command.parts {
            ids.push(self.history.invoke(key, call.clone(), cluster.now, connection));
            if let (Some(lives_ms), Call::Set(value)) = (command.lives_ms, call) {
                self.expect_expiry(cluster, key, value, lives_ms, command.has_absolute_expiry());
            }
        }
        if command.is_on_append_only_keys() {
            let has_latest_rules = cluster.has_latest_rules();
            self.history.record_request(Request { operations: ids.clone(), has_latest_rules });
        }
        ids
    }

    fn settle(&mut self, cluster: &mut Cluster, id: OperationId, outcome: Outcome) {
        match &outcome {
            Outcome::Known(_) => {
                cluster.counters.completed += 1;
                let read = self.history.operation(id).call.is_read();
                cluster.counters.reads += u64::from(read);
            }
            Outcome::Unknown => cluster.counters.unknown += 1,
            Outcome::Refused => cluster.counters.refused += 1,
        }
        self.commands.settled(self.history.key(id));
        self.history.settle(id, outcome, cluster.now);
    }

    /// Draws a client's next pause.
    fn rest(&mut self, cluster: &mut Cluster, at: usize) -> Micros {
        let usual = self.usual_rest(cluster, at).max(1);
        if cluster.config.workload.together && !self.all[at].strict {
            usual - cluster.now % usual + cluster.random.below(TOGETHER_WITHIN)
        } else {
            cluster.random.heavy_tailed(usual)
        }
    }

    /// A client's usual pause at this point of the run.
    fn usual_rest(&self, cluster: &Cluster, at: usize) -> Micros {
        let Workload { rest, pace, .. } = cluster.config.workload;
        let behind = cluster.counters.completed * SECOND < pace * (cluster.now - BEGIN);
        match (self.all[at].strict, behind) {
            (true, _) => STRICT_REST,
            (false, true) => rest / CATCH_UP_FACTOR,
            (false, false) => rest,
        }
    }

    /// Notes the keys of a command whose outcome stays unknown.
    fn lose_keys(&mut self, cluster: &Cluster, command: &Command) {
        let deadline = cluster.checkers.deadlines.after(cluster.now + CLOSE_ARRIVES_WITHIN);
        for (key, _) in command.parts.iter().filter(|(_, call)| !call.is_read()) {
            self.commands.lost(key);
            if command.is_on_append_only_keys() {
                self.given_up.push_back((deadline, key.clone()));
            }
        }
    }

    /// Handles the result of a client's dial.
    pub(super) fn client_connected(
        &mut self,
        cluster: &mut Cluster,
        at: usize,
        dials: u64,
        id: Option<u64>,
    ) {
        let client = &mut self.all[at];
        let wanted = client.link == Link::Dialing && client.dials == dials;
        match id {
            Some(id) if wanted => {
                client.link = Link::Up(id);
                self.client_step(cluster, at);
            }
            Some(id) => {
                cluster.send_piece(id, 0, Piece::End);
                cluster.network.leave(id, 0);
            }
            None if wanted => self.try_elsewhere(cluster, at),
            None => {}
        }
    }

    /// Handles a connection that the node has closed.
    pub(super) fn client_loses(&mut self, cluster: &mut Cluster, at: usize, id: u64) {
        if self.all[at].link == Link::Up(id) {
            cluster.trace_line(|| format!("client {at} loses its connection"));
            let all_read = self.all[at].half_closed && self.all[at].waiting.is_empty();
            if all_read {
                cluster.counters.marks.reach(Mark::HalfClosed);
            } else if self.all[at].strict {
                return cluster.fail(format!("auditor {at} lost its connection"));
            }
            self.give_up_waiting(cluster, at);
            self.try_elsewhere(cluster, at);
        }
    }

    /// Gives up if a request from `sent` or before has no reply. The client then repeats its
    /// appends at another node.
    pub(super) fn patience(&mut self, cluster: &mut Cluster, at: usize, dials: u64, sent: Micros) {
        let client = &mut self.all[at];
        let waits = client.waiting.front().is_some_and(|pending| pending.sent <= sent);
        if client.dials != dials || !waits {
            return;
        }
        cluster.counters.walked_away += 1;
        cluster.trace_line(|| format!("client {at} disconnects"));
        let others = cluster.all_but(client.home);
        if !others.is_empty() {
            client.moves_to = Some(*cluster.random.pick(&others));
        }
        let given_up: Vec<Command> = client.waiting.iter().map(|it| it.command.clone()).collect();
        self.hang_up(cluster, at);
        let repeated = given_up.iter().filter_map(|command| self.commands.repeat(command));
        self.all[at].script.extend(repeated.map(|command| Ask { command, again: None }));
    }

    /// Closes a client's connection. The client dials again soon.
    fn hang_up(&mut self, cluster: &mut Cluster, at: usize) {
        if let Link::Up(id) = self.all[at].link {
            // The node sees only a half-close until it sends something.
            cluster.send_piece(id, 0, Piece::Half);
            cluster.network.leave(id, 0);
        }
        self.give_up_waiting(cluster, at);
        self.all[at].link = Link::None;
        cluster.after(1_000, ClientEvent::Step { client: at });
    }

    fn give_up_waiting(&mut self, cluster: &mut Cluster, at: usize) {
        self.all[at].unread.clear();
        if let Some(to) = self.all[at].moves_to.take() {
            self.all[at].home = to;
        }
        self.all[at].half_closed = false;
        self.all[at].has_uncertain_write = false;
        for pending in std::mem::take(&mut self.all[at].waiting) {
            self.lose_keys(cluster, &pending.command);
            let reads = pending.command.parts.iter().all(|(_, call)| call.is_read());
            if cluster.is_mutant(Mutant::RepeatsRequests) && !reads {
                let again = Some(pending.operations);
                self.all[at].script.push_back(Ask { command: pending.command, again });
                continue;
            }
            for id in pending.operations {
                self.settle(cluster, id, Outcome::Unknown);
            }
        }
    }

    fn try_elsewhere(&mut self, cluster: &mut Cluster, at: usize) {
        self.all[at].link = Link::None;
        let elsewhere = cluster.random.position(cluster.machines.len());
        // An auditor keeps to its node.
        if !self.all[at].strict {
            self.all[at].home = elsewhere;
        }
        let delay = cluster.random.between(REDIAL / 2, REDIAL * 3 / 2);
        cluster.after(delay, ClientEvent::Step { client: at });
    }
}

fn words(command: &Command) -> String {
    let text = |word: &Vec<u8>| word.escape_ascii().to_string();
    let mut line: Vec<String> = command.words.iter().map(text).collect();
    for word in &mut line {
        word.truncate(40);
    }
    line.join(" ")
}
