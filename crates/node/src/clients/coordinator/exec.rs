//! `EXEC` and `WATCH`: executes the commands queued since `MULTI` atomically.
//!
//! The node plans each command as if it stood alone and joins the requests. Within one shard, a
//! read-only transaction is served at one read index; any other becomes one part of one log entry,
//! including its reads (P8). Transactions over several shards go to `cross_shard`. The node answers
//! node-local commands when it submits the transaction.
//!
//! `WATCH` is a write that registers the client and its keys in the shard (see `kv`). That client's
//! transaction then begins with a check of the watch, in the same entry.

mod packing;

use std::collections::BTreeMap;

use flotilla_kv::command::{Combine, Merge, Reach, Route, Spec};
use flotilla_kv::entry::WHOLE_SHARD;
use flotilla_resp::encode;
use flotilla_shard::{LEVEL_2, ShardId, slot_of};

use crate::buffer_pool::BufferPool;
use crate::clients::Clients;
use crate::clients::connection::Caller;
use crate::clients::connection::WaitingClient;
use crate::clients::connection::{Client, Queued};
use crate::clients::coordinator::gather::{Gather, Member};
use crate::clients::coordinator::scan::count_of;
use crate::clients::coordinator::{Commands, shards_of};
use crate::clients::plan::{Plan, Planner, Request, RequestList, positions_of};
use crate::clients::pubsub::message_of;
use crate::clients::requests::Intent;
use crate::clients::requests::commands;
use crate::clients::requests::errors::NOT_FOUNDED;
use crate::clients::requests::errors::{NOT_SERVED, SEVERAL_SLOTS};
use crate::clients::requests::refusals::is_refusal;
use crate::clients::scripts::{Job, NodeView, TransactionScripts, is_script};
use crate::cluster::Cluster;
use crate::context::Context;
use crate::event::{ConnId, Now, PortKind};
use crate::shards::Shards;

/// The error for a cross-shard transaction at feature level 0.
const SEVERAL_SHARDS: &[u8] =
    b"-CROSSSLOT the keys of this transaction are in several shards, which needs feature level 1, \
    and nothing was done: run \"flotilla upgrade --finish\" when all nodes run this version\r\n";
/// The error for a cross-shard transaction that mixes incompatible whole-keyspace commands.
const MIXED_KEYSPACE_COMMANDS: &[u8] =
    b"-EXECABORT Transaction discarded because of: a cross-shard \
    transaction can do only one of these: list or count keys, flush or swap databases, or run a \
    command such as RENAME or SINTERSTORE with keys in two shards\r\n";
/// The reply of `EXEC` if a watched key was or may have been modified.
const WATCH_FAILED: &[u8] = b"_\r\n";
/// The prefix of the error for a transaction that is rejected for lack of space.
const ABORTED: &[u8] = b"-EXECABORT Transaction discarded because of: ";

/// The plan of a transaction.
struct TransactionPlan {
    requests: RequestList,
    /// One member for each command, or for each run of packed commands.
    members: Vec<Member>,
    /// Whether the transaction spans several shards.
    is_cross_shard: bool,
    /// Whether the shards must lock keys even if all commands only read.
    is_locking: bool,
    /// The scripts for the one shard that runs the transaction.
    scripts: TransactionScripts,
    /// Whether the commands call scripts.
    has_scripts: bool,
}

