//! Cross-shard commands that cannot be split, such as `RENAME` or `SUNIONSTORE` (P16).
//!
//! Each shard locks its keys, and this node *borrows* their values. The node executes the commands
//! on a small temporary keyspace, then writes the changed keys back in a transaction that already
//! holds the locks. The cost is proportional to the total size of the values.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_access::Reason;
use flotilla_kv::command::{Combine, resolve};
use flotilla_kv::entry::WHOLE_SHARD;
use flotilla_kv::scripts::{Message, ScriptCall, ScriptPlace, key_in_other_database, run_script};
use flotilla_kv::{Args, ArgsBuf, Keyspace, Scope, Slot, SlotSet, TransactionId, execute};
use flotilla_raft::Time;
use flotilla_resp::{Value, encode, parse_value};
use flotilla_shard::{META, SLOTS, ShardId, slot_of};

use super::element::{Move, only_on, takes_from_first};
use super::ending::Ending;
use super::question::{Question, Waits};
use super::script::{Lacks, LentKeys};
use super::stream_reads::{GroupRead, is_without_group};
use super::{ABOUT_ALL, Attempt, Part, Waiting, about};
use crate::clients::Clients;
use crate::clients::gather::Gather;
use crate::clients::over_shards::out_of_reach;
use crate::clients::plan::Requests;
use crate::clients::refusals::is_refusal;
use crate::context::Context;
use crate::shards::Shards;

/// The most bytes that one transaction may borrow.
const LENT_BYTES_MAX: usize = 64 << 20;
const TOO_MUCH: &[u8] = b"-ERR the command was not executed: it needs more than 64 MiB of values \
    from several shards\r\n";

/// The most restarts of a script for undeclared keys or whole-keyspace queries.
const RUNS_MAX: u32 = 16;
const ALL_KEYS: &[u8] = b"-ERR the script was not executed: it lists, counts \
    or deletes all keys, which a script can do only if one shard has all keys\r\n";
const TOO_MANY_KEYS: &[u8] =
    b"-ERR the script was not executed: it uses too many keys that KEYS does \
    not name\r\n";

/// Commands that wait for the values of their keys.
#[derive(Debug)]
pub(super) struct Computation {
    id: TransactionId,
    client: Waiting,
    gather: Gather,
    requests: Requests,
    /// Set if the computation is a single command that moves one element.
    moves: Option<Move>,
    /// Whether the computation is a single command that pops from its first non-empty key.
    takes: bool,
    /// Set if the computation is a single `XREADGROUP`.
    group_read: Option<GroupRead>,
    keys: Vec<Lent>,
    /// The shards in which the client watches keys.
    watched: Vec<ShardId>,
    /// The participants, by ascending number.
    shards: Vec<ShardId>,
    /// The shard that decides the transaction.
    home: ShardId,
    /// The number of shards that were sent a lock request, and the number that hold their locks.
    asked: usize,
    held: usize,
    /// Shards that certainly did not get the request.
    refused: Vec<ShardId>,
    /// Bytes borrowed so far.
    bytes: usize,
    /// Messages that scripts publish.
    said: Vec<Message>,
    /// The ACL denials of scripts.
    denied: Vec<(Reason, Vec<u8>)>,
    terms: Terms,
}

/// The parameters of a computation that carry over to a retry.
#[derive(Clone, Debug)]
pub(super) struct Terms {
    /// Whether the shards are asked one at a time.
    in_turn: bool,
    /// When the commands time out.
    deadline: Time,
    /// Undeclared keys that scripts have used, with their databases.
    more: Vec<(u8, Vec<u8>)>,
    /// The scripts' whole-keyspace queries and their results.
    pub(super) known: Vec<(ArgsBuf, Vec<u8>)>,
    /// The number of restarts for undeclared keys or such queries.
    runs: u32,
}

impl Terms {
    /// The parameters of the first attempt.
    pub(super) fn new(deadline: Time) -> Self {
        Self { in_turn: false, deadline, more: Vec::new(), known: Vec::new(), runs: 0 }
    }

    /// The parameters of a retry, which locks in shard order and so cannot deadlock.
    pub(super) fn in_turn(self) -> Self {
        Self { in_turn: true, ..self }
    }
}

/// A borrowed key with its `DUMP` and `PEXPIRETIME` replies, or the replies to the queries of a
/// [`Move`] or a [`GroupRead`].
#[derive(Debug)]
struct Lent {
    shard: ShardId,
    database: u8,
    key: Vec<u8>,
    value: Option<Vec<u8>>,
    expires_at: Option<Vec<u8>>,
}

