//! Merges the shards' parts of one round, on the event loop or as a job.
//!
//! A merge gives each command of a search or transaction its reply, or the state for another round
//! (`rounds.rs`).
//!
//! A merge first tries within the work that the event loop allows, and otherwise runs on a job
//! thread. So a [`MergeJob`] owns all its inputs, and a try changes none of them. A panic in a
//! merge becomes that command's error.

use flotilla_kv::execute::{charge, read_reply_error};
use flotilla_kv::indexes::{Batch, QueryResult, guarded};
use flotilla_kv::rare::may_panic;
use flotilla_node_base::event::ConnId;
use flotilla_search::{Error, Format, Gathered, Gatherer};

use super::refusal;

/// The work of merging one byte of a part.
const WORK_PER_BYTE: u64 = 20;

/// The outcome of a round for each of its commands, or that command's error reply.
pub(crate) type Merged = Vec<Result<Gathered, Vec<u8>>>;

/// A merge, with all that it needs.
#[derive(Debug)]
pub struct MergeJob {
    /// The client of the search.
    pub conn: ConnId,
    /// The state of each command of the round.
    pub(super) gatherers: Vec<Gatherer>,
    /// The reply of each shard, with a part or an error for each command.
    pub(super) replies: Vec<Vec<u8>>,
    /// The size of those replies before the merge.
    pub(super) part_bytes: usize,
    pub(super) is_resp3: bool,
    /// The time since the commands began.
    pub(super) elapsed_micros: u64,
    /// The limit for the replies of all commands together.
    pub(super) reply_bytes_max: usize,
    /// The result of [`Self::run`].
    pub(super) merged: Merged,
}

impl MergeJob {
    /// Merges at once. Returns `None` if that takes more than `work_max`, or if any command fails;
    /// a job must then merge.
    pub(super) fn try_within(&self, work_max: u64) -> Option<Merged> {
        if self.estimated_work() > work_max {
            return None;
        }
        let merged = self.merge(work_max / self.gatherers.len().max(1) as u64);
        // An error may be that of the lower limit; the job finds out.
        merged.iter().all(Result::is_ok).then_some(merged)
    }

    /// Merges on a job thread, with no limit of its own on the work, and frees the shards' replies.
    pub fn run(&mut self) {
        self.merged = self.merge(u64::MAX);
        self.replies.clear();
    }

    pub(crate) fn conn(&self) -> ConnId {
        self.conn
    }

    pub(crate) fn into_merged(self) -> Merged {
        self.merged
    }

    /// The work of reading and merging the parts, and the rows that cursors have held.
    fn estimated_work(&self) -> u64 {
        let held_bytes: usize = self.gatherers.iter().map(Gatherer::held_bytes).sum();
        (self.part_bytes + held_bytes) as u64 * WORK_PER_BYTE
    }

    /// Merges the parts of each command with at most `work_max`.
    fn merge(&self, work_max: u64) -> Merged {
        charge(self.estimated_work());
        let answers = self.replies.iter().map(|reply| Batch::answers_in(reply));
        // A malformed reply has no parts, which `parts_at` reports.
        let answers: Vec<_> = answers.map(Option::unwrap_or_default).collect();
        let format = Format { is_resp3: self.is_resp3, elapsed_micros: self.elapsed_micros };
        let mut reply_bytes = 0;
        let mut gather = |position: usize, gatherer: &Gatherer| {
            let parts = parts_at(&answers, position)?;
            let gathered = guarded(|| {
                may_panic();
                gatherer.gather(&parts, format, work_max)
            });
            let gathered = gathered.flatten().map_err(refusal)?;
            if let Gathered::Reply(reply) = &gathered {
                reply_bytes += reply.bytes.len();
            }
            if reply_bytes > self.reply_bytes_max {
                return Err(read_reply_error(self.reply_bytes_max));
            }
            Ok(gathered)
        };
        self.gatherers.iter().enumerate().map(|(position, it)| gather(position, it)).collect()
    }
}

/// Each shard's part for the command at this position, or the first error reply among them.
pub(super) fn parts_at<'a>(
    answers: &[Vec<QueryResult<&'a [u8]>>],
    position: usize,
) -> Result<Vec<&'a [u8]>, Vec<u8>> {
    let part = |of_shard: &Vec<QueryResult<&'a [u8]>>| match of_shard.get(position) {
        Some(answer) => answer.map_err(<[u8]>::to_vec),
        None => Err(refusal(Error::MalformedPart)),
    };
    answers.iter().map(part).collect()
}
