//! The connection of one reader of changes, from `PSYNC` to its end (P30, P38).
//!
//! | reader | phases |
//! |---|---|
//! | a new Redis replica | `Opening`, `Opened`, `Finding`, `Copying`, `Loading`, `Streaming` |
//! | a new native reader, such as an archiver | `Opening`, `Opened`, `Finding`, `Streaming` |
//! | a reader that resumes | `Opened`, `Finding`, `Streaming` |
//!
//! A reader that wants only the file has no stored position,
//! and goes from `Opening` to `Copying`. Only a file with an end marker is followed by `Loading`.
//!
//! A new reader begins with one transaction over all shards. That transaction registers the reader
//! in the meta shard, writes the reader's start point (`mark`) into each backlog, and freezes the
//! keys for the RDB file.
//!
//! [`RdbCopy`] makes the file from the feeds, and [`Stream`] merges the backlogs, in one step for
//! each tick. A lost reader needs a new copy. `mod.rs` calls [`Transfer::advance`] on the event
//! loop.
//!
//! # Invariants
//! - The file has exactly the writes before the start point, and the stream those after it.
//! - A reader whose next effects are gone is disconnected, and skips nothing.
//! - The node reads only as fast as the reader's socket takes bytes. The rest waits in the shards,
//!   and no writer waits for a reader, except for a save or an archiver.

use flotilla_kv::Metadata;
use flotilla_kv::changes::{self, ArchiveState, Reader};
use flotilla_kv::entry::WHOLE_SHARD;
use flotilla_kv::feed::{FeedRequests, Page, Tag, push_item};
use flotilla_kv::rare::Branch;
use flotilla_node_base::facts::Facts;
use flotilla_node_requests::shard_reply::{
    ReplyKind, ShardReply, bulk_in, error_text, is_error, split_code,
};
use flotilla_node_requests::{FeedRequest, Request, RequestKind, RequestList, Requests};
use flotilla_raft::Time;
use flotilla_shard::META;
use flotilla_shard::sharding::from_json;

use super::copy::{Progress, RdbCopy};
use super::format::Format;
use super::handshake::{Ack, Extent, Handshake, Resume};
use super::losses::Losses;
use super::output::{Output, Step};
use super::pager::{PAUSE_MAX_MICROS, PAUSE_MIN_MICROS};
use super::stream::{Stream, progress_of};
use super::{RedisReplicaStatus, TransferEnv};
use crate::connection::Client;

/// The time limit for a silent reader, and for a shard that others wait for: `repl-timeout`.
const REPL_TIMEOUT_MICROS: u64 = 60_000_000;
/// Flotilla's readers hear from the node this often, so that they soon leave one that hangs.
const HEARTBEAT_EVERY_MICROS: u64 = 500_000;
/// The node reads no page while this many bytes wait for the socket.
const UNSENT_BYTES_MAX: usize = 1 << 20;
const ABOVE_LIMIT: &str =
    "the writes of one step exceed the node's memory budget, or client-output-buffer-limit";
const SAVE_LOST: &str = "the keys as of the save's start are gone: their old values have exceeded \
                         the free memory, a large database was flushed, or a node has restarted";
const REPLACED: &str = "the reader was dropped, and the stream of changes has begun anew";
const OTHER_SLOTS: &str = "this node's slots have changed, so a copier must read the map again";
const TOO_MANY: &str = "ERR the cluster has too many readers of changes: drop one of them";

/// The state of one reader.
#[derive(Debug)]
pub struct Transfer {
    /// The reader's replication id, format and limits, from which the requests to the shards are
    /// made.
    feed: FeedRequests,
    handshake: Handshake,
    /// The reader's name in the meta shard.
    name: String,
    /// The point after which the reader asks to continue; `None` for a new reader.
    resume: Option<Resume>,
    phase: Phase,
    /// The RDB file, if the reader gets one. With effects, `None` again once the file is sent.
    copy: Option<RdbCopy>,
    effects: Effects,
    losses: Losses,
    /// The offset or tick of the reader's last `REPLCONF ACK`.
    acknowledged: u64,
    /// When the copy or the stream last advanced.
    advanced_at: Time,
    /// The time at which a reader that has got nothing gets a sign of life.
    heartbeat_at: Time,
}

#[derive(Debug)]
enum Phase {
    /// The transaction that opens the shards is under way.
    Opening,
    /// The reader's position must be read from the meta shard.
    Opened,
    /// The node waits for the meta shard to send the reader's position.
    Finding,
    /// The node sends the RDB file.
    Copying,
    /// The replica loads a file with an end marker, and will then send its first `REPLCONF ACK`.
    Loading,
    /// The node sends the effects.
    Streaming,
    /// The reader can't continue, here or elsewhere.
    Lost(String),
}

