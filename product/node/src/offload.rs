//! Jobs: heavy work that the driver runs off the event loop.
//!
//! A command on a million elements takes longer than an election timeout (P15). So the node hands
//! such work to its driver, and meanwhile sends heartbeats and serves all other shards. A job owns
//! all that it needs, and runs the same code as the event loop would. A replica whose table is in a
//! job applies and serves nothing until the job returns, while its Raft core goes on
//! (`node-shards/replica/offload.rs`).
//!
//! # The driver's contract
//! The driver takes all jobs after each turn, runs each exactly once, and returns each through
//! [`Node::finish_job`], in any order. A job that never returns stalls its shard or client for
//! ever. A job whose client or replica has gone meanwhile must return too; its owner then drops the
//! result.
//!
//! | jobs | last | waiting for them | so the driver |
//! |---|---|---|---|
//! | [killable](Job::is_killable) | perhaps until a kill | a shard or a transaction | runs them apart from all others |
//! | [of searches](Job::is_search) | bounded | one search | runs them apart from the next row |
//! | all others | bounded | a shard, a transaction or a client | runs them as soon as it can |

use flotilla_kv::snapshot::DetachedPart;
use flotilla_lua::Interrupt;
use flotilla_node_base::event::{ConnId, Now};
use flotilla_node_clients::connection::Conversion;
use flotilla_node_clients::search::MergeJob;
use flotilla_node_coordinator::ComputationJob;
use flotilla_node_shards::replica::offload::TableJob;
use flotilla_node_shards::searches::ScanJob;
use flotilla_shard::ShardId;

use crate::node::Node;

/// Work that may take long. The driver calls [`Job::run`] on any thread, and then returns the job
/// through [`Node::finish_job`].
#[derive(Debug)]
pub struct Job(Work);

#[derive(Debug)]
enum Work {
    /// A heavy entry or read, or the trial of a script, with the shard's table.
    Table(Box<TableJob>),
    /// A part of a snapshot, to be built into a part of a table.
    Load(ShardId, Box<DetachedPart>),
    /// Commands over several shards, on the values that the coordinator has borrowed.
    Computation(Box<ComputationJob>),
    /// A long reply, to be converted to its client's protocol.
    Conversion(ConnId, Conversion),
    /// A search's scan of one shard's vectors.
    Scan(Box<ScanJob>),
    /// The merge of the shards' parts of a search.
    Merge(Box<MergeJob>),
}

impl Job {
    /// Does the work.
    pub fn run(&mut self) {
        match &mut self.0 {
            Work::Table(job) => job.run(),
            Work::Load(_, part) => part.build(),
            Work::Computation(job) => job.run(),
            Work::Conversion(_, job) => job.run(),
            Work::Scan(job) => job.run(),
            Work::Merge(job) => job.run(),
        }
    }

    /// Whether the job runs a script, which may go on until a client kills it. Other jobs should
    /// not wait for such a job.
    pub fn is_killable(&self) -> bool {
        self.interrupt().is_some()
    }

    /// Whether only one search waits for the job. A job for which a whole shard waits should not
    /// queue behind such a job.
    pub fn is_search(&self) -> bool {
        matches!(self.0, Work::Scan(_) | Work::Merge(_))
    }

    /// Whether the job's script was told to stop, so that the job will soon end. The job must still
    /// run, and return.
    pub fn is_killed(&self) -> bool {
        self.interrupt().is_some_and(Interrupt::is_raised)
    }

    /// The flag by which a kill stops the job's script.
    fn interrupt(&self) -> Option<&Interrupt> {
        match &self.0 {
            Work::Table(job) => job.interrupt(),
            Work::Computation(job) => job.interrupt(),
            Work::Load(..) | Work::Conversion(..) | Work::Scan(_) | Work::Merge(_) => None,
        }
    }
}

impl Node {
    /// Returns the next job. The driver takes all jobs after each [`Node::end_turn`], so their
    /// order here is no priority.
    #[inline]
    pub fn take_job(&mut self) -> Option<Job> {
        let Self { shards, coordinator, clients, .. } = self;
        if let Some((conn, conversion)) = clients.connections_mut().take_conversion() {
            return Some(Job(Work::Conversion(conn, conversion)));
        }
        if let Some((shard, part)) = shards.loading.take_job() {
            return Some(Job(Work::Load(shard, part.into())));
        }
        if let Some(scan) = shards.scans.take_job() {
            return Some(Job(Work::Scan(scan)));
        }
        if let Some(merge) = clients.take_merge_job() {
            return Some(Job(Work::Merge(merge)));
        }
        if let Some(table) = shards.take_job() {
            return Some(Job(Work::Table(table)));
        }
        coordinator.take_job().map(|computation| Job(Work::Computation(computation)))
    }

    /// Handles a job that has run, like an event of the present turn.
    pub fn finish_job(&mut self, now: Now, job: Job) {
        let Self { facts, io, shards, clients, .. } = self;
        match job.0 {
            // After a fatal notice the node handles nothing more.
            _ if io.is_stopped => {}
            Work::Table(job) => shards.finish_job(facts, io, *job, now),
            Work::Load(shard, part) => shards.attach_part(facts, io, shard, *part, now),
            Work::Computation(job) => {
                self.coordinate(|coordinator, env, _| coordinator.finish_job(env, *job));
            }
            Work::Scan(job) => shards.finish_scan(*job),
            Work::Merge(job) => self.with_clients(|clients, facts, io, backend| {
                clients.finish_merge_job(facts, io, backend, *job);
            }),
            Work::Conversion(conn, job) => clients.connections_mut().finish_conversion(conn, job),
        }
        // The job may have made a very long reply, whose copies will block this node and its
        // receiver. The peers must not take that for a failure.
        self.io.expect_long_turns(self.shards.replies.bytes.len(), now.time);
    }
}
