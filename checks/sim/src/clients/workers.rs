//! Workers: clients that produce and consume jobs with blocking commands, and publish or subscribe
//! to channels. A worker has one connection and one request at a time, and dials another node after
//! a disconnect or its own timeout.

mod audit;

use std::collections::{BTreeMap, VecDeque};

use flotilla_kv::ArgsBuf;
use flotilla_kv::command::find;
use flotilla_node::PortKind;
use flotilla_resp::{Value, encode_command, parse_value};

use crate::causes::Cause;
use crate::check::channels::{COUNT, COUNTER, Heard, message};
use crate::check::deliveries::{Deliveries, Publishing};
use crate::check::jobs::{Jobs, Pushed};
use crate::clock::{MILLI, Micros, SECOND};
use crate::cluster::{Cluster, actors_of_group, keys_in};
use crate::event::ClientEvent;
use crate::features::Feature;
use crate::network::{Link, Party, Piece};
use crate::pairs::Actors;

/// Lists whose jobs are popped. Each list may be in any shard.
const QUEUES: [&str; 2] = ["jobs:0", "jobs:1"];
/// Sorted sets whose jobs are popped.
const RANKED: [&str; 2] = ["ranked:0", "ranked:1"];
/// Streams whose jobs a consumer group reads. No job is acknowledged, so all stay pending.
const FEEDS: [&str; 2] = ["feed:0", "feed:1"];
/// Lists whose jobs are moved to the second list of the pair, which may be in another shard.
const MOVED: [(&str, &str); 2] = [("orders:0", "done:0"), ("orders:1", "done:1")];
const CHANNELS: [&str; 2] = ["news:0", "news:1"];
/// The timeouts of blocking commands, seconds; 0 means none.
const TIMEOUTS: [&str; 4] = ["0", "0.02", "0.4", "2"];
/// The timeout at the end of a run.
const LAST_TIMEOUT: &str = "0.05";
/// A worker's usual pause between requests.
const REST: Micros = 30 * MILLI;
/// A worker's pause after an error or a disconnect.
const ERROR_REST: Micros = 60 * MILLI;
/// The share of requests after which a worker may disconnect without its reply, percent.
const TIMEOUT_PERCENT: u64 = 5;
/// Such a worker disconnects within this time.
const TIMEOUT_WITHIN: Micros = SECOND;

/// A worker's task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    /// Puts jobs into queues.
    Produces,
    /// Takes jobs out of queues.
    Takes,
    /// Moves jobs to the lists of finished jobs.
    Moves,
    /// Reads jobs of streams as a consumer of their group.
    Consumes,
    /// Publishes messages.
    Publishes,
    /// Listens to channels.
    Listens,
    /// Sends only its script; any error fails the run.
    Audits,
}

impl Role {
    fn waits_for_jobs(self) -> bool {
        matches!(self, Self::Takes | Self::Moves | Self::Consumes)
    }
}

/// The workers of a run.
const ROLES: [Role; 12] = [
    Role::Produces,
    Role::Produces,
    Role::Takes,
    Role::Takes,
    Role::Moves,
    Role::Moves,
    Role::Consumes,
    Role::Consumes,
    Role::Publishes,
    Role::Publishes,
    Role::Listens,
    Role::Listens,
];

