//! Clients that ask for large replies and do not read them.

use super::BasicClients;
use super::client::{Ask, Client};
use crate::cluster::Cluster;
use crate::event::ClientEvent;
use crate::fault::Fault;
use crate::network::Link;
use crate::random::Random;
use crate::workload::Command;

/// The number of batches of large requests that a slow reader sends.
const LARGE_READS: u64 = 4;

impl BasicClients {
    /// Makes an idle client ask for large replies and stop reading for a while. Returns false: the
    /// fault counts here, where its machine is known.
    pub(crate) fn slow_reader(&self, cluster: &mut Cluster, random: &mut Random) -> bool {
        let able = |client: &Client| {
            let free = client.sends_random && !client.half_closed && client.waiting.is_empty();
            matches!(client.link, Link::Up(_)) && free
        };
        let able: Vec<usize> = (0..self.all.len()).filter(|&at| able(&self.all[at])).collect();
        if able.is_empty() {
            return false;
        }
        let at = *random.pick(&able);
        let Link::Up(id) = self.all[at].link else { return false };
        cluster.network.pause(id, 0, true);
        let lasts = cluster.fault_duration_from(random);
        for large_read in 0..LARGE_READS {
            cluster.after(
                1 + lasts * large_read / LARGE_READS,
                ClientEvent::LargeRead { client: at, id },
            );
        }
        cluster.after(lasts, ClientEvent::ReadsAgain { id });
        cluster.fired_on_connection(Fault::SlowReader, id);
        false
    }

    /// Sends a batch of `ECHO` commands with large replies.
    pub(crate) fn large_read(&mut self, cluster: &mut Cluster, at: usize, id: u64) {
        if self.all[at].link != Link::Up(id) || self.all[at].half_closed {
            return;
        }
        let mut bytes = Vec::new();
        for _ in 0..cluster.random.between(20, 40) {
            let length = cluster.random.between(1 << 10, 2 << 10) as usize;
            let letter = b'a' + cluster.random.below(26) as u8;
            let command = Command::echo(&vec![letter; length]);
            self.ask_one(cluster, at, Ask { command, again: None }, &mut bytes);
        }
        cluster.trace.mix_bytes(&bytes);
        cluster.send(id, 0, bytes);
    }
}