impl Clients {
    /// Starts a client's transaction at `EXEC`. Returns false if the client must wait.
    pub(crate) fn start_transaction(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards,
        cluster: &mut Cluster,
        conn: ConnId,
        now: Now,
    ) -> bool {
        if let Some(caller) = self.connections.get_mut(conn) {
            self.scripts.cache_queued(shards, caller.client.queued().unwrap_or_default());
            caller.client.check_queued();
        }
        let mut pool = std::mem::take(&mut cx.pool);
        let planned = self.plan_transaction(cx, shards, conn, &mut pool, now);
        cx.pool = pool;
        let TransactionPlan {
            requests,
            mut members,
            is_cross_shard,
            is_locking,
            scripts,
            has_scripts,
        } = match planned {
            Ok(planned) => planned,
            Err(refusal) => {
                if let Some(caller) = self.connections.get_mut(conn) {
                    caller.client.take_queued();
                    let place = caller.client.defer();
                    caller.client.fill(place, &refusal);
                }
                self.end_watch(cx, conn);
                return true;
            }
        };
        let Some(caller) = self.connections.get(conn) else { return true };
        let is_watched = !caller.client.watch.shards().is_empty();
        let queued = caller.client.queued().unwrap_or_default();
        let is_write =
            is_watched || has_scripts || queued.iter().any(|queued| queued.spec.is_write());
        if self.must_wait(cx, conn, is_write, &requests) {
            return false;
        }
        let Some(caller) = self.connections.get_mut(conn) else { return true };
        // A `WATCH` may still wait for the locks of a transaction over several shards, or behind a
        // script. Below level 2, a shard does not keep the check of the watch behind it.
        let may_overtake = is_watched && (cx.data_shards.len() > 1 || cx.level < LEVEL_2);
        if (is_cross_shard || has_scripts || may_overtake) && caller.client.pending() > 0 {
            return false;
        }
        self.connections.show_transaction(conn, now);
        let Some(caller) = self.connections.get_mut(conn) else { return true };
        let place = caller.client.defer_with_command();
        let (watch, watched) = caller.client.watch.end();
        let publishes = caller.client.queued().unwrap_or_default().iter();
        let publishes = publishes.filter(|queued| is_publish(queued.spec)).count() > 0;
        let before = (is_watched || publishes).then(|| caller.client.save_session());
        let (mut is_held, mut messages) = (false, Vec::new());
        let mut commands = caller.client.take_queued().into_iter();
        for member in &mut members {
            if let Member::Packed(_, parts) = member {
                commands
                    .by_ref()
                    .take(parts.len())
                    .for_each(|it| self.stats.commands.count(it.spec));
                continue;
            }
            let Some(queued) = commands.next() else { break };
            self.stats.commands.count(queued.spec);
            // The command was rejected or needs no shard.
            if matches!(member, Member::Answered(reply) if !reply.is_empty()) {
                continue;
            }
            if let Route::Publish(kind) = queued.spec.route {
                is_held = !requests.is_empty();
                let message = message_of(kind, queued.args.as_args());
                let reply = self.pubsub.publish_reply(message.is_sharded, &message.channel);
                *member = Member::Answered(reply);
                messages.push(message);
                continue;
            }
            if queued.spec.is_of_node() && !queued.spec.has_keys() {
                is_held |= is_watched;
                *member =
                    Member::Answered(self.answer_queued(cx, shards, cluster, conn, queued, now));
            }
        }
        if !messages.is_empty() {
            self.pubsub.publish_on_commit(conn, place, messages);
        }
        let is_done = requests.is_empty();
        let starts_with_check = (is_watched || has_scripts) && !is_cross_shard;
        let mut positions = positions_of(&requests);
        if has_scripts && !is_cross_shard {
            positions.insert(0, Vec::new());
        }
        let gather =
            Gather::of_transaction(place, is_write, (starts_with_check, members), positions);
        if is_cross_shard || has_scripts {
            let Some(caller) = self.connections.get_mut(conn) else { return true };
            if let Some(before) = before.filter(|_| is_held) {
                caller.client.defer_session_change(place, before);
            }
            let client = WaitingClient::pause(&mut caller.client, conn, vec![place], is_write);
            let client = WaitingClient { watch, ..client };
            if !is_cross_shard {
                let job = Job::awaited(client, scripts.into_commands(requests), gather, watched);
                self.submit_job(cx, shards, job);
            } else if is_write || is_locking {
                let commands = Commands::new(cx, client, requests, gather).watching(watched);
                self.begin_cross_shard(cx, commands);
            } else {
                let commands = Commands::new(cx, client, requests, gather);
                self.coordinate(cx, |coordinator, io| coordinator.begin_read(io, commands));
            }
        } else if is_done {
            let mut reply = Vec::new();
            gather.combined(&mut reply);
            self.answer_combined(conn, place, &reply);
            self.pubsub.publish_committed(cx, &mut self.connections);
        } else {
            if let Some(caller) = self.connections.get_mut(conn)
                && let Some(before) = before.filter(|_| is_held)
            {
                caller.client.defer_session_change(place, before);
            }
            let intent = if is_write { Intent::Write } else { Intent::Read };
            self.submit_to_shards(cx, conn, intent, requests, (place, Some(gather)));
        }
        !is_held
    }

