//! `KEYS`, `SCAN`, `DBSIZE` and `RANDOMKEY`: the shards' keys that are not local, and the local
//! ones.

use flotilla_resp::{Value, encode, parse_value};
use flotilla_shard::{Gate, SLOTS, Slot};

use super::LockedKeys;
use super::reads::LockedRead;
use crate::args::{Args, ArgsBuf};
use crate::command::{Combine, Merge, PartReply, Route, Spec};
use crate::keyspace::ScanPosition;
use crate::scripts::option;
use crate::state::ShardState;

const LEVEL: u8 = Gate::WideScans.level();

/// Keys in the order of one shard, and the position of the next page.
type Page = (Vec<Vec<u8>>, Option<ScanPosition>);

impl LockedKeys<'_> {
    pub(super) fn list(
        &mut self,
        state: &mut ShardState,
        spec: &Spec,
        args: Args<'_>,
        out: &mut Vec<u8>,
    ) -> Option<bool> {
        let merge = spec.merge_of_shards();
        if spec.route == Route::Scan && option(args, b"type").is_some() {
            self.replace_stand_ins(state, args.database())?;
        }
        let own = self.run(state, args);
        if own.starts_with(b"-") || (merge.is_none() && spec.route != Route::Scan) {
            return Some(false);
        }
        match merge {
            Some(sum @ Merge::Combine(Combine::Sum)) => {
                let hidden = self.databases[usize::from(args.database())].hidden;
                let mut replies = self.replies_of_shards(args)?;
                replies.extend([own, format!(":{}\r\n", -hidden).into_bytes()]);
                sum.replies(&PartReply::all(&replies), out);
            }
            Some(Merge::Choose) => match self.random_key(state, args)?.first() {
                Some(key) => encode::bulk(out, key),
                None => encode::null(out),
            },
            _ => {
                let (keys, next) = self.page(state, args, merge.is_none(), &own)?;
                if merge.is_none() {
                    encode::array_header(out, 2);
                    encode::bulk(out, next.map_or(0, |it| it.cursor(LEVEL)).to_string());
                }
                encode::array_header(out, keys.len());
                for key in &keys {
                    encode::bulk(out, key);
                }
                self.expected = keys.into_iter().map(|key| (args.database(), key)).collect();
            }
        }
        Some(true)
    }

    fn replies_of_shards(&mut self, args: Args<'_>) -> Option<Vec<Vec<u8>>> {
        let Some(source) = self.databases[usize::from(args.database())].source else {
            return Some(Vec::new());
        };
        self.read_all(&LockedRead::Listing.encode((self.id, self.now_ms), source, [args.bytes()]))
    }

    /// Merges the shards' replies to `SCAN` or `KEYS` with the `own` one.
    fn page(
        &mut self,
        state: &ShardState,
        args: Args<'_>,
        is_scan: bool,
        own: &[u8],
    ) -> Option<Page> {
        let mut wide = ArgsBuf::from(args);
        if is_scan {
            wide.push(b"SLOTS");
            wide.push(b"all");
        }
        let (mut keys, mut next) = page_of(own)?;
        for reply in self.replies_of_shards(wide.as_args())? {
            let ((more, end), local) =
                (page_of(&reply)?, &self.databases[usize::from(args.database())].local);
            keys.extend(more.into_iter().filter(|key| !local.contains_key(key)));
            next = next.into_iter().chain(end).min();
        }
        // Behind the shortest page, another shard may have keys that it has not listed.
        keys.retain(|key| next.is_none_or(|next| state.keyspace.scan_position(key) < next));
        keys.sort_by_cached_key(|key| state.keyspace.scan_position(key));
        let cursor_at = |at: usize| state.keyspace.scan_position(&keys[at]).cursor(LEVEL);
        let count = option(args, b"count").and_then(crate::parse::parse_i64).unwrap_or(10) as usize;
        // A page must not end between two keys with the same cursor.
        if is_scan
            && let Some(end) = (count..keys.len()).find(|at| cursor_at(*at) != cursor_at(at - 1))
        {
            next = ScanPosition::of_cursor(cursor_at(end), LEVEL);
            keys.truncate(end);
        }
        Some((keys, next))
    }

    /// The keys of the first page behind a random slot, from a random one of them on.
    fn random_key(&mut self, state: &mut ShardState, args: Args<'_>) -> Option<Vec<Vec<u8>>> {
        for slot in [state.next_seed() as u16 % SLOTS, 0] {
            let (mut next, mut count) = (Some(ScanPosition::start_of(Slot(slot))), 16_u64);
            while let Some(position) = next {
                let [cursor, most] = [position.cursor(LEVEL), count].map(|it| it.to_string());
                let scan =
                    ArgsBuf::from_slices(&[b"SCAN", cursor.as_bytes(), b"COUNT", most.as_bytes()])
                        .with_context_of(args);
                let own = self.run(state, scan.as_args());
                let (mut keys, end) = self.page(state, scan.as_args(), true, &own)?;
                if !keys.is_empty() {
                    return Some(keys.split_off(state.next_seed() as usize % keys.len()));
                }
                (next, count) = (end, (2 * count).min(1 << 16));
            }
        }
        Some(Vec::new())
    }
}

fn page_of(reply: &[u8]) -> Option<Page> {
    let (Value::Array(items), _) = parse_value(reply).ok()?? else { return None };
    let (keys, cursor) = match &items[..] {
        [Value::Bulk(cursor), Value::Array(keys)] => (keys, crate::execute::cursor(cursor)?),
        _ => (&items, 0),
    };
    let keys = keys.iter().filter_map(Value::as_bytes).map(<[u8]>::to_vec).collect();
    Some((keys, ScanPosition::of_cursor(cursor, LEVEL).filter(|_| cursor > 0)))
}
