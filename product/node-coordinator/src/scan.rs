//! `SCAN` over several shards.
//!
//! A shard scans up to the end of one of its slot ranges. If the range has fewer keys than `COUNT`,
//! the node continues with the next range. Once ranges have few keys, the node asks all shards at
//! once, for a share of the page that doubles each time. So a small database fits in one page, as
//! on a single Redis, and a large one costs about one request per page.
//!
//! A page takes no locks, and sees each shard at a different moment.
//!
//! The cursor names a slot and a position in it, so the node keeps nothing between two pages.
//! `node-requests/plan.rs` plans each round. Because of pins, a slot may have keys in several
//! shards.

use flotilla_kv::command::{Merge, PartReply};
use flotilla_kv::execute::cursor as parse_cursor;
use flotilla_kv::keyspace::ScanPosition;
use flotilla_kv::{Args, ArgsBuf};
use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;
use flotilla_node_requests::plan::{Plan, Planner, ScanScope};
use flotilla_node_requests::{CoordinatorRequest, RequestKind, RequestList, ShardReply};
use flotilla_node_shards::Shards;
use flotilla_resp::{Value, encode, parse_value};
use flotilla_shard::ShardId;

use super::{Coordinator, CoordinatorEnv, Effect, Outgoing};
use crate::WaitingClient;

/// The most rounds of requests for one page.
const ROUNDS_MAX: u32 = 64;
/// The default `COUNT`.
const DEFAULT_COUNT: usize = 10;
/// The node asks one shard at a time while this many rounds like the last one would fill the page.
const SINGLE_ROUNDS_MAX: usize = 4;
/// The share grows by this factor, so that a few rounds suffice even if one shard has all keys.
const SHARE_GROWTH: usize = 2;

/// A page that is being assembled.
#[derive(Debug)]
pub struct Scan {
    client: WaitingClient,
    scope: ScanScope,
    /// The command, with the cursor to continue from.
    args: ArgsBuf,
    /// The command's `COUNT`.
    wanted: usize,
    /// The keys of the page so far.
    found: Vec<Vec<u8>>,
    rounds: u32,
    /// The shards asked in this round, and their replies so far.
    asked: Vec<ShardId>,
    replies: Vec<Vec<u8>>,
    /// The rule that joins the replies, if the round asks several shards.
    merge: Option<Merge>,
    /// The *share*: the number of keys that each shard was asked for in a round of all shards; 0
    /// until there was such a round.
    share: usize,
}

impl Scan {
    /// Begins a page for a client's `SCAN`.
    pub fn new(
        client: WaitingClient,
        scope: ScanScope,
        args: ArgsBuf,
        merge: Option<Merge>,
    ) -> Self {
        Self {
            client,
            scope,
            wanted: count_of(args.as_args()).unwrap_or(DEFAULT_COUNT),
            args,
            found: Vec::new(),
            rounds: 0,
            asked: Vec::new(),
            replies: Vec::new(),
            merge,
            share: 0,
        }
    }

    /// Plans the round that continues at `cursor`. Returns `None` if the page ends here, and the
    /// client gets that cursor. The last round has added `added` keys.
    fn next_round(
        &mut self,
        facts: &Facts,
        io: &Io,
        shards: &Shards,
        cursor: &[u8],
        added: usize,
    ) -> Option<Plan> {
        let missing = self.wanted.saturating_sub(self.found.len());
        let map = facts.map.as_ref()?;
        let position = ScanPosition::of_cursor(parse_cursor(cursor)?, facts.level)?;
        // The scan has ended, or the page is full.
        if cursor == b"0" || missing == 0 {
            return None;
        }
        // As in Redis, `COUNT` bounds the examined keys, of which `MATCH` and `TYPE` may leave few.
        let has_examined_enough = if self.share == 0 {
            // The shard has stopped before the end of its range.
            map.owner(position.slot()) == self.asked.first().copied()
        } else {
            self.share >= self.wanted
        };
        if has_examined_enough || self.rounds >= ROUNDS_MAX {
            return None;
        }
        let mut words: Vec<&[u8]> = self.args.as_args().iter().collect();
        words[1] = cursor;
        self.args = ArgsBuf::from_slices(&words).with_context_of(self.args.as_args());
        let planner = Planner::of(facts, io, shards);
        let args = self.args.as_args();
        // A few more rounds of single shards will fill the page.
        let are_ranges_dense = self.share == 0 && added >= missing.div_ceil(SINGLE_ROUNDS_MAX);
        // On the cluster port, the pinned keys of a node's slots may be in any shard.
        let follows_slots = self.scope != ScanScope::All && map.has_pins();
        // Each of these keeps to one slot range at a time.
        if are_ranges_dense || follows_slots {
            return Some(planner.plan_scan(args, self.scope, map));
        }
        let share = self.share.max(missing.div_ceil(facts.data_shards.len()));
        self.share = share.saturating_mul(SHARE_GROWTH).min(self.wanted);
        Some(planner.plan_wide_scan(args, self.scope, self.share, missing))
    }

