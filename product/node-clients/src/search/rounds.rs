//! The rounds of one search, or of one transaction of searches.
//!
//! A round asks each shard, and then merges the parts. The [`flotilla_search::Gatherer`] of each
//! command decides what its next round fetches. All commands end in the same round, so each shard
//! answers all of them from one state. Several shards are read at a cut (P40), so their states are
//! those of one moment.
//!
//! A shard that is not ready is asked again after a pause, so it holds up no other read of this
//! node. A search whose long parts find no room drops all its parts, and repeats the round after a
//! pause. The failure of a shard ends the search: no reply lacks a shard.
//!
//! Invariant: all rounds were routed by one slot map, so the parts of each round cover each key
//! once. With a new map or a new definition, the command starts again as a whole (P14).
//!
//! A step never leaves a request open when it ends a round or the search, so each reply belongs to
//! the present round.

use std::collections::BTreeMap;

use flotilla_kv::entry::WHOLE_SHARD;
use flotilla_kv::execute::read_reply_error;
use flotilla_kv::indexes::NotReady;
use flotilla_node_base::facts::Facts;
use flotilla_node_base::gate::Gate;
use flotilla_node_coordinator::cut::{CutOutcome, CutReader, Sequel};
use flotilla_node_requests::shard_reply::{KEYS_MOVED, bulk_in, is_error};
use flotilla_node_requests::{Intent, Request};
use flotilla_node_shards::indexing::inline_search_work;
use flotilla_node_shards::replies::is_long_or_postponed;
use flotilla_raft::Time;
use flotilla_search::{Error, Gathered, Reply};
use flotilla_shard::ShardId;

use super::member::read_of;
use super::merge::Merged;
use super::ranking::{Ranking, add_statistics};
use super::{Env, Event, Member, MergeJob, refusal};

/// The first pause before a shard is asked again. Each later one is twice as long.
const PAUSE_MICROS_MIN: u64 = 1_000;
const PAUSE_MICROS_MAX: u64 = 64_000;

const LEADER_LAGS: &[u8] = b"-CLUSTERDOWN the leader of a shard has not received the index from \
    shard 0; the command was not applied\r\n";

/// The rounds of the commands that read the shards together.
#[derive(Debug)]
pub(super) struct Rounds {
    /// Each command, or its error reply.
    members: Vec<Result<Member, Vec<u8>>>,
    /// The positions of the commands that the present round asks for.
    asked: Vec<usize>,
    is_resp3: bool,
    began_at: Time,
    /// The epoch of the slot map when the commands were parsed.
    map_epoch: u64,
    /// The number of data shards in that map.
    shard_count: usize,
    /// The reply of each shard that has answered in this round, with its parts for all asked
    /// commands.
    parts: BTreeMap<ShardId, Vec<u8>>,
    /// Whether the round has dropped its parts for lack of memory. Later replies are then dropped
    /// too.
    has_dropped_parts: bool,
    /// The number of requests without a reply.
    open: usize,
    /// The error that ends the search once no request is open.
    failure: Option<Vec<u8>>,
    /// The length of the next pause.
    pause_micros: u64,
    /// The time until which a leader may lack the index.
    deadline: Time,
}

/// The state of the rounds after a step.
pub(super) enum Step {
    /// The round waits for replies.
    Waits,
    /// The round goes on at this time.
    Pauses(Time),
    /// A job merges the round's parts.
    Merges(Box<MergeJob>),
    /// Each command has its reply or its error reply.
    Replies(Vec<Result<Finished, Vec<u8>>>),
    /// All commands fail with this one reply.
    Fails(Vec<u8>),
}

/// A command with its reply.
pub(super) struct Finished {
    pub(super) member: Member,
    pub(super) reply: Reply,
}

impl Rounds {
    /// The rounds of commands that were parsed in this turn.
    pub(super) fn new(
        facts: &Facts,
        members: Vec<Result<Member, Vec<u8>>>,
        is_resp3: bool,
    ) -> Self {
        Self {
            members,
            asked: Vec::new(),
            is_resp3,
            began_at: facts.last_now.time,
            map_epoch: facts.map_epoch(),
            shard_count: facts.data_shards.len(),
            parts: BTreeMap::new(),
            has_dropped_parts: false,
            open: 0,
            failure: None,
            pause_micros: PAUSE_MICROS_MIN,
            deadline: Time::NEVER,
        }
    }