/// The kind of a request, which decides how its reply is checked.
#[derive(Clone, Debug)]
enum Asked {
    /// Pushes the job with this number.
    Push(usize),
    /// Takes jobs from this queue or its twin, perhaps without a timeout. Up to `may_lose` jobs are
    /// lost if the connection breaks.
    Take { from: &'static str, may_lose: usize, forever: bool },
    /// Pops a list, as the client with this place among the blocked clients.
    Element(usize),
    /// Creates a consumer group.
    Group,
    /// Publishes a message.
    Publish,
    /// Raises the counter, and publishes its value.
    Count,
    /// Subscribes to all channels.
    Listen,
    /// Reads the jobs of a queue.
    List,
    /// Changes or counts keys; any integer is a correct reply.
    Change,
}

type Request = (Vec<String>, Asked);

#[derive(Debug)]
struct Worker {
    role: Role,
    home: usize,
    link: Link,
    dials: u64,
    unread: Vec<u8>,
    /// The requests to send before any random ones.
    script: VecDeque<Request>,
    asked: Option<Request>,
    /// The time of the last request.
    since: Micros,
    /// The messages received on this connection.
    heard: Heard,
    /// Whether all subscriptions are acknowledged.
    listens: bool,
    done: bool,
}

impl Worker {
    /// Records the features of a request that has a result.
    fn record_act(&self, cluster: &mut Cluster, words: &[String], asked: &Asked) {
        let words: Vec<&[u8]> = words.iter().map(String::as_bytes).collect();
        let Some(spec) = find(words[0]) else { return };
        let blocks = matches!(asked, Asked::Take { .. });
        let actors = Actors::among(&[(Feature::Queues, true), (Feature::Blocking, blocks)]);
        let keys = keys_in(ArgsBuf::from_slices(&words).as_args());
        cluster.record_on_keys(
            actors.and(actors_of_group(spec.family.name())),
            keys,
            self.home,
            self.since,
        );
    }
}

/// All workers, and the record of their jobs and messages.
#[derive(Debug, Default)]
pub(crate) struct Workers {
    all: Vec<Worker>,
    jobs: Jobs,
    messages: u64,
    deliveries: Deliveries,
    /// The replies to the auditors' reads of queues.
    lists: Vec<Vec<Vec<u8>>>,
    /// The element that each client of the line has got, by the client's place.
    line: BTreeMap<usize, String>,
    /// The replies to `PUBLISH`: the numbers of receivers.
    listeners: Vec<i64>,
    /// Whether the run is ending, so that no new jobs or messages are produced.
    ends: bool,
}

impl Workers {
    /// Starts the run's workers, if it has any.
    pub(super) fn start(&mut self, cluster: &mut Cluster) {
        if cluster.config.workload.has_workers {
            for role in ROLES {
                self.add_worker(cluster, role, VecDeque::new());
            }
        }
    }

    fn add_worker(
        &mut self,
        cluster: &mut Cluster,
        role: Role,
        script: VecDeque<Request>,
    ) -> usize {
        let out = cluster.lost_machines();
        let homes: Vec<usize> =
            (0..cluster.machines.len()).filter(|at| !out.contains(at)).collect();
        self.all.push(Worker {
            role,
            home: *cluster.random.pick(&homes),
            link: Link::None,
            dials: 0,
            unread: Vec::new(),
            script,
            asked: None,
            since: cluster.now,
            heard: Heard::default(),
            listens: false,
            done: false,
        });
        let worker = self.all.len() - 1;
        let delay = cluster.random.below(100 * MILLI);
        cluster.after(delay, ClientEvent::Work { worker });
        worker
    }

    /// Dials if the worker has no connection, and otherwise sends.
    pub(super) fn work(&mut self, cluster: &mut Cluster, at: usize) {
        let worker = &mut self.all[at];
        if worker.done || worker.asked.is_some() {
            return;
        }
        match worker.link {
            Link::Dialing => {}
            Link::None => {
                worker.link = Link::Dialing;
                worker.dials += 1;
                let (dials, home) = (worker.dials, worker.home);
                cluster.dial(Party::Worker { at }, dials, home, PortKind::Plain);
            }
            Link::Up(id) => self.worker_asks(cluster, at, id),
        }
    }

    fn worker_asks(&mut self, cluster: &mut Cluster, at: usize, id: u64) {
        let Some(request) = self.next_request(cluster, at) else {
            self.all[at].done = true;
            return;
        };
        cluster.trace_line(|| format!("worker {at} asks {}", request.0.join(" ")));
        let words: Vec<&[u8]> = request.0.iter().map(String::as_bytes).collect();
        let mut bytes = Vec::new();
        encode_command(&words, &mut bytes);
        let worker = &mut self.all[at];
        (worker.asked, worker.since) = (Some(request), cluster.now);
        let (dials, since) = (worker.dials, worker.since);
        cluster.trace.mix_bytes(&bytes);
        cluster.send(id, 0, bytes);
        if !self.ends && cluster.random.chance(TIMEOUT_PERCENT) {
            let delay = cluster.random.below(TIMEOUT_WITHIN);
            cluster.after(delay, ClientEvent::WorkerTimeout { worker: at, dials, since });
        }
    }

