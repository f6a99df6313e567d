//! The last turns of a lane, after a stop was requested.
//!
//! First the node writes its final dump, if it needs one. Next it hands its leaderships over and
//! keeps serving, so that no shard waits for an election. Then it takes no further requests,
//! answers the pending ones, and seals the log. Each wait for other nodes has a time limit, since
//! they may be stopping too.

use std::time::{Duration, Instant};

use crate::config::ServerError;
use crate::lane::{Lane, SLEEP_MAX};
use crate::text_log::{Level, log_line};

/// The time allowed for leadership transfers at shutdown.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
/// The time then allowed for replies to pending requests, beyond the request timeout.
const DRAIN_SLACK: Duration = Duration::from_millis(500);
/// The time allowed for those replies while a shard has no leader, as when the whole cluster stops.
const LEADERLESS_DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// The error of a process that has stopped without its final dump.
pub(super) const NOT_SAVED: &str = "the node has stopped without its final dump, so the dump is \
    stale. The data directory has all writes: start the node again, and send SAVE";

impl Lane {
    /// Keeps serving until the final dump is written. Returns false if that dump is needed, and has
    /// failed or was given up.
    pub(super) fn save_for_signal(&mut self) -> Result<bool, ServerError> {
        let is_interrupted = self.shared.is_interrupted();
        let setting = if is_interrupted { "shutdown-on-sigint" } else { "shutdown-on-sigterm" };
        // As in Redis, a node that is still loading stops at once.
        if self.opening.is_some() || !self.node.save_for_signal(setting) {
            return Ok(true);
        }
        self.finish_turn(self.clock.now())?;
        while self.dump_writer.is_running() {
            if self.shared.is_stop_forced() {
                return Ok(false);
            }
            self.turn()?;
        }
        Ok(!self.dump_writer.has_failed())
    }

    /// Keeps serving until leadership is transferred, and for at most `timeout` while a shard
    /// needs this node.
    pub(super) fn transfer_leaderships(&mut self, timeout: Duration) -> Result<(), ServerError> {
        let began = Instant::now();
        let now = self.clock.now();
        self.node.begin_stop(now);
        self.finish_turn(now)?;
        let mut logged = None;
        while !self.shared.is_stop_forced() {
            let waited = began.elapsed();
            // A reason to stay, such as a shard that would lose its majority, counts until the
            // timeout.
            let reason = if waited < timeout { self.node.stop_blocker() } else { None };
            // The node may go once no shard needs it, and its transfers have ended or had their
            // time.
            if reason.is_none()
                && (waited >= TRANSFER_TIMEOUT.max(timeout) || !self.node.is_transferring())
            {
                break;
            }
            // A short wait is no news, and each reason is logged once.
            if reason != logged
                && waited >= SLEEP_MAX
                && let Some(text) = &reason
            {
                let seconds = timeout.as_secs();
                log_line(
                    Level::Warning,
                    format_args!("delaying shutdown for up to {seconds} s: {text}"),
                );
                logged = reason;
            }
            self.turn()?;
        }
        Ok(())
    }

    /// Stops accepting clients and requests, answers pending requests, and seals the log.
    pub(super) fn stop(mut self) -> Result<(), ServerError> {
        self.network.stop_listening();
        let began = Instant::now();
        let timeout = Duration::from_millis(self.node.options().request_timeout_ms) + DRAIN_SLACK;
        let has_time = |lane: &Self| {
            let is_served = lane.node.reaches_leaders();
            began.elapsed() < if is_served { timeout } else { LEADERLESS_DRAIN_TIMEOUT }
        };
        let owes = |lane: &Self| {
            lane.is_turn_open
                || lane.network.has_pending_requests()
                || lane.node.has_pending_requests()
        };
        while owes(&self) && has_time(&self) {
            self.node.close_held_writers();
            self.finish_turn(self.clock.now())?;
            if !owes(&self) {
                break;
            }
            self.turn()?;
        }
        self.frames.finish()
    }
}
