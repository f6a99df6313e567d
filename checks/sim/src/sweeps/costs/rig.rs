//! Drives one real node as the server's event loop does, and measures each turn and job.
//!
//! The node's time passes by its counted work, so a run does not depend on the machine.

use std::collections::BTreeSet;

use flotilla_kv::execute::NEEDS_MEMORY;
use flotilla_node::{ConnId, Event, Job, MemoryUse, Node, Notice, Now, Output, PortKind};
use flotilla_raft::Time;
use flotilla_resp::encode_command;

use super::disk::Disk;
use super::meter::{Account, Cost, Meter, Step};
use crate::clock::{MILLI, Micros, SECOND};
use crate::layout::address;
use crate::sweeps::forms::Words;

/// The server reads this much from a client in one turn, in pieces of `READ_BYTES`.
const READ_PER_TURN_BYTES: usize = 256 << 10;
const READ_BYTES: usize = 64 << 10;
/// The server measures its memory this often.
const MEASURE_EVERY: Micros = 50 * MILLI;
/// The time of a turn without counted work.
const TURN_MICROS: Micros = 50;
const PATIENCE: Micros = 300 * SECOND;
const WALL_MS: u64 = 1_700_000_000_000;
/// This unknown command ends each pipeline. Its error repeats its name.
const LAST_COMMAND: &str = "end-of-pipeline";
/// The rig looks at so many bytes at each end of a piece of the replies.
const SEEN_BYTES: usize = 300;
/// The error that replaces a reply above its limit begins so. The limit follows, in MiB.
const TOO_LONG: &str = "-ERR the reply would be longer than ";

/// The outcome of a pipeline.
#[derive(Debug, Default)]
pub(super) struct Outcome {
    pub(super) cost: Cost,
    pub(super) reply_bytes: usize,
    /// The limit of a last reply that an error has replaced. The node has built that much in vain.
    pub(super) replaced_bytes: usize,
    /// The first reply, if that is an error.
    pub(super) error: Option<String>,
    /// Whether the last reply is the meter's refusal.
    pub(super) ends_out_of_memory: bool,
    /// The clients that still wait for replies.
    waiting: BTreeSet<ConnId>,
}

/// A node, its disk, and clients that read all replies at once.
pub(super) struct Rig {
    node: Node,
    disk: Disk,
    pub(super) account: Account,
    limit_bytes: u64,
    shards: usize,
    time: Time,
    measured_at: Time,
    /// The inputs of the next turn.
    events: Vec<Event<'static>>,
    finished_jobs: Vec<Job>,
    client: ConnId,
    is_paused: bool,
    outcome: Outcome,
}

impl Rig {
    /// Starts a blank node with this memory limit.
    pub(super) fn new(meter: Meter, limit_bytes: u64) -> Result<Self, String> {
        Self::with_shards(meter, limit_bytes, 1)
    }

    /// The same with this many data shards.
    pub(super) fn with_shards(
        meter: Meter,
        limit_bytes: u64,
        shards: usize,
    ) -> Result<Self, String> {
        let mut rig = Self::boot(meter, limit_bytes, shards, Disk::default(), Time(1));
        rig.await_start()?;
        Ok(rig)
    }

    fn boot(meter: Meter, limit_bytes: u64, shards: usize, disk: Disk, time: Time) -> Self {
        let mut account = Account::new(meter);
        let node = account.book(|| Node::new(disk.boot(shards), now_at(time)));
        Self {
            node: node.expect("the disk is the node's own"),
            disk,
            account,
            limit_bytes,
            shards,
            time,
            measured_at: Time(0),
            events: Vec::new(),
            finished_jobs: Vec::new(),
            client: ConnId(0),
            is_paused: false,
            outcome: Outcome::default(),
        }
    }

    /// Restarts the node as after a power loss. Returns the cost until the node serves keys.
    pub(super) fn restart(&mut self) -> Result<Cost, String> {
        let disk = std::mem::take(&mut self.disk);
        *self = Self::boot(self.account.meter, self.limit_bytes, self.shards, disk, self.time);
        self.await_start()
    }

    fn await_start(&mut self) -> Result<Cost, String> {
        self.run_until(&[], |rig| rig.node.has_started(now_at(rig.time)))?;
        let cost = self.account.take_cost();
        self.settle()?;
        Ok(cost)
    }

