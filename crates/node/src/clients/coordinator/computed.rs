//! Cross-shard commands that cannot be split, such as `RENAME` or `SUNIONSTORE` (P16).
//!
//! Each shard locks its keys, and this node *borrows* their values. The node executes the commands
//! on a small temporary keyspace, then writes the changed keys back in a transaction that already
//! holds the locks. The cost is proportional to the total size of the values. The meta shard itself
//! executes its commands in that transaction, such as `FUNCTION LOAD`.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_kv::command::{Merge, entry_of};
use flotilla_kv::entry::WHOLE_SHARD;
use flotilla_kv::scripts::{
    Message, ScriptCall, ScriptContext, ScriptSetting, Stop, key_in_other_database, run_script_with,
};
use flotilla_kv::{
    Args, ArgsBuf, KeyEvent, Keyspace, Scope, Slot, SlotSet, TransactionId, execute,
};
use flotilla_raft::Time;
use flotilla_resp::{Value, parse_value};
use flotilla_shard::{LEVEL_2, META, SLOTS, ShardId, slot_of};

use super::element::{Move, pops_first_nonempty, with_single_key};
use super::query::SuspendedCommands;
use super::reachability::Delayed;
use super::script::{BorrowedKeys, MissingInput};
use super::second_phase::SecondPhase;
use super::stream_reads::{GroupRead, is_without_group};
use super::{Attempt, Participant, WaitingClient};
use crate::clients::Clients;
use crate::clients::coordinator::gather::Gather;
use crate::clients::plan::{Request, RequestList};
use crate::clients::requests::{CoordinatorRequest, ReplyKind, ShardReply, commands, errors};
use crate::clients::scripts::{Asker, RESTARTS_FOR_RECEIVERS, TOO_MANY_QUESTIONS};
use crate::context::Context;
use crate::limits::{BORROWED_BYTES_MAX, QUERIES_MAX, RESTARTS_MAX};
use crate::shards::Shards;

const TOO_MUCH: &[u8] = b"-ERR the command was not executed: it needs more than 64 MiB of values \
    from several shards\r\n";

/// A serialized element takes at least about this many bytes.
const ELEMENT_BYTES: usize = 5;

const ALL_KEYS: &[u8] =
    b"-ERR the script was not executed: it swaps databases, which a script can \
    do only if one shard has all keys\r\n";
const TOO_MANY_KEYS: &[u8] =
    b"-ERR the script was not executed: it uses too many keys that KEYS does \
    not name\r\n";

/// Commands that wait for the values of their keys.
#[derive(Debug)]
pub(super) struct Computation {
    id: TransactionId,
    client: WaitingClient,
    gather: Gather,
    requests: RequestList,
    /// Set if the computation is a single command that moves one element.
    moves: Option<Move>,
    /// Whether the computation is a single command that pops from its first non-empty key.
    is_pop: bool,
    /// Set if the computation is a single `XREADGROUP`.
    group_read: Option<GroupRead>,
    keys: Vec<BorrowedKey>,
    /// The shards in which the client watches keys.
    watched: Vec<ShardId>,
    /// The participants, by ascending number.
    shards: Vec<ShardId>,
    /// The shard that decides the transaction.
    primary: ShardId,
    /// The number of shards that were sent a lock request, and the number that hold their locks.
    asked: usize,
    locked: usize,
    /// Shards that certainly did not get the request.
    refused: Vec<ShardId>,
    /// Bytes borrowed so far.
    bytes: usize,
    /// Messages that scripts publish.
    to_publish: Vec<Message>,
    /// The keyspace events of the commands, if any client wants events.
    events: Option<Vec<KeyEvent>>,
    retry_state: RetryState,
}

/// The writes (shard, slot, arguments) of executed commands, and any input that scripts still lack.
type Computed = (Vec<(ShardId, u16, ArgsBuf)>, MissingInput);

/// The seeds, the time and the feature level with which commands are executed.
#[derive(Clone, Copy, Debug)]
struct Setting {
    hash_seed: u64,
    seed: u64,
    now_ms: u64,
    /// Scripts see times after this one.
    after_micros: u64,
    level: u8,
}

/// A computation on values that are too large for the event loop (P15).
#[derive(Debug)]
pub(crate) struct ComputationJob {
    computation: Computation,
    setting: Setting,
    result: Computed,
}

