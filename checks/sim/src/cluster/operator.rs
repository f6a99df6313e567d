//! An operator's requests to the nodes.

use flotilla_shard::Request;

use super::Cluster;
use crate::clock::Micros;
use crate::event::ClusterEvent;

/// `flotilla upgrade --finish` repeats its request this often.
const ASK_EVERY: Micros = 100_000;

impl Cluster {
    /// Sends a request to all nodes, of which the leader of shard 0 answers. Returns whether the
    /// request is granted.
    pub(crate) fn request(&mut self, request: &Request) -> bool {
        let granted = (0..self.machines.len()).find(|&at| {
            let now = self.machines[at].clocks.read(self.now);
            let process = self.machines[at].process.as_mut();
            process.is_some_and(|it| it.node.request(request.clone(), now).is_ok())
        });
        self.trace_line(|| format!("{request:?} is granted by machine {granted:?}, from 0"));
        granted.inspect(|at| self.schedule_turn(*at)).is_some()
    }

    /// Asks a node for the next feature level, now and `times` more times.
    pub(crate) fn raise_level(&mut self, at: usize, times: u64) {
        let now = self.machines[at].clocks.read(self.now);
        if let Some(process) = &mut self.machines[at].process {
            process.node.request_next_level(now);
            self.schedule_turn(at);
        }
        if times > 0 {
            self.after(ASK_EVERY, ClusterEvent::RaiseLevel { at, times: times - 1 });
        }
    }
}
