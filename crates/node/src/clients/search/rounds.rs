//! The rounds of one search.
//!
//! | stage | requests | next stage |
//! |---|---|---|
//! | statistics | each shard, for ranked text on several shards | parts |
//! | parts | each shard | the reply; for a deletion, keys |
//! | keys | `UNLINK` of a page of keys | parts, or after the last page, definition |
//! | definition | the drop of the index in shard 0 | the reply |
//!
//! A shard that is not ready is asked again after a pause, so it holds up no other read of this
//! node. A search whose long parts find no room drops all its parts, and repeats the stage after a
//! pause. Any error ends the search: no reply lacks a shard.
//!
//! Invariant: all parts of one stage were routed by one slot map, so they cover each key once. With
//! a new map or a new definition, the command starts again as a whole (P14). A deletion instead
//! goes on with its next page: by then the command's name may mean an index with other keys.

use flotilla_kv::entry::WHOLE_SHARD;
use flotilla_kv::execute::reply_too_long;
use flotilla_kv::index_catalog::{NamedIndex, UNKNOWN_DROPPED_INDEX};
use flotilla_kv::indexes::{NotReady, Query, Round};
use flotilla_kv::rare::Limit;
use flotilla_kv::{ArgsBuf, internal};
use flotilla_raft::Time;
use flotilla_resp::{Value, encode, parse_value};
use flotilla_search::{Error, Request as SearchRequest, Verb, merge_statistics};
use flotilla_shard::{Gate, META, ShardId, slot_of};
use smallvec::smallvec;

use super::{Env, MergeJob, Progress, compat, error_reply, refusal};
use crate::requests::shard_reply::{KEYS_MOVED, bulk_in, is_error, is_refusal};
use crate::requests::{Intent, ReplyTo, Request, RequestList};
use crate::shards::replies::is_long_or_postponed;

/// The first pause before a shard is asked again. Each further one is twice as long.
const PAUSE_MICROS_MIN: u64 = 1_000;
const PAUSE_MICROS_MAX: u64 = 64_000;
/// A deletion finds this many keys in one round.
const DELETED_PER_ROUND: usize = 4_000;
/// A deletion waits this long beyond its deadline for the map by which keys have moved.
const MAP_MICROS_MAX: u64 = 60_000_000;

const LEADER_LAGS: &[u8] = b"-CLUSTERDOWN the leader of a shard has not received the index from \
    shard 0; the command was not applied\r\n";
const PARTLY_DELETED: &[u8] = b"-UNCERTAIN a shard is unavailable: the index remains, but some of \
    its keys may be deleted; repeat the command\r\n";

/// One client's search.
#[derive(Debug)]
pub(crate) struct Search {
    index: NamedIndex,
    verb: Verb,
    /// The arguments from the index's name on, and the same in parsed form.
    words: Vec<Vec<u8>>,
    request: SearchRequest,
    goal: Goal,
    stage: Stage,
    /// The epoch of the slot map when the stage began.
    map_epoch: u64,
    /// The parts that the stage has gathered.
    parts: Vec<Vec<u8>>,
    /// Whether the round has dropped its parts, for lack of memory or after a move of keys.
    has_dropped_parts: bool,
    /// The number of requests without a reply.
    open: usize,
    /// The shards to ask again.
    unready: Vec<ShardId>,
    /// The error that ends the search once no request is open.
    failure: Option<Vec<u8>>,
    pause_micros: u64,
    /// The time until which a leader may lack the index.
    deadline: Time,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Goal {
    Reply { is_resp3: bool },
    Deletion,
}

#[derive(Debug)]
enum Stage {
    Statistics,
    Parts { statistics: Option<Vec<u8>> },
    Keys { is_last_page: bool },
    Definition,
}

impl Search {
    /// A search whose result goes to the client. `options` follow the index's name.
    pub(super) fn for_reply(
        index: &NamedIndex,
        verb: Verb,
        options: &[&[u8]],
        is_resp3: bool,
    ) -> Result<Self, Error> {
        let words = [&[&index.name[..]], options].concat();
        Ok(Self {
            index: index.clone(),
            verb,
            request: SearchRequest::parse(verb, &index.definition, &words)?,
            words: words.into_iter().map(<[u8]>::to_vec).collect(),
            goal: Goal::Reply { is_resp3 },
            stage: Stage::Statistics,
            map_epoch: 0,
            parts: Vec::new(),
            has_dropped_parts: false,
            open: 0,
            unready: Vec::new(),
            failure: None,
            pause_micros: PAUSE_MICROS_MIN,
            deadline: Time::NEVER,
        })
    }

