//! The heavy read that has its turn, and that a job executes with the shard's table (P15).
//!
//! `read_queue/heavy.rs` gives the turns, and `reads.rs` answers the reads afterwards.
//!
//! Invariant: a job has at least one read.

use flotilla_kv::execute::{
    MAX_REPLY_BYTES, READ_REPLY_COPIES, WORK_PER_BYTE, charge, read_reply_error, with_read_limit,
};
use flotilla_kv::indexes::Query;
use flotilla_kv::machine::{Machine, ReadOutcome};
use flotilla_node_base::probe::{self, Step};
use flotilla_shard::{NodeId, ShardId};

use super::LeaderRead;
use super::cut_reads::show_reply;
use crate::cut::{BarrierId, ReadHistory};
use crate::replies::count_work;

/// A read that is too heavy for the event loop, with the reads that are joined to it.
#[derive(Clone, Debug)]
pub(crate) struct HeavyReads {
    pub(super) reads: Vec<LeaderRead>,
    /// The time from which remaining TTLs are computed, milliseconds.
    pub(super) now_ms: u64,
    /// The most bytes of all replies.
    pub(crate) bytes_max: usize,
    /// The memory that the reads may take, with the copies of their replies.
    pub(crate) memory_bytes: usize,
    /// The work above which a search scans its vectors in further jobs, while its shard goes on
    /// (`searches.rs`).
    pub(crate) scan_work_max: u64,
    /// The read's barrier and its earlier attempts, if the read is part of a cut.
    pub(crate) cut: Option<(BarrierId, ReadHistory)>,
    /// The outcome and the reply of each read that was executed.
    pub(super) results: Vec<(ReadOutcome, Vec<u8>)>,
}

impl HeavyReads {
    /// The limits are defaults: `replica/reads.rs` sets those in force before the job begins.
    pub(super) fn new(reads: Vec<LeaderRead>, now_ms: u64) -> Self {
        assert!(!reads.is_empty(), "a job has at least one read");
        Self {
            reads,
            now_ms,
            bytes_max: MAX_REPLY_BYTES,
            memory_bytes: MAX_REPLY_BYTES * READ_REPLY_COPIES,
            scan_work_max: u64::MAX,
            cut: None,
            results: Vec::new(),
        }
    }

    /// The node that has sent the reads.
    pub(crate) fn origin(&self) -> NodeId {
        NodeId(self.reads[0].origin.node)
    }

    /// The heavy read, or the first of the joined reads.
    pub(crate) fn first(&self) -> &LeaderRead {
        &self.reads[0]
    }

    /// Whether the job is one search.
    pub(crate) fn is_search(&self) -> bool {
        self.reads.len() == 1 && Query::is_in(self.first().args.as_args())
    }

    /// Records the reply to the next read.
    pub(crate) fn add_reply(&mut self, reply: Vec<u8>) {
        self.results.push((ReadOutcome::Done, reply));
    }

    /// Refuses the next read, which was routed by an old slot map.
    pub(crate) fn add_refusal(&mut self) {
        self.results.push((ReadOutcome::NotOwner, Vec::new()));
    }

    /// Shows the executed reads to a simulator, beside the table that their job has returned.
    pub(crate) fn show_replies(&self, shard: ShardId, table: &Machine) {
        let Some(probe) = probe::installed() else { return };
        for (read, (_, reply)) in self.reads.iter().zip(&self.results) {
            if self.cut.is_some() {
                show_reply(shard, read, table, reply);
            } else {
                probe(shard, Step::Replied(read.reply(table, self.now_ms, reply)));
            }
        }
    }

    /// Executes the reads. Once their replies together exceed `bytes_max`, each further read gets
    /// an error and is not executed.
    pub(crate) fn execute(&mut self, machine: &Machine) {
        let mut bytes = 0;
        for LeaderRead { args, slot, generation, .. } in &self.reads {
            let mut reply = Vec::new();
            let mut work = 0;
            let outcome = if bytes > self.bytes_max {
                reply = read_reply_error(self.bytes_max);
                ReadOutcome::Done
            } else {
                let read =
                    || machine.read(args.as_args(), *slot, *generation, self.now_ms, &mut reply);
                let left_bytes = self.memory_bytes.saturating_sub(bytes * READ_REPLY_COPIES);
                count_work(&mut work, || with_read_limit(left_bytes, read))
            };
            charge((reply.len() + work) as u64 * WORK_PER_BYTE);
            // An error has replaced a long reply, whose buffer no limit would count.
            if reply.starts_with(b"-") {
                reply.shrink_to_fit();
            }
            bytes += reply.len();
            self.results.push((outcome, reply));
        }
    }
}