impl Lent {
    /// The key's expiry, in Unix milliseconds.
    fn expires_at_ms(&self) -> Option<u64> {
        number(self.expires_at.as_ref()?)
    }

    /// Builds a command on this key, with its slot and database.
    fn ask(&self, words: &[&[u8]]) -> (u16, ArgsBuf) {
        let mut args = ArgsBuf::from_slices(words);
        args.set_database(self.database);
        (slot_of(&self.key).0, args)
    }

    /// Builds the command that sets this key from a `DUMP` reply and a `PEXPIRETIME` reply.
    fn write(&self, value: &[u8], expires_at: &[u8]) -> (u16, ArgsBuf) {
        match parse_value(value) {
            Ok(Some((Value::Bulk(payload), _))) => {
                let at = number(expires_at).unwrap_or(0).to_string();
                let at = at.as_bytes();
                self.ask(&[b"RESTORE", &self.key, at, &payload, b"REPLACE", b"ABSTTL"])
            }
            _ => self.ask(&[b"DEL", &self.key]),
        }
    }
}

/// Parses a non-negative integer reply.
fn number(reply: &[u8]) -> Option<u64> {
    str::from_utf8(reply.strip_prefix(b":")?.strip_suffix(b"\r\n")?).ok()?.parse().ok()
}

impl Clients {
    /// Begins a computation whose scripts also use the undeclared keys `more`.
    pub(in crate::clients) fn begin_computation_with(
        &mut self,
        cx: &mut Context,
        client: Waiting,
        asked: (Requests, &[ShardId]),
        gather: Gather,
        more: Vec<(u8, Vec<u8>)>,
    ) {
        let terms = Terms { more, ..Terms::new(cx.hold_until()) };
        self.begin_computation(cx, client, asked, gather, terms);
    }

    /// Begins a computation: commands of which at least one has keys in several shards.
    pub(super) fn begin_computation(
        &mut self,
        cx: &mut Context,
        client: Waiting,
        (requests, watched): (Requests, &[ShardId]),
        mut gather: Gather,
        terms: Terms,
    ) {
        gather.begin_anew();
        let (mut keys, mut known): (Vec<Lent>, _) = (Vec::new(), BTreeSet::new());
        let mut lend = |database: u8, key: &[u8]| {
            let owner = cx.map.as_ref().and_then(|map| map.owner(slot_of(key)));
            if let Some(shard) = owner.filter(|_| known.insert((database, key.to_vec()))) {
                let (value, expires_at) = (None, None);
                keys.push(Lent { shard, database, key: key.to_vec(), value, expires_at });
            }
        };
        for request in &requests {
            let args = request.args();
            if let Some(script) = ScriptCall::of(args) {
                script.keys.iter().for_each(|key| lend(args.database(), key));
            }
            let named = resolve(args).ok().and_then(|spec| spec.keys(args).ok());
            named.into_iter().flatten().for_each(|(_, key)| lend(args.database(), key));
            if let Some((database, key)) = key_in_other_database(args) {
                lend(database, key);
            }
        }
        terms.more.iter().for_each(|(database, key)| lend(*database, key));
        let mut shards: Vec<ShardId> = keys.iter().map(|lent| lent.shard).collect();
        // Most commands that store a result store it in their first key.
        let home = shards.first().copied().unwrap_or(META);
        shards.extend(watched);
        shards.sort_unstable();
        shards.dedup();
        self.last_seq += 1;
        let number = self.last_seq;
        let id = TransactionId { node: cx.me.0, incarnation: cx.origin.incarnation, number };
        let (asked, held) = (0, 0);
        let computation = Computation {
            id,
            client,
            gather,
            moves: Move::of(&requests),
            takes: takes_from_first(&requests),
            group_read: GroupRead::of(&requests),
            requests,
            keys,
            watched: watched.to_vec(),
            shards,
            home,
            asked,
            held,
            refused: Vec::new(),
            bytes: 0,
            said: Vec::new(),
            denied: Vec::new(),
            terms,
        };
        let has_keys = !computation.shards.is_empty();
        self.transactions.computing.insert(number, computation);
        if has_keys {
            self.ask_lenders(number);
        } else {
            self.compute(cx, number, cx.last_now.wall_ms);
        }
    }

