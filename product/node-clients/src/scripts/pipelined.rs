//! A *pipelined call*: a lone call that travels like any write, while its client goes on.
//!
//! The node keeps only the script, since the client has a copy of the command. Nearly every such
//! call ends with its reply. Any other answer of the shard turns the call into a [`Job`].

use flotilla_access::User;
use flotilla_kv::{Args, ArgsBuf};
use flotilla_node_base::event::ConnId;
use flotilla_node_base::facts::Facts;
use flotilla_shard::ShardId;

use super::Scripts;
use super::catalog::Script;
use super::encoder::{Encoder, Manner, Sent};
use super::environment::NodeView;
use super::job::Job;
use super::plan::{PlannedCall, ScriptCommands};

/// A call that waits for its shard's answer.
#[derive(Debug)]
pub(crate) struct PipelinedCall {
    pub(crate) conn: ConnId,
    /// The slot of the call's reply in the client's reply queue.
    pub(crate) place: u64,
    shard: ShardId,
    script: Script,
    tracks_reads: bool,
    /// The epoch of the slot map that has given the shard.
    map_epoch: u64,
    sent: Sent,
}

impl Scripts {
    /// Begins a call whose reply slot is `place`. Returns the number of its run, and the request.
    pub(crate) fn begin_pipelined(
        &mut self,
        view: &NodeView<'_>,
        user: &User,
        call: PlannedCall,
        command: Args<'_>,
        conn: ConnId,
        place: u64,
    ) -> (u64, ArgsBuf) {
        let shard = call.shard();
        let PlannedCall { script, tracks_reads, .. } = call;
        let map_epoch = view.facts.map_epoch();
        let sent = Sent::default();
        let mut call =
            Box::new(PipelinedCall { conn, place, shard, script, tracks_reads, map_epoch, sent });
        let history = &mut self.history;
        let manner = Manner::Pipelined;
        let sent = &mut call.sent;
        let mut encoder = Encoder { view, history, user, shard, manner, tracks_reads, sent };
        let request = encoder.encode(&call.script, command);
        self.last_run += 1;
        self.pipelined.insert(self.last_run, call);
        (self.last_run, request)
    }

    /// Takes the pipelined call of a run, if the run is of one.
    #[inline]
    pub(crate) fn take_pipelined(&mut self, run: u64) -> Option<Box<PipelinedCall>> {
        self.pipelined.remove(&run)
    }

    /// Records the run of a call that has ended with this reply.
    pub(crate) fn end_pipelined(&mut self, facts: &Facts, call: &PipelinedCall, reply: &[u8]) {
        // A run under an older map says nothing about the shards of the script's keys.
        if call.map_epoch == facts.map_epoch() {
            call.sent.record_run(&mut self.history, call.shard, reply);
        }
    }

    /// Lets a job take the answer to a call. `command` is the client's copy.
    pub(crate) fn continue_as_job(&mut self, run: u64, call: PipelinedCall, command: ArgsBuf) {
        let PipelinedCall { conn, place, shard, script, tracks_reads, map_epoch, sent } = call;
        let commands = ScriptCommands::of_call(Some(shard), command, script, tracks_reads);
        let mut job = Job::pipelined(conn, commands, place);
        job.set_run(map_epoch, sent);
        self.running.insert(run, job);
    }
}
