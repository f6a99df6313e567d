//! Errors that mean "not applied", and when a client may be invited to retry.
//!
//! In Redis, `LOADING` and `CLUSTERDOWN` mean that the whole server has done nothing, so client
//! libraries resend the *whole pipeline* after one such reply. Here these errors concern one shard,
//! and other shards may have applied the rest. A client therefore gets them only if no other
//! command since it was last idle has changed data or still may. Otherwise the code becomes
//! `UNAVAILABLE`, which no library retries automatically.
//!
//! A write that has got `UNCERTAIN` may still be applied. The commands that are pipelined behind
//! it, and have not started, would overtake it, and so get `UNAVAILABLE` too.
//!
//! These rules hold only for replies that pass [`Caller::fill`], so each reply of a shard must go
//! through that function.

use std::hint::cold_path;

use flotilla_kv::command::{Route, Spec};
use flotilla_node_requests::shard_reply::{is_error, is_uncertain, is_unreachable, split_code};
use flotilla_raft::Time;

use super::pause::may_write;
use crate::connection::Caller;
use crate::stats::timing::TimedCommand;

/// The error for a command that its client has sent before it could know of an `UNCERTAIN`.
const BEHIND_UNCERTAIN: &[u8] = b"-UNAVAILABLE an earlier write of this pipeline may still be \
    applied, so this command was not executed; send it again\r\n";

/// The error for a write whose client may have given up (`closed_clients.rs`).
const CLOSED: &[u8] = b"-UNAVAILABLE the client has closed its side of the connection while this \
    write waited, so it was not applied; keep the connection open until the reply\r\n";

impl Caller {
    /// The error for a command that must not start, since it could take effect out of order.
    #[inline(always)]
    pub(crate) fn refusal(&mut self, spec: &Spec, now: Time) -> Option<&'static [u8]> {
        if !self.has_uncertain_write && !self.ended {
            return None;
        }
        cold_path();
        let is_of_connection = match spec.route {
            Route::Local(_) | Route::Subscribe(_) | Route::Unsubscribe(_) => true,
            _ => self.client.has_started(spec),
        };
        if is_of_connection {
            return None;
        }
        if self.has_uncertain_write {
            return Some(BEHIND_UNCERTAIN);
        }
        let is_late = may_write(&self.client, spec) && !self.admits_last_write(now);
        is_late.then_some(CLOSED)
    }

    /// Like [`Self::refusal`] for a command that a shard has refused. Any command may need a log
    /// entry, which would be withdrawn again and again.
    pub(crate) fn refusal_of_restart(&mut self, spec: &Spec, now: Time) -> Option<&'static [u8]> {
        self.refusal(spec, now).or(self.has_withdrawn_write.then_some(CLOSED))
    }

    /// Sets the reply in the reply slot `place`, and returns the command that the reply belongs to.
    #[inline(always)]
    pub(crate) fn fill(&mut self, place: u64, reply: &[u8]) -> TimedCommand {
        if is_error(reply) {
            return self.fill_error(place, reply);
        }
        self.client.answer(place, reply)
    }

    #[cold]
    fn fill_error(&mut self, place: u64, error: &[u8]) -> TimedCommand {
        if is_unreachable(error) && !self.may_retry() {
            return self.client.answer(place, &[b"-UNAVAILABLE", split_code(error).1].concat());
        }
        let command = self.client.answer(place, error);
        // A `WATCH` goes through the log, but changes no data.
        let is_watch = command.spec.is_some_and(|spec| spec.route == Route::Watch);
        self.has_uncertain_write |= is_uncertain(error) && !is_watch;
        command
    }

    /// Whether the client can safely repeat everything it has sent since it was last idle.
    fn may_retry(&self) -> bool {
        // Requests that have not started will still be executed.
        let has_started_all = self.parked.is_none_or(|spec| self.client.has_started(spec));
        self.has_changed_nothing() && self.client.unread() == 0 && has_started_all
    }

    /// Whether no write since the client was last idle was applied, or still may be.
    pub(crate) fn has_changed_nothing(&self) -> bool {
        // `has_written` covers the answered writes, and the open ones are those logged requests
        // that are no reads.
        !self.has_written && !self.open.values().any(|open| open.logged > open.logged_reads)
    }
}