    /// Sends each request on a connection of its own, all before the end of one turn.
    pub(super) fn ask_from_many(
        &mut self,
        requests: impl Iterator<Item = Words>,
    ) -> Result<Outcome, String> {
        self.outcome = Outcome::default();
        self.account.take_cost();
        for request in requests {
            self.accept();
            let bytes = encoded(&[request]);
            let Self { node, account, events, client, time, .. } = self;
            account.book(|| {
                events.drain(..).for_each(|event| node.handle(now_at(*time), event));
                node.handle(now_at(*time), Event::Received { conn: *client, bytes: &bytes });
            });
        }
        self.turn(&[])?;
        self.await_replies(&[])
    }

    /// Connects the next client.
    fn accept(&mut self) {
        self.client.0 += 1;
        self.is_paused = false;
        let accepted = self.account.book(|| Event::Accepted {
            conn: self.client,
            port_kind: PortKind::Plain,
            remote: "127.0.0.1:5".to_owned(),
            local: address(0),
        });
        self.events.push(accepted);
        self.outcome.waiting.insert(self.client);
    }

    /// Sends the last client's bytes, and waits until all clients have their replies.
    fn await_replies(&mut self, unsent: &[u8]) -> Result<Outcome, String> {
        self.run_until(unsent, |rig| rig.outcome.waiting.is_empty())?;
        self.settle()?;
        Ok(Outcome { cost: self.account.take_cost(), ..std::mem::take(&mut self.outcome) })
    }

    /// Sends a pipeline on a new connection, which stays open. The cost includes the work that the
    /// node does right after the replies.
    pub(super) fn ask_and_stay(&mut self, pipeline: &[Words]) -> Result<Outcome, String> {
        self.outcome = Outcome::default();
        self.accept();
        self.account.take_cost();
        self.await_replies(&encoded(pipeline))
    }

    /// The same, and then the client hangs up.
    pub(super) fn ask(&mut self, pipeline: &[Words]) -> Result<Outcome, String> {
        let outcome = self.ask_and_stay(pipeline)?;
        self.events.push(Event::Closed { conn: self.client });
        self.settle()?;
        Ok(outcome)
    }

    /// Lets time pass, and returns its cost.
    pub(super) fn wait(&mut self, micros: Micros) -> Result<Cost, String> {
        let until = self.time + micros;
        self.run_until(&[], |rig| rig.time >= until)?;
        Ok(self.account.take_cost())
    }

    fn settle(&mut self) -> Result<(), String> {
        self.run_until(&[], Self::is_idle)
    }

    fn run_until(
        &mut self,
        mut unsent: &[u8],
        is_done: impl Fn(&Self) -> bool,
    ) -> Result<(), String> {
        let until = self.time + PATIENCE;
        while !is_done(self) {
            if self.time > until {
                return Err("the node hangs".to_owned());
            }
            let length = if self.is_paused { 0 } else { unsent.len().min(READ_PER_TURN_BYTES) };
            if length == 0 && self.is_idle() {
                self.time = self.node.deadline().min(self.time + MEASURE_EVERY);
            }
            self.turn(&unsent[..length])?;
            unsent = &unsent[length..];
        }
        Ok(())
    }

    fn turn(&mut self, received: &[u8]) -> Result<(), String> {
        if self.time.since(self.measured_at) >= MEASURE_EVERY {
            self.measured_at = self.time;
            let used_bytes = self.account.bytes.max(0) as u64;
            let memory =
                MemoryUse { used_bytes, max_bytes: self.limit_bytes, ..Default::default() };
            self.events.push(Event::Memory(memory));
        }
        let now = now_at(self.time);
        let work_before = self.account.cost.work;
        let Self { node, account, events, finished_jobs, client, .. } = self;
        let mut outputs = Vec::new();
        let write = account.measure(Step::Turn, || {
            finished_jobs.drain(..).for_each(|job| node.finish_job(now, job));
            events.drain(..).for_each(|event| node.handle(now, event));
            for bytes in received.chunks(READ_BYTES) {
                node.handle(now, Event::Received { conn: *client, bytes });
            }
            if node.deadline() <= now.time {
                node.handle(now, Event::Wake);
            }
            let write = node.end_turn(now, &mut outputs);
            node.note_turn(now, 0);
            write
        });
        while let Some(mut job) = account.book(|| node.take_job()) {
            account.measure(Step::Job, || job.run());
            finished_jobs.push(job);
        }
        // A longer step would skip the heartbeats that a server sends beside a job.
        let micros = (account.cost.work - work_before) / 1_000;
        self.time = self.time + TURN_MICROS + micros.min(MEASURE_EVERY);
        outputs.iter().try_for_each(|output| self.carry_out(output))?;
        self.events.extend(write.as_ref().map(|batch| self.disk.write(batch)));
        self.account.book(|| drop((outputs, write)));
        Ok(())
    }

