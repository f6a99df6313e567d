//! `FT.DROPINDEX … DD` below feature level 6: deletes the keys of an index page by page, and then
//! the index. From that level on, the command is one transaction (`indexes.rs`).
//!
//! | stage | requests | next stage |
//! |---|---|---|
//! | listing | a search for a page of keys | keys, or without keys, definition |
//! | keys | `UNLINK` of those keys | listing, or after the last page, definition |
//! | definition | the drop of the index in the meta shard | the reply |
//!
//! After a move of keys or a new definition, a deletion goes on with its next page. Unlike a
//! search, the command must not start again: by then its name may mean an index with other keys.
//!
//! The deletion is not atomic. The index goes last, so a client can repeat a deletion that has
//! failed halfway. Each listing asks for the first page again, since the deleted keys have left the
//! index. Only an index with the checked name and prefixes is ever listed.

use flotilla_kv::entry::WHOLE_SHARD;
use flotilla_kv::index_catalog::{NamedIndex, UNKNOWN_DROPPED_INDEX};
use flotilla_kv::rare::Limit;
use flotilla_kv::{ArgsBuf, internal};
use flotilla_node_requests::shard_reply::{KEYS_MOVED, is_error, is_refusal};
use flotilla_node_requests::{Intent, Request, RequestList};
use flotilla_raft::Time;
use flotilla_resp::{Value, encode, parse_value};
use flotilla_search::Verb;
use flotilla_shard::{META, slot_of};
use smallvec::SmallVec;

use super::rounds::{Rounds, Step};
use super::{Env, Event, Member, Progress, error_reply, refusal};

/// A deletion finds this many keys in one round.
const DELETED_PER_ROUND: usize = 4_000;
/// A deletion waits this long for the map by which keys have moved.
const MAP_MICROS_MAX: u64 = 60_000_000;
/// Meanwhile, the deletion tries again after each pause of this length.
const MAP_PAUSE_MICROS: u64 = 16_000;

const PARTLY_DELETED: &[u8] = b"-UNCERTAIN a shard is unavailable: the index remains, but some of \
    its keys may be deleted; repeat the command\r\n";

/// One client's deletion.
#[derive(Debug)]
pub(crate) struct Deletion {
    /// The index whose prefixes were checked against the client's permissions.
    index: NamedIndex,
    stage: Stage,
    /// The time since which the shards refuse this node's map.
    refused_since: Option<Time>,
}

#[derive(Debug)]
enum Stage {
    /// The deletion lists its next page when it wakes.
    Idle,
    /// The deletion searches the shards for a page of keys.
    Listing(Box<Rounds>),
    /// The deletion waits for the replies to its `UNLINK`s.
    Keys {
        /// The number of writes without a reply.
        open: usize,
        /// The first error among their replies.
        failure: Option<Vec<u8>>,
        /// Whether the listing was shorter than a page.
        is_last_page: bool,
    },
    /// The deletion waits for the meta shard's drop of the index.
    Definition,
}

impl Deletion {
    pub(super) fn new(index: &NamedIndex) -> Self {
        Self { index: index.clone(), stage: Stage::Idle, refused_since: None }
    }

    /// Takes the next step. Acts on a page's writes only after all their replies.
    pub(super) fn handle(&mut self, env: &mut Env<'_>, event: Event<'_>) -> Progress {
        match (&mut self.stage, event) {
            (Stage::Idle, _) => self.list_keys(env),
            (Stage::Listing(rounds), event) => {
                let step = rounds.handle(env, event);
                self.on_listing(env, step)
            }
            (Stage::Keys { open, failure, is_last_page }, Event::Reply(_, reply)) => {
                if is_error(reply) {
                    failure.get_or_insert_with(|| reply.to_vec());
                }
                *open -= 1;
                if *open > 0 {
                    return Progress::Waits;
                }
                match failure.take() {
                    Some(error) => self.fail(env, error),
                    None if *is_last_page => self.delete_definition(env),
                    None => {
                        self.refused_since = None;
                        self.list_keys(env)
                    }
                }
            }
            (Stage::Definition, Event::Reply(_, reply)) if is_error(reply) => {
                self.fail(env, reply.to_vec())
            }
            (Stage::Definition, Event::Reply(..)) => Progress::Done(encode::OK.to_vec()),
            (Stage::Keys { .. } | Stage::Definition, _) => Progress::Waits,
        }
    }

