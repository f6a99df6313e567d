//! Tells a node what the server learns from its kernel: TCP's word on links, and the time of a sync
//! on an idle disk.

use flotilla_node::TcpState;

use super::Cluster;
use crate::clock::{MILLI, Micros};
use crate::event::ClusterEvent;
use crate::machine::Incoming;
use crate::network::Party;

/// The interval between the reports on a process's links.
const METERED_EVERY: Micros = 500 * MILLI;

impl Cluster {
    /// Reports on a process's links and begins a probe of its disk, as far as these are due.
    pub(super) fn feed_meters(&mut self, at: usize, boot: u64) {
        let (now, read) = (self.now, self.machines[at].clocks.read(self.now));
        // A short run would otherwise end before its nodes have shared out their memory budget.
        let every = METERED_EVERY / self.config.tempo.haste;
        let process = self.machines[at].process_of(boot);
        let Some(process) = process.filter(|it| it.metered_at + every <= now) else {
            return;
        };
        process.metered_at = now;
        if process.node.take_disk_probe(read)
            && let Some(done) = self.disk_done(at, true)
        {
            self.schedule(done, ClusterEvent::DiskProbed { at, boot });
        }
        self.report_memory(at);
        for (id, side) in self.network.links_of(at) {
            let Some((_, to)) = self.network.machines(id, side) else { continue };
            let is_cut = self.network.is_cut(at, to) || self.network.is_cut(to, at);
            let state = if is_cut || self.machines[to].process.is_none() {
                TcpState::Silent
            } else {
                TcpState::Answers { sent: 100, lost: self.network.quality(id, side).1 as u32 }
            };
            if let Some(connection) = self.network.connection(id) {
                self.report_tcp(connection.parties[side], state);
            }
        }
    }

    pub(super) fn report_tcp(&mut self, party: Party, state: TcpState) {
        if let Party::Node { at, boot, conn } = party {
            self.notify_node(at, boot, Incoming::Tcp { conn, state });
        }
    }
}
