//! `KEYS`, `SCAN`, `DBSIZE`, `RANDOMKEY` and the selections of time series in an exclusive call.
//!
//! The shards have the keys as they were before the exclusive call ([`super`]). The temporary
//! keyspace has the keys that the call has fetched, created or deleted. A listing runs in both
//! places, and merges the replies. All keyspaces scan in the same order, so one cursor serves them
//! all.
//!
//! Invariant: only the temporary keyspace decides whether a local key is listed.

use flotilla_resp::{Value, encode, parse_value};
use flotilla_shard::{SLOTS, Slot};

use super::database::Key;
use super::error::CallError;
use super::reads::LockedRead;
use super::{Handling, LockedKeys};
use crate::args::{Args, ArgsBuf};
use crate::command::{Combine, Merge, PartReply, Route, Spec};
use crate::commands::series::selections::names_query;
use crate::keyspace::ScanPosition;
use crate::level::Gate;
use crate::parse::parse_i64;
use crate::scripts::option;
use crate::state::ShardState;

/// The feature level whose format the cursors have.
const CURSOR_LEVEL: u8 = Gate::WideScans.level();
/// The `COUNT` of a `SCAN` without that option, as in Redis.
const DEFAULT_COUNT: i64 = 10;
/// `RANDOMKEY` scans with this `COUNT` first. The count doubles after each empty page, so that few
/// round trips skip many deleted keys.
const RANDOM_COUNT_MIN: u64 = 16;
const RANDOM_COUNT_MAX: u64 = 1 << 16;

/// The reply to `SCAN` or `KEYS`.
struct Page {
    keys: Vec<Vec<u8>>,
    /// The start of the next page; `None` after the last page.
    next: Option<ScanPosition>,
}