    /// Asks shards to lock their keys and return the values.
    fn ask_lenders(&mut self, number: u64) {
        let Some(it) = self.transactions.computing.get_mut(&number) else { return };
        let until = if it.terms.in_turn { it.asked + 1 } else { it.shards.len() };
        let shards = it.shards[it.asked..until].to_vec();
        it.asked = until;
        let (id, home, deadline) = (it.id, it.home, it.terms.deadline);
        let waits = if it.terms.in_turn { "WAIT" } else { "TRY" };
        for shard in shards {
            let Some(it) = self.transactions.computing.get(&number) else { return };
            let client = if it.watched.contains(&shard) { it.client.number } else { 0 };
            let words = [home.0.to_string(), waits.to_owned(), client.to_string()];
            let mut commands = vec![(ABOUT_ALL, WHOLE_SHARD, about(b"HOLD", id, &words))];
            for (at, lent) in it.keys.iter().enumerate().filter(|(_, lent)| lent.shard == shard) {
                let asks = match (&it.moves, &it.group_read) {
                    (Some(moves), _) => moves.asks(at == 0, &lent.key),
                    (_, Some(read)) => read.asks(&lent.key),
                    _ if it.takes => [&b"TYPE"[..], b"EXISTS"].map(|verb| vec![verb, &lent.key]),
                    _ => [&b"DUMP"[..], b"PEXPIRETIME"].map(|verb| vec![verb, &lent.key]),
                };
                let asks = asks.map(|words| lent.ask(&words));
                let parts = asks.into_iter().zip(2 * at as u32..);
                commands.extend(parts.map(|((slot, args), part)| (part, slot, args)));
            }
            self.ask_joined(shard, number, commands, deadline);
        }
    }

    /// Handles a shard's reply to the lock request or to a value query.
    pub(super) fn on_lender_reply(
        &mut self,
        cx: &mut Context,
        shards: &Shards,
        (number, shard, part): (u64, ShardId, u32),
        reply: &[u8],
    ) {
        let Some(it) = self.transactions.computing.get_mut(&number) else { return };
        if part != ABOUT_ALL {
            let lent = &mut it.keys[part as usize / 2];
            let told = if part.is_multiple_of(2) { &mut lent.value } else { &mut lent.expires_at };
            *told = Some(reply.to_vec());
            it.bytes += reply.len();
            let is_expected = it.group_read.is_some() && is_without_group(reply);
            let has_failed = reply.first() == Some(&b'-') && !is_expected;
            if has_failed || it.bytes > LENT_BYTES_MAX {
                let reply = if has_failed { reply } else { TOO_MUCH };
                return self.end_computation(cx, number, reply);
            }
        } else if reply == encode::OK {
            it.held += 1;
            if it.held == it.asked && it.asked < it.shards.len() {
                return self.ask_lenders(number);
            }
        } else if reply.starts_with(b"-BUSY ") {
            return self.compute_again(cx, number);
        } else if reply.starts_with(b"-UNCERTAIN ") {
            let reply = out_of_reach(cx, shard);
            return self.end_computation(cx, number, reply.as_bytes());
        } else {
            if is_refusal(reply) {
                it.refused.push(shard);
            }
            return self.end_computation(cx, number, reply);
        }
        let Some(it) = self.transactions.computing.get(&number) else { return };
        let is_told = |lent: &Lent| lent.value.is_some() && lent.expires_at.is_some();
        if it.held == it.shards.len() && it.keys.iter().all(is_told) {
            self.compute(cx, number, shards.clock.of_cluster_ms(cx));
        }
    }