impl ComputationJob {
    /// Executes the commands.
    pub(crate) fn run(&mut self) {
        self.result = self.computation.execute(self.setting, true);
    }
}

/// The parameters of a computation that carry over to a retry.
#[derive(Clone, Debug)]
pub(super) struct RetryState {
    /// Whether the shards are asked one at a time.
    sequential: bool,
    /// When the commands time out.
    pub(super) deadline: Time,
    /// Undeclared keys that scripts have used, with their databases.
    extra_keys: Vec<(u8, Vec<u8>)>,
    /// The scripts' whole-keyspace queries and questions to this node, with their results.
    pub(super) known: Vec<(ArgsBuf, Vec<u8>)>,
    /// The number of restarts for undeclared keys or for questions.
    runs: u32,
    /// The number of restarts for whole-keyspace queries.
    queries: u32,
}

impl RetryState {
    /// The parameters of the first attempt.
    pub(super) fn new(deadline: Time) -> Self {
        Self {
            sequential: false,
            deadline,
            extra_keys: Vec::new(),
            known: Vec::new(),
            runs: 0,
            queries: 0,
        }
    }

    /// The parameters of a retry, which locks in shard order and so cannot deadlock.
    pub(super) fn sequential(self) -> Self {
        Self { sequential: true, ..self }
    }
}

/// A borrowed key with its `DUMP` and `PEXPIRETIME` replies, or the replies to the queries of a
/// [`Move`] or a [`GroupRead`].
#[derive(Debug)]
struct BorrowedKey {
    shard: ShardId,
    database: u8,
    key: Vec<u8>,
    value: Option<Vec<u8>>,
    expires_at: Option<Vec<u8>>,
}

impl BorrowedKey {
    /// Whether the key exists, by the reply to `TYPE`.
    fn exists(&self) -> bool {
        self.value.as_deref() != Some(b"+none\r\n")
    }

    /// The key's expiry, in Unix milliseconds.
    fn expires_at_ms(&self) -> Option<u64> {
        number(self.expires_at.as_ref()?)
    }

    /// Builds a command on this key, with its slot and database.
    fn command(&self, words: &[&[u8]]) -> (u16, ArgsBuf) {
        let mut args = ArgsBuf::from_slices(words);
        args.set_database(self.database);
        (slot_of(&self.key).0, args)
    }

    /// Builds a write that breaks the watches of an absent key, if writing the key back may not:
    /// by this `PEXPIRETIME` reply the key was deleted again, or may expire before it arrives.
    fn touch(&self, expires_at: &[u8], level: u8) -> Option<(ShardId, u16, ArgsBuf)> {
        if self.expires_at.as_deref() != Some(b":-2\r\n") || expires_at == b":-1\r\n" {
            return None;
        }
        let (slot, mut args) = self.command(&[b"SET", &self.key, b""]);
        if level >= LEVEL_2 {
            args.set_quiet();
        }
        Some((self.shard, slot, args))
    }

    /// Builds the command that sets this key from a `DUMP` reply and a `PEXPIRETIME` reply. A quiet
    /// command has no keyspace events.
    fn write(&self, value: &[u8], expires_at: &[u8], is_quiet: bool) -> (u16, ArgsBuf) {
        let (slot, mut args) = match parse_value(value) {
            Ok(Some((Value::Bulk(payload), _))) => {
                let at = number(expires_at).unwrap_or(0).to_string();
                let at = at.as_bytes();
                self.command(&[b"RESTORE", &self.key, at, &payload, b"REPLACE", b"ABSTTL"])
            }
            _ => self.command(&[b"DEL", &self.key]),
        };
        if is_quiet {
            args.set_quiet();
        }
        (slot, args)
    }
}

/// Whether a request is a command of the meta shard, which the node can't execute.
fn is_of_meta(request: &Request) -> bool {
    request.shard == META && !request.spans_shards
}

/// Parses a non-negative integer reply.
fn number(reply: &[u8]) -> Option<u64> {
    str::from_utf8(reply.strip_prefix(b":")?.strip_suffix(b"\r\n")?).ok()?.parse().ok()
}