    /// A search that deletes all keys of an index, and then the index.
    pub(super) fn for_deletion(index: &NamedIndex) -> Result<Self, Error> {
        let count = page_len().to_string();
        let options = ["*", "NOCONTENT", "LIMIT", "0", &count].map(str::as_bytes);
        Ok(Self { goal: Goal::Deletion, ..Self::for_reply(index, Verb::Search, &options, false)? })
    }

    /// Sends the first round.
    pub(crate) fn begin(&mut self, env: &mut Env<'_>) -> Progress {
        if self.request.needs_statistics() && env.cx.data_shards.len() > 1 {
            self.ask_all(env, Stage::Statistics)
        } else {
            self.ask_all(env, Stage::Parts { statistics: None })
        }
    }

    /// Asks the shards that were not ready, after the pause.
    pub(crate) fn resume(&mut self, env: &mut Env<'_>) -> Progress {
        let is_defined =
            env.catalog.find(&self.index.name).is_some_and(|it| it.id == self.index.id);
        if is_defined && env.cx.map_epoch() == self.map_epoch {
            let shards = std::mem::take(&mut self.unready);
            return self.ask(env, &shards);
        }
        if self.deletes_keys() {
            return self.restart_deletion(env);
        }
        Progress::Done(KEYS_MOVED.to_vec())
    }

    /// Goes on with the present definition of the index, if that one has the same prefixes.
    fn restart_deletion(&mut self, env: &mut Env<'_>) -> Progress {
        let NamedIndex { name, definition, .. } = &self.index;
        let is_same = |index: &&NamedIndex| {
            index.name == *name && index.definition.prefixes() == definition.prefixes()
        };
        match env.catalog.find(name).filter(is_same).map(Self::for_deletion) {
            Some(Ok(deletion)) => {
                *self = deletion;
                self.begin(env)
            }
            Some(Err(error)) => Progress::Done(refusal(error)),
            None => Progress::Done(error_reply(UNKNOWN_DROPPED_INDEX)),
        }
    }

    /// Handles a shard's reply, and after the round's last reply takes the next step.
    pub(crate) fn on_reply(&mut self, env: &mut Env<'_>, shard: ShardId, reply: &[u8]) -> Progress {
        if let Err(error) = self.record(env, shard, reply) {
            self.failure.get_or_insert(error);
        }
        self.open -= 1;
        if self.open > 0 {
            return Progress::Waits;
        }
        match self.failure.take() {
            Some(error) if error == KEYS_MOVED && self.may_await_map(env) => {
                self.stage = Stage::Parts { statistics: None };
                self.parts.clear();
                self.has_dropped_parts = true;
            }
            // A refusal would claim that no key was deleted.
            Some(error) if self.deletes_keys() && is_refusal(&error) => {
                return Progress::Done(PARTLY_DELETED.to_vec());
            }
            Some(error) => return Progress::Done(error),
            None => {}
        }
        if std::mem::take(&mut self.has_dropped_parts) {
            self.unready.clear();
            self.unready.extend_from_slice(&env.cx.data_shards);
        }
        if self.unready.is_empty() {
            return self.end_stage(env);
        }
        let until = env.cx.last_now.time + self.pause_micros;
        self.pause_micros = (2 * self.pause_micros).min(PAUSE_MICROS_MAX);
        Progress::Pauses(until)
    }

    pub(super) fn part_bytes(&self) -> usize {
        self.parts.iter().map(Vec::len).sum()
    }

    pub(crate) fn deletes_keys(&self) -> bool {
        self.goal == Goal::Deletion
    }

    /// Whether the search is a deletion that repeats its page after keys have moved.
    fn may_await_map(&self, env: &Env<'_>) -> bool {
        self.deletes_keys() && env.cx.last_now.time < self.deadline + MAP_MICROS_MAX
    }

    /// Keeps a shard's part, or notes that the shard is not ready. Fails with the client's reply.
    fn record(&mut self, env: &Env<'_>, shard: ShardId, reply: &[u8]) -> Result<(), Vec<u8>> {
        if is_error(reply) {
            return Err(reply.to_vec());
        }
        if let Some(reason) = NotReady::of(reply) {
            // A build takes as long as it takes: the leader advances it in every turn.
            if reason == NotReady::Busy {
                self.deadline = env.cx.request_deadline();
            } else if env.cx.last_now.time >= self.deadline {
                return Err(LEADER_LAGS.to_vec());
            }
            self.unready.push(shard);
        } else if let Some(part) = bulk_in(reply) {
            let bytes_max = env.cx.reply_max();
            let bytes = self.part_bytes() + part.len();
            if bytes > bytes_max {
                return Err(reply_too_long(bytes_max));
            }
            self.has_dropped_parts |= !env.has_room && is_long_or_postponed(bytes);
            if self.has_dropped_parts {
                self.parts.clear();
            } else {
                self.parts.push(part.to_vec());
            }
        }
        Ok(())
    }

