//! `SCAN` over several shards.
//!
//! A shard scans up to the end of one of its slot ranges. Many ranges are empty or have fewer keys
//! than `COUNT`; the node then continues with the next range. So a small database fits in one page,
//! as on a single Redis.

use std::sync::Arc;

use flotilla_kv::{Args, ArgsBuf};
use flotilla_resp::{Value, encode, parse_value};

use super::WaitingClient;
use crate::clients::Clients;
use crate::clients::callers::OpenRequests;
use crate::clients::plan::{Plan, Planner, Requests};
use crate::clients::requests::queue::{ReplyTo, RequestKind, Submission};
use crate::context::Context;
use crate::event::ConnId;
use crate::shards::Shards;

/// The most ranges scanned for one page.
const RANGES_MAX: u32 = 64;
/// The default `COUNT`.
const COUNT: usize = 10;

/// A page that is being assembled.
#[derive(Debug)]
pub(super) struct Scan {
    client: WaitingClient,
    /// The command, with the cursor to continue from.
    args: ArgsBuf,
    wanted: usize,
    found: Vec<Vec<u8>>,
    asked: u32,
}

impl Clients {
    /// Starts a `SCAN`. Returns false if the client must wait.
    pub(crate) fn start_scan(
        &mut self,
        cx: &mut Context,
        conn: ConnId,
        requests: Requests,
    ) -> bool {
        let Some(caller) = self.callers.get_mut(conn) else { return true };
        if caller.client.pending() > 0 {
            return false;
        }
        let args = ArgsBuf::from(caller.client.args());
        let wanted = count_of(args.as_args()).unwrap_or(COUNT);
        let places = vec![caller.client.defer_with_command()];
        let (number, usual_bytes) = (caller.client.id(), caller.client.pause_pipeline());
        let user = Arc::clone(caller.client.user());
        let client = WaitingClient { conn, places, number, usual_bytes, is_write: false, user };
        let scan = Scan { client, args, wanted, found: Vec::new(), asked: 0 };
        self.scan_next_range(cx, scan, requests);
        true
    }

    /// Requests the next range.
    fn scan_next_range(&mut self, cx: &mut Context, mut scan: Scan, requests: Requests) {
        scan.asked += 1;
        self.last_seq += 1;
        let (number, deadline) = (self.last_seq, cx.request_deadline());
        self.transactions.scan.insert(number, scan);
        for request in requests {
            let (shard, slot) = (request.shard, request.slot);
            let Some(queue) = self.queues.get_mut(shard) else { continue };
            let reply_to = ReplyTo::Transaction { number, shard, part: 0 };
            let submission =
                Submission { slot, joined: false, args: request.into_args(), reply_to, deadline };
            queue.submit(
                RequestKind::Read,
                submission,
                &mut OpenRequests::default(),
                &mut self.last_seq,
            );
        }
    }

    /// Adds a shard's keys to the page, then continues or replies.
    pub(super) fn on_scan_reply(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards,
        number: u64,
        reply: &[u8],
    ) {
        let Some(mut scan) = self.transactions.scan.remove(&number) else { return };
        let Some((cursor, keys)) = page_of(reply) else {
            return self.answer_waiting(cx, &scan.client, &[], &[reply.to_vec()]);
        };
        scan.found.extend(keys);
        if cursor != b"0" && scan.found.len() < scan.wanted && scan.asked < RANGES_MAX {
            let words: Vec<&[u8]> = scan.args.as_args().iter().collect();
            let next = [&[words[0], &cursor], &words[2..]].concat();
            let args = ArgsBuf::from_slices(&next).with_context_of(scan.args.as_args());
            if let Some(Plan::Requests(requests, _)) =
                Planner::of(cx, shards).plan_next_page(args.as_args())
            {
                scan.args = args;
                return self.scan_next_range(cx, scan, requests);
            }
        }
        let mut page = Vec::new();
        encode::array_header(&mut page, 2);
        encode::bulk(&mut page, &cursor);
        encode::array_header(&mut page, scan.found.len());
        scan.found.iter().for_each(|key| encode::bulk(&mut page, key));
        self.answer_waiting(cx, &scan.client, &[], &[page]);
    }
}

/// The cursor and keys of a reply, or `None` for an error.
fn page_of(reply: &[u8]) -> Option<(Vec<u8>, impl Iterator<Item = Vec<u8>>)> {
    let bytes = |value| if let Value::Bulk(bytes) = value { Some(bytes) } else { None };
    let Ok(Some((Value::Array(page), _))) = parse_value(reply) else { return None };
    let [cursor, Value::Array(keys)] = <[Value; 2]>::try_from(page).ok()? else { return None };
    Some((bytes(cursor)?, keys.into_iter().filter_map(bytes)))
}

/// The command's `COUNT` argument, if any.
fn count_of(args: Args<'_>) -> Option<usize> {
    let mut words = args.iter().skip(2);
    words.find(|word| word.eq_ignore_ascii_case(b"count"))?;
    str::from_utf8(words.next()?).ok()?.parse().ok()
}