impl Clients {
    /// Begins a computation whose scripts also use the undeclared keys `extra_keys`.
    pub(in crate::clients) fn begin_computation_with(
        &mut self,
        cx: &mut Context,
        client: WaitingClient,
        (requests, watched): (RequestList, Vec<ShardId>),
        gather: Gather,
        extra_keys: Vec<(u8, Vec<u8>)>,
    ) {
        let retry_state = RetryState { extra_keys, ..RetryState::new(cx.request_deadline()) };
        self.begin_computation(
            cx,
            SuspendedCommands { client, requests, watched, gather, retry_state },
        );
    }

    /// Begins a computation: commands of which at least one has keys in several shards.
    pub(super) fn begin_computation(&mut self, cx: &mut Context, commands: SuspendedCommands) {
        let SuspendedCommands { requests, watched, retry_state, .. } = &commands;
        let (mut keys, mut known): (Vec<BorrowedKey>, _) = (Vec::new(), BTreeSet::new());
        let mut add_key = |database: u8, key: &[u8]| {
            let owner = cx.map.as_ref().and_then(|map| map.owner(slot_of(key)));
            if let Some(shard) = owner.filter(|_| known.insert((database, key.to_vec()))) {
                let (value, expires_at) = (None, None);
                keys.push(BorrowedKey { shard, database, key: key.to_vec(), value, expires_at });
            }
        };
        for request in requests {
            let args = request.args();
            if let Some(script) = ScriptCall::of(args) {
                script.keys.iter().for_each(|key| add_key(args.database(), key));
            }
            let named = entry_of(args).and_then(|spec| spec.keys(args).ok());
            named.into_iter().flatten().for_each(|(_, key)| add_key(args.database(), key));
            if let Some((database, key)) = key_in_other_database(args) {
                add_key(database, key);
            }
        }
        retry_state.extra_keys.iter().for_each(|(database, key)| add_key(*database, key));
        let mut shards: Vec<ShardId> = keys.iter().map(|borrowed| borrowed.shard).collect();
        // Most commands that store a result store it in their first key. The primary's events come
        // first, and Redis announces a moved element's push before its pop.
        let moves = Move::of(requests);
        let first = usize::from(matches!(moves, Some(Move::List { .. })));
        let primary = shards.get(first).or(shards.first()).copied().unwrap_or(META);
        shards.extend(watched);
        shards.extend(requests.iter().any(is_of_meta).then_some(META));
        shards.sort_unstable();
        shards.dedup();
        if let Some(shard) = self.unreachable_among(&shards) {
            return self.delay(shard, Delayed { commands, begin: Self::begin_computation });
        }
        let SuspendedCommands { client, requests, watched, mut gather, retry_state } = commands;
        gather.reset();
        let number = self.requests.next_number();
        let id = TransactionId { node: cx.me.0, incarnation: cx.origin.incarnation, number };
        let (asked, locked) = (0, 0);
        let computation = Computation {
            id,
            client,
            gather,
            moves,
            is_pop: pops_first_nonempty(&requests),
            group_read: GroupRead::of(&requests),
            requests,
            keys,
            watched,
            shards,
            primary,
            asked,
            locked,
            refused: Vec::new(),
            bytes: 0,
            to_publish: Vec::new(),
            events: (cx.level >= LEVEL_2 && self.channels.want_key_events().0).then(Vec::new),
            retry_state,
        };
        let has_keys = !computation.shards.is_empty();
        self.transactions.computing.insert(number, computation);
        if has_keys {
            self.lock_and_fetch(number);
        } else {
            self.compute(cx, number, cx.last_now.wall_ms);
        }
    }