    fn end_stage(&mut self, env: &mut Env<'_>) -> Progress {
        let parts = std::mem::take(&mut self.parts);
        let slices: Vec<&[u8]> = parts.iter().map(Vec::as_slice).collect();
        match (&self.stage, self.goal) {
            (Stage::Statistics, _) => match merge_statistics(&slices) {
                Ok(merged) => self.ask_all(env, Stage::Parts { statistics: Some(merged) }),
                Err(error) => Progress::Done(refusal(error)),
            },
            (Stage::Parts { .. }, Goal::Reply { is_resp3 }) => {
                let job = MergeJob::new(env, self.request.clone(), parts, is_resp3);
                job.start(env.cx.inline_search_work())
            }
            (Stage::Parts { .. }, Goal::Deletion) => self.delete_keys(env, &slices),
            (Stage::Keys { is_last_page: false }, _) => self.begin(env),
            (Stage::Keys { is_last_page: true }, _) => self.delete_definition(env),
            (Stage::Definition, _) => Progress::Done(encode::OK.to_vec()),
        }
    }

    fn ask_all(&mut self, env: &mut Env<'_>, stage: Stage) -> Progress {
        let cx = env.cx;
        self.stage = stage;
        self.map_epoch = cx.map_epoch();
        self.deadline = cx.request_deadline();
        self.ask(env, &cx.data_shards)
    }

    fn ask(&mut self, env: &mut Env<'_>, shards: &[ShardId]) -> Progress {
        let round = match &self.stage {
            Stage::Parts { statistics } => Round::Part(statistics.as_deref()),
            _ => Round::Statistics,
        };
        let words = self.words.iter().map(Vec::as_slice).collect();
        let query = Query { index: self.index.id, verb: self.verb, round, words }.encode();
        let reads = shards.iter().map(|shard| Request::whole(*shard, WHOLE_SHARD, query.clone()));
        self.send(env, reads.collect(), Intent::Read)
    }

    /// Deletes the page of keys that the parts name.
    fn delete_keys(&mut self, env: &mut Env<'_>, parts: &[&[u8]]) -> Progress {
        let mut page = Vec::new();
        if let Err(error) = self.request.merge(parts, false, &mut page) {
            return Progress::Done(refusal(error));
        }
        let Ok(Some((Value::Array(rows), _))) = parse_value(&page) else {
            return Progress::Done(error_reply("ERR the keys of the index can't be listed"));
        };
        let unlink = |key: &[u8]| {
            let shard = env.cx.map.as_ref()?.owner_of(key)?;
            Some(Request::whole(shard, slot_of(key).0, ArgsBuf::from_slices(&[b"UNLINK", key])))
        };
        // The total comes before the keys.
        let keys = rows.iter().skip(1).filter_map(Value::as_bytes);
        let mut writes: RequestList = keys.filter_map(unlink).collect();
        if writes.is_empty() {
            return self.delete_definition(env);
        }
        writes.sort_by_key(|write| write.shard);
        self.stage = Stage::Keys { is_last_page: writes.len() < page_len() };
        self.send(env, writes, Intent::Write)
    }

    fn delete_definition(&mut self, env: &mut Env<'_>) -> Progress {
        self.stage = Stage::Definition;
        let NamedIndex { name, definition, .. } = &self.index;
        let drop = if env.cx.has(Gate::CheckedIndexChanges) {
            internal::drop_index(name, definition.prefixes())
        } else {
            compat::drop_index(name)
        };
        self.send(env, smallvec![Request::whole(META, WHOLE_SHARD, drop)], Intent::Write)
    }

    fn send(&mut self, env: &mut Env<'_>, requests: RequestList, intent: Intent) -> Progress {
        self.open = requests.len();
        let reply_to = ReplyTo::Search { conn: env.conn };
        env.requests.submit_for_client(env.cx, env.open, requests, intent, |_| reply_to);
        Progress::Waits
    }
}

fn page_len() -> usize {
    Limit::DroppedKeys.of(DELETED_PER_ROUND, 2)
}