impl LockedKeys<'_> {
    /// Answers a read without keys, if that read is a listing.
    pub(super) fn list(
        &mut self,
        state: &mut ShardState,
        spec: &Spec,
        args: Args<'_>,
        out: &mut Vec<u8>,
    ) -> Result<Handling, CallError> {
        let database = args.database();
        // A remote value may have a placeholder here, which is a string whatever the type of that
        // value.
        if spec.route == Route::Scan && option(args, b"type").is_some() {
            self.replace_placeholders(state, database)?;
        }
        let local_reply = self.run(state, args);
        // An error, as for a wrong option, needs no shard.
        if local_reply.starts_with(b"-") {
            return Ok(Handling::RunLocally);
        }
        match spec.merge_of_shards() {
            // `DBSIZE`: the shards also count the local keys that they have.
            Some(sum @ Merge::Combine(Combine::Sum)) => {
                let shadowed = self.database(database).shadowed;
                let mut replies = self.replies_of_shards(args)?;
                replies.push(local_reply);
                replies.push(format!(":{}\r\n", -shadowed).into_bytes());
                sum.replies(&PartReply::all(&replies), out);
            }
            Some(Merge::Choose) => match self.random_key(state, args)? {
                Some(key) => encode::bulk(out, key),
                None => encode::null(out),
            },
            Some(Merge::Series) => {
                self.fetch_series(state, spec, args)?;
                Merge::Series.replies(&PartReply::all(&[self.run(state, args)]), out);
            }
            // `KEYS` has a single page.
            Some(_) => {
                let page = self.merged_page(state, args, &local_reply)?;
                self.reply_with_keys(database, page.keys, out);
            }
            None if spec.route == Route::Scan => {
                let page = self.scan(state, args, &local_reply)?;
                let cursor = page.next.map_or(0, |next| next.cursor(CURSOR_LEVEL));
                encode::array_header(out, 2);
                encode::bulk(out, cursor.to_string());
                self.reply_with_keys(database, page.keys, out);
            }
            None => return Ok(Handling::RunLocally),
        }
        Ok(Handling::Answered)
    }

    /// Makes all series local that a selection by labels may read, with their partners if it needs
    /// those.
    fn fetch_series(
        &mut self,
        state: &mut ShardState,
        spec: &Spec,
        args: Args<'_>,
    ) -> Result<(), CallError> {
        let Some(query) = names_query(spec, args) else { return Ok(()) };
        let database = args.database();
        // A remote series has its labels in its shard, but may have another name by now.
        let remote = self.database(database).remote.iter();
        let renamed = remote.filter(|(name, value)| **name != value.origin.name);
        let mut names: Vec<Vec<u8>> = renamed.map(|(name, _)| name.clone()).collect();
        let mut parts = self.replies_of_shards(query.as_args())?;
        parts.push(self.run(state, query.as_args()));
        let mut listed = Vec::new();
        Merge::Series.replies(&PartReply::all(&parts), &mut listed);
        let Ok(Some((Value::Set(found), _))) = parse_value(&listed) else {
            return Err(CallError::ReadFailed(listed));
        };
        names.extend(found.iter().filter_map(Value::as_bytes).map(<[u8]>::to_vec));

        let keys_of = |names: &[Vec<u8>]| -> Vec<Key> {
            names.iter().map(|name| Key { database, name: name.clone() }).collect()
        };
        self.make_local(state, &keys_of(&names))?;
        if spec.reads_partners(args) {
            let sources = names.iter().filter_map(|name| {
                let source = &state.keyspace.series(database, name, self.now_ms)?.source;
                source.as_deref().map(<[u8]>::to_vec)
            });
            let sources = keys_of(&sources.collect::<Vec<_>>());
            self.make_local(state, &sources)?;
        }
        Ok(())
    }

    fn reply_with_keys(&mut self, database: u8, names: Vec<Vec<u8>>, out: &mut Vec<u8>) {
        encode::array_header(out, names.len());
        for name in &names {
            encode::bulk(out, name);
        }
        // A script usually goes on to use the keys that it has listed.
        self.expected = names.into_iter().map(|name| Key { database, name }).collect();
    }

    fn replies_of_shards(&mut self, args: Args<'_>) -> Result<Vec<Vec<u8>>, CallError> {
        // After the call has flushed a database, the shards' keys no longer count.
        let Some(source) = self.database(args.database()).source else { return Ok(Vec::new()) };
        self.read_all(&self.request(LockedRead::Listing, source, [args.bytes()]))
    }

    /// Sends `SCAN` or `KEYS` to all shards, and merges their replies with the local one.
    fn merged_page(
        &mut self,
        state: &ShardState,
        args: Args<'_>,
        local_reply: &[u8],
    ) -> Result<Page, CallError> {
        let Page { mut keys, mut next } = Page::parse(local_reply)?;
        for reply in self.replies_of_shards(args)? {
            let page = Page::parse(&reply)?;
            // A local key is listed already, or the call has deleted it.
            let local = &self.database(args.database()).local;
            keys.extend(page.keys.into_iter().filter(|key| !local.contains_key(key)));
            next = next.into_iter().chain(page.next).min();
        }
        // The shard with the shortest page has further keys, so the merged page must end there.
        if let Some(next) = next {
            keys.retain(|key| state.keyspace.scan_position(key) < next);
        }
        keys.sort_by_cached_key(|key| state.keyspace.scan_position(key));
        Ok(Page { keys, next })
    }

    /// Returns a page of about `COUNT` keys, although each shard sends that many.
    fn scan(
        &mut self,
        state: &ShardState,
        args: Args<'_>,
        local_reply: &[u8],
    ) -> Result<Page, CallError> {
        // Each shard must go on to its next own slot, and not stop at one that it lacks.
        let mut over_all_slots = ArgsBuf::from(args);
        over_all_slots.push(b"SLOTS");
        over_all_slots.push(b"all");
        let Page { mut keys, mut next } =
            self.merged_page(state, over_all_slots.as_args(), local_reply)?;
        let count = option(args, b"count").and_then(parse_i64).unwrap_or(DEFAULT_COUNT) as usize;
        let cursor_at = |at: usize| state.keyspace.scan_position(&keys[at]).cursor(CURSOR_LEVEL);
        // A page must not end between two keys with the same cursor: the next would repeat one.
        if let Some(end) = (count..keys.len()).find(|at| cursor_at(*at) != cursor_at(at - 1)) {
            next = ScanPosition::of_cursor(cursor_at(end), CURSOR_LEVEL);
            keys.truncate(end);
        }
        Ok(Page { keys, next })
    }

    /// Picks a key of the first page after a random slot. A shard's own `RANDOMKEY` could return a
    /// key that the call has deleted.
    fn random_key(
        &mut self,
        state: &mut ShardState,
        args: Args<'_>,
    ) -> Result<Option<Vec<u8>>, CallError> {
        let random_slot = Slot(state.next_seed() as u16 % SLOTS);
        // If no key follows the random slot, the search wraps around.
        for slot in [random_slot, Slot(0)] {
            let mut next = Some(ScanPosition::start_of(slot));
            let mut count = RANDOM_COUNT_MIN;
            while let Some(position) = next {
                let scan = scan_command(position, count).with_context_of(args);
                let local_reply = self.run(state, scan.as_args());
                let mut page = self.scan(state, scan.as_args(), &local_reply)?;
                if !page.keys.is_empty() {
                    let at = state.next_seed() as usize % page.keys.len();
                    return Ok(Some(page.keys.swap_remove(at)));
                }
                next = page.next;
                count = (2 * count).min(RANDOM_COUNT_MAX);
            }
        }
        Ok(None)
    }
}

impl Page {
    fn parse(reply: &[u8]) -> Result<Self, CallError> {
        let Ok(Some((Value::Array(items), _))) = parse_value(reply) else {
            return Err(CallError::MalformedReply);
        };
        let names =
            |keys: &[Value]| keys.iter().filter_map(Value::as_bytes).map(<[u8]>::to_vec).collect();
        let [Value::Bulk(cursor), Value::Array(keys)] = &items[..] else {
            // The reply to `KEYS` has no cursor.
            return Ok(Self { keys: names(&items), next: None });
        };
        let next = match crate::execute::cursor(cursor).ok_or(CallError::MalformedReply)? {
            0 => None,
            cursor => ScanPosition::of_cursor(cursor, CURSOR_LEVEL),
        };
        Ok(Self { keys: names(keys), next })
    }
}

fn scan_command(position: ScanPosition, count: u64) -> ArgsBuf {
    let cursor = position.cursor(CURSOR_LEVEL).to_string();
    ArgsBuf::from_slices(&[b"SCAN", cursor.as_bytes(), b"COUNT", count.to_string().as_bytes()])
}
