//! The kernel's view of the machine at the other end of a link to another node.
//!
//! A hung node's kernel still acknowledges, a machine without the node refuses a dial, and a
//! machine that is cut off or down is silent. The event loop reports these states about twice a
//! second, with the count of lost packets. The node's health assessment names causes by them.
//! Nothing here closes a link: `silence.rs` does that.

use std::io::{self, ErrorKind};
use std::time::Duration;

use flotilla_node::{ConnId, Event, TcpState};
use mio::net::TcpStream;

use super::tcp_info::TcpInfo;

/// A machine that owes an acknowledgement is silent after this long without one.
const SILENT_AFTER: Duration = Duration::from_millis(700);

/// A socket's sent and lost segments at the last look.
#[derive(Debug, Default)]
pub(crate) struct TcpCounters(Option<(u32, u32)>);

impl TcpCounters {
    /// Returns the state since the last call; `None` if the kernel does not tell. The first call
    /// returns `None` too: the connection may be only a moment old.
    pub(crate) fn state(&mut self, socket: &TcpStream, is_dialing: bool) -> Option<TcpState> {
        let info = TcpInfo::of(socket);
        let (sent, lost) = info.segments().unwrap_or_default();
        let (sent_before, lost_before) = self.0.replace((sent, lost))?;
        // A dial that has lasted from one call to the next has had no answer.
        if is_dialing || info.acknowledgements()?.is_silent_for(SILENT_AFTER) {
            return Some(TcpState::Silent);
        }
        let sent = sent.wrapping_sub(sent_before);
        // The count of losses falls when a retransmission turns out to have been needless.
        let lost = lost.saturating_sub(lost_before);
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
