//! The commands of a script that concern all keys, such as `KEYS`, `SCAN` and `FLUSHDB`.
//!
//! In a cluster of one shard they run like any other command. Otherwise the script runs as an
//! [exclusive](crate::exclusive) call. An entry below feature level 3 may instead carry the names
//! of all shards' keys, which the client's node has listed just before the script.
//!
//! Those replies come through the run's `ScriptAccess`. The functions here return `None` if such a
//! reply is missing. The access has then noted that, and the run does not count.

use flotilla_resp::{Value, encode, parse_value};
use flotilla_shard::slot_of;

use super::run::Runner;
use crate::args::{Args, ArgsBuf};
use crate::command::{PartReply, Role, Route, Spec, find};
use crate::keyspace::DATABASES;
use crate::level::Gate;
use crate::scope::Scope;
use crate::state::ShardState;

/// The reply in a run that does not count.
const NEEDS_ALL_KEYS: &str = "ERR this needs all keys";

/// The result of one `KEYS` of all shards, as a keyspace that `SCAN` can walk.
pub(super) struct Listing {
    query: ArgsBuf,
    names: ShardState,
}

impl Runner<'_, '_> {
    /// Executes a command without keys.
    pub(super) fn execute_keyless(&mut self, spec: &Spec, args: Args<'_>, out: &mut Vec<u8>) {
        let is_scan = spec.route == Route::Scan;
        if is_scan && !Gate::WideScans.is_open(self.host.level) {
            return self.scan_at_once(args, out);
        }
        // This keyspace holds all keys, and none is locked.
        if self.access.admits_all(&mut self.host.state.keyspace) {
            return self.execute_on_all(spec, args, out);
        }
        let done = match spec.role {
            _ if is_scan => self.scan_listing(args, out),
            Role::FlushDatabase => {
                self.flush_listed(spec, args, args.database()..args.database() + 1, out)
            }
            Role::FlushAll => self.flush_listed(spec, args, 0..DATABASES, out),
            _ => self.access.reply_of_all_shards(spec, args).map(|reply| out.extend(reply)),
        };
        if done.is_none() {
            encode::error(out, NEEDS_ALL_KEYS);
        }
    }

    /// Executes a command on this keyspace, and gives its reply the form that a client gets after
    /// the merge of the shards' replies.
    fn execute_on_all(&mut self, spec: &Spec, args: Args<'_>, out: &mut Vec<u8>) {
        let Some(merge) = spec.merge_of_shards() else {
            return self.execute_in(None, args, out);
        };
        let mut reply = Vec::new();
        self.execute_in(None, args, &mut reply);
        merge.replies(&[PartReply { reply: &reply, positions: &[] }], out);
    }

    /// Empties databases of a node's keyspace, after borrowing all keys that the shards list.
    fn flush_listed(
        &mut self,
        spec: &Spec,
        args: Args<'_>,
        databases: std::ops::Range<u8>,
        out: &mut Vec<u8>,
    ) -> Option<()> {
        if !self.access.admits_flush() {
            return None;
        }
        for database in databases {
            let listed = self.keys_of_all_shards(&keys_query(b"*", database))?;
            let Some(keys) = elements_or_error(&listed, out) else { return Some(()) };
            for key in keys.iter().filter_map(Value::as_bytes) {
                self.admit(database, key);
            }
        }
        self.execute_on_all(spec, args, out);
        Some(())
    }

