//! The reads with which the driver of a move asks a shard for its map, its sizes, and the pages of
//! its moving keys. [`crate::moves`] lists their arguments.
//!
//! No log has these reads, so replicas may differ in their replies. A page can be read only from
//! the replica that has built all pages before it; after a failover the move begins again.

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
    /// Whether a read without keys was routed before the shard's last move, and must be refused.
    pub fn is_outdated_read(&self, args: Args<'_>, generation: u32) -> bool {
        generation < self.ownership.generation && depends_on_map(args)
    }

    /// Answers a read of a move, or refuses a read that was routed before the shard's last move.
    /// Returns `None` for other reads without keys, which the caller executes.
    #[cold]
    pub(in crate::machine) fn read_keyless(
        &self,
        args: Args<'_>,
        generation: u32,
        out: &mut Vec<u8>,
    ) -> Option<ReadOutcome> {
        if !is_request(args) {
            return self.is_outdated_read(args, generation).then_some(ReadOutcome::NotOwner);
        }
        match self.read_of_move(args) {
            Some(reply) => encode::bulk(out, reply),
            None => out.extend_from_slice(OVER),
        }
        Some(ReadOutcome::Done)
    }

    /// The content of the reply; `None` if the request is malformed, or its move is over. Argument
    /// 2 is the verb, 3 its JSON, and the numbers follow from 4 on: `keys [bytes]` for `measure`,
    /// and `move page bytes` for `page`.
    fn read_of_move(&self, args: Args<'_>) -> Option<Vec<u8>> {
        let keyspace = &self.state.keyspace;
        let body = args.get(3)?;
        match args.get(2)? {
            b"map" => Some(to_json(&self.last_move().map(|last| &last.next))),
            b"sizes" => Some(to_json(&keyspace.sizes_of(&from_json(body)?))),
            b"measure" => {
                let keys = MovingKeys::of(from_json(body)?);
                let keys_max = number(args, 4)? as usize;
                let bytes_max = number(args, 5).unwrap_or(u64::MAX);
                Some(to_json(&keyspace.measure(&keys, keys_max, bytes_max)))
            }
            b"page" => {
                let keys = self.moves.named_by(args)?;
                let size = number(args, 6)? as usize;
                let mut page =
                    keyspace.outgoing_page(number(args, 5)?, size.max(BUDGET_MIN), write_key)?;
                if let Some(selection) = self.state.imported() {
                    let mut pause = Vec::new();
                    push_item(Tag::Settings, 0, &[selection.words().as_args().bytes()], &mut pause);
                    // The first byte of a page is its progress.
                    page.splice(1..1, pause);
                }
                // The keys' count and digest are final only during the switch (`machine/moves.rs`).
                // The receiver checks its copy against them.
                if page[0] == Progress::CaughtUp as u8 && is_switching(&self.state) {
                    let (count, digest) = keyspace.sums_of(keys);
                    let sums = to_word([count, digest, self.clock_ms, keyspace.ahead_ms]);
                    let words = [&sums, &to_json(&keyspace.watches_of(keys)), &b"backlog"[..]];
                    // The third word tells the receiver to open a backlog of changes too.
                    let word_count = if keyspace.backlog().is_some() { 3 } else { 2 };
                    push_item(Tag::End, 0, &words[..word_count], &mut page);
                }
                Some(page)
            }
            _ => None,
        }
    }
}
