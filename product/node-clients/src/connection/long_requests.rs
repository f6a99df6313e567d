//! Back pressure for long requests: leaves them in their sockets when memory is short.
//!
//! A value of megabytes takes memory from its first byte on, and its sender must wait for the
//! shard's log anyway. So once long requests fill their memory budget, the node reads from only a
//! few of their clients. The others are paused, and resume in the same order.
//!
//! A client has a *long request* while its input that is in no request queue yet reaches
//! `LONG_BYTES`; a deep pipeline counts too. The node calls [`Connections::account_long_request`]
//! after each run of a client's commands. This file only sets the client's state: the next flush
//! tells the driver to pause or resume (`output.rs`).
//!
//! # Invariants
//! - While any client is paused, another client with a long request is not. So some request always
//!   completes.
//! - A resumed client is not paused again before its long request ends.
//! - `bytes`, `reading` and `resumed` are sums over the clients' [`LongRequest`]s.

use std::collections::VecDeque;

use flotilla_node_base::event::ConnId;

use super::{Caller, Connections};

/// A request of at least this many bytes is long.
const LONG_BYTES: usize = 256 << 10;
/// The memory budget for long requests that are not in a request queue yet, bytes.
pub const BUDGET_BYTES: usize = 64 << 20;
/// The most paused clients that may be resumed at the same time.
const RESUMED_MAX: usize = 4;

/// The clients with long requests.
#[derive(Debug, Default)]
pub struct LongRequests {
    /// The total bytes of all long requests.
    pub bytes: usize,
    /// The number of clients with a long request that are not paused.
    pub reading: usize,
    /// The number of resumed clients among `reading`; the node reads their requests to the end.
    pub resumed: usize,
    /// The paused clients, oldest first. May include clients that have closed, or whose long
    /// request has ended.
    paused: VecDeque<ConnId>,
    /// Whether a client may have begun a long request since the last accounting.
    needs_accounting: bool,
    /// The part of `BUDGET_BYTES` that the node has no memory for.
    shortfall: usize,
}

/// One client's long request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct LongRequest {
    /// Bytes received; 0 if the client has no long request.
    bytes: usize,
    /// Whether the node reads from the client.
    state: ReadState,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum ReadState {
    /// The node reads from the client.
    #[default]
    Reading,
    /// The client is paused.
    Paused,
    /// The client was resumed, and the node reads until the request is complete.
    Resumed,
}

impl LongRequest {
    /// Whether the client is paused.
    pub(super) fn is_paused(self) -> bool {
        self.state == ReadState::Paused
    }
}

impl LongRequests {
    /// Records that a client has `unread` undecoded bytes after a receive.
    #[inline]
    pub(super) fn note(&mut self, unread: usize) {
        self.needs_accounting |= unread >= LONG_BYTES;
    }

    /// Records that all clients with new bytes are accounted for.
    pub(super) fn mark_accounted(&mut self) {
        self.needs_accounting = false;
    }

    /// Sets the size of a client's long request; 0 means none, and also ends the client's pause.
    fn count(&mut self, request: &mut LongRequest, bytes: usize) {
        self.bytes = self.bytes - request.bytes + bytes;
        match (request.bytes, bytes) {
            (0, 1..) => self.reading += 1,
            (1.., 0) => {
                self.remove_reader(request.state);
                request.state = ReadState::Reading;
            }
            _ => {}
        }
        request.bytes = bytes;
    }

    /// Removes a client in state `state` from the counts of reading clients.
    fn remove_reader(&mut self, state: ReadState) {
        self.reading -= usize::from(state != ReadState::Paused);
        self.resumed -= usize::from(state == ReadState::Resumed);
    }

    /// Pauses a client if the budget is exceeded. Returns true if the client was paused.
    fn pause_if_over_budget(&mut self, conn: ConnId, request: &mut LongRequest) -> bool {
        // The last client that reads goes on whatever the budget, or no request would ever
        // complete.
        let must_pause = request.bytes > 0
            && request.state == ReadState::Reading
            && self.bytes + self.shortfall > BUDGET_BYTES
            && self.reading > 1;
        if must_pause {
            self.remove_reader(request.state);
            request.state = ReadState::Paused;
            self.paused.push_back(conn);
        }
        must_pause
    }

    /// Takes the next client that may resume. If nobody reads, one resumes even beyond the budget.
    fn next(&mut self) -> Option<ConnId> {
        let has_budget = self.bytes + self.shortfall <= BUDGET_BYTES && self.resumed < RESUMED_MAX;
        if has_budget || self.reading == 0 { self.paused.pop_front() } else { None }
    }

    fn resume(&mut self, request: &mut LongRequest) {
        request.state = ReadState::Resumed;
        self.reading += 1;
        self.resumed += 1;
    }
}

impl Connections {
    /// Lowers the budget to half of `room` bytes. A buffer that doubles may take twice its content.
    pub(crate) fn limit_long_requests(&mut self, room: usize) {
        self.long_requests.shortfall = BUDGET_BYTES.saturating_sub(room / 2);
    }

    /// Whether any client may have a long request. Usually none has, and accounting is skipped.
    #[inline]
    pub(crate) fn has_long_requests(&self) -> bool {
        self.long_requests.needs_accounting || self.long_requests.bytes > 0
    }

    /// Accounts for a change in a client's buffered requests; may pause or resume clients.
    pub(crate) fn account_long_request(&mut self, conn: ConnId) {
        let Some(caller) = self.callers.get_mut(&conn) else { return };
        let waiting = caller.waiting_bytes();
        let bytes = if waiting >= LONG_BYTES { waiting } else { 0 };
        if bytes == caller.long_request.bytes {
            return;
        }
        self.long_requests.count(&mut caller.long_request, bytes);
        if self.long_requests.pause_if_over_budget(conn, &mut caller.long_request) {
            self.schedule.flush(conn);
        }
        self.resume_paused();
    }

    /// Releases the budget of a client that has disconnected.
    pub(super) fn release_long_request(&mut self, caller: &mut Caller) {
        self.long_requests.count(&mut caller.long_request, 0);
        self.resume_paused();
    }

    fn resume_paused(&mut self) {
        while let Some(next) = self.long_requests.next() {
            if let Some(caller) = self.callers.get_mut(&next)
                && caller.long_request.is_paused()
            {
                self.long_requests.resume(&mut caller.long_request);
                self.schedule.flush(next);
            }
        }
    }
}