/// The source of the writes after the copy.
#[derive(Debug)]
enum Effects {
    /// The reader wants only the file, as `redis-cli --rdb` does.
    Unwanted,
    /// `None` until the position is read.
    Backlogs(Option<Box<Stream>>),
}

impl Transfer {
    /// A transfer that begins with a copy if it has a `format`.
    pub(super) fn new(
        facts: &Facts,
        feed: FeedRequests,
        handshake: Handshake,
        resume: Option<Resume>,
        format: Option<Format>,
    ) -> Self {
        let effects = match handshake.extent {
            Extent::Stream => Effects::Backlogs(None),
            _ => Effects::Unwanted,
        };
        // A reader without a name is stored under its replication id.
        let unnamed = resume.as_ref().map_or(&feed.id, |resume| &resume.id);
        Self {
            name: handshake.name.as_ref().unwrap_or(unnamed).clone(),
            phase: if resume.is_some() { Phase::Opened } else { Phase::Opening },
            copy: format.map(|format| RdbCopy::new(facts, &feed, &handshake, format)),
            feed,
            handshake,
            resume,
            effects,
            losses: Losses::default(),
            acknowledged: 0,
            advanced_at: facts.last_now.time,
            heartbeat_at: facts.last_now.time,
        }
    }

    /// The writes that open the shards; none for a reader that continues.
    pub(super) fn open_requests(&self, facts: &Facts) -> RequestList {
        let mut requests = RequestList::new();
        if self.resume.is_some() {
            return requests;
        }
        let mark = &self.feed.id;
        let open = match self.effects {
            Effects::Backlogs(_) => {
                let epoch = facts.map_epoch();
                let server = self.handshake.server_number();
                let mut reader = Reader { mark: mark.clone(), epoch, server, ..Reader::default() };
                if self.handshake.is_native {
                    let empty = |place| ArchiveState { place, ..ArchiveState::default() };
                    reader.archive = self.handshake.place.map(empty);
                    reader.began = self.handshake.highest_id;
                }
                let register = changes::register(&self.name, &reader);
                requests.push(Request::whole(META, WHOLE_SHARD, register));
                // With 0, a shard freezes no keys.
                let copy_bytes_max = if self.copy.is_some() { self.feed.bytes_max } else { 0 };
                changes::open(mark, copy_bytes_max)
            }
            Effects::Unwanted => self.feed.open(),
        };
        let shards = facts.data_shards.iter();
        requests.extend(shards.map(|shard| Request::whole(*shard, WHOLE_SHARD, open.clone())));
        requests
    }

    /// Whether the shards' reply to the opening is still to come.
    pub fn is_opening(&self) -> bool {
        matches!(self.phase, Phase::Opening)
    }

    /// Takes the shards' reply to the opening, and returns the reply for the reader, which may be
    /// empty. `None` if the transfer is not opening.
    pub(super) fn on_opened(&mut self, client: &mut Client, reply: &[u8]) -> Option<Vec<u8>> {
        if !self.is_opening() {
            return None;
        }
        if is_error(reply) {
            self.phase = Phase::Lost(String::from_utf8_lossy(error_text(reply)).into_owned());
            client.close();
            // After this code, Redis tries again.
            return Some([b"-NOMASTERLINK ", error_text(reply)].concat());
        }
        // The meta shard may have refused one more reader, so the reply waits for the position.
        if matches!(self.effects, Effects::Backlogs(_)) {
            self.phase = Phase::Opened;
            return Some(Vec::new());
        }
        self.phase = Phase::Copying;
        Some(self.announce_copy().into_bytes())
    }

    /// The reader's name and the cause, if the reader reports a lasting failure.
    pub(super) fn failure(&self) -> Option<(&str, &str)> {
        let Effects::Backlogs(Some(stream)) = &self.effects else { return None };
        Some((self.handshake.name.as_deref()?, stream.failure.as_deref()?))
    }

    /// Handles `REPLCONF ACK`. The first one also tells that the replica has loaded the file.
    pub(super) fn on_ack(&mut self, ack: Ack) {
        self.acknowledged = ack.progress;
        if matches!(self.phase, Phase::Loading) {
            self.phase = Phase::Streaming;
        }
        if let Effects::Backlogs(Some(stream)) = &mut self.effects {
            stream.on_ack(ack);
        }
    }