    /// Executes the commands at `now_ms`, once all values have arrived, and starts the write-back.
    fn compute(&mut self, cx: &mut Context, number: u64, now_ms: u64) {
        let Some(mut it) = self.transactions.computing.remove(&number) else { return };
        let hash_seed = cx.record.as_ref().map_or(0, |record| record.hash_seed);
        let seeds = (hash_seed, cx.jitter(u64::MAX));
        let is_cut = it.group_read.is_some();
        let deeds = it.moved().or_else(|| it.taken()).or_else(|| it.delivered());
        let (deeds, lacks) = match deeds {
            Some(deeds) => (deeds, Lacks::default()),
            None => it.execute(seeds, (now_ms, cx.level)),
        };
        if lacks.all_keys {
            self.transactions.computing.insert(number, it);
            return self.end_computation(cx, number, ALL_KEYS);
        }
        if lacks.question.is_some() || !lacks.keys.is_empty() {
            it.terms.more.extend(lacks.keys);
            it.terms.runs += 1;
            let is_endless = it.terms.runs > RUNS_MAX;
            self.transactions.computing.insert(number, it);
            return match lacks.question {
                _ if is_endless => self.end_computation(cx, number, TOO_MANY_KEYS),
                Some(question) => self.ask_first(cx, number, question),
                None => self.compute_again(cx, number),
            };
        }
        self.log_denials_of_script(it.client.conn, std::mem::take(&mut it.denied), cx.last_now);
        // For a pop or an `XREADGROUP`, the replies come from the shards that execute it.
        let replies = if it.gather.is_complete() { it.gather.answers() } else { Vec::new() };
        if it.shards.is_empty() {
            self.publish_all(cx, it.said);
            return self.answer_waiting(cx, &it.client, &[], &replies);
        }
        // Commit even without writes: the primary confirms that all locks were held throughout.
        let part = |shard: ShardId| {
            let own = deeds.iter().enumerate().filter(|(_, (of, ..))| *of == shard);
            let part_of = |at| if is_cut { at } else { 0 };
            let commands = own.map(|(at, (_, slot, args))| (part_of(at), *slot, args.clone()));
            let commands = commands.collect();
            Part { shard, commands, is_watched: it.watched.contains(&shard) }
        };
        let others = it.shards.iter().copied().filter(|shard| *shard != it.home);
        let shards: Vec<Part> = others.chain([it.home]).map(part).collect();
        let attempt = Attempt {
            id: it.id,
            client: it.client,
            gather: it.gather,
            shards,
            asked: 0,
            answered: 0,
            refused: Vec::new(),
            in_turn: false,
            deadline: it.terms.deadline,
            is_committed: false,
            computed: Some((it.requests, replies)),
            said: it.said,
        };
        self.transactions.open.insert(number, attempt);
        self.ask_holders(cx, number);
    }

    /// Releases the locks and runs a script's whole-keyspace query; the script then restarts.
    fn ask_first(&mut self, cx: &mut Context, number: u64, question: Question) {
        let Some(it) = self.transactions.computing.remove(&number) else { return };
        self.give_back(cx, &it, number);
        let Computation { client, requests, watched, gather, terms, .. } = it;
        self.ask_all_shards(cx, question, Waits { client, requests, watched, gather, terms });
    }

    /// Releases the locks and retries in shard order, which cannot deadlock.
    fn compute_again(&mut self, cx: &mut Context, number: u64) {
        let Some(it) = self.transactions.computing.remove(&number) else { return };
        self.give_back(cx, &it, number);
        let Computation { client, requests, watched, gather, terms, .. } = it;
        self.begin_computation(cx, client, (requests, &watched), gather, terms.in_turn());
    }

    /// Aborts the computation and sends `reply` to the client.
    fn end_computation(&mut self, cx: &mut Context, number: u64, reply: &[u8]) {
        let Some(it) = self.transactions.computing.remove(&number) else { return };
        self.give_back(cx, &it, number);
        self.answer_waiting(cx, &it.client, &it.watched, &[reply.to_vec()]);
    }

    fn give_back(&mut self, cx: &mut Context, it: &Computation, number: u64) {
        let asked = it.shards[..it.asked].iter().copied();
        let shards = asked.filter(|shard| !it.refused.contains(shard)).collect();
        self.begin_ending(cx, number, Ending::new(it.id, it.home, Some(false), shards));
    }
}

impl Computation {
    /// Reduces a pop over several keys to the same command on the first non-empty key.
    fn taken(&mut self) -> Option<Vec<(ShardId, u16, ArgsBuf)>> {
        let request = self.requests.first().filter(|_| self.takes)?;
        let has_value = |lent: &&Lent| lent.value.as_deref() != Some(b"+none\r\n");
        let Some(lent) = self.keys.iter().find(has_value) else {
            let nothing: &[u8] = if request.args().is_resp2() { b"*-1\r\n" } else { b"_\r\n" };
            self.gather.answer(0, nothing);
            return Some(Vec::new());
        };
        Some(vec![(lent.shard, slot_of(&lent.key).0, only_on(request.args(), &lent.key)?)])
    }