    /// Plans the queued commands, or returns the reply that rejects the whole transaction.
    fn plan_transaction(
        &self,
        cx: &Context,
        shards: &Shards,
        conn: ConnId,
        pool: &mut BufferPool,
        now: Now,
    ) -> Result<TransactionPlan, Vec<u8>> {
        let Some(caller) = self.connections.get(conn) else { return Err(Vec::new()) };
        let client = &caller.client;
        if client.watch.is_too_old(now.time) {
            return Err(WATCH_FAILED.to_vec());
        }
        let mut planned = TransactionPlan {
            requests: RequestList::new(),
            members: Vec::new(),
            is_cross_shard: false,
            is_locking: false,
            scripts: TransactionScripts::default(),
            has_scripts: false,
        };
        let (mut lists, mut flushes) = (false, false);
        let mut rest = client.queued().unwrap_or_default();
        let is_large = cx.level >= LEVEL_2 && rest.len() >= packing::TRANSACTION_MIN;
        let map = cx.map.as_ref().filter(|_| is_large);
        let mut scans_all = None;
        let view = NodeView::new(cx, shards, &self.pubsub, &self.connections, &self.stats);
        while let Some(queued @ Queued { spec, args, denied }) = rest.first() {
            if let Some(map) = map.filter(|_| client.port_kind() == PortKind::Plain)
                && let Some(run) = packing::leading_run(rest)
            {
                let (requests, member) = packing::plan_run(run, map, shards)?;
                planned.requests.extend(requests);
                planned.members.push(member);
                rest = &rest[run.len()..];
                continue;
            }
            rest = &rest[1..];
            let error = denied.clone().or_else(|| spec.argument_error(args.as_args()));
            let member = if let Some(error) = error {
                let mut reply = Vec::new();
                encode::error(&mut reply, error);
                Member::Answered(reply)
            } else if is_script(spec) {
                match planned.scripts.plan(
                    &self.scripts,
                    &view,
                    client,
                    queued,
                    &mut planned.requests,
                ) {
                    Err(why) => Member::Answered(why.into_reply()),
                    Ok(()) => {
                        planned.has_scripts = true;
                        Member::Parts(1, None)
                    }
                }
            } else if spec.is_of_node() {
                Member::Answered(Vec::new())
            } else {
                let (planner, args) = (Planner::of(cx, shards), args.as_args());
                let is_wide = spec.reach == Reach::Scan
                    && *scans_all.get_or_insert_with(|| may_scan_all_shards(cx, client));
                let plan = match is_wide.then(|| count_of(args)).flatten() {
                    Some(count) => {
                        planner.plan_wide_scan((spec, args), PortKind::Plain, (count, count))
                    }
                    None => planner.plan(client, spec, args, pool),
                };
                match plan {
                    Plan::Reply(reply) if fails_transaction(&reply) => return Err(reply),
                    Plan::Reply(reply) => Member::Answered(reply),
                    Plan::Requests(requests, combine) => {
                        may_grow(shards, spec, requests.iter().map(|request| request.shard))?;
                        let is_of_meta = spec.is_of_meta();
                        if is_of_meta && rest.iter().any(|later| is_script(later.spec)) {
                            planned.scripts.apply(&self.scripts, &view, args);
                        }
                        lists |= !spec.has_keys() && !spec.is_write() && !is_of_meta;
                        flushes |= !spec.has_keys() && spec.is_write() && !is_of_meta;
                        let member = Member::Parts(requests.len(), combine);
                        planned.requests.extend(requests);
                        member
                    }
                }
            };
            planned.members.push(member);
        }
        let same_slot = |pair: &[Request]| pair[0].slot == pair[1].slot;
        if client.port_kind() == PortKind::Cluster && !planned.requests.windows(2).all(same_slot) {
            return Err(SEVERAL_SLOTS.to_vec());
        }
        let spans_shards = planned.requests.iter().any(|request| request.spans_shards);
        planned.is_locking = spans_shards || lists;
        planned.is_cross_shard =
            spans_shards || shards_of(&planned.requests, client.watch.shards()).len() > 1;
        if planned.is_cross_shard {
            if cx.level == 0 {
                return Err(SEVERAL_SHARDS.to_vec());
            }
            // This node executes such a transaction on borrowed keys, and has nothing else there.
            let is_borrowing = spans_shards || planned.has_scripts;
            if (lists && flushes) || (is_borrowing && (lists || flushes)) {
                return Err(MIXED_KEYSPACE_COMMANDS.to_vec());
            }
            let commands = std::mem::take(&mut planned.scripts).into_commands(planned.requests);
            planned.requests = self.scripts.for_node(&view, client.user(), commands);
        } else if planned.has_scripts {
            // The job adds its own leading check.
        } else if let Some(&shard) = client.watch.shards().first() {
            let args = commands::untouched(cx.transaction_id(client.watch.number()));
            planned.requests.insert(0, Request::whole(shard, WHOLE_SHARD, args));
        }
        Ok(planned)
    }