    /// Sends the client its page, or an error.
    fn answer(self, env: &mut CoordinatorEnv<'_>, reply: Vec<u8>) {
        env.effects.push(Effect::Reply { client: self.client, replies: vec![reply] });
    }

    /// Takes the replies of a complete round, as one reply.
    fn take_reply(&mut self) -> Vec<u8> {
        let mut replies = std::mem::take(&mut self.replies);
        let Some(merge) = self.merge else { return replies.pop().unwrap_or_default() };

        let mut reply = Vec::new();
        merge.replies(&PartReply::all(&replies), &mut reply);
        reply
    }
}

impl Coordinator {
    /// Sends the requests of a page's next round.
    pub fn begin_scan_round(
        &mut self,
        env: &mut CoordinatorEnv<'_>,
        mut scan: Scan,
        requests: RequestList,
    ) {
        scan.rounds += 1;
        scan.asked = requests.iter().map(|request| request.shard).collect();
        let number = env.requests.next_number();
        let deadline = env.facts.request_deadline();
        self.work.insert(number, scan);
        for request in requests {
            let shard = request.shard;
            let read = Outgoing::of(CoordinatorRequest::ScanPage, request);
            env.submit(RequestKind::Read, shard, number, [read], deadline);
        }
    }

    /// Takes a shard's reply. At the end of a round, adds its keys to the page, then continues or
    /// replies.
    pub(super) fn on_scan_reply(
        &mut self,
        env: &mut CoordinatorEnv<'_>,
        shards: &Shards,
        number: u64,
        reply: ShardReply<'_>,
    ) {
        let Some(mut scan) = self.work.remove::<Scan>(number) else { return };
        scan.replies.push(reply.bytes.to_vec());
        if scan.replies.len() < scan.asked.len() {
            self.work.insert(number, scan);
            return;
        }
        let reply = scan.take_reply();
        let Some((mut cursor, keys)) = page_of(&reply) else {
            // The client gets the error, and can continue from its own cursor.
            return scan.answer(env, reply.clone());
        };
        let before = scan.found.len();
        scan.found.extend(keys);
        match scan.next_round(env.facts, env.io, shards, &cursor, scan.found.len() - before) {
            Some(Plan::Requests(requests, merge)) if !requests.is_empty() => {
                scan.merge = merge;
                return self.begin_scan_round(env, scan, requests);
            }
            // The port serves no further slot.
            Some(_) => cursor = b"0".to_vec(),
            None => {}
        }
        let mut page = Vec::new();
        encode::array_header(&mut page, 2);
        encode::bulk(&mut page, &cursor);
        encode::array_header(&mut page, scan.found.len());
        for key in &scan.found {
            encode::bulk(&mut page, key);
        }
        scan.answer(env, page);
    }
}

/// The cursor and keys of a reply, or `None` for an error.
fn page_of(reply: &[u8]) -> Option<(Vec<u8>, impl Iterator<Item = Vec<u8>>)> {
    let bytes = |value| if let Value::Bulk(bytes) = value { Some(bytes) } else { None };
    let Ok(Some((Value::Array(page), _))) = parse_value(reply) else { return None };
    let [cursor, Value::Array(keys)] = <[Value; 2]>::try_from(page).ok()? else { return None };
    Some((bytes(cursor)?, keys.into_iter().filter_map(bytes)))
}

/// The command's `COUNT`, or the default; `None` if the options are malformed.
pub fn count_of(args: Args<'_>) -> Option<usize> {
    let mut words = args.iter().skip(2);
    let mut count = DEFAULT_COUNT;
    while let Some(option) = words.next() {
        let value = words.next()?;
        if option.eq_ignore_ascii_case(b"count") {
            count = str::from_utf8(value).ok()?.parse().ok().filter(|count| *count > 0)?;
        }
    }
    Some(count)
}