    /// Asks shards to lock their keys and return the values.
    fn lock_and_fetch(&mut self, number: u64) {
        let Some(computation) = self.transactions.computing.get_mut(&number) else { return };
        let until = if computation.retry_state.sequential {
            computation.asked + 1
        } else {
            computation.shards.len()
        };
        let shards = computation.shards[computation.asked..until].to_vec();
        computation.asked = until;
        let (id, primary, deadline) =
            (computation.id, computation.primary, computation.retry_state.deadline);
        let waits = computation.retry_state.sequential;
        for shard in shards {
            let Some(computation) = self.transactions.computing.get(&number) else { return };
            let client =
                if computation.watched.contains(&shard) { computation.client.watch } else { 0 };
            let mut commands = vec![(
                CoordinatorRequest::Lock,
                WHOLE_SHARD,
                commands::hold(id, primary, waits, client),
            )];
            if shard == META {
                commands.push((CoordinatorRequest::Ignored, WHOLE_SHARD, commands::lock_meta()));
            }
            for (at, borrowed) in
                computation.keys.iter().enumerate().filter(|(_, borrowed)| borrowed.shard == shard)
            {
                let key_queries = match (&computation.moves, &computation.group_read) {
                    (Some(moves), _) => moves.key_queries(at == 0, &borrowed.key),
                    (_, Some(read)) => read.key_queries(&borrowed.key),
                    _ if computation.is_pop => {
                        [&b"TYPE"[..], b"EXISTS"].map(|verb| vec![verb, &borrowed.key])
                    }
                    _ => [&b"DUMP"[..], b"PEXPIRETIME"].map(|verb| vec![verb, &borrowed.key]),
                };
                let key_queries = key_queries.map(|words| borrowed.command(&words));
                let parts = key_queries.into_iter().zip([
                    CoordinatorRequest::KeyValue(at as u32),
                    CoordinatorRequest::KeyDetail(at as u32),
                ]);
                commands.extend(parts.map(|((slot, args), part)| (part, slot, args)));
            }
            self.submit_joined(shard, number, commands, deadline);
        }
    }

    /// Handles a shard's reply to the lock request or to a value query.
    pub(super) fn on_fetch_reply(
        &mut self,
        cx: &mut Context,
        shards: &Shards,
        number: u64,
        shard: ShardId,
        request: CoordinatorRequest,
        ShardReply { kind, bytes: reply }: ShardReply<'_>,
    ) {
        let Some(computation) = self.transactions.computing.get_mut(&number) else { return };
        if let CoordinatorRequest::KeyValue(at) | CoordinatorRequest::KeyDetail(at) = request {
            let borrowed = &mut computation.keys[at as usize];
            let fetched = if request == CoordinatorRequest::KeyValue(at) {
                &mut borrowed.value
            } else {
                &mut borrowed.expires_at
            };
            *fetched = Some(reply.to_vec());
            computation.bytes += reply.len();
            let is_expected = (computation.group_read.is_some() && is_without_group(reply))
                || (computation.moves.is_some() && reply.starts_with(b"-WRONGTYPE "));
            let has_failed = reply.first() == Some(&b'-') && !is_expected;
            if has_failed || computation.bytes > BORROWED_BYTES_MAX {
                let reply = if has_failed { reply } else { TOO_MUCH };
                return self.end_computation(cx, number, reply);
            }
        } else if kind == ReplyKind::Ok {
            computation.locked += 1;
            if computation.locked == computation.asked
                && computation.asked < computation.shards.len()
            {
                return self.lock_and_fetch(number);
            }
        } else if kind == ReplyKind::Busy {
            return self.retry_computation(cx, number);
        } else if kind == ReplyKind::Uncertain {
            let reply = errors::not_locked(cx, shard);
            return self.end_computation(cx, number, reply.as_bytes());
        } else {
            if kind == ReplyKind::Refused {
                computation.refused.push(shard);
            }
            return self.end_computation(cx, number, reply);
        }
        let Some(computation) = self.transactions.computing.get(&number) else { return };
        let is_fetched =
            |borrowed: &BorrowedKey| borrowed.value.is_some() && borrowed.expires_at.is_some();
        if computation.locked == computation.shards.len() && computation.keys.iter().all(is_fetched)
        {
            self.compute(cx, number, shards.clock.of_cluster_ms(cx));
        }
    }

    /// Executes the commands at `now_ms`, once all values have arrived, and starts the write-back.
    fn compute(&mut self, cx: &mut Context, number: u64, now_ms: u64) {
        let Some(mut computation) = self.transactions.computing.remove(&number) else { return };
        let hash_seed = cx.record.as_ref().map_or(0, |record| record.hash_seed);
        let after_micros = self.scripts.reserve_times(cx.me, now_ms, computation.requests.len());
        let (seed, level) = (cx.jitter(u64::MAX), cx.level);
        let setting = Setting { hash_seed, seed, now_ms, after_micros, level };
        let is_split = computation.group_read.is_some();
        let writes = computation
            .plan_move()
            .or_else(|| computation.plan_pop())
            .or_else(|| computation.plan_group_read());
        let is_small = computation.bytes / ELEMENT_BYTES <= cx.options.max_inline_elements;
        let result = match writes {
            Some(writes) => Some((writes, MissingInput::default())),
            None => is_small.then(|| computation.execute(setting, false)),
        };
        let is_short = |(_, missing): &Computed| !matches!(missing.stop, Some((Stop::IsLong, _)));
        let Some(result) = result.filter(is_short) else {
            let job = ComputationJob { computation, setting, result: Default::default() };
            self.transactions.offloaded.insert(number);
            return self.transactions.jobs.push_back(job);
        };
        self.write_back(cx, computation, result, is_split);
    }

