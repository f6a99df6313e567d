//! The reads of moves, which no log has: replicas may differ in their replies.

use flotilla_resp::encode;
use flotilla_shard::sharding::{from_json, to_json};

use super::{OVER, depends_on_map, is_request, is_switching};
use crate::args::Args;
use crate::feed::{Tag, push_item};
use crate::keyspace::MovingKeys;
use crate::machine::{Machine, ReadOutcome};
use crate::moves::{Progress, to_word};
use crate::snapshot::{BUDGET_MIN, write_key};
use crate::transactions::number;

impl Machine {
    /// Answers a read of a move, or refuses an outdated read. `None` for other reads without keys.
    #[cold]
    pub(in crate::machine) fn read_keyless(
        &self,
        args: Args<'_>,
        generation: u32,
        out: &mut Vec<u8>,
    ) -> Option<ReadOutcome> {
        if !is_request(args) {
            let is_outdated = generation < self.ownership.generation && depends_on_map(args);
            return is_outdated.then_some(ReadOutcome::NotOwner);
        }
        match self.read_of_move(args) {
            Some(reply) => encode::bulk(out, reply),
            None => out.extend_from_slice(OVER),
        }
        Some(ReadOutcome::Done)
    }

    fn read_of_move(&self, args: Args<'_>) -> Option<Vec<u8>> {
        let (keyspace, body) = (&self.state.keyspace, args.get(3)?);
        match args.get(2)? {
            b"map" => Some(to_json(&self.last_move().map(|last| &last.next))),
            b"sizes" => Some(to_json(&keyspace.sizes_of(&from_json(body)?))),
            b"measure" => {
                let keys = MovingKeys::of(from_json(body)?);
                Some(to_json(&keyspace.measure(
                    &keys,
                    number(args, 4)? as usize,
                    number(args, 5).unwrap_or(u64::MAX),
                )))
            }
            b"page" => {
                let (keys, size) = (self.moves.named_by(args)?, number(args, 6)? as usize);
                let mut page =
                    keyspace.outgoing_page(number(args, 5)?, size.max(BUDGET_MIN), write_key)?;
                if page[0] == Progress::CaughtUp as u8 && is_switching(&self.state) {
                    let (count, digest) = keyspace.sums_of(keys);
                    let sums = to_word([count, digest, self.clock_ms, keyspace.ahead_ms]);
                    let words = [&sums, &to_json(&keyspace.watches_of(keys)), &b"backlog"[..]];
                    let count = 2 + usize::from(keyspace.backlog().is_some());
                    push_item(Tag::End, 0, &words[..count], &mut page);
                }
                Some(page)
            }
            _ => None,
        }
    }
}
