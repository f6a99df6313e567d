//! Calls of a rate limiter and of a job queue, one of each client in a turn.

use flotilla_lua::sha1_hex;
use flotilla_resp::encode_command;

use super::{Meter, POLLS_TO_LEAD, ThreeNodes, unmeasured};
use crate::three_nodes::machine::{Incoming, Machine};

/// The turns in which the nodes cache the script, and use up their burst of samples.
const WARM_UP_TURNS: u64 = 4;
const MEASURED_TURNS: u64 = 16;

impl ThreeNodes {
    /// Calls the script with this name. Returns the number of measured calls.
    pub(crate) fn run_script(&mut self, name: &str, meter: &mut Meter<'_>) -> u64 {
        let text: &[u8] = match name {
            "limiter" => include_bytes!("limiter.lua"),
            "queue" => include_bytes!("queue.lua"),
            _ => panic!("there is no script {name}"),
        };
        for _ in 0..WARM_UP_TURNS {
            self.call_script(b"EVAL", text, &mut unmeasured);
        }
        let sha1 = sha1_hex(text);
        for _ in 0..MEASURED_TURNS {
            self.call_script(b"EVALSHA", sha1.as_bytes(), meter);
        }
        MEASURED_TURNS * self.clients.len() as u64
    }

    /// Sends a call from each client, on a key of its own, and waits for the replies.
    fn call_script(&mut self, command: &[u8], script: &[u8], meter: &mut Meter<'_>) {
        self.machines.iter_mut().for_each(Machine::do_chores);
        for (client, &(at, conn)) in self.clients.iter().enumerate() {
            let key = format!("user:{{{client}}}");
            let mut bytes = Vec::new();
            encode_command(&[command, script, b"1", key.as_bytes()], &mut bytes);
            self.machines[at].inbox.push(Incoming::Received { conn, bytes });
        }
        self.poll_until(POLLS_TO_LEAD, meter, |cluster| !cluster.replies.iter().any(Vec::is_empty));
        for reply in &mut self.replies {
            assert!(reply.starts_with(b":"), "the script gets {}", reply.escape_ascii());
            reply.clear();
        }
    }
}