    /// Continues a computation whose commands a job has executed.
    pub(crate) fn finish_computation_job(&mut self, cx: &mut Context, job: ComputationJob) {
        self.transactions.offloaded.remove(&job.computation.id.number);
        self.write_back(cx, job.computation, job.result, false);
    }

    /// Commits a computation's writes, or restarts the computation with the input that it lacks.
    /// `is_split` says whether each write is a part of the client's request.
    fn write_back(
        &mut self,
        cx: &mut Context,
        computation: Computation,
        (writes, missing): Computed,
        is_split: bool,
    ) {
        let number = computation.id.number;
        if !missing.is_empty() {
            return self.restart_computation(cx, computation, missing);
        }
        self.record_notes(computation.client.conn, missing.notes, cx.last_now);
        // The replies to a pop, an `XREADGROUP` or the meta shard's commands come from the shards.
        let replies = if computation.gather.is_complete() {
            computation.gather.answers()
        } else {
            Vec::new()
        };
        if computation.shards.is_empty() {
            self.publish_all(cx, computation.to_publish);
            return self.answer_waiting(cx, &computation.client, &[], &replies);
        }
        let computed_part = computation.requests.iter().take_while(|it| is_of_meta(it)).count();
        // Commit even without writes: the primary confirms that all locks were held throughout.
        let part = |shard: ShardId| {
            let own = writes.iter().enumerate().filter(|(_, (of, ..))| *of == shard);
            let part_of = |at| if is_split { at } else { computed_part };
            let commands = own.map(|(at, (_, slot, args))| (part_of(at), *slot, args.clone()));
            let requests = computation.requests.iter().enumerate();
            let of_meta = requests.filter(|(_, request)| shard == META && is_of_meta(request));
            let of_meta = of_meta.map(|(at, request)| (at, request.slot, request.args().into()));
            let commands = commands.chain(of_meta).collect();
            Participant { shard, commands, is_watched: computation.watched.contains(&shard) }
        };
        let others =
            computation.shards.iter().copied().filter(|shard| *shard != computation.primary);
        let shards: Vec<Participant> = others.chain([computation.primary]).map(part).collect();
        let attempt = Attempt {
            id: computation.id,
            expects_element: computation.is_pop && computation.keys.iter().any(BorrowedKey::exists),
            client: computation.client,
            gather: computation.gather,
            shards,
            asked: 0,
            answered: 0,
            refused: Vec::new(),
            sequential: false,
            deadline: computation.retry_state.deadline,
            is_committed: false,
            computed: Some((computation.requests, replies)),
            to_publish: computation.to_publish,
            events: computation.events.unwrap_or_default(),
        };
        self.transactions.open.insert(number, attempt);
        self.prepare_or_commit(cx, number);
    }

    /// Releases the locks after a run that does not count, and fetches the input that it lacked. A
    /// run that lacked nothing was stopped at a limit.
    fn restart_computation(
        &mut self,
        cx: &mut Context,
        computation: Computation,
        missing: MissingInput,
    ) {
        self.release_locks(cx, &computation, computation.id.number);
        let Computation { client, requests, watched, gather, mut retry_state, .. } = computation;
        let MissingInput { keys, query, all_keys, stop, notes } = missing;
        let (lacks_keys, asks) = (!keys.is_empty(), !notes.questions.is_empty());
        retry_state.extra_keys.extend(keys);
        *(if query.is_some() { &mut retry_state.queries } else { &mut retry_state.runs }) += 1;
        let error = match &stop {
            _ if all_keys => Some(ALL_KEYS),
            Some((_, error)) if !lacks_keys && !asks && query.is_none() => Some(&error[..]),
            _ if retry_state.runs > RESTARTS_MAX && !lacks_keys => Some(TOO_MANY_QUESTIONS),
            _ if retry_state.runs > RESTARTS_MAX || retry_state.queries > QUERIES_MAX => {
                Some(TOO_MANY_KEYS)
            }
            _ => None,
        };
        if let Some(error) = error {
            return self.answer_waiting(cx, &client, &watched, &[error]);
        }
        retry_state.sequential |= query.is_none() && !asks;
        let conn = client.conn;
        let commands = SuspendedCommands { client, requests, watched, gather, retry_state };
        match query {
            Some(query) => self.query_all_shards(cx, query, commands),
            None if asks => self.ask_node(conn, notes.questions, Asker::OnNode(Box::new(commands))),
            None => self.begin_computation(cx, commands),
        }
    }

