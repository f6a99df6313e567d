//! The kernel's `struct tcp_info` of a socket. Older kernels and emulators return only its start.
//!
//! `silence.rs` and `tcp_state.rs` judge the links to other nodes by these figures. Linux only
//! appends to the structure, so each field has a fixed position. A field that the kernel has not
//! returned is `None`, never 0.

use std::os::fd::AsRawFd as _;
use std::time::Duration;

use mio::net::TcpStream;

/// The length of the structure as of Linux 4.19, in 32-bit words.
const WORDS: usize = 56;
/// The positions of `tcpi_unacked`, `tcpi_last_ack_recv`, `tcpi_total_retrans` and
/// `tcpi_data_segs_out`.
const UNACKNOWLEDGED: usize = 6;
const SINCE_ACKNOWLEDGED_MS: usize = 14;
const RETRANSMITTED: usize = 25;
const DATA_SEGMENTS_OUT: usize = 39;
/// The first of the two words of `tcpi_bytes_acked`.
const ACKNOWLEDGED_BYTES: usize = 30;
/// `tcpi_dsack_dups`: the retransmitted segments that the other side had already.
const DUPLICATES: usize = 54;
/// `tcpi_retransmits`: the byte of the first word that counts the timeouts of the oldest segment.
const TIMEOUTS_BYTE: usize = 2;
/// `tcpi_probes`: the byte of the first word that counts unanswered probes.
const PROBES_BYTE: usize = 3;

/// The words that the kernel has returned.
pub(super) struct TcpInfo {
    words: [u32; WORDS],
    /// The number of valid words.
    len: usize,
}

/// The kernel's view of the remote host.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AckSample {
    /// Whether segments or probes are unacknowledged.
    pub(super) owes: bool,
    /// The time since the host's last acknowledgement.
    pub(super) since_acknowledged: Duration,
    /// While the oldest segment is sent again after a timeout: a mark of the bytes before it.
    pub(super) stalled_at: Option<[u32; 2]>,
}

impl AckSample {
    /// Queries the kernel; `None` if it does not tell.
    pub(crate) fn at(socket: &TcpStream) -> Option<Self> {
        TcpInfo::of(socket).acknowledgements()
    }
}

impl TcpInfo {
    /// Queries the kernel. After a failure there are no words.
    #[expect(unsafe_code, reason = "a system call, whose wrappers panic on a short structure")]
    pub(super) fn of(socket: &TcpStream) -> Self {
        let mut words = [0; WORDS];
        let to = words.as_mut_ptr().cast();
        let mut bytes = size_of_val(&words) as libc::socklen_t;
        let level = libc::IPPROTO_TCP;
        let name = libc::TCP_INFO;
        // SAFETY: the kernel writes at most `bytes` bytes to `words`, and any bits are a `u32`.
        let code = unsafe { libc::getsockopt(socket.as_raw_fd(), level, name, to, &raw mut bytes) };
        Self { words, len: if code == 0 { bytes as usize / size_of::<u32>() } else { 0 } }
    }

    /// Returns whether the remote host owes an acknowledgement, and when it sent the last one.
    pub(super) fn acknowledgements(&self) -> Option<AckSample> {
        let counts = self.word(0)?.to_ne_bytes();
        let probes = counts[PROBES_BYTE];
        let acknowledged = self.word(ACKNOWLEDGED_BYTES).zip(self.word(ACKNOWLEDGED_BYTES + 1));
        Some(AckSample {
            owes: probes > 0 || self.word(UNACKNOWLEDGED)? > 0,
            since_acknowledged: Duration::from_millis(self.word(SINCE_ACKNOWLEDGED_MS)?.into()),
            stalled_at: acknowledged.filter(|_| counts[TIMEOUTS_BYTE] > 0).map(Into::into),
        })
    }

    /// The data segments that were sent since the connection began, and those that were lost. A
    /// needless retransmission is no loss.
    pub(super) fn segments(&self) -> Option<(u32, u32)> {
        let lost = self.word(RETRANSMITTED)?.saturating_sub(self.word(DUPLICATES)?);
        Some((self.word(DATA_SEGMENTS_OUT)?, lost))
    }

    fn word(&self, at: usize) -> Option<u32> {
        (at < self.len).then(|| self.words[at])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_structure_lacks_the_later_fields() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port is free");
        let socket = listener.local_addr().and_then(TcpStream::connect).expect("it listens");
        let whole = TcpInfo::of(&socket);
        let known = |len: usize| {
            let info = TcpInfo { words: whole.words, len: len.min(whole.len) };
            (info.acknowledgements().is_some(), info.segments().is_some())
        };
        // QEMU, Linux 3.10, and this machine.
        assert_eq!([1, 26, WORDS].map(known), [(false, false), (true, false), (true, true)]);
    }
}
