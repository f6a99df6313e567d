//! Commands that meet many scripts, clients or pending entries, and must not search them.

use super::{Meter, POLLS_TO_LEAD, ThreeNodes, unmeasured};
use crate::three_nodes::machine::{Incoming, Machine};

/// The number of measured commands.
const MEASURED: u64 = 32;

impl ThreeNodes {
    /// Prepares and runs the load with this name. Returns the number of measured commands.
    pub(crate) fn run_crowded(&mut self, name: &str, meter: &mut Meter<'_>) -> u64 {
        let command: fn(u64) -> String = match name {
            "new-script" => |number| format!("EVAL return({number:0500}) 0"),
            "script-load" => |number| format!("SCRIPT LOAD return({number})"),
            "info" => |_| "INFO".to_owned(),
            "acked-trim" => |_| "XADD s ACKED MAXLEN ~ 1000 * f v".to_owned(),
            _ => panic!("there is no load {name}"),
        };
        match name {
            "new-script" => self.ask((MEASURED..10_000).map(command), &mut unmeasured),
            "script-load" => self.ask((MEASURED..2_000).map(command), &mut unmeasured),
            "info" => (0..9_000).for_each(|_| self.connect_client(self.leader)),
            _ => {
                let adds = (0..5_000).map(|_| "XADD s * f v");
                let reads = (0..5).map(|_| "XREADGROUP GROUP g c COUNT 1000 STREAMS s >");
                let all = adds.chain(["XGROUP CREATE s g 0"]).chain(reads);
                self.ask(all.map(str::to_owned), &mut unmeasured);
            }
        }
        self.ask(["PING".to_owned()], &mut unmeasured);
        // The last write gives the followers a turn.
        self.ask((0..MEASURED).map(command).chain(["DEL k".to_owned()]), meter);
        MEASURED
    }

    /// Sends inline commands one by one, and waits until all replicas have applied them.
    fn ask(&mut self, commands: impl IntoIterator<Item = String>, meter: &mut Meter<'_>) {
        let (at, conn) = self.clients[0];
        for command in commands {
            self.machines.iter_mut().for_each(Machine::do_chores);
            let bytes = format!("{command}\r\n").into_bytes();
            self.machines[at].inbox.push(Incoming::Received { conn, bytes });
            self.poll_until(POLLS_TO_LEAD, meter, |cluster| !cluster.replies[0].is_empty());
            let reply = std::mem::take(&mut self.replies[0]);
            assert!(!reply.starts_with(b"-"), "{command} gets {}", reply.escape_ascii());
        }
        self.poll_until(POLLS_TO_LEAD, meter, Self::is_quiet);
    }
}
