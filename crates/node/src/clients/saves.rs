//! Runs `SAVE` and `BGSAVE` with the help of the driver.
//!
//! The node emits [`Notice::Save`]. The driver connects a client of its own, which asks for an RDB
//! file as a Redis replica does (P30), and writes that file. The driver then reports the outcome.
//!
//! At most one save runs: the part `local` refuses a second one before it comes here. The file is
//! an export, and the node never needs it for a restart.

use flotilla_kv::command::Spec;
use flotilla_resp::encode;

use crate::clients::connection::{Connected, Start};
use crate::clients::local::{SaveReply, SaveStatus};
use crate::clients::users::audit;
use crate::clients::{Backend, Clients};
use crate::context::Context;
use crate::coordinator::WaitingClient;
use crate::event::{ConnId, Notice, PortKind};

/// A node's saves, of which at most one runs.
#[derive(Debug, Default)]
pub(super) struct Saves {
    pub(super) status: SaveStatus,
    /// The client of a running `SAVE`.
    waiting: Option<WaitingClient>,
}

impl Clients {
    /// Asks the driver for a dump. `BGSAVE` is answered at once, and the client of `SAVE` waits.
    pub(super) fn start_save(
        &mut self,
        cx: &mut Context,
        conn: ConnId,
        spec: &Spec,
        reply: SaveReply,
    ) -> Start {
        assert!(!self.saves.status.is_running, "a second save is refused");
        // A driver that writes dumps names their file.
        if cx.options.startup.setting("dbfilename").is_none() {
            self.saves.status.has_last_succeeded = Some(false);
            return self.reply_locally(conn, b"-ERR this node has no file for a dump\r\n");
        }
        let Some(caller) = self.connections.get_mut(conn) else { return Start::Done };
        cx.log(audit::local(&caller.client, spec, None));
        cx.notice(Notice::Save);
        self.saves.status.is_running = true;
        if reply == SaveReply::AtStart {
            return self.reply_locally(conn, b"+Background saving started\r\n");
        }
        let place = caller.client.defer_with_command();
        let is_write = false;
        self.saves.waiting = Some(caller.client.wait_for(conn, vec![place], is_write));
        Start::Done
    }

    /// Registers the driver's client for the running save.
    pub(crate) fn connect_dump_writer(&mut self, cx: &mut Context, conn: ConnId) {
        assert!(self.saves.status.is_running, "only a save gets a client without a login");
        // This is no IP address, so protected mode lets the client in.
        let remote = "dump:0".to_owned();
        let local = remote.clone();
        let connected = Connected { id: conn.0, port_kind: PortKind::Plain, remote, local };
        self.connect(cx, conn, connected, cx.last_now);
        if let Some(caller) = self.connections.get_mut(conn) {
            caller.client.become_dump_writer();
        }
    }

    /// Records the outcome of the running save, and answers a `SAVE`. The text of an error begins
    /// with its code, such as `ERR`.
    pub(crate) fn finish_save(
        &mut self,
        cx: &mut Context,
        backend: &mut Backend<'_>,
        outcome: Result<(), String>,
    ) {
        let status = &mut self.saves.status;
        assert!(status.is_running, "the driver reports each save once");
        status.is_running = false;
        status.has_last_succeeded = Some(outcome.is_ok());
        let mut reply = Vec::new();
        match outcome {
            Ok(()) => {
                status.successes += 1;
                status.last_success_seconds = cx.last_now.wall_ms / 1_000;
                encode::ok(&mut reply);
            }
            Err(error) => encode::error(&mut reply, error),
        }
        if let Some(client) = self.saves.waiting.take() {
            self.answer_waiting(cx, backend, &client, &[reply]);
        }
    }
}