    /// Takes the step that follows an event.
    pub(super) fn handle(&mut self, env: &mut Env<'_>, event: Event<'_>) -> Step {
        match event {
            Event::Start => self.begin(env),
            Event::PauseEnded => self.resume(env),
            Event::Reply(shard, reply) => self.on_reply(env, shard, reply),
            Event::Cut(outcome) => self.on_cut(env, outcome),
            Event::Merged(outcomes) => self.on_merged(env, outcomes),
        }
    }

    /// Begins a round.
    fn begin(&mut self, env: &mut Env<'_>) -> Step {
        self.choose_commands(env.facts);
        self.deadline = env.facts.request_deadline();
        if self.running().any(|(_, member)| member.gatherer.needs_shards()) {
            self.ask(env)
        } else {
            self.merge(env)
        }
    }

    /// Chooses the commands to ask for. While any command lacks *statistics*, the counts of words
    /// by which all shards rank alike, the shards are asked only for those.
    fn choose_commands(&mut self, facts: &Facts) {
        if self.needs_cut(facts) {
            self.members.iter_mut().flatten().for_each(|it| it.gatherer.forget_statistics());
        }
        let lacking = self.running().filter(|(_, member)| member.gatherer.needs_statistics());
        self.asked = lacking.map(|(position, _)| position).collect();
        if self.asked.is_empty() {
            self.asked = self.running().map(|(position, _)| position).collect();
        }
    }

    /// Goes on after a pause. A new cut needs new statistics.
    fn resume(&mut self, env: &mut Env<'_>) -> Step {
        if self.needs_cut(env.facts) {
            self.parts.clear();
            self.choose_commands(env.facts);
        }
        self.ask(env)
    }

    /// Asks each shard whose part the round lacks.
    fn ask(&mut self, env: &mut Env<'_>) -> Step {
        let is_defined = self.running().all(|(_, member)| member.is_defined(env.catalog));
        // This reply makes the node plan the client's command again.
        if !is_defined || env.facts.map_epoch() != self.map_epoch {
            return Step::Fails(KEYS_MOVED.to_vec());
        }
        let work_max = env.facts.cluster_settings.search_work_max;
        let shards = env.facts.data_shards.iter().enumerate();
        let lacking = shards.filter(|(_, shard)| !self.parts.contains_key(shard));
        let reads = lacking.map(|(position, shard)| {
            Request::whole(*shard, WHOLE_SHARD, read_of(self.asked_members(), position, work_max))
        });
        let reads = reads.collect();
        if !self.needs_cut(env.facts) {
            self.open = env.send(reads, Intent::Read);
            return Step::Waits;
        }
        let mut sequel: Option<Box<dyn Sequel>> = None;
        if self.asked_members().any(|member| member.gatherer.needs_statistics()) {
            let members = self.members.iter().flatten().cloned().collect();
            sequel = Some(Box::new(Ranking { members, work_max }));
        }
        let reader = CutReader::Search(env.conn);
        env.coordinator.read_at_cut(env.facts, env.requests, reader, reads, sequel);
        Step::Waits
    }

    /// Whether the round must see all shards at one moment.
    fn needs_cut(&self, facts: &Facts) -> bool {
        self.shard_count > 1 && facts.has(Gate::Cuts)
    }

    /// Handles the replies of all shards at a cut.
    fn on_cut(&mut self, env: &mut Env<'_>, outcome: CutOutcome) -> Step {
        let mut replies = match outcome {
            Ok(replies) => replies,
            Err(error) => return Step::Fails(error),
        };
        // The statistics come first. Without further replies, they have an error for the merge.
        if replies.len() > self.shard_count {
            let statistics: Vec<_> = replies.drain(..self.shard_count).collect();
            if add_statistics(self.members.iter_mut().flatten(), &statistics).is_none() {
                return Step::Fails(refusal(Error::MalformedPart));
            }
            self.asked = self.running().map(|(position, _)| position).collect();
        }
        for (shard, reply) in replies {
            self.keep_or_fail(env, shard, &reply);
        }
        self.end_round(env)
    }

    /// Handles a shard's reply, and after the round's last reply takes the next step. The request
    /// queues end each request exactly once, with a reply or an error, so `open` reaches 0.
    fn on_reply(&mut self, env: &mut Env<'_>, shard: ShardId, reply: &[u8]) -> Step {
        self.keep_or_fail(env, shard, reply);
        self.open -= 1;
        if self.open > 0 { Step::Waits } else { self.end_round(env) }
    }

    /// Keeps a shard's parts, or else the round's first error.
    fn keep_or_fail(&mut self, env: &Env<'_>, shard: ShardId, reply: &[u8]) {
        if let Err(error) = self.record(env, shard, reply) {
            self.failure.get_or_insert(error);
        }
    }

