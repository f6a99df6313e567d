//! The state machine of one blocked client. Takes replies and the end of the wait, and returns the
//! next [`Step`]. `mod.rs` carries the step out; nothing here sends a request or reads a clock.
//!
//! The wait ends with a timeout or an interruption, such as `CLIENT UNBLOCK`.
//!
//! # Invariants
//! - While an attempt is in flight, the client gets no reply. Otherwise the attempt's element would
//!   be lost. An end that comes meanwhile waits in `end`.
//! - A timeout returns null only after an attempt or all probes have found no data. A missing
//!   wakeup proves nothing: it may be in flight, or the shard may have no leader.

/// The next action for a blocked client.
#[derive(Debug, PartialEq, Eq)]
#[must_use]
pub(super) enum Step {
    /// A reply of a shard is outstanding.
    Wait,
    /// Execute the command.
    Attempt,
    /// Register the client's wakeups again.
    Register,
    /// Unblock the client with this reply.
    Reply(Vec<u8>),
}

/// The meaning of the reply to an attempt or a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Finding {
    /// The key has data for the command.
    Data,
    /// The shard has no data for the command.
    Empty,
    /// No leader has got the request.
    Unreachable,
    /// The request was routed by an older map.
    Moved,
    /// The request has failed for another reason.
    Error,
}

/// A blocked client's progress.
#[derive(Debug)]
pub(super) struct Progress {
    /// Whether the client has had no attempt yet.
    is_first: bool,
    /// Whether an attempt is in flight.
    is_attempting: bool,
    /// Whether the keys may have had data all along: no attempt has found them empty.
    needs_probe: bool,
    /// The number of probes that still lack a reply.
    probes: usize,
    /// The timeout or unblock reply, sent if the probes or the attempt in flight find nothing.
    /// `None` until the wait ends.
    end: Option<Vec<u8>>,
}

impl Progress {
    /// The progress of a client that has just blocked.
    pub(super) fn new() -> Self {
        Self { is_first: true, is_attempting: false, needs_probe: true, probes: 0, end: None }
    }

    /// Records the start of an attempt, which supersedes the probes.
    pub(super) fn on_attempt_sent(&mut self) {
        self.is_attempting = true;
        self.is_first = false;
        self.probes = 0;
    }

    /// Records that the reply to one more probe will arrive.
    pub(super) fn on_probe_sent(&mut self) {
        self.probes += 1;
    }

    /// Replies to the client after an attempt, or blocks the client again.
    pub(super) fn on_attempt_reply(&mut self, finding: Finding, reply: Vec<u8>) -> Step {
        self.is_attempting = false;
        match finding {
            Finding::Data | Finding::Error => return Step::Reply(reply),
            Finding::Empty => self.needs_probe = false,
            // The wait is over, but no shard has looked at the keys yet. So their new owner must.
            Finding::Moved if self.end.is_some() && self.needs_probe => return Step::Attempt,
            Finding::Unreachable | Finding::Moved => {}
        }
        match self.end.take() {
            // No attempt has reached a leader, so a null reply could be false.
            Some(_) if self.needs_probe => Step::Reply(reply),
            Some(end) => Step::Reply(end),
            None => Step::Register,
        }
    }

    /// Starts a last attempt if the probed key has data. Replies to the client if the probe has
    /// failed, or if no key has data.
    pub(super) fn on_probe_reply(&mut self, finding: Finding, reply: Vec<u8>) -> Step {
        // An attempt has superseded this probe.
        if self.probes == 0 {
            return Step::Wait;
        }
        self.probes -= 1;
        match finding {
            Finding::Data | Finding::Moved => {
                // The other probes no longer count, also if the attempt must wait for the lease.
                self.probes = 0;
                Step::Attempt
            }
            Finding::Unreachable | Finding::Error => Step::Reply(reply),
            Finding::Empty if self.probes > 0 => Step::Wait,
            Finding::Empty => self.end.take().map_or(Step::Wait, Step::Reply),
        }
    }