    /// Handles a shard's reply to a request of this transfer.
    pub(super) fn on_reply(&mut self, client: &mut Client, to: FeedRequest, reply: ShardReply<'_>) {
        if matches!(self.phase, Phase::Lost(_)) {
            return;
        }
        let is_transient = matches!(reply.kind, ReplyKind::Refused | ReplyKind::Uncertain);
        // The shard lacks the effects, the copy or the reader. A retry would get the same error.
        if reply.is_error() && !is_transient {
            let text = String::from_utf8_lossy(split_code(reply.bytes).1.trim_ascii());
            let text = if client.is_dump_writer() { SAVE_LOST } else { &text };
            self.phase = Phase::Lost(format!("shard {}: {text}", reply.shard));
            return;
        }
        let bulk = bulk_in(reply.bytes);
        match to {
            FeedRequest::Reader => match bulk.and_then(from_json) {
                Some(reader) => self.on_found(client, reader),
                // The read is repeated.
                None => self.phase = Phase::Opened,
            },
            FeedRequest::Page => self.on_page(reply, bulk.and_then(Page::parse)),
            FeedRequest::Position => {}
        }
    }

    /// Does all that is due, and returns the time to go on, or the reason to close the connection.
    /// Without current `metadata`, the reader may have lost its permissions, and gets nothing.
    pub(super) fn advance(
        &mut self,
        env: &mut TransferEnv<'_>,
        metadata: Option<&Metadata>,
    ) -> Result<Time, String> {
        if self.is_opening() || env.client.is_closing() {
            return Ok(Time::NEVER);
        }
        // Another primary now sends some of these keys, or no primary sends the new ones.
        if self
            .handshake
            .slots
            .as_ref()
            .is_some_and(|slots| slots.0 != env.io.led_slots.listed.slots)
        {
            return Err(OTHER_SLOTS.to_owned());
        }
        self.acknowledge(env);
        let mut due_at = env.now() + PAUSE_MAX_MICROS;
        // The file's functions come from this node's replica of the meta shard. If that replica has
        // not applied the start point, a change of them could be in neither the file nor the
        // stream.
        let awaits_start_point = matches!(self.effects, Effects::Backlogs(_))
            && matches!(self.phase, Phase::Copying)
            && !env.shards.readers().is_some_and(|readers| readers.all.contains_key(&self.name));
        if !awaits_start_point && let Some(metadata) = metadata {
            self.send(env, metadata);
            due_at = due_at.min(self.request_pages(env));
        }
        self.check(env)?;
        Ok(due_at)
    }

    /// Ends the feeds, and gives up a reader that can't continue.
    pub(super) fn close(self, facts: &Facts, requests: &mut Requests) {
        let is_file_incomplete = self.copy.is_some();
        if let Some(copy) = self.copy {
            copy.close(facts, requests, &self.feed);
        }
        let is_nameless = self.handshake.is_native && self.handshake.name.is_none();
        match self.effects {
            // These readers can never resume, so the shards need not keep effects for them.
            Effects::Backlogs(_)
                if is_file_incomplete || is_nameless || !self.handshake.uses_psync =>
            {
                requests.tell(facts, META, changes::remove(&self.name));
            }
            Effects::Backlogs(Some(stream)) if matches!(self.phase, Phase::Lost(_)) => {
                requests.tell(facts, META, stream.loss());
            }
            _ => {}
        }
    }

    /// The replica's state for `INFO` and `ROLE`; `None` for a native reader.
    pub(super) fn status(&self, client: &Client, now: Time) -> Option<RedisReplicaStatus> {
        let ip = client.remote().rsplit_once(':').map_or("", |(ip, _)| ip);
        let offset = match &self.effects {
            Effects::Backlogs(Some(stream)) => stream.offset(),
            _ => 0,
        };
        (!self.handshake.is_native).then(|| RedisReplicaStatus {
            ip: ip.trim_matches(['[', ']']).to_owned(),
            port: self.handshake.port,
            is_online: matches!(self.phase, Phase::Streaming),
            offset,
            lag_bytes: offset.saturating_sub(self.acknowledged),
            silent_seconds: now.since(client.last_input_at()) / 1_000_000,
            losses: self.losses.count,
        })
    }

    /// The line that precedes the RDB file.
    fn announce_copy(&self) -> String {
        // `SYNC` gets the file without this line.
        if !self.handshake.uses_psync {
            return String::new();
        }
        format!("+FULLRESYNC {} 0\r\n", self.feed.id)
    }