    /// Takes the step that follows the round's last reply.
    fn end_round(&mut self, env: &mut Env<'_>) -> Step {
        if let Some(error) = self.failure.take() {
            return Step::Fails(error);
        }
        self.has_dropped_parts = false;
        if self.parts.len() == self.shard_count {
            return self.merge(env);
        }
        // A shard was not ready, or the parts were dropped.
        let until = env.facts.last_now.time + self.pause_micros;
        self.pause_micros = (2 * self.pause_micros).min(PAUSE_MICROS_MAX);
        Step::Pauses(until)
    }

    /// Handles the outcome of the round for each command that was asked for. `outcomes` are in the
    /// order of `asked`.
    fn on_merged(&mut self, env: &mut Env<'_>, outcomes: Merged) -> Step {
        let mut replies = Vec::new();
        let mut is_last_round = true;
        for (position, outcome) in self.asked.iter().zip(outcomes) {
            let Some(slot) = self.members.get_mut(*position) else { continue };
            match (outcome, slot) {
                (Ok(Gathered::Reply(reply)), _) => replies.push(reply),
                (Ok(Gathered::Again(gatherer)), Ok(member)) => {
                    member.gatherer = *gatherer;
                    is_last_round = false;
                }
                (Ok(Gathered::Again(_)), Err(_)) => {}
                (Err(error), slot) => *slot = Err(error),
            }
        }
        // The replies of this round are void if any command needs a later state of the shards.
        if !is_last_round || replies.len() < self.running().count() {
            return self.begin(env);
        }
        // Each running command has a reply now, and both are in the same order.
        let mut replies = replies.into_iter();
        let finished =
            std::mem::take(&mut self.members).into_iter().filter_map(|slot| match slot {
                Ok(member) => replies.next().map(|reply| Ok(Finished { member, reply })),
                Err(error) => Some(Err(error)),
            });
        Step::Replies(finished.collect())
    }

    /// The memory of the parts that the round holds.
    pub(super) fn part_bytes(&self) -> usize {
        self.parts.values().map(Vec::len).sum()
    }

    /// The commands that have not failed, with their positions.
    fn running(&self) -> impl Iterator<Item = (usize, &Member)> {
        let members = self.members.iter().enumerate();
        members.filter_map(|(position, slot)| Some((position, slot.as_ref().ok()?)))
    }

    fn asked_members(&self) -> impl Iterator<Item = &Member> {
        self.asked.iter().filter_map(|position| self.members.get(*position)?.as_ref().ok())
    }

    /// Keeps a shard's parts, unless the shard is not ready. Fails with the client's reply.
    fn record(&mut self, env: &Env<'_>, shard: ShardId, reply: &[u8]) -> Result<(), Vec<u8>> {
        if is_error(reply) {
            return Err(reply.to_vec());
        }
        if let Some(reason) = NotReady::of(reply) {
            // A build of the index has no time limit, since the leader advances it in every turn.
            // Only a leader that lacks the index's definition may keep the search waiting in vain.
            if reason == NotReady::Busy {
                self.deadline = env.facts.request_deadline();
            } else if env.facts.last_now.time >= self.deadline {
                return Err(LEADER_LAGS.to_vec());
            }
            return Ok(());
        }
        // The merge refuses the empty parts of any other reply.
        let parts = bulk_in(reply).unwrap_or_default();
        let bytes_max = env.facts.reply_max();
        let bytes = self.part_bytes() + parts.len();
        if bytes > bytes_max {
            return Err(read_reply_error(bytes_max));
        }
        self.has_dropped_parts |= !env.has_room && is_long_or_postponed(bytes);
        if self.has_dropped_parts {
            self.parts.clear();
        } else {
            self.parts.insert(shard, parts.to_vec());
        }
        Ok(())
    }

    /// Merges the round's parts at once, or else leaves them to a job.
    fn merge(&mut self, env: &mut Env<'_>) -> Step {
        let replies: Vec<_> = std::mem::take(&mut self.parts).into_values().collect();
        let job = MergeJob {
            conn: env.conn,
            gatherers: self.asked_members().map(|member| member.gatherer.clone()).collect(),
            part_bytes: replies.iter().map(Vec::len).sum(),
            replies,
            is_resp3: self.is_resp3,
            elapsed_micros: env.facts.last_now.time.since(self.began_at),
            reply_bytes_max: env.facts.reply_max(),
            merged: Vec::new(),
        };
        match job.try_within(inline_search_work(env.facts)) {
            Some(merged) => self.on_merged(env, merged),
            None => Step::Merges(Box::new(job)),
        }
    }
}