    /// Starts `WATCH`. Returns false if the client must wait.
    pub(crate) fn start_watch(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards,
        conn: ConnId,
    ) -> bool {
        let requests = match self.plan_watch(cx, shards, conn) {
            Ok(requests) => requests,
            Err(refusal) => {
                self.connections.reply(conn, &refusal);
                return true;
            }
        };
        if self.must_wait(cx, conn, true, &requests) {
            return false;
        }
        let Some(caller) = self.connections.get_mut(conn) else { return true };
        for request in &requests {
            caller.client.note_watch(request.shard, request.positions.len());
        }
        let place = caller.client.defer_with_command();
        let gather =
            Gather::new(place, true, Merge::Combine(Combine::AllOk), positions_of(&requests));
        self.submit_to_shards(cx, conn, Intent::Write, requests, (place, Some(gather)));
        true
    }

    /// Plans one request for each shard with a watched key.
    fn plan_watch(
        &self,
        cx: &Context,
        shards: &Shards,
        conn: ConnId,
    ) -> Result<RequestList, Vec<u8>> {
        let Some(caller) = self.connections.get(conn) else { return Err(Vec::new()) };
        let (client, args) = (&caller.client, caller.client.args());
        let Some(map) = &cx.map else { return Err(NOT_FOUNDED.to_vec()) };
        let mut by_shard: BTreeMap<ShardId, Vec<&[u8]>> = BTreeMap::new();
        for key in args.iter().skip(1) {
            let slot = slot_of(key);
            let shard = map.owner(slot).ok_or_else(|| NOT_SERVED.to_vec())?;
            if client.port_kind() == PortKind::Cluster
                && let Some(moved) = Planner::of(cx, shards).moved(client, slot, shard)
            {
                return Err(moved);
            }
            by_shard.entry(shard).or_default().push(key);
        }
        let request = |(shard, keys): (ShardId, Vec<&[u8]>)| {
            let continues = cx.level >= LEVEL_2 && client.watch.shards().contains(&shard);
            let watch = cx.transaction_id(client.watch.number());
            let args = commands::watch(watch, continues, &keys).with_context_of(args);
            let mut request = Request::whole(shard, slot_of(keys[0]).0, args);
            request.positions = (0..keys.len() as u32).collect();
            request
        };
        Ok(by_shard.into_iter().map(request).collect())
    }

    /// Cancels a client's watches.
    pub(crate) fn end_watch(&mut self, cx: &mut Context, conn: ConnId) {
        let Some(caller) = self.connections.get_mut(conn) else { return };
        let (number, shards) = caller.client.watch.end();
        self.requests.unwatch(cx, number, &shards);
    }

    /// Cancels the watches of a client that has disconnected.
    pub(crate) fn forget_watches(&mut self, cx: &mut Context, caller: &mut Caller) {
        let (number, shards) = caller.client.watch.end();
        self.requests.unwatch(cx, number, &shards);
    }

    /// Executes a queued node-local command and returns its reply.
    fn answer_queued(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards,
        cluster: &mut Cluster,
        conn: ConnId,
        queued: Queued,
        now: Now,
    ) -> Vec<u8> {
        let spec = queued.spec;
        if let Some(caller) = self.connections.get_mut(conn) {
            caller.client.put_command(queued);
        }
        let Some((change, reply)) = self.answer_local(cx, shards, cluster, conn, spec, now) else {
            return Vec::new();
        };
        if change.users.is_some() {
            return b"-ERR the password was not changed: that is not allowed inside MULTI\r\n"
                .into();
        }
        if let Some(caller) = self.connections.get_mut(conn) {
            caller.client.apply_change(change, &reply);
        }
        reply
    }
}

/// Whether a `SCAN` in the client's transaction can ask all shards. The transaction then locks
/// whole shards, which rules out flushes and commands whose keys may be in several shards.
fn may_scan_all_shards(cx: &Context, client: &Client) -> bool {
    let fits = |Queued { spec, .. }: &Queued| {
        let is_listing = !spec.has_keys() && !spec.is_write();
        !is_script(spec)
            && (is_listing || spec.has_one_key() || spec.combine.is_some() && spec.has_keys())
    };
    cx.level >= LEVEL_2
        && cx.data_shards.len() > 1
        && client.port_kind() == PortKind::Plain
        && client.queued().unwrap_or_default().iter().all(fits)
}

fn is_publish(spec: &Spec) -> bool {
    matches!(spec.route, Route::Publish(_))
}

