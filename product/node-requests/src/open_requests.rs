//! Counts a client's open requests, to keep the order of its commands in each shard (P8).
//!
//! A request is *open* from its submission until its reply or its failure. The log orders writes
//! among themselves, but a read bypasses the log. So each pair of commands needs a rule:
//!
//! | earlier | later | the later request |
//! |---|---|---|
//! | write | read | goes through the log too, or else names the write, for which the leader waits |
//! | read | write | waits on this node, unless the read has not left and can move into the log |
//! | read | read | bypasses the log too, and the leader serves both in order |
//!
//! Each client has these counts. The queue raises them, and `node/replies.rs` has
//! them lowered.

use flotilla_node_base::small_map::SmallMap;
use flotilla_shard::ShardId;

/// The execution path of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestKind {
    /// Through the shard's log, exactly once on every replica.
    Write,
    /// A read through the log, because writes of its connection may follow. The log orders the read
    /// and the writes, so none has to wait for another's reply (P8).
    LoggedRead,
    /// From the leader's state machine, without a log entry.
    Read,
}

/// A client's open requests, by shard. Most clients use few shards and many are idle; an empty map
/// allocates nothing.
pub type OpenByShard = SmallMap<ShardId, OpenRequests>;

/// A client's open requests in one shard.
#[derive(Clone, Copy, Debug, Default)]
pub struct OpenRequests {
    /// Unanswered reads that bypass the log.
    pub reads: u32,
    /// Uncompleted requests for the log: writes and logged reads.
    pub logged: u32,
    /// The number of reads among `logged`.
    pub logged_reads: u32,
    /// The seq of the last request for the log. Counts only while `logged > 0`.
    pub(crate) last_logged: u64,
}

impl OpenRequests {
    /// Chooses how to execute the next request. If `may_be_logged`, a read behind an open write
    /// goes through the log, so the next write need not wait for the read. An open unlogged read
    /// rules this out, because that read might be served after the logged one.
    #[inline]
    pub fn kind_of(&self, is_write: bool, may_be_logged: bool) -> RequestKind {
        if is_write {
            RequestKind::Write
        } else if may_be_logged && self.reads == 0 && self.logged > self.logged_reads {
            RequestKind::LoggedRead
        } else {
            RequestKind::Read
        }
    }

    /// Whether a request must wait for the client's earlier reads, so as not to overtake them.
    #[inline]
    pub fn blocks(&self, kind: RequestKind) -> bool {
        kind == RequestKind::Write && self.reads > 0
    }

    /// Counts a new request.
    #[inline]
    pub fn begin(&mut self, kind: RequestKind) {
        match kind {
            RequestKind::Read => self.reads += 1,
            RequestKind::Write => self.logged += 1,
            RequestKind::LoggedRead => {
                self.logged += 1;
                self.logged_reads += 1;
            }
        }
    }

    /// Stops counting a request that was answered or abandoned.
    #[inline]
    pub fn complete(&mut self, kind: RequestKind) {
        match kind {
            RequestKind::Read => self.reads = self.reads.saturating_sub(1),
            RequestKind::Write => self.logged = self.logged.saturating_sub(1),
            RequestKind::LoggedRead => {
                self.logged = self.logged.saturating_sub(1);
                self.logged_reads = self.logged_reads.saturating_sub(1);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_stays_out_of_the_log_while_an_earlier_read_does() {
        let mut open = OpenRequests::default();
        open.begin(RequestKind::Write);
        open.begin(RequestKind::Read);
        assert_eq!(open.kind_of(false, true), RequestKind::Read);
        open.complete(RequestKind::Read);
        assert_eq!(open.kind_of(false, true), RequestKind::LoggedRead);
    }
}