    /// A worker's next request; `None` if the worker is done.
    fn next_request(&mut self, cluster: &mut Cluster, at: usize) -> Option<Request> {
        if let Some(request) = self.all[at].script.pop_front() {
            return Some(request);
        }
        let ends = self.ends;
        let timeout = if ends { LAST_TIMEOUT } else { *cluster.random.pick(&TIMEOUTS) };
        let forever = timeout == "0";
        Some(match self.all[at].role {
            Role::Produces | Role::Publishes if ends => return None,
            Role::Produces => {
                let twins = *cluster.random.pick(&[QUEUES, RANKED, FEEDS, MOVED.map(|it| it.0)]);
                let queue = *cluster.random.pick(&twins);
                // A replica may serve this read by its lease, beside the workers that are blocked.
                if cluster.config.features.has(Feature::Leases) && cluster.random.chance(25) {
                    request(&format!("EXISTS {queue}"), Asked::Change)
                } else {
                    self.push(at, queue)
                }
            }
            Role::Takes => {
                let kind = cluster.random.below(6);
                let [one, other] = if kind < 3 { QUEUES } else { RANKED };
                let (line, may_lose) = match kind {
                    0 => (format!("BLMPOP {timeout} 2 {other} {one} LEFT COUNT 3"), 3),
                    1 => (format!("BRPOP {other} {one} {timeout}"), 1),
                    2 => (format!("BLPOP {one} {other} {timeout}"), 1),
                    3 => (format!("BZMPOP {timeout} 2 {other} {one} MIN COUNT 3"), 3),
                    4 => (format!("BZPOPMAX {other} {one} {timeout}"), 1),
                    _ => (format!("BZPOPMIN {one} {other} {timeout}"), 1),
                };
                request(&line, Asked::Take { from: one, may_lose, forever })
            }
            Role::Moves => {
                let (from, to) = *cluster.random.pick(&MOVED);
                let line = format!("BLMOVE {from} {to} LEFT RIGHT {timeout}");
                request(&line, Asked::Take { from, may_lose: 0, forever })
            }
            Role::Consumes => {
                let ([one, other], ms) = (FEEDS, timeout.parse().unwrap_or(0.0) * 1e3);
                let read = format!("XREADGROUP GROUP g c{at} COUNT 2 BLOCK {ms:.0}");
                let line = format!("{read} STREAMS {one} {other} > >");
                request(&line, Asked::Take { from: one, may_lose: 0, forever })
            }
            Role::Publishes if cluster.random.chance(40) => {
                (["EVAL", COUNT, "1", COUNTER].map(str::to_owned).into(), Asked::Count)
            }
            Role::Publishes => {
                self.messages += 1;
                let channel = *cluster.random.pick(&CHANNELS);
                let publisher = (at, self.all[at].dials);
                publication(channel, message(publisher, self.messages))
            }
            Role::Listens => {
                let by_name = cluster.random.chance(50);
                let line = if by_name {
                    "SUBSCRIBE news:count news:0 news:1"
                } else {
                    "PSUBSCRIBE news:*"
                };
                request(line, Asked::Listen)
            }
            Role::Audits => return None,
        })
    }

    /// Creates a job, and returns the request that pushes it.
    fn push(&mut self, at: usize, queue: &str) -> Request {
        let is_popped = QUEUES.contains(&queue) || RANKED.contains(&queue);
        let number = self.jobs.add(at, !is_popped);
        let line = match queue {
            _ if RANKED.contains(&queue) => format!("ZADD {queue} {number}.5 {number}"),
            _ if FEEDS.contains(&queue) => format!("XADD {queue} * job {number}"),
            _ => format!("RPUSH {queue} {number}"),
        };
        request(&line, Asked::Push(number))
    }

    /// Parses and handles the replies and messages in these bytes.
    pub(super) fn worker_reads(&mut self, cluster: &mut Cluster, at: usize, id: u64, bytes: &[u8]) {
        if self.all[at].link != Link::Up(id) {
            return;
        }
        let mut unread = std::mem::take(&mut self.all[at].unread);
        unread.extend_from_slice(bytes);
        let mut read = 0;
        loop {
            match parse_value(&unread[read..]) {
                Ok(None) => break,
                Ok(Some((reply, length))) => {
                    read += length;
                    cluster.trace_line(|| format!("worker {at} reads {reply:?}"));
                    if let Err(wrong) = self.worker_has(cluster, at, id, &reply) {
                        return cluster.fail(format!("worker {at}: {wrong}"));
                    }
                }
                Err(error) => {
                    return cluster.fail(format!("worker {at} can't read its replies: {error}"));
                }
            }
        }
        unread.drain(..read);
        self.all[at].unread = unread;
    }