    /// Ends the wait with the reply `end`, unless a probe or the attempt in flight finds data. The
    /// caller has sent the probes, if [`Self::needs_probe`] asks for them.
    pub(super) fn on_timeout(&mut self, end: Vec<u8>) -> Step {
        let must_wait = self.is_attempting || (self.needs_probe && self.probes > 0);
        // The reply of an earlier interruption stays: the keys may have data.
        let end = self.end.take().unwrap_or(end);
        if !must_wait {
            return Step::Reply(end);
        }
        self.end = Some(end);
        Step::Wait
    }

    /// Ends the wait with the reply `end` whatever the keys hold, unless the attempt in flight
    /// finds data.
    pub(super) fn interrupt(&mut self, end: Vec<u8>) -> Step {
        self.needs_probe = false;
        self.end = None;
        self.on_timeout(end)
    }

    /// Whether the node must probe the keys before [`Self::on_timeout`].
    pub(super) fn needs_probe(&self) -> bool {
        self.needs_probe && !self.is_attempting
    }

    /// Whether the client has had no attempt yet.
    pub(super) fn is_first(&self) -> bool {
        self.is_first
    }

    /// Whether an attempt is in flight.
    pub(super) fn is_attempting(&self) -> bool {
        self.is_attempting
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reply(text: &str) -> Step {
        Step::Reply(text.into())
    }

    fn attempting() -> Progress {
        let mut progress = Progress::new();
        progress.on_attempt_sent();
        progress
    }

    /// A client that has timed out without an attempt, and whose two keys are probed.
    fn probing() -> Progress {
        let mut progress = Progress::new();
        assert!(progress.needs_probe());
        progress.on_probe_sent();
        progress.on_probe_sent();
        assert_eq!(progress.on_timeout("null".into()), Step::Wait);
        progress
    }

    #[test]
    fn a_timeout_keeps_the_error_of_an_interruption() {
        let mut progress = Progress::new();
        progress.on_attempt_sent();
        assert_eq!(progress.interrupt("stop".into()), Step::Wait);
        assert_eq!(progress.on_timeout("null".into()), Step::Wait);
        assert_eq!(progress.on_attempt_reply(Finding::Unreachable, "down".into()), reply("stop"));
    }

    #[test]
    fn a_timeout_awaits_the_attempt_in_flight() {
        for (finding, expected) in
            [(Finding::Data, "shard"), (Finding::Empty, "null"), (Finding::Unreachable, "shard")]
        {
            let mut progress = attempting();
            assert!(!progress.needs_probe());
            assert_eq!(progress.on_timeout("null".into()), Step::Wait);
            assert_eq!(progress.on_attempt_reply(finding, "shard".into()), reply(expected));
        }
    }

    #[test]
    fn only_an_empty_attempt_spares_the_probe() {
        for (finding, needs_probe) in [(Finding::Empty, false), (Finding::Unreachable, true)] {
            let mut progress = attempting();
            assert_eq!(progress.on_attempt_reply(finding, Vec::new()), Step::Register);
            assert_eq!(progress.needs_probe(), needs_probe);
        }
    }

    #[test]
    fn a_timeout_returns_null_once_all_keys_are_empty() {
        let mut progress = probing();
        assert_eq!(progress.on_probe_reply(Finding::Empty, Vec::new()), Step::Wait);
        assert_eq!(progress.on_probe_reply(Finding::Empty, Vec::new()), reply("null"));
        assert_eq!(probing().on_probe_reply(Finding::Unreachable, "down".into()), reply("down"));
    }

    #[test]
    fn a_client_gets_no_null_while_its_last_attempt_waits_for_the_lease() {
        let mut progress = probing();
        assert_eq!(progress.on_probe_reply(Finding::Data, Vec::new()), Step::Attempt);
        assert_eq!(progress.on_probe_reply(Finding::Empty, Vec::new()), Step::Wait);
    }

    #[test]
    fn an_interruption_awaits_an_attempt_but_no_probe() {
        assert_eq!(probing().interrupt("stop".into()), reply("stop"));
        let mut progress = attempting();
        assert_eq!(progress.interrupt("stop".into()), Step::Wait);
        assert_eq!(progress.on_attempt_reply(Finding::Unreachable, "down".into()), reply("stop"));
    }
}
