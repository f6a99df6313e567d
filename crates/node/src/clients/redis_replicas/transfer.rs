//! The transfer to one Redis replica: the copies of the shards in turn, then all their effects.
//!
//! The node reads only as fast as the replica's socket takes bytes. The rest waits in the shards.

use flotilla_kv::entry::WHOLE_SHARD;
use flotilla_kv::feed::{Cursor, FeedRequests, Page, Tag, take_item};
use flotilla_kv::functions::library_codes;
use flotilla_kv::rare::{Branch, Limit};
use flotilla_kv::{Args, ArgsBuf, DocumentKind, Documents, Loss, Server};
use flotilla_raft::Time;
use flotilla_rdb::Writer;
use flotilla_resp::encode_command;
use flotilla_shard::ShardId;

use super::RedisReplicaStatus;
use super::greeting::{Extent, Greeting};
use super::losses::Losses;
use super::merge::Merge;
use crate::clients::connection::Client;
use crate::context::Context;
use crate::event::ConnId;
use crate::requests::shard_reply::{ReplyKind, ShardReply, bulk_in, is_error, split_code};
use crate::requests::{CoordinatorRequest, ReplyTo, Request, RequestKind, RequestList, Requests};

/// The pause after a short page, microseconds. Each empty page doubles the pause.
const PAUSE_MIN: u64 = 2_000;
const PAUSE_MAX: u64 = 64_000;
/// A feed is acknowledged this often, and after this many bytes.
const ACK_EVERY: u64 = 1_000_000;
const ACK_BYTES: u64 = 4 << 20;
const PING_EVERY: u64 = 10_000_000;
/// The time limit for a silent replica, and for a shard that others wait for: `repl-timeout`.
const PATIENCE: u64 = 60_000_000;
/// The node reads no page while this many bytes wait for the socket.
const UNSENT_BYTES_MAX: usize = 1 << 20;
const IN_MEMORY: &str = "a vector takes all bytes";

/// The parts of the node that a transfer uses.
pub(super) struct TransferIo<'a> {
    pub(super) cx: &'a mut Context,
    pub(super) requests: &'a mut Requests,
    pub(super) client: &'a mut Client,
}

/// The state of one replica.
#[derive(Debug)]
pub(super) struct Transfer {
    feed: FeedRequests,
    greeting: Greeting,
    phase: Phase,
    readers: Vec<FeedReader>,
    /// The epoch of the slot map by which the readers were chosen.
    map_epoch: u64,
    merge: Merge,
    losses: Losses,
    /// The version of the functions that the replica has.
    functions: u64,
    /// The bytes of the stream that were sent, and that the replica has acknowledged.
    offset: u64,
    acknowledged: u64,
    /// When the copy or the merge last advanced.
    advanced_at: Time,
    ping_at: Time,
}

#[derive(Debug)]
enum Phase {
    Opening,
    Opened,
    Copying(Box<Writer<Vec<u8>>>),
    /// The replica loads the file.
    Loading,
    Streaming,
    Failed(String),
}

/// The progress in one shard's feed.
#[derive(Debug)]
struct FeedReader {
    shard: ShardId,
    copy: Cursor,
    effects: Cursor,
    /// The bytes of the items that are not handled yet.
    unread: Vec<u8>,
    /// When the last read was sent, and the pause from then on; `None` until its reply.
    read_at: Time,
    pause: Option<u64>,
    next_pause: u64,
    ack_at: Time,
    unacknowledged: u64,
}