    /// Checks and records a reply or a message.
    fn worker_has(
        &mut self,
        cluster: &mut Cluster,
        at: usize,
        id: u64,
        reply: &Value,
    ) -> Result<(), String> {
        if self.all[at].role == Role::Listens && reply.as_error().is_none() {
            return self.worker_hears(cluster, at, id, reply);
        }
        let asked = self.all[at].asked.take();
        let (words, asked) = asked.ok_or_else(|| format!("got {reply:?} without a request"))?;
        if reply.as_error().is_none() {
            self.all[at].record_act(cluster, &words, &asked);
        }
        let mut rest = cluster.random.heavy_tailed(REST);
        if cluster.is_in_fault_phase() {
            rest += cluster.config.workload.worker_delay;
        }
        let jobs = &mut self.jobs;
        let texts = jobs_in(reply);
        match (&asked, reply) {
            (Asked::Group, Value::Simple(_))
            | (Asked::Change | Asked::Count, Value::Integer(_)) => {}
            (Asked::Group, Value::Error(error)) if error.starts_with("BUSYGROUP") => {}
            (Asked::Take { .. }, Value::Error(error)) if error.starts_with("NOGROUP") => {
                self.all[at].script.extend(create_groups());
            }
            (_, Value::Error(error)) => {
                rest = cluster.random.between(ERROR_REST / 2, ERROR_REST);
                self.worker_is_refused(cluster, at, (words, asked), error)?;
            }
            (Asked::Push(number), Value::Integer(_) | Value::Bulk(_)) => {
                jobs.pushed(*number, Pushed::Yes);
            }
            (Asked::Take { .. }, Value::Null) => self.all[at].done = self.ends,
            (Asked::Take { .. }, _) if !texts.is_empty() => {
                texts.iter().try_for_each(|text| jobs.taken(text))?;
                cluster.counters.jobs_taken += texts.len() as u64;
            }
            (Asked::Element(place), _) if texts.len() == 1 => {
                self.line.insert(*place, String::from_utf8_lossy(&texts[0]).into_owned());
            }
            (Asked::Publish, Value::Integer(count)) => {
                self.listeners.push(*count);
                let Worker { home, since, .. } = self.all[at];
                let publishing = Publishing {
                    connection: id,
                    position: (since, 0),
                    sent: since,
                    answered: cluster.now,
                    faulty_from: (!cluster.is_calm_at(since)).then_some(home),
                };
                self.deliveries.publish(words[1..].join(" ").as_bytes(), publishing);
            }
            (Asked::List, Value::Array(_) | Value::Null) => self.lists.push(texts),
            _ => return Err(format!("{reply:?} is not a valid reply to {}", words.join(" "))),
        }
        cluster.after(rest, ClientEvent::Work { worker: at });
        Ok(())
    }

    /// Handles an error reply, which must mean no effect or an unknown outcome.
    fn worker_is_refused(
        &mut self,
        cluster: &mut Cluster,
        at: usize,
        asked: Request,
        error: &str,
    ) -> Result<(), String> {
        let code = error.split(' ').next().unwrap_or_default();
        match code {
            // A blocking pop has no deadline, so its outcome is never uncertain.
            "UNCERTAIN" if matches!(asked.1, Asked::Push(_) | Asked::Group | Asked::Count) => {}
            "OOM" if !cluster.has_lacked_memory() => return Err(format!("{error} has no cause")),
            // A worker does not record when it has sent a request.
            "BUSY" if !cluster.has_cause_anywhere(Cause::LongScript, 0) => {
                return Err(format!("{error} has no cause"));
            }
            "BUSY" | "CLUSTERDOWN" | "LOADING" | "UNAVAILABLE" | "MISCONF" | "OOM" => {
                if let Asked::Push(number) = asked.1 {
                    self.jobs.pushed(number, Pushed::No);
                }
            }
            _ => return Err(format!("{} got {error}", asked.0.join(" "))),
        }
        if self.all[at].role == Role::Audits {
            return Err(format!("an auditor's {} got {error}", asked.0.join(" ")));
        }
        Ok(())
    }

    /// Records a request that will get no reply.
    fn perhaps_done(&mut self, asked: &Asked) {
        if let Asked::Take { may_lose, .. } = asked {
            self.jobs.perhaps_taken(*may_lose);
        }
    }