    /// Splits an `XREADGROUP` into one command per stream.
    fn delivered(&mut self) -> Option<Vec<(ShardId, u16, ArgsBuf)>> {
        let read = self.group_read.take()?;
        let keys: BTreeMap<&[u8], &Lent> = self.keys.iter().map(|it| (&it.key[..], it)).collect();
        let pending = |key: &[u8]| keys.get(key).and_then(|lent| lent.expires_at.as_deref());
        let commands = read.commands(|key| pending(key).is_none_or(is_without_group));
        let deed = |(key, args): (Vec<u8>, ArgsBuf)| {
            Some((keys.get(&key[..])?.shard, slot_of(&key).0, args))
        };
        let deeds: Vec<_> = commands.into_iter().map(deed).collect::<Option<_>>()?;
        self.gather.cut_only_request(deeds.len(), Combine::Streams);
        Some(deeds)
    }

    /// Computes the reply and the writes of a single-element move.
    fn moved(&mut self) -> Option<Vec<(ShardId, u16, ArgsBuf)>> {
        let (moves, [from, to]) = (self.moves.as_ref()?, self.keys.as_slice()) else {
            return None;
        };
        let kinds = [from.value.as_deref()?, to.value.as_deref()?];
        let found = from.expires_at.as_deref()?;
        let (reply, deeds) = moves.done((&from.key, &to.key), kinds, found);
        let deed = |(lent, mut args): (&Lent, ArgsBuf)| {
            args.set_database(lent.database);
            (lent.shard, slot_of(&lent.key).0, args)
        };
        let deeds = deeds.into_iter().flatten();
        let deeds = [from, to].into_iter().zip(deeds).map(deed).collect();
        self.gather.answer(0, &reply);
        Some(deeds)
    }

    /// Executes the commands on the borrowed values in a temporary keyspace. Returns the writes
    /// (shard, slot, arguments) and any input that scripts still lack.
    fn execute(
        &mut self,
        (hash_seed, seed): (u64, u64),
        (now_ms, level): (u64, u8),
    ) -> (Vec<(ShardId, u16, ArgsBuf)>, Lacks) {
        let owned = SlotSet::from_ranges(&[(Slot(0), Slot(SLOTS - 1))]);
        let mut keyspace = Keyspace::new(hash_seed);
        keyspace.choose_by(seed);
        // The shards have already decided which keys expired, so none may expire here.
        let expiries = self.keys.iter().filter_map(Lent::expires_at_ms);
        let now_ms = expiries.map(|at_ms| at_ms.saturating_sub(1)).fold(now_ms, u64::min);
        let lent = self.keys.iter().map(|lent| (lent.database, lent.key.as_slice()));
        let lent: BTreeSet<(u8, &[u8])> = lent.collect();
        let known = &self.terms.known;
        let (lacks, user, denied) = (Lacks::default(), &*self.client.user, &mut self.denied);
        let mut access = LentKeys { lent: &lent, known, lacks, user, denied };
        let (said, slots) = (&mut self.said, &owned);
        let mut run = |slot: u16, args: Args<'_>| {
            let keyspace = &mut keyspace;
            if let Some(script) = ScriptCall::of(args) {
                let database = args.database();
                let place = ScriptPlace { keyspace, slots, now_ms, database, level };
                let (reply, mut messages) = run_script(place, &script, &mut access);
                said.append(&mut messages);
                return reply;
            }
            let slot = (slot != WHOLE_SHARD).then_some(Slot(slot));
            let scope = Scope { slot, now_ms, ttl_clock_ms: now_ms, owned: slots };
            let mut reply = Vec::new();
            execute::write(keyspace, &scope, args, &mut reply);
            reply
        };
        for lent in &self.keys {
            let (Some(value), Some(expires_at)) = (&lent.value, &lent.expires_at) else { continue };
            let (slot, args) = lent.write(value, expires_at);
            run(slot, args.as_args());
        }
        for (part, request) in self.requests.iter().enumerate() {
            self.gather.answer(part, &run(request.slot, request.args()));
        }
        let mut deeds = Vec::new();
        for lent in &self.keys {
            let told = [&b"DUMP"[..], b"PEXPIRETIME"].map(|verb| {
                let (slot, args) = lent.ask(&[verb, &lent.key]);
                run(slot, args.as_args())
            });
            let [value, expires_at] = &told;
            if Some(value) != lent.value.as_ref() || Some(expires_at) != lent.expires_at.as_ref() {
                let (slot, args) = lent.write(value, expires_at);
                deeds.push((lent.shard, slot, args));
            }
        }
        (deeds, access.lacks)
    }
}