    fn carry_out(&mut self, output: &Output) -> Result<(), String> {
        match output {
            Output::Send { conn, bytes } if self.outcome.waiting.contains(conn) => {
                self.outcome.record(*conn, bytes);
            }
            Output::Close { conn } | Output::Abort { conn } => {
                self.outcome.waiting.remove(conn);
            }
            Output::Pause { conn } if *conn == self.client => self.is_paused = true,
            Output::Resume { conn } if *conn == self.client => self.is_paused = false,
            Output::Notice(Notice::Fatal(reason) | Notice::Halted { reason, .. }) => {
                return Err(reason.clone());
            }
            _ => self.events.extend(self.disk.carry_out(output, &mut self.account)),
        }
        Ok(())
    }

    fn is_idle(&self) -> bool {
        self.events.is_empty() && self.finished_jobs.is_empty() && self.node.deadline() > self.time
    }

    /// The memory that the node holds beyond the buffers that it knows of.
    pub(super) fn data_bytes(&self) -> i64 {
        self.account.bytes - self.node.memory_share().buffers as i64
    }

    /// The node's own count of its tables and indexes.
    pub(super) fn counted_bytes(&self) -> i64 {
        self.node.memory_share().tables as i64
    }
}

impl Outcome {
    fn record(&mut self, client: ConnId, bytes: &[u8]) {
        let seen = bytes.len().min(SEEN_BYTES);
        if self.reply_bytes == 0 && bytes.starts_with(b"-") {
            self.error = String::from_utf8_lossy(&bytes[..seen]).lines().next().map(str::to_owned);
        }
        self.reply_bytes += bytes.len();
        let end = String::from_utf8_lossy(&bytes[bytes.len() - seen..]);
        if end.contains(LAST_COMMAND) {
            self.waiting.remove(&client);
        }
        let last = end.lines().rfind(|line| !line.contains(LAST_COMMAND));
        self.ends_out_of_memory =
            last.map_or(self.ends_out_of_memory, |it| it.ends_with(NEEDS_MEMORY));
        self.replaced_bytes = limit_in(&end).unwrap_or(self.replaced_bytes);
    }
}

/// The bytes of a pipeline, with the command that ends it.
fn encoded(pipeline: &[Words]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for words in pipeline {
        encode_command(&words.iter().map(Vec::as_slice).collect::<Vec<_>>(), &mut bytes);
    }
    encode_command(&[LAST_COMMAND.as_bytes()], &mut bytes);
    bytes
}

/// The limit that the error for a long reply names, if the text has this error.
fn limit_in(text: &str) -> Option<usize> {
    let (mebibytes, _) = text.split_once(TOO_LONG)?.1.split_once(" MiB")?;
    Some(mebibytes.parse::<usize>().ok()? << 20)
}

fn now_at(time: Time) -> Now {
    Now { time, wall_ms: WALL_MS + time.0 / MILLI }
}

#[cfg(test)]
mod tests {
    use flotilla_kv::execute::{MAX_REPLY_BYTES, REPLY_TOO_LONG};

    use super::*;

    #[test]
    fn only_the_error_for_a_long_reply_counts_as_replaced_bytes() {
        let mut outcome = Outcome::default();
        outcome.record(ConnId(1), b"+QUEUED\r\n-ERR a value may have at most 16 MiB\r\n");
        assert_eq!(outcome.replaced_bytes, 0);
        outcome.record(ConnId(1), REPLY_TOO_LONG);
        outcome.record(ConnId(1), LAST_COMMAND.as_bytes());
        assert_eq!(outcome.replaced_bytes, MAX_REPLY_BYTES);
    }
}