    /// Releases the locks and retries in shard order, which cannot deadlock.
    fn retry_computation(&mut self, cx: &mut Context, number: u64) {
        let Some(computation) = self.transactions.computing.remove(&number) else { return };
        self.release_locks(cx, &computation, number);
        let Computation { client, requests, watched, gather, retry_state, .. } = computation;
        let retry_state = retry_state.sequential();
        self.begin_computation(
            cx,
            SuspendedCommands { client, requests, watched, gather, retry_state },
        );
    }

    /// Aborts the computation and sends `reply` to the client.
    fn end_computation(&mut self, cx: &mut Context, number: u64, reply: &[u8]) {
        let Some(computation) = self.transactions.computing.remove(&number) else { return };
        self.release_locks(cx, &computation, number);
        self.answer_waiting(cx, &computation.client, &computation.watched, &[reply.to_vec()]);
    }

    fn release_locks(&mut self, cx: &mut Context, computation: &Computation, number: u64) {
        let asked = computation.shards[..computation.asked].iter().copied();
        let shards = asked.filter(|shard| !computation.refused.contains(shard)).collect();
        self.begin_second_phase(
            cx,
            number,
            SecondPhase::new(computation.id, computation.primary, Some(false), shards),
        );
    }
}

impl Computation {
    /// Reduces a pop over several keys to the same command on the first non-empty key.
    fn plan_pop(&self) -> Option<Vec<(ShardId, u16, ArgsBuf)>> {
        let request = self.requests.first().filter(|_| self.is_pop)?;
        // A shard checks the arguments also if all keys are empty.
        let borrowed = self.keys.iter().find(|key| key.exists()).or(self.keys.first())?;
        Some(vec![(
            borrowed.shard,
            slot_of(&borrowed.key).0,
            with_single_key(request.args(), &borrowed.key)?,
        )])
    }

    /// Splits an `XREADGROUP` into one command per stream.
    fn plan_group_read(&mut self) -> Option<Vec<(ShardId, u16, ArgsBuf)>> {
        let read = self.group_read.take()?;
        let keys: BTreeMap<&[u8], &BorrowedKey> =
            self.keys.iter().map(|borrowed| (&borrowed.key[..], borrowed)).collect();
        let pending =
            |key: &[u8]| keys.get(key).and_then(|borrowed| borrowed.expires_at.as_deref());
        let commands = read.commands(|key| pending(key).is_none_or(is_without_group));
        let to_write = |(key, args): (Vec<u8>, ArgsBuf)| {
            Some((keys.get(&key[..])?.shard, slot_of(&key).0, args))
        };
        let writes: Vec<_> = commands.into_iter().map(to_write).collect::<Option<_>>()?;
        self.gather.split_only_request(writes.len(), Merge::Streams);
        Some(writes)
    }

    /// Computes the reply and the writes of a single-element move.
    fn plan_move(&mut self) -> Option<Vec<(ShardId, u16, ArgsBuf)>> {
        let (moves, [from, to]) = (self.moves.as_ref()?, self.keys.as_slice()) else {
            return None;
        };
        let kinds = [from.value.as_deref()?, to.value.as_deref()?];
        let found = from.expires_at.as_deref()?;
        let (reply, writes) = moves.plan((&from.key, &to.key), kinds, found);
        let to_write = |(borrowed, mut args): (&BorrowedKey, ArgsBuf)| {
            args.set_database(borrowed.database);
            (borrowed.shard, slot_of(&borrowed.key).0, args)
        };
        let writes = writes.into_iter().flatten();
        let writes = [from, to].into_iter().zip(writes).map(to_write).collect();
        self.gather.answer(0, &reply);
        Some(writes)
    }