impl Transfer {
    pub(super) fn new(cx: &Context, feed: FeedRequests, greeting: Greeting) -> Self {
        let now = cx.last_now.time;
        let reader = |shard: &ShardId| FeedReader {
            shard: *shard,
            copy: if greeting.extent == Extent::Functions {
                Cursor::END
            } else {
                Cursor::default()
            },
            effects: Cursor::default(),
            unread: Vec::new(),
            read_at: now,
            pause: Some(0),
            next_pause: PAUSE_MIN,
            ack_at: now + ACK_EVERY,
            unacknowledged: 0,
        };
        Self {
            feed,
            greeting,
            phase: Phase::Opening,
            readers: cx.data_shards.iter().map(reader).collect(),
            map_epoch: cx.map_epoch(),
            merge: Merge::default(),
            losses: Losses::default(),
            functions: 0,
            offset: 0,
            acknowledged: 0,
            advanced_at: now,
            ping_at: now + PING_EVERY,
        }
    }

    /// Takes the shards' reply to the opening, and returns the answer for the replica.
    pub(super) fn on_opened(&mut self, client: &mut Client, reply: &[u8]) -> Option<Vec<u8>> {
        if !matches!(self.phase, Phase::Opening) {
            return None;
        }
        if is_error(reply) {
            client.close();
            // After this code, Redis tries again.
            return Some([b"-NOMASTERLINK ", &reply[1..]].concat());
        }
        self.phase = Phase::Opened;
        let answer = || format!("+FULLRESYNC {} 0\r\n", self.feed.id).into_bytes();
        Some(self.greeting.counts_offsets.then(answer).unwrap_or_default())
    }

    pub(super) fn on_ack(&mut self, offset: u64) {
        self.acknowledged = offset;
        if matches!(self.phase, Phase::Loading) {
            self.phase = Phase::Streaming;
        }
    }

    pub(super) fn on_page(&mut self, reply: ShardReply<'_>) {
        let Some(reader) = self.readers.iter_mut().find(|it| it.shard == reply.shard) else {
            return;
        };
        reader.pause = Some(PAUSE_MAX);
        if let Some(page) = bulk_in(reply.bytes).and_then(Page::parse) {
            reader.add(page, self.feed.page_bytes);
        } else if !matches!(reply.kind, ReplyKind::Refused | ReplyKind::Uncertain) {
            let text = String::from_utf8_lossy(split_code(reply.bytes).1.trim_ascii());
            self.phase = Phase::Failed(format!("shard {}: {text}", reply.shard));
        }
    }

    /// Does all that is due, and returns the time to go on. Without current `documents`, the
    /// replica may have lost its rights, and gets nothing.
    pub(super) fn advance(
        &mut self,
        io: &mut TransferIo<'_>,
        documents: Option<&Documents>,
    ) -> Result<Time, String> {
        let now = io.cx.last_now.time;
        if matches!(self.phase, Phase::Opening) || io.client.is_closing() {
            return Ok(Time::NEVER);
        }
        let is_new = |shard| {
            u64::from(io.cx.generation_of(shard)) > self.map_epoch
                && self.readers.iter().all(|it| it.shard != shard)
        };
        if io.cx.all_shards().any(is_new) {
            return Err("keys have moved to a new shard".to_owned());
        }
        self.acknowledge(io);
        let mut due_at = now + PAUSE_MAX;
        if let Some(documents) = documents {
            self.take_items(io);
            self.send(io.client, documents, now);
            due_at = due_at.min(self.read_on(io));
        }
        self.check(io).map(|()| due_at)
    }

    /// Ends the feeds.
    pub(super) fn close(self, cx: &Context, requests: &mut Requests) {
        for reader in &self.readers {
            reader.write(cx, requests, self.feed.close());
        }
    }

    /// The writes that open the feeds.
    pub(super) fn open_requests(&self) -> RequestList {
        self.readers
            .iter()
            .map(|it| Request::whole(it.shard, WHOLE_SHARD, self.feed.open()))
            .collect()
    }

    pub(super) fn status(&self, client: &Client, now: Time) -> RedisReplicaStatus {
        let ip = client.remote().rsplit_once(':').map_or("", |(ip, _)| ip);
        RedisReplicaStatus {
            ip: ip.trim_matches(['[', ']']).to_owned(),
            port: self.greeting.port,
            is_online: matches!(self.phase, Phase::Streaming),
            offset: self.offset,
            behind: self.offset.saturating_sub(self.acknowledged),
            silent_seconds: now.since(client.last_input_at()) / 1_000_000,
            losses: self.losses.count,
        }
    }