    /// The memory of the shards' replies that the listing holds.
    pub(super) fn part_bytes(&self) -> usize {
        if let Stage::Listing(rounds) = &self.stage { rounds.part_bytes() } else { 0 }
    }

    /// Searches the present definition of the index, if that one has the same prefixes.
    fn list_keys(&mut self, env: &mut Env<'_>) -> Progress {
        let NamedIndex { name, definition, .. } = &self.index;
        let is_same = |index: &&NamedIndex| {
            index.name == *name && index.definition.prefixes() == definition.prefixes()
        };
        let Some(index) = env.catalog.find(name).filter(is_same) else {
            return Progress::Done(error_reply(UNKNOWN_DROPPED_INDEX));
        };
        let count = page_len().to_string();
        let options = ["*", "NOCONTENT", "LIMIT", "0", &count].map(str::as_bytes);
        let member = Member::parse(env.facts, index, Verb::Search, &options).map_err(refusal);
        // `delete_keys` reads the flat array of RESP2.
        let is_resp3 = false;
        self.stage = Stage::Listing(Box::new(Rounds::new(env.facts, vec![member], is_resp3)));
        self.handle(env, Event::Start)
    }

    fn on_listing(&mut self, env: &mut Env<'_>, step: Step) -> Progress {
        match step {
            Step::Waits => Progress::Waits,
            Step::Pauses(until) => Progress::Pauses(until),
            Step::Merges(job) => Progress::Merges(job),
            Step::Fails(error) => self.fail(env, error),
            Step::Replies(mut replies) => match replies.pop() {
                Some(Ok(finished)) => self.delete_keys(env, &finished.reply.bytes),
                Some(Err(error)) => self.fail(env, error),
                None => self.list_keys(env),
            },
        }
    }

    /// Deletes the keys in the reply to a search.
    fn delete_keys(&mut self, env: &mut Env<'_>, page: &[u8]) -> Progress {
        let Ok(Some((Value::Array(rows), _))) = parse_value(page) else {
            return Progress::Done(error_reply("ERR the keys of the index can't be listed"));
        };
        let unlink = |key: &[u8]| {
            let shard = env.facts.map.as_ref()?.owner_of(key)?;
            Some(Request::whole(shard, slot_of(key).0, ArgsBuf::from_slices(&[b"UNLINK", key])))
        };
        // The total comes before the keys.
        let keys = rows.iter().skip(1).filter_map(Value::as_bytes);
        let mut writes: RequestList = keys.filter_map(unlink).collect();
        if writes.is_empty() {
            return self.delete_definition(env);
        }
        // The writes for one shard then share an entry.
        writes.sort_by_key(|write| write.shard);
        let is_last_page = writes.len() < page_len();
        let open = env.send(writes, Intent::Write);
        self.stage = Stage::Keys { open, failure: None, is_last_page };
        Progress::Waits
    }

    /// Asks the meta shard to drop the index. The request names the checked
    /// prefixes, so that it drops no other index of that name.
    fn delete_definition(&mut self, env: &mut Env<'_>) -> Progress {
        self.stage = Stage::Definition;
        let NamedIndex { name, definition, .. } = &self.index;
        let drop = internal::drop_index(name, definition.prefixes());
        env.send(SmallVec::from([Request::whole(META, WHOLE_SHARD, drop)]), Intent::Write);
        Progress::Waits
    }

    /// Ends the deletion with an error, or repeats its page after keys have moved.
    fn fail(&mut self, env: &Env<'_>, error: Vec<u8>) -> Progress {
        let now = env.facts.last_now.time;
        if error == KEYS_MOVED && now.since(*self.refused_since.get_or_insert(now)) < MAP_MICROS_MAX
        {
            self.stage = Stage::Idle;
            return Progress::Pauses(now + MAP_PAUSE_MICROS);
        }
        // A refusal would claim that no key was deleted.
        Progress::Done(if is_refusal(&error) { PARTLY_DELETED.to_vec() } else { error })
    }
}

/// The number of keys in one listing. The simulator may shrink it to two.
fn page_len() -> usize {
    Limit::DroppedKeys.of(DELETED_PER_ROUND, 2)
}