    /// Executes the commands on the borrowed values in a temporary keyspace. Only a job may run
    /// long scripts.
    fn execute(&mut self, setting: Setting, is_job: bool) -> Computed {
        let Setting { hash_seed, seed, now_ms, after_micros, level } = setting;
        self.gather.reset();
        self.to_publish.clear();
        let owned = SlotSet::from_ranges(&[(Slot(0), Slot(SLOTS - 1))]);
        let mut keyspace = Keyspace::new(hash_seed);
        keyspace.set_random_seed(seed);
        keyspace.set_level(level);
        keyspace.advance_script_clock(after_micros);
        // The shards have already decided which keys expired, so none may expire here.
        let expiries = self.keys.iter().filter_map(BorrowedKey::expires_at_ms);
        let now_ms = expiries.map(|at_ms| at_ms.saturating_sub(1)).fold(now_ms, u64::min);
        let borrowed =
            self.keys.iter().map(|borrowed| (borrowed.database, borrowed.key.as_slice()));
        let borrowed: BTreeSet<(u8, &[u8])> = borrowed.collect();
        let known = &self.retry_state.known;
        let mut access =
            BorrowedKeys { borrowed: &borrowed, known, missing: MissingInput::default() };
        let may_ask_for_receivers = self.retry_state.runs < RESTARTS_FOR_RECEIVERS;
        let (to_publish, slots) = (&mut self.to_publish, &owned);
        let has_events = self.events.is_some();
        if has_events {
            keyspace.record_events();
        }
        let mut run = |keyspace: &mut Keyspace, slot: u16, args: Args<'_>| {
            if let Some(script) = ScriptCall::of(args) {
                if access.missing.stop.is_some() {
                    return Vec::new();
                }
                let mut setting = ScriptSetting::of(args);
                (setting.is_long, setting.may_ask_for_receivers) = (is_job, may_ask_for_receivers);
                setting.answers.extend(known.iter().map(|(asked, it)| (asked.as_args(), &it[..])));
                let database = args.database();
                let place = ScriptContext { keyspace, slots, now_ms, database, level };
                let mut run = run_script_with(place, &script, &setting, &mut access);
                to_publish.append(&mut run.to_publish);
                access.missing.notes.extend(run.notes);
                access.missing.stop = run.stop.map(|stop| (stop, run.reply.clone()));
                return run.reply;
            }
            let slot = (slot != WHOLE_SHARD).then_some(Slot(slot));
            let scope = Scope { slot, now_ms, ttl_clock_ms: now_ms, owned: slots };
            let mut reply = Vec::new();
            execute::write(keyspace, &scope, args, &mut reply);
            reply
        };
        for borrowed in &self.keys {
            let (Some(value), Some(expires_at)) = (&borrowed.value, &borrowed.expires_at) else {
                continue;
            };
            let (slot, args) = borrowed.write(value, expires_at, has_events);
            run(&mut keyspace, slot, args.as_args());
        }
        // A write breaks watches also if the key had that value already.
        let id_of = |keyspace: &Keyspace, borrowed: &BorrowedKey| {
            keyspace.awaited_key(slot_of(&borrowed.key), borrowed.database, &borrowed.key)
        };
        for borrowed in &self.keys {
            keyspace.set_awaited(id_of(&keyspace, borrowed), true);
        }
        for (part, request) in self.requests.iter().enumerate().filter(|(_, it)| !is_of_meta(it)) {
            self.gather.answer(part, &run(&mut keyspace, request.slot, request.args()));
        }
        let written = keyspace.take_awaited_changes().unwrap_or_default().changed;
        let mut writes = Vec::new();
        for borrowed in &self.keys {
            let fetched = [&b"DUMP"[..], b"PEXPIRETIME"].map(|verb| {
                let (slot, args) = borrowed.command(&[verb, &borrowed.key]);
                run(&mut keyspace, slot, args.as_args())
            });
            let [value, expires_at] = &fetched;
            if written.contains(&id_of(&keyspace, borrowed))
                || Some(value) != borrowed.value.as_ref()
                || Some(expires_at) != borrowed.expires_at.as_ref()
            {
                writes.extend(borrowed.touch(expires_at, level));
                let (slot, args) = borrowed.write(value, expires_at, has_events);
                writes.push((borrowed.shard, slot, args));
            }
        }
        self.events = has_events.then(|| keyspace.take_events());
        (writes, access.missing)
    }
}
