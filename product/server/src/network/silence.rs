//! Detects links to other nodes whose hosts have vanished without closing the connection.
//!
//! `TCP_USER_TIMEOUT` would end such links, but also a link to a busy or suspended node that
//! acknowledges everything and has a full receive window. So this module asks the kernel whether
//! data is unacknowledged, and when the last acknowledgement arrived.
//!
//! The event loop samples each link about twice a second (`Network::check_links`), and closes a
//! link whose silence has lasted too long. A host *owes* an acknowledgement while the kernel has
//! unacknowledged segments or probes for it (`tcp_info.rs`).

use std::time::{Duration, Instant};

use super::AckSample;

/// A host is considered dead if it leaves data unacknowledged and sends no ACK for this long.
pub(crate) const HOST_SILENCE: Duration = Duration::from_secs(3);

impl AckSample {
    /// Whether the host owes an acknowledgement, and has sent none for this long.
    pub(super) fn is_silent_for(self, time: Duration) -> bool {
        self.owes && self.since_acknowledged >= time
    }
}

/// The time of the first sample of the current silence; `None` while the host owes nothing.
#[derive(Debug, Default)]
pub(crate) struct Silence(Option<Instant>);

impl Silence {
    /// Updates the state with a new sample and returns how long the silence has lasted.
    pub(crate) fn lasts(&mut self, now: Instant, sample: AckSample) -> Duration {
        let lasts = self.0.map_or(Duration::ZERO, |since| now.saturating_duration_since(since));
        // The silence continues only if no acknowledgement has arrived since its start. The
        // kernel's time alone would not do: on a link that was idle, the last acknowledgement is
        // always old.
        if sample.owes && self.0.is_some() && sample.since_acknowledged >= lasts {
            return lasts;
        }
        self.0 = sample.owes.then_some(now);
        Duration::ZERO
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_is_silent_only_while_it_owes_an_ack() {
        let start = Instant::now();
        let mut silence = Silence::default();
        let mut lasts = |second: u64, owes: bool, acknowledged: u64| {
            let sample =
                AckSample { owes, since_acknowledged: Duration::from_secs(second - acknowledged) };
            silence.lasts(start + Duration::from_secs(second), sample).as_secs()
        };
        assert_eq!(lasts(100, false, 1), 0, "nothing was sent");
        assert_eq!([lasts(101, true, 1), lasts(102, true, 1), lasts(103, true, 1)], [0, 1, 2]);
        assert_eq!([lasts(104, true, 104), lasts(105, true, 104)], [0, 1], "an ACK arrived");
        assert_eq!([lasts(106, false, 106), lasts(107, true, 106)], [0, 0], "all was acknowledged");
        assert_eq!(lasts(111, true, 106), 4);
    }
}
