//! TCP's word on the machine at the other end of a link. With it a node tells a hung peer from one
//! that is cut off or down, and sees packets that are lost.

use std::io::{self, ErrorKind};
use std::sync::LazyLock;
use std::time::Duration;

use flotilla_node::{ConnId, Event, TcpState};
use mio::net::TcpStream;
use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::GetStruct;

use super::AckSample;

/// A machine that owes an acknowledgement is silent after this long without one.
const SILENT_AFTER: Duration = Duration::from_millis(700);

/// The kernel's `struct tcp_info` as of Linux 4.19, in 32-bit words.
type TcpInfo = [u32; 56];
const RETRANSMITTED: usize = 25;
const DATA_SEGMENTS_OUT: usize = 39;
/// The retransmitted segments that the other side had already.
const DUPLICATES: usize = 54;

/// Whether the kernel has all those fields. `getsockopt` panics on a shorter structure.
static HAS_COUNTERS: LazyLock<bool> = LazyLock::new(|| {
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    release.split(['.', '-']).map_while(|number| number.parse::<u32>().ok()).ge([4, 19])
});

/// The option `TCP_INFO`.
#[derive(Clone, Copy)]
struct Info;

nix::getsockopt_impl!(Info, libc::IPPROTO_TCP, libc::TCP_INFO, TcpInfo, GetStruct<TcpInfo>);

/// A socket's sent and lost segments at the last look.
#[derive(Debug, Default)]
pub(crate) struct TcpCounters(Option<(u32, u32)>);

impl TcpCounters {
    /// Returns the state since the last call. The first call returns none: the connection may be
    /// only a moment old.
    pub(crate) fn state(&mut self, socket: &TcpStream, is_dialing: bool) -> Option<TcpState> {
        let info = HAS_COUNTERS.then(|| getsockopt(socket, Info).ok()).flatten();
        let (sent, lost) = info.map_or((0, 0), |it| {
            (it[DATA_SEGMENTS_OUT], it[RETRANSMITTED].saturating_sub(it[DUPLICATES]))
        });
        let (sent_before, lost_before) = self.0.replace((sent, lost))?;
        if is_dialing || AckSample::at(socket)?.is_silent_for(SILENT_AFTER) {
            return Some(TcpState::Silent);
        }
        let (sent, lost) = (sent.wrapping_sub(sent_before), lost.saturating_sub(lost_before));
        Some(TcpState::Answers { sent, lost })
    }
}

/// Returns the event for a failed dial, if its error says something about the other machine.
pub(super) fn of_failed_dial(conn: ConnId, error: &io::Error) -> Option<Event<'static>> {
    let state = match error.kind() {
        ErrorKind::ConnectionRefused => TcpState::Refused,
        // A route into a black hole gives `EINVAL`.
        ErrorKind::InvalidInput
        | ErrorKind::HostUnreachable
        | ErrorKind::NetworkUnreachable
        | ErrorKind::NetworkDown
        | ErrorKind::PermissionDenied
        | ErrorKind::TimedOut => TcpState::Silent,
        _ => return None,
    };
    Some(Event::Tcp { conn, state })
}