    /// Begins the stream at the position in the meta shard's record of the reader, and answers the
    /// reader's `PSYNC`. Closes a reader that can't begin or resume.
    fn on_found(&mut self, client: &mut Client, reader: Option<Reader>) {
        let found = if let Some(resume) = &self.resume {
            resume.after(&self.handshake, reader.as_ref())
        } else {
            // The meta shard registers no reader beyond its limit.
            let own = reader.as_ref().filter(|reader| reader.mark == self.feed.id);
            own.map(|reader| progress_of(self.handshake.redis(), &reader.position)).ok_or(TOO_MANY)
        };
        let (after, reader) = match (found, reader) {
            (Ok(after), Some(reader)) => (after, reader),
            (refused, _) => {
                // A Redis tries again, and then gets a copy.
                let code = if self.handshake.is_native { "" } else { "NOMASTERLINK " };
                let text = refused.err().unwrap_or_default();
                client.push_lines(format!("-{code}{text}\r\n").as_bytes());
                return client.close();
            }
        };
        let answer = match (self.handshake.is_native, &self.copy) {
            (true, _) => format!("+CONTINUE {} {after}\r\n", reader.began),
            (false, None) => format!("+CONTINUE {}\r\n", self.name),
            (false, Some(_)) => self.announce_copy(),
        };
        client.push_lines(answer.as_bytes());
        let commands = self.handshake.continuing(&reader).redis();
        let mut stream = Stream::new(&self.name, reader, commands, after);
        stream.filter = self.handshake.filter();
        client.push_lines(&stream.take_proof());
        self.effects = Effects::Backlogs(Some(Box::new(stream)));
        self.phase = if self.copy.is_some() { Phase::Copying } else { Phase::Streaming };
    }

    /// Passes a shard's page to the copy or to the stream; `None` if the read must be repeated.
    fn on_page(&mut self, reply: ShardReply<'_>, page: Option<Page<'_>>) {
        let shard = reply.shard;
        let page_bytes = self.feed.page_bytes;
        if let Some(copy) = &mut self.copy {
            copy.unacknowledged += page.map_or(0, |page| page.bytes.len() as u64);
            if matches!(self.phase, Phase::Copying) {
                if let Err(problem) = copy.on_page(shard, page) {
                    self.phase = Phase::Lost(format!("the copy of shard {shard}: {problem}"));
                }
                return;
            }
        }
        if let Effects::Backlogs(Some(stream)) = &mut self.effects {
            stream.on_page(shard, page, page_bytes);
        }
    }

    /// Fails with the reason if the connection must end.
    fn check(&mut self, env: &TransferEnv<'_>) -> Result<(), String> {
        let waiting = match &self.effects {
            Effects::Backlogs(Some(stream)) => stream.bytes(),
            _ => 0,
        };
        // A step is sent whole, so one that has no room now would never be sent.
        if waiting as u64 > self.feed.bytes_max.min(env.facts.budget.feeds_share()) {
            self.phase = Phase::Lost(ABOVE_LIMIT.to_owned());
        }
        if let Phase::Lost(why) = &self.phase {
            return Err(why.clone());
        }

        // After the remaining errors, a reader with a position can resume at any node.
        if env.facts.run_state.is_draining {
            return Err("this node leaves the cluster".to_owned());
        }
        let is_silent = env.now().since(env.client.last_input_at()) > REPL_TIMEOUT_MICROS;
        // A reader that has sent `SYNC` never acknowledges, so its silence means nothing.
        if matches!(self.phase, Phase::Streaming) && is_silent && self.handshake.uses_psync {
            return Err("the reader has been silent for a minute".to_owned());
        }
        // A large file takes long to load, and Redis sends empty lines meanwhile.
        if matches!(self.phase, Phase::Loading) && !is_silent {
            return Ok(());
        }
        if env.now().since(self.advanced_at) > REPL_TIMEOUT_MICROS {
            return Err("the transfer has not advanced for a minute".to_owned());
        }
        Ok(())
    }

    /// Tells the shards what they may free, if that is due.
    fn acknowledge(&mut self, env: &mut TransferEnv<'_>) {
        if let Some(copy) = &mut self.copy {
            copy.acknowledge(env, &self.feed);
        }
        if let Effects::Backlogs(Some(stream)) = &mut self.effects {
            if !self.handshake.uses_psync {
                // After `SYNC`, a reader neither acknowledges nor resumes.
                stream.on_ack(Ack { progress: u64::MAX, ..Ack::default() });
            }
            stream.store(env);
        }
    }