    /// Answers a `SCAN` from the names that the shards list. Cursors are those of the shards.
    fn scan_listing(&mut self, args: Args<'_>, out: &mut Vec<u8>) -> Option<()> {
        let query = keys_query(option(args, b"match").unwrap_or(b"*"), args.database());
        // A script usually asks for page after page, so the listing is kept.
        if self.listing.as_ref().is_none_or(|listing| listing.query != query) {
            let listed = self.keys_of_all_shards(&query)?;
            let Some(keys) = elements_or_error(&listed, out) else { return Some(()) };
            let mut names = self.host.state.empty_twin();
            for key in keys.iter().filter_map(Value::as_bytes) {
                names.keyspace.set(slot_of(key), key, b"", None);
            }
            self.listing = Some(Box::new(Listing { query, names }));
        }
        // The listing holds strings in database 0, so it can't select by type.
        let mut words: Vec<&[u8]> = args.iter().take(2).collect();
        let options: Vec<&[u8]> = args.iter().skip(2).collect();
        let is_type = |pair: &&[&[u8]]| pair.len() == 2 && pair[0].eq_ignore_ascii_case(b"type");
        words.extend(options.chunks(2).filter(|pair| !is_type(pair)).flatten());
        let now_ms = self.host.now_ms;
        let mut page = Vec::new();
        let scope = Scope { slot: None, now_ms, ttl_clock_ms: now_ms, owned: self.host.slots };
        let names = &self.listing.as_ref()?.names;
        names.view().read(&scope, ArgsBuf::from_slices(&words).as_args(), &mut page);
        let Some(mut page) = elements_or_error(&page, out) else { return Some(()) };
        if let (Some(kind), [_, Value::Array(keys)]) = (option(args, b"type"), &mut page[..]) {
            keys.retain(|key| self.has_type(args.database(), key.as_bytes().unwrap_or(b""), kind));
        }
        encode::value(out, &Value::Array(page));
        Some(())
    }

    /// Whether a key has the type that `SCAN … TYPE` names. The script needs the key for that.
    fn has_type(&mut self, database: u8, key: &[u8], kind: &[u8]) -> bool {
        self.admit(database, key);
        let keyspace = &self.host.state.keyspace;
        let found = keyspace.find(keyspace.table(slot_of(key), database), key, self.host.now_ms);
        found.is_some_and(|entry| entry.value.type_name().as_bytes().eq_ignore_ascii_case(kind))
    }

    fn keys_of_all_shards(&mut self, query: &ArgsBuf) -> Option<Vec<u8>> {
        self.access.reply_of_all_shards(keys_spec(), query.as_args())
    }

    /// Below level 2, `SCAN` returns all keys at once.
    fn scan_at_once(&mut self, args: Args<'_>, out: &mut Vec<u8>) {
        if option(args, b"type").is_some() || args.len() % 2 == 1 {
            return encode::error(out, "ERR SCAN in a script takes MATCH and COUNT alone");
        }
        let pattern = option(args, b"match").unwrap_or(b"*");
        let keys = ArgsBuf::from_slices(&[b"KEYS", pattern]).with_context_of(args);
        let mut found = Vec::new();
        self.execute_keyless(keys_spec(), keys.as_args(), &mut found);
        if found.first() != Some(&b'-') {
            encode::array_header(out, 2);
            encode::bulk(out, b"0");
        }
        out.append(&mut found);
    }
}

fn keys_spec() -> &'static Spec {
    find(b"keys").expect("KEYS is in the command table")
}

fn keys_query(pattern: &[u8], database: u8) -> ArgsBuf {
    let mut query = ArgsBuf::from_slices(&[b"KEYS", pattern]);
    query.set_database(database);
    query
}

/// The value of the first option of a `SCAN` with this name.
pub(crate) fn option<'a>(args: Args<'a>, name: &[u8]) -> Option<&'a [u8]> {
    let is_named = |at: &usize| args.get(*at).is_some_and(|it| it.eq_ignore_ascii_case(name));
    args.get((2..args.len()).step_by(2).find(is_named)? + 1)
}

/// The elements of an array reply. Any other reply is an error, and is appended to `out`.
fn elements_or_error(reply: &[u8], out: &mut Vec<u8>) -> Option<Vec<Value>> {
    if let Ok(Some((Value::Array(elements), _))) = parse_value(reply) {
        return Some(elements);
    }
    out.extend_from_slice(reply);
    None
}
