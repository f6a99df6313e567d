//! Handles the driver's events about clients that read too slowly.
//!
//! | event | the node |
//! |---|---|
//! | the send buffer is congested | holds back the client's commands until the buffer drains |
//! | the client sends on without reading | sends the due replies and an error, and closes |

use flotilla_node_base::event::ConnId;

use super::Connections;

/// The error for a client that is closed for too many unread replies.
const OVERRUN: &str = "ERR this connection is closed, and later commands were not executed: too \
     many replies are unread; read replies while you send, or send fewer commands at once";

impl Connections {
    /// Records that the driver's send buffer for a client has become congested, or has drained.
    pub fn on_congested(&mut self, conn: ConnId, congested: bool) {
        let Some(caller) = self.callers.get_mut(&conn) else { return };
        caller.is_congested = congested;
        // A flush decides anew whether the driver reads from the client.
        if congested { self.schedule_flush(conn) } else { self.wake(conn) }
    }

    /// Closes a client that keeps sending requests without reading the replies.
    pub fn on_overrun(&mut self, conn: ConnId) {
        let Some(caller) = self.callers.get_mut(&conn) else { return };
        caller.client.close_with_error(OVERRUN);
        caller.stop();
        self.schedule.flush(conn);
    }
}