    /// Continues the file or the stream.
    fn send(&mut self, env: &mut TransferEnv<'_>, metadata: &Metadata) {
        if matches!(self.phase, Phase::Copying) {
            return self.send_copy(env, metadata);
        }
        while matches!(self.phase, Phase::Streaming) && env.client.unsent() < UNSENT_BYTES_MAX {
            let Effects::Backlogs(Some(stream)) = &mut self.effects else { break };
            assert!(self.copy.is_none(), "the stream follows the whole file");
            // The settings include the users with their password hashes. The reader may lose the
            // permission at any time.
            stream.shows_settings =
                self.handshake.is_native && env.client.may_run(&[b"acl", b"list"]);
            let Ok(step) = stream.step() else {
                self.phase = Phase::Lost(REPLACED.to_owned());
                return;
            };
            let Some(Step { out, has_advanced }) = step else { break };
            // Every node would compute the same step, so only a new copy gets the reader past it.
            if out.bytes.len() as u64 > self.feed.bytes_max {
                self.phase = Phase::Lost(ABOVE_LIMIT.to_owned());
                return;
            }
            if let Some(change) = &out.untold_change {
                self.phase = Phase::Lost(format!(
                    "a command {change}, so the replica needs a new copy; one plain port sends \
                     all keys, and such commands too"
                ));
                return;
            }
            if let Some(lost) = out.losses.iter().find(|it| it.loss.changes_data()) {
                let version = env.needed_versions.note(&self.handshake, lost.loss);
                self.phase = Phase::Lost(format!(
                    "{lost}, so the replica needs a new copy of RDB version {version}, which an \
                     older server refuses"
                ));
                return;
            }
            self.push(env, out, has_advanced);
        }
        // A Redis replica would count a heartbeat in its offset, and gets `PING` with the ticks.
        let is_listening = self.handshake.is_native && matches!(self.phase, Phase::Streaming);
        if is_listening && self.heartbeat_at <= env.now() && env.client.unsent() == 0 {
            let mut out = Output::default();
            push_item(Tag::Mark, 0, &[b""], &mut out.bytes);
            self.push(env, out, false);
        }
    }

    fn send_copy(&mut self, env: &mut TransferEnv<'_>, metadata: &Metadata) {
        let Some(copy) = &mut self.copy else { return };
        let (mut out, progress) = match copy.step(env, &self.feed, metadata) {
            Ok(step) => step,
            Err(why) => {
                self.phase = Phase::Lost(why);
                return;
            }
        };
        // Redis sends empty lines while it prepares a file.
        if copy.is_counting() && self.heartbeat_at <= env.now() {
            out.bytes.push(b'\n');
        }
        self.push(env, out, progress != Progress::Waiting);
        if progress == Progress::Complete {
            // Only a marker could be mixed up with the stream that follows.
            self.phase =
                if self.handshake.supports_eof { Phase::Loading } else { Phase::Streaming };
            match self.effects {
                Effects::Unwanted => env.client.close(),
                Effects::Backlogs(_) => {
                    if let Some(copy) = self.copy.take() {
                        copy.close(env.facts, env.requests, &self.feed);
                    }
                }
            }
        }
    }

    /// Sends bytes to the reader, and logs their losses. `has_advanced` restarts the time limit.
    fn push(&mut self, env: &mut TransferEnv<'_>, out: Output, has_advanced: bool) {
        for loss in &out.losses {
            self.losses.warn(env.io, env.client.remote(), loss);
        }
        env.client.push_lines(&out.bytes);
        if !out.bytes.is_empty() {
            self.heartbeat_at = env.now() + HEARTBEAT_EVERY_MICROS;
        }
        if has_advanced {
            self.advanced_at = env.now();
        }
    }

    /// Sends the reads that are due, and returns the time of the next one.
    fn request_pages(&mut self, env: &mut TransferEnv<'_>) -> Time {
        // Back pressure: a slow reader must not fill this node's memory. The simulator may also
        // force this pause.
        if Branch::FeedCongested.or(env.client.unsent() >= UNSENT_BYTES_MAX) {
            return env.now() + PAUSE_MIN_MICROS;
        }
        match (&self.phase, &mut self.copy, &mut self.effects) {
            (Phase::Opened, ..) => {
                env.ask(META, RequestKind::Read, changes::reader(&self.name), FeedRequest::Reader);
                self.phase = Phase::Finding;
                Time::NEVER
            }
            (Phase::Copying, Some(copy), _) => copy.request_pages(env, &self.feed),
            (Phase::Streaming, _, Effects::Backlogs(Some(stream))) => {
                stream.request_pages(env, self.feed.page_bytes)
            }
            _ => Time::NEVER,
        }
    }
}