    fn check(&self, io: &TransferIo<'_>) -> Result<(), String> {
        let is_overdue = |since: Time| io.cx.last_now.time.since(since) > PATIENCE;
        let (is_silent, is_stuck) =
            (is_overdue(io.client.last_input_at()), is_overdue(self.advanced_at));
        Err(match &self.phase {
            Phase::Failed(why) => why,
            _ if io.cx.is_draining => "this node leaves the cluster",
            _ if self.merge.bytes() as u64 > self.feed.bytes_max => {
                "the writes that wait for another shard exceed client-output-buffer-limit"
            }
            Phase::Streaming if is_silent && self.greeting.counts_offsets => {
                "the replica has been silent for a minute"
            }
            Phase::Loading if !is_silent => return Ok(()),
            _ if is_stuck => "the transfer has not advanced for a minute",
            _ => return Ok(()),
        }
        .to_owned())
    }

    fn acknowledge(&mut self, io: &mut TransferIo<'_>) {
        let (now, bytes_max) = (
            io.cx.last_now.time,
            Limit::FeedAckBytes.of(ACK_BYTES, 1).min(self.feed.bytes_max / 4),
        );
        let is_due = |it: &&mut FeedReader| it.ack_at <= now || it.unacknowledged > bytes_max;
        for reader in self.readers.iter_mut().filter(is_due) {
            (reader.ack_at, reader.unacknowledged) = (now + ACK_EVERY, 0);
            let wants_effects = self.greeting.extent == Extent::Stream;
            let effects = if wants_effects { reader.effects } else { Cursor::END };
            reader.write(io.cx, io.requests, self.feed.ack(reader.copy, effects));
        }
    }

    /// Handles the whole items that have arrived.
    fn take_items(&mut self, io: &mut TransferIo<'_>) {
        for at in 0..self.readers.len() {
            let mut unread = std::mem::take(&mut self.readers[at].unread);
            let mut rest = &unread[..];
            while let Some((tag, words)) = take_item(&mut rest) {
                self.take_item(io, self.readers[at].shard, tag, words);
            }
            unread.drain(..unread.len() - rest.len());
            if !unread.is_empty() {
                self.readers[at].unread = unread;
            }
        }
    }

    fn take_item(&mut self, io: &mut TransferIo<'_>, shard: ShardId, tag: Tag, words: Args<'_>) {
        let word = |at| words.get(at).unwrap_or_default();
        let (key, loss) = match (tag, &mut self.phase) {
            (Tag::File, Phase::Copying(file)) => {
                self.advanced_at = io.cx.last_now.time;
                let bytes = file.encoded(word(0)).expect(IN_MEMORY);
                return io.client.push_lines(bytes.drain(..).as_slice());
            }
            (Tag::Loss, _) => (word(0), word(1)),
            (Tag::FieldExpiry, _) if self.feed.server == Server::Redis7 => {
                (word(1), Loss::FieldExpiry.description().as_bytes())
            }
            _ => return self.merge.push(shard, tag, words),
        };
        self.losses.warn(io.cx, io.client.remote(), (words.database(), key), loss);
    }

    /// Begins or ends the file, or continues the stream.
    fn send(&mut self, client: &mut Client, documents: &Documents, now: Time) {
        let is_copied = self.readers.iter().all(|reader| reader.copy == Cursor::END);
        self.phase = match std::mem::replace(&mut self.phase, Phase::Opening) {
            Phase::Opened => {
                let mut file = Writer::new(Vec::new(), self.feed.server.version());
                library_codes(documents).for_each(|code| file.functions(code));
                self.functions = documents.version(DocumentKind::Functions);
                client.push_lines(format!("$EOF:{}\r\n", self.feed.id).as_bytes());
                Phase::Copying(Box::new(file))
            }
            Phase::Copying(file) if is_copied => {
                client.push_lines(&file.finish().expect(IN_MEMORY));
                client.push_lines(self.feed.id.as_bytes());
                if self.greeting.extent < Extent::Stream {
                    client.close();
                }
                Phase::Loading
            }
            Phase::Streaming => {
                let bytes = self.stream(documents, now);
                self.offset += bytes.len() as u64;
                client.push_lines(&bytes);
                Phase::Streaming
            }
            other => other,
        };
    }

