//! Detects links to other nodes whose hosts have vanished without closing the connection, or whose
//! path no longer carries their data.
//!
//! `TCP_USER_TIMEOUT` would end such links, but also a link to a busy or suspended node that
//! acknowledges everything and has a full receive window. So this module asks the kernel whether
//! data is unacknowledged, and when the last acknowledgement arrived.
//!
//! The event loop samples each link about twice a second (`Network::check_links`), and closes a
//! link whose silence has lasted too long. A host *owes* an acknowledgement while the kernel has
//! unacknowledged segments or probes for it (`tcp_info.rs`).
//!
//! A path that drops only large packets still delivers the host's acknowledgements of older data.
//! The kernel then sends one segment at ever longer intervals, and would notice a repair of the
//! path only after as long again. So such a *stall* counts as silence too. A full receive window is
//! no stall, since the kernel counts no timeouts for it.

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

/// The present silence and the present stall of a link.
#[derive(Debug, Default)]
pub(crate) struct Silence {
    /// The time of the first sample of the silence; `None` while the host owes nothing.
    owes_since: Option<Instant>,
    /// The time of the first sample of the stall, and its place in the stream.
    stall: Option<(Instant, [u32; 2])>,
}

impl Silence {
    /// Updates the state with a new sample, and returns how long the silence or stall has lasted.
    pub(crate) fn lasts(&mut self, now: Instant, sample: AckSample) -> Duration {
        if self.stall.map(|(_, place)| place) != sample.stalled_at {
            self.stall = sample.stalled_at.map(|place| (now, place));
        }
        let stall = self.stall.map_or(Duration::ZERO, |(at, _)| now.saturating_duration_since(at));
        stall.max(self.without_acknowledgement(now, sample))
    }

    fn without_acknowledgement(&mut self, now: Instant, sample: AckSample) -> Duration {
        let lasts =
            self.owes_since.map_or(Duration::ZERO, |since| now.saturating_duration_since(since));
        // The silence continues only if no acknowledgement has arrived since its start. The
        // kernel's time alone would not do: on a link that was idle, the last acknowledgement is
        // always old.
        if sample.owes && self.owes_since.is_some() && sample.since_acknowledged >= lasts {
            return lasts;
        }
        self.owes_since = sample.owes.then_some(now);
        Duration::ZERO
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::net::{TcpListener, TcpStream};

    use socket2::{SockFilter, SockRef};

    use super::*;

    /// Sends large packets to a host that keeps sending small ones and reads nothing. Returns
    /// whether the link counts as silent for half a second within `time`.
    fn becomes_silent(drops_large_packets: bool, time: Duration) -> bool {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
        let link = listener.local_addr().and_then(TcpStream::connect).expect("it listens");
        link.set_nonblocking(true).expect("it is a socket");
        let mut link = mio::net::TcpStream::from_std(link);
        let (mut host, _) = listener.accept().expect("the link waits");
        host.set_nodelay(true).expect("it is a socket");
        if drops_large_packets {
            // Classic BPF: load the length; if that is above 500, drop the packet; else keep it.
            let program = [(0x80, 0, 0, 0), (0x25, 0, 1, 500), (6, 0, 0, 0), (6, 0, 0, u32::MAX)];
            let program =
                program.map(|(code, yes, no, value)| SockFilter::new(code, yes, no, value));
            SockRef::from(&host).attach_filter(&program).expect("any user may filter");
        }
        let mut silence = Silence::default();
        let began = Instant::now();
        while began.elapsed() < time {
            while link.write(&[0; 4_096]).is_ok() {}
            host.write_all(b"x").expect("the link is open");
            std::thread::sleep(Duration::from_millis(50));
            let sample = AckSample::at(&link).expect("the kernel tells");
            if silence.lasts(Instant::now(), sample) >= Duration::from_millis(500) {
                return true;
            }
        }
        false
    }

    #[test]
    fn path_that_drops_large_packets_is_silent_and_a_full_window_is_not() {
        assert!(becomes_silent(true, Duration::from_secs(10)));
        assert!(!becomes_silent(false, Duration::from_millis(1_200)));
    }

    #[test]
    fn a_host_is_silent_only_while_it_owes_an_ack() {
        let start = Instant::now();
        let mut silence = Silence::default();
        let mut lasts = |second: u64, owes: bool, acknowledged: u64| {
            let since_acknowledged = Duration::from_secs(second - acknowledged);
            let sample = AckSample { owes, since_acknowledged, stalled_at: None };
            silence.lasts(start + Duration::from_secs(second), sample).as_secs()
        };
        assert_eq!(lasts(100, false, 1), 0, "nothing was sent");
        assert_eq!([lasts(101, true, 1), lasts(102, true, 1), lasts(103, true, 1)], [0, 1, 2]);
        assert_eq!([lasts(104, true, 104), lasts(105, true, 104)], [0, 1], "an ACK arrived");
        assert_eq!([lasts(106, false, 106), lasts(107, true, 106)], [0, 0], "all was acknowledged");
        assert_eq!(lasts(111, true, 106), 4);
    }
}