/// Rejects a transaction if a command could grow a shard that has no space.
fn may_grow(
    shards: &Shards,
    spec: &Spec,
    concerned: impl Iterator<Item = ShardId>,
) -> Result<(), Vec<u8>> {
    match shards.growth.refusal(spec, concerned) {
        Some(refusal) => Err([ABORTED, &refusal[1..]].concat()),
        None => Ok(()),
    }
}

/// Whether one command's reply rejects or redirects the whole transaction.
fn fails_transaction(reply: &[u8]) -> bool {
    is_refusal(reply) || reply.starts_with(b"-MOVED ") || reply.starts_with(b"-CROSSSLOT ")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use crate::event::{ConnId, Event};
    use crate::single_node::{CLIENT, Host};

    /// Sends these lines as one pipeline and returns the replies.
    fn answers(host: &mut Host, lines: &str) -> String {
        host.take_answer();
        host.tell(Event::Received { conn: CLIENT, bytes: format!("{lines}\n").as_bytes() });
        host.take_answer().replace("\r\n", " ")
    }

    /// Command scripts with Redis's replies; other tests check those replies.
    const SCRIPTS: [&str; 12] = [
        include_str!("../../../../kv/tests/scripts/commands/bitmaps"),
        include_str!("../../../../kv/tests/scripts/commands/dumps"),
        include_str!("../../../../kv/tests/scripts/commands/geo"),
        include_str!("../../../../kv/tests/scripts/commands/lists"),
        include_str!("../../../../kv/tests/scripts/commands/many"),
        include_str!("../../../../kv/tests/scripts/commands/moving"),
        include_str!("../../../../kv/tests/scripts/commands/set"),
        include_str!("../../../../kv/tests/scripts/commands/sets"),
        include_str!("../../../../kv/tests/scripts/commands/sketches"),
        include_str!("../../../../kv/tests/scripts/commands/sorted_sets"),
        include_str!("../../../../kv/tests/scripts/commands/strings"),
        include_str!("../../../../kv/tests/scripts/commands/subsequences"),
    ];

    /// Two hosts: one with a single shard and one with three.
    fn hosts() -> [Host; 2] {
        [1, 3].map(|shards| Host::with_shards(shards, None, BTreeMap::new()))
    }

    #[test]
    fn commands_of_a_transaction_are_done_in_their_order() {
        for mut host in hosts() {
            let counter = "MULTI\nINCR n\nGET n\nINCR n\nGET n\nEXEC\nGET n";
            let expected = "+OK +QUEUED +QUEUED +QUEUED +QUEUED *4 :1 $1 1 :2 $1 2 $1 2 ";
            assert_eq!(answers(&mut host, counter), expected);
            let reads = "MULTI\nMGET n m\nDBSIZE\nPING\nEXEC";
            assert_eq!(
                answers(&mut host, reads),
                "+OK +QUEUED +QUEUED +QUEUED *3 *2 $1 2 $-1 :1 +PONG "
            );
            let many_keys = "MULTI\nMSET a 1 b 2 c 3\nLPUSH a x\nDEL a b c d\nEXEC";
            let wrong_kind = "-WRONGTYPE Operation against a key holding the wrong kind of value";
            let expected = format!("+OK +QUEUED +QUEUED +QUEUED *3 +OK {wrong_kind} :3 ");
            assert_eq!(answers(&mut host, many_keys), expected);
            let nothing = "MULTI\nEXEC\nMULTI\nSET n 9\nDISCARD\nGET n\nEXEC";
            let expected = "+OK *0 +OK +QUEUED +OK $1 2 -ERR EXEC without MULTI ";
            assert_eq!(answers(&mut host, nothing), expected);
        }
    }

    #[test]
    fn a_database_chosen_in_a_transaction_counts_from_there_on() {
        for mut host in hosts() {
            let chosen = "MULTI\nSET k 0\nSELECT 1\nSET k 1\nGET k\nEXEC\nGET k\nSELECT 0\nGET k";
            assert!(answers(&mut host, chosen).ends_with("*4 +OK +OK +OK $1 1 $1 1 +OK $1 0 "));
            let given_up = "MULTI\nSELECT 1\nDISCARD\nGET k";
            assert!(answers(&mut host, given_up).ends_with("+OK $1 0 "));
        }
    }

    #[test]
    fn a_transaction_is_done_only_if_what_it_watches_is_untouched() {
        for mut host in hosts() {
            let ends = |touch: &str| format!("WATCH k l\n{touch}\nMULTI\nINCR n\nEXEC");
            for touch in ["SET k 1", "SET k 1", "EXPIRE k 100", "DEL k", "RPUSH l 1", "FLUSHALL"] {
                let answer = answers(&mut host, &ends(touch));
                assert!(answer.ends_with("+QUEUED *-1 "), "{touch}: {answer}");
            }
            for other in ["SET m 1", "GET k", "DEL k", "SREM l 1", "SELECT 1\nSET k 1\nSELECT 0"] {
                let answer = answers(&mut host, &ends(other));
                assert!(answer.contains("+QUEUED *1 :"), "{other}: {answer}");
            }
            let forgotten = ["UNWATCH", "MULTI\nEXEC", "MULTI\nDISCARD", "MULTI\nNOSUCH\nEXEC"];
            for forgets in forgotten {
                let answer = answers(&mut host, &ends(&format!("SET k 2\n{forgets}")));
                assert!(answer.contains("+QUEUED *1 :"), "{forgets}: {answer}");
            }
            let in_vain = "SET k 3\nWATCH k\nSET k 3\nMULTI\nSELECT 1\nEXEC\nGET k";
            assert!(answers(&mut host, in_vain).ends_with("*-1 $1 3 "));
            answers(&mut host, "WATCH k");
            host.now.time = host.now.time + 3_300_000_000;
            assert_eq!(answers(&mut host, "WATCH l\nMULTI\nEXEC"), "+OK +OK *-1 ");
            let in_time = answers(&mut host, "SET k 1 PX 50\nWATCH k\nMULTI\nGET n");
            assert!(in_time.ends_with("+QUEUED "), "{in_time}");
            host.wait(60_000);
            assert_eq!(answers(&mut host, "EXEC\nEXEC"), "*-1 -ERR EXEC without MULTI ");
        }
    }

    #[test]
    fn a_watch_that_the_shard_has_dropped_does_not_begin_anew() {
        let [mut host, _] = hosts();
        answers(&mut host, "WATCH k");
        host.now.wall_ms += 7_200_000;
        host.wait(5_000_000);
        let answer = answers(&mut host, "SET k 1\nWATCH l\nMULTI\nINCR n\nEXEC");
        assert!(answer.ends_with("+QUEUED *-1 "), "{answer}");
    }

    #[test]
    fn a_store_of_the_same_value_breaks_a_watch() {
        for mut host in hosts() {
            let stored = "SADD a x\nWATCH a\nSUNIONSTORE a a b c d\nMULTI\nINCR n\nEXEC";
            assert!(answers(&mut host, stored).ends_with("+QUEUED *-1 "));
            let read = "WATCH a\nSUNIONSTORE e a b c d\nMULTI\nINCR n\nEXEC";
            assert!(answers(&mut host, read).ends_with("+QUEUED *1 :1 "));
        }
    }

    #[test]
    fn a_key_that_a_transaction_creates_and_deletes_breaks_a_watch() {
        for mut host in hosts() {
            host.ask_as(ConnId(2), "WATCH b");
            answers(&mut host, "SET a 1\nMULTI\nRENAME a b\nRENAME b c\nEXEC");
            for command in ["MULTI", "EXEC"] {
                host.ask_as(ConnId(2), command);
            }
            assert!(host.take_answer_of(ConnId(2)).ends_with("*-1\r\n"));
            assert_eq!(answers(&mut host, "EXISTS a b\nGET c"), ":0 $1 1 ");
        }
    }

    #[test]
    fn the_first_feature_level_has_no_transactions_over_several_shards() {
        let mut host = Host::knowing(0);
        let sets: Vec<String> = ('a'..'e').map(|key| format!("SET {key} 1")).collect();
        let answer = answers(&mut host, &format!("MULTI\n{}\nEXEC\nDBSIZE", sets.join("\n")));
        assert!(answer.contains(" -CROSSSLOT ") && answer.ends_with(" :0 "), "{answer}");
    }

    #[test]
    fn a_transaction_can_list_keys_or_remove_all() {
        for mut host in hosts() {
            let counted = "SET a 1\nMULTI\nSET b 1\nSET c 1\nDBSIZE\nDEL b\nDBSIZE\nEXEC\nDBSIZE";
            let answer = answers(&mut host, counted);
            assert!(answer.ends_with("*5 +OK +OK :3 :1 :2 :2 "), "{answer}");
            let emptied = "MULTI\nGET a\nFLUSHALL\nGET a\nSET b 2\nEXEC\nKEYS *";
            let answer = answers(&mut host, emptied);
            assert!(answer.ends_with("*4 $1 1 +OK $-1 +OK *1 $1 b "), "{answer}");
        }
    }

    #[test]
    fn a_transaction_has_commands_over_several_shards() {
        for mut host in hosts() {
            let set_up = "SET a 1 PX 90000\nSADD s x y\nSADD t y z\nRPUSH l 1 2";
            answers(&mut host, set_up);
            let moved = "MULTI\nRENAME a b\nSINTERSTORE u s t\nLMOVE l m LEFT RIGHT\nINCR b\nEXEC";
            let answer = answers(&mut host, &format!("WATCH a u\n{moved}"));
            assert!(answer.ends_with("*4 +OK :1 $1 1 :2 "), "{answer}");
            let left =
                answers(&mut host, "EXISTS a\nPTTL b\nSMEMBERS u\nLRANGE l 0 -1\nLRANGE m 0 -1");
            assert_eq!(left, ":0 :90000 *1 $1 y *1 $1 2 *1 $1 1 ");
            let wrong = answers(&mut host, "SET a 1\nMULTI\nRPOPLPUSH a e\nEXEC\nDEL a");
            assert!(wrong.contains("+QUEUED *1 -WRONGTYPE "), "{wrong}");
            let touched = answers(&mut host, "WATCH u\nDEL u\nMULTI\nRENAME b a\nEXEC\nGET b");
            assert!(touched.ends_with("+QUEUED *-1 $1 2 "), "{touched}");
            let failed = answers(&mut host, "RENAME nosuch a\nLPUSH b x\nSMOVE s l x\nGET b");
            assert!(failed.starts_with("-ERR no such key -WRONGTYPE "), "{failed}");
            assert!(
                failed.ends_with(" $1 2 ") && host.node.clients.coordinator.is_idle(),
                "{failed}"
            );
        }
    }

    #[test]
    fn wrong_arguments_are_an_error_also_if_the_keys_are_empty() {
        let commands = [
            "ZMPOP 4 a b c d MIN COUNT -2",
            "LMPOP 4 a b c d UP",
            "MULTI\nBLPOP a b c d -1\nEXEC",
            "MULTI\nBLMOVE a b LEFT LEFT x\nEXEC",
        ];
        for command in commands {
            let [one, several] = hosts().map(|mut host| answers(&mut host, command));
            assert!(one.contains("-ERR ") && one == several, "{command}: {one} or {several}");
        }
    }

    #[test]
    fn a_pop_goes_on_to_the_next_key_if_the_first_expires_meanwhile() {
        let mut host = Host::with_shards(3, None, BTreeMap::new());
        for lives_ms in 1..=8 {
            answers(&mut host, &format!("DEL a b\nRPUSH a x\nRPUSH b x\nPEXPIRE a {lives_ms}"));
            let pop = Event::Received { conn: CLIENT, bytes: b"LMPOP 2 a b LEFT\n" };
            host.node.handle(host.now, pop);
            for _ in 0..20 {
                let mut outputs = Vec::new();
                let write = host.node.end_turn(host.now, &mut outputs);
                host.carry_out_all(outputs, write);
                (host.now.time, host.now.wall_ms) = (host.now.time + 1_000, host.now.wall_ms + 1);
            }
            let reply = host.take_answer();
            assert!(reply.ends_with("$1\r\nx\r\n"), "{lives_ms} ms: {reply}");
        }
    }

    /// The node borrows the keys' values and writes the results back.
    #[test]
    fn what_is_lent_comes_back_whole() {
        for mut host in hosts() {
            let expires = "SET a 1\nMULTI\nRENAME a b\nEXPIRE b 100\nEXEC\nGET b\nTTL b";
            assert!(answers(&mut host, expires).ends_with("*2 +OK :1 $1 1 :100 "));
            let copied = "COPY b c DB 3\nSELECT 3\nGET c\nTTL c\nSELECT 0";
            assert_eq!(answers(&mut host, copied), ":1 +OK $1 1 :100 +OK ");
            let moved =
                "SET k 1\nMULTI\nMOVE k 1\nRENAME b a\nEXEC\nSELECT 1\nGET k\nSELECT 0\nGET a";
            assert!(answers(&mut host, moved).ends_with("*2 :1 +OK +OK $1 1 +OK $1 1 "));
            let deleted = "MULTI\nDEL a k a\nUNLINK a b\nEXEC\nDBSIZE";
            let answer = answers(&mut host, deleted);
            assert!(answer.ends_with("*2 :1 :0 :0 "), "{answer}");
        }
        let mut host = Host::with_shards(3, None, BTreeMap::new());
        let all = answers(&mut host, "SET a 1\nMULTI\nRENAME a e\nFLUSHALL\nEXEC\nEXISTS a");
        assert!(all.contains(" -EXECABORT ") && all.ends_with(" :1 "), "{all}");
    }

    #[test]
    fn what_is_sent_behind_a_command_over_several_shards_goes_with_it() {
        for mut host in hosts() {
            let lines = [
                "MSET a 1 b 2 c 3\nINCR a\nMGET a b c\nNOSUCH\nDEL b c\nLPUSH a x\nPING",
                "EXISTS a b\nSINTERSTORE d e f\nGET a\nMGET a b\nGET a\nDBSIZE",
            ];
            let answer = answers(&mut host, &lines.join("\n"));
            let (first, rest) =
                answer.split_once("-ERR unknown command 'NOSUCH'").expect("NOSUCH is rejected");
            assert_eq!(first, "+OK :2 *3 $1 2 $1 2 $1 3 ");
            let wrong = "-WRONGTYPE Operation against a key holding the wrong kind of value";
            let expected = format!(":2 {wrong} +PONG :1 :0 $1 2 *2 $1 2 $-1 $1 2 :1 ");
            assert!(rest.ends_with(&expected), "{rest}");
        }
    }

    /// Every command gives the same reply with three shards as with one.
    #[test]
    fn commands_do_the_same_wherever_their_keys_are() {
        let mut count = 0;
        for script in SCRIPTS {
            let mut hosts = hosts();
            let lines = script.lines().filter_map(|line| line.strip_prefix("> "));
            // A cursor depends on the shard layout.
            for line in lines.filter(|line| !line.starts_with("SCAN ")) {
                let [one, three] = hosts.each_mut().map(|host| answers(host, line));
                assert_eq!(one, three, "{line}");
                count += 1;
            }
        }
        assert!(count > 300, "only {count} commands were compared");
    }

    #[test]
    fn scripts_run_on_keys_of_any_shards() {
        for mut host in hosts() {
            let run = |host: &mut Host, words: &[&str]| {
                host.take_answer();
                let words: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
                let mut bytes = Vec::new();
                flotilla_resp::encode_command(&words, &mut bytes);
                host.tell(Event::Received { conn: CLIENT, bytes: &bytes });
                host.take_answer().replace("\r\n", " ")
            };
            answers(&mut host, "SET a 1 PX 90000\nRPUSH l x y");
            let moves = "redis.call('SET', KEYS[1], redis.call('GET', KEYS[2]) + ARGV[1]) \
                         redis.call('PEXPIRE', KEYS[2], 50000) return {KEYS[1], 7, false}";
            let reply = run(&mut host, &["EVAL", moves, "2", "e", "a", "41"]);
            assert_eq!(reply, "*3 $1 e :7 $-1 ");
            assert_eq!(answers(&mut host, "GET e\nPTTL a\nPTTL e"), "$2 42 :50000 :-1 ");
            let finds = "return redis.call('LPOP', 'l') .. redis.call('INCR', 'e')";
            assert_eq!(run(&mut host, &["EVAL", finds, "0"]), "$3 x43 ");
            assert_eq!(answers(&mut host, "LRANGE l 0 -1\nGET e"), "*1 $1 y $2 43 ");
            let failed = run(&mut host, &["EVAL", "return redis.call('INCR', KEYS[1])", "1", "l"]);
            assert!(failed.starts_with("-WRONGTYPE "), "{failed}");
            let name = run(&mut host, &["SCRIPT", "LOAD", "return ARGV[1]"]);
            let name = name.split(' ').nth(1).expect("a SHA-1").to_owned();
            let again = format!("EVALSHA {name} 0 x\nMULTI\nINCR n\nEVALSHA {name} 1 n y\nEXEC");
            assert!(answers(&mut host, &again).ends_with("*2 :1 $1 y "));
            let eleven = "a3d7ac8b61b5b5f31433c8dcd2dd07312612f9a1";
            let both = format!("MULTI\nEVAL \"return 11\" 0\nEVALSHA {eleven} 0\nEXEC");
            assert!(answers(&mut host, &both).ends_with("*2 :11 :11 "));
            let unknown = answers(&mut host, "SCRIPT FLUSH\nEVALSHA 00 0\nEVAL x -1\nEVAL x 1");
            let expected = "+OK -NOSCRIPT No matching script. Please use EVAL. -ERR Number of keys \
                            can't be negative -ERR Number of keys can't be greater than number of \
                            args ";
            assert_eq!(unknown, expected);
            assert!(host.node.clients.coordinator.is_idle());
        }
    }
}