    /// The next bytes of the stream.
    fn stream(&mut self, documents: &Documents, now: Time) -> Vec<u8> {
        let (mut out, functions) = (Vec::new(), documents.version(DocumentKind::Functions));
        if std::mem::replace(&mut self.functions, functions) != functions {
            encode_command(&[b"MULTI"], &mut out);
            encode_command(&[b"FUNCTION", b"FLUSH"], &mut out);
            for code in library_codes(documents) {
                encode_command(&[b"FUNCTION", b"LOAD", code], &mut out);
            }
            encode_command(&[b"EXEC"], &mut out);
        }
        if self.merge.drain(&mut out) {
            self.advanced_at = now;
        }
        if self.ping_at <= now {
            self.ping_at = now + PING_EVERY;
            encode_command(&[b"PING"], &mut out);
        }
        out
    }

    /// Sends the reads that are due, and returns the time of the next one.
    fn read_on(&mut self, io: &mut TransferIo<'_>) -> Time {
        let (now, mut due_at) = (io.cx.last_now.time, Time::NEVER);
        if Branch::FeedCongested.or(io.client.unsent() >= UNSENT_BYTES_MAX) {
            return now + PAUSE_MIN;
        }
        let copying = self.readers.iter().position(|reader| reader.copy != Cursor::END);
        let readers = match (&self.phase, copying) {
            (Phase::Copying(_), Some(at)) => &mut self.readers[at..=at],
            (Phase::Streaming, _) => &mut self.readers[..],
            _ => &mut [],
        };
        for reader in readers {
            match reader.pause.map_or(Time::NEVER, |pause| reader.read_at + pause) {
                at if at <= now => reader.read(io, &self.feed),
                at => due_at = due_at.min(at),
            }
        }
        due_at
    }
}

impl FeedReader {
    fn read(&mut self, io: &mut TransferIo<'_>, feed: &FeedRequests) {
        (self.read_at, self.pause) = (io.cx.last_now.time, None);
        let is_copied = self.copy == Cursor::END;
        let args = if is_copied { feed.effects(self.effects) } else { feed.copy(self.copy) };
        let read = (WHOLE_SHARD, args, ReplyTo::Feed { replica: ConnId(io.client.id()) });
        io.requests.submit_joined(self.shard, RequestKind::Read, [read], io.cx.request_deadline());
    }

    fn add(&mut self, page: Page<'_>, page_bytes: u64) {
        let (is_copied, bytes) = (self.copy == Cursor::END, page.bytes.len() as u64);
        *(if is_copied { &mut self.effects } else { &mut self.copy }) = page.next;
        self.unread.extend_from_slice(page.bytes);
        self.unacknowledged += bytes;
        self.next_pause = if bytes > 0 { PAUSE_MIN } else { PAUSE_MAX.min(2 * self.next_pause) };
        self.pause = Some(if is_copied && bytes < page_bytes { self.next_pause } else { 0 });
    }

    /// Sends a write whose failure does no harm: the next one makes up for it, or the lease ends.
    fn write(&self, cx: &Context, requests: &mut Requests, args: ArgsBuf) {
        let reply_to = ReplyTo::Coordinator { number: 0, request: CoordinatorRequest::Ignored };
        let write = (WHOLE_SHARD, args, reply_to);
        requests.submit_joined(self.shard, RequestKind::Write, [write], cx.request_deadline());
    }
}