    fn worker_hears(
        &mut self,
        cluster: &mut Cluster,
        at: usize,
        id: u64,
        reply: &Value,
    ) -> Result<(), String> {
        let worker = &mut self.all[at];
        let Value::Array(parts) = reply else { return Err(format!("{reply:?} is not a message")) };
        let words: Vec<&[u8]> = parts.iter().filter_map(Value::as_bytes).collect();
        match words.as_slice() {
            [b"subscribe", b"news:1"] | [b"psubscribe", _] => {
                worker.listens = true;
                worker.heard.is_ordered = cluster.promises_order();
                self.deliveries.subscribe(id, worker.home, cluster.now, cluster.promises_order());
            }
            [b"subscribe", _] => {}
            [b"message", channel, text] | [b"pmessage", _, channel, text] => {
                cluster.counters.messages_heard += 1;
                cluster.record_now_on_machine(Feature::Channels, worker.home);
                if *channel == COUNTER.as_bytes() {
                    return worker.heard.hear_count(text);
                }
                worker.heard.hear(channel, text)?;
                self.deliveries.receive(id, &[*channel, text].join(&b' '))?;
            }
            _ => return Err(format!("{reply:?} is not a message")),
        }
        Ok(())
    }

    /// Handles the result of a worker's dial.
    pub(super) fn worker_connected(
        &mut self,
        cluster: &mut Cluster,
        at: usize,
        dials: u64,
        id: Option<u64>,
    ) {
        let worker = &mut self.all[at];
        let wanted = worker.link == Link::Dialing && worker.dials == dials;
        match id {
            Some(id) if wanted => {
                worker.link = Link::Up(id);
                self.work(cluster, at);
            }
            Some(id) => {
                cluster.send_piece(id, 0, Piece::End);
                cluster.network.leave(id, 0);
            }
            None if wanted => self.worker_leaves(cluster, at),
            None => {}
        }
    }

    /// Handles a connection that the node has closed.
    pub(super) fn worker_loses(&mut self, cluster: &mut Cluster, at: usize, id: u64) {
        if self.all[at].link == Link::Up(id) {
            self.worker_leaves(cluster, at);
        }
    }

    /// Disconnects a worker that still awaits this reply.
    pub(super) fn time_out(&mut self, cluster: &mut Cluster, at: usize, dials: u64, since: Micros) {
        let worker = &self.all[at];
        let waits = worker.asked.is_some() && (worker.dials, worker.since) == (dials, since);
        if let Link::Up(id) = worker.link
            && waits
            && !self.ends
        {
            cluster.trace_line(|| format!("worker {at} disconnects"));
            cluster.send_piece(id, 0, Piece::Half);
            cluster.network.leave(id, 0);
            self.worker_leaves(cluster, at);
        }
    }

    /// Resets a worker that has lost its connection. The worker dials a random node soon.
    fn worker_leaves(&mut self, cluster: &mut Cluster, at: usize) {
        let home = cluster.random.position(cluster.machines.len());
        let worker = &mut self.all[at];
        if let Link::Up(id) = worker.link {
            self.deliveries.close(id);
        }
        worker.unread.clear();
        (worker.link, worker.home, worker.listens) = (Link::None, home, false);
        worker.heard = Heard::default();
        if let Some((_, asked)) = worker.asked.take() {
            self.perhaps_done(&asked);
        }
        let delay = cluster.random.between(ERROR_REST / 2, ERROR_REST);
        cluster.after(delay, ClientEvent::Work { worker: at });
    }
}

/// Builds a request from words that are separated by spaces.
fn request(line: &str, asked: Asked) -> Request {
    (line.split(' ').map(str::to_owned).collect(), asked)
}

/// Requests that create the consumer groups.
fn create_groups() -> [Request; 2] {
    FEEDS.map(|feed| request(&format!("XGROUP CREATE {feed} g 0 MKSTREAM"), Asked::Group))
}

/// The jobs in a reply: its strings of digits. Keys, scores and stream ids have other characters.
fn jobs_in(reply: &Value) -> Vec<Vec<u8>> {
    match reply {
        Value::Bulk(text) if text.iter().all(u8::is_ascii_digit) => vec![text.clone()],
        Value::Array(parts) => parts.iter().flat_map(jobs_in).collect(),
        _ => Vec::new(),
    }
}

fn publication(channel: &str, text: String) -> Request {
    (vec!["PUBLISH".to_owned(), channel.to_owned(), text], Asked::Publish)
}
