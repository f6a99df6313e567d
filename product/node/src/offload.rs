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
use flotilla_node_base::gate::Gate;
use flotilla_node_clients::connection::Conversion;
use flotilla_node_clients::search::MergeJob;
use flotilla_node_coordinator::ComputationJob;
use flotilla_node_io::transport::codec::{Control, JobTime};
use flotilla_node_requests::ReplyTo;
use flotilla_node_shards::replica::offload::TableJob;
use flotilla_node_shards::searches::ScanJob;
use flotilla_raft::Time;
use flotilla_shard::{NodeId, ShardId};

use crate::node::Node;

/// Work that may take long. The driver calls [`Job::run`] on any thread, and then returns the job
/// through [`Node::finish_job`].
#[derive(Debug)]
pub struct Job {
    work: Work,
    /// The time at which the driver has taken the job.
    taken_at: Time,
    /// The time that the work has taken, microseconds, if the driver has measured it.
    micros: Option<u64>,
}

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
    /// Records the time that [`Job::run`] has taken, for the slow log and for `FLOTILLA TOP`.
    /// Otherwise the job's wait for a thread counts too.
    pub fn set_duration(&mut self, micros: u64) {
        self.micros = Some(micros);
    }

    /// Does the work.
    pub fn run(&mut self) {
        match &mut self.work {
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
        matches!(self.work, Work::Scan(_) | Work::Merge(_))
    }

    /// Whether the job's script was told to stop, so that the job will soon end. The job must still
    /// run, and return.
    pub fn is_killed(&self) -> bool {
        self.interrupt().is_some_and(Interrupt::is_raised)
    }

    /// The flag by which a kill stops the job's script.
    fn interrupt(&self) -> Option<&Interrupt> {
        match &self.work {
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
        Some(Job { work: self.take_work()?, taken_at: self.facts.last_now.time, micros: None })
    }

    #[inline]
    fn take_work(&mut self) -> Option<Work> {
        let Self { shards, coordinator, clients, .. } = self;
        if let Some((conn, conversion)) = clients.connections_mut().take_conversion() {
            return Some(Work::Conversion(conn, conversion));
        }
        if let Some((shard, part)) = shards.loading.take_job() {
            return Some(Work::Load(shard, part.into()));
        }
        if let Some(scan) = shards.scans.take_job() {
            return Some(Work::Scan(scan));
        }
        if let Some(merge) = clients.take_merge_job() {
            return Some(Work::Merge(merge));
        }
        if let Some(table) = shards.take_job() {
            return Some(Work::Table(table));
        }
        coordinator.take_job().map(Work::Computation)
    }

    /// Handles a job that has run, like an event of the present turn.
    pub fn finish_job(&mut self, now: Now, job: Job) {
        self.report_time(&job.work, job.micros.unwrap_or(now.time.since(job.taken_at)));
        let Self { facts, io, shards, clients, .. } = self;
        match job.work {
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

    /// Tells the node of a job's client how long the job has taken. That node hears of it before
    /// the reply, which comes from the shard's leader or from its own replica.
    fn report_time(&mut self, work: &Work, micros: u64) {
        let Self { facts, io, shards, clients, .. } = self;
        let served = match work {
            Work::Table(job) => job.request(),
            Work::Scan(job) => shards.scans.request_of(job),
            Work::Merge(job) => return clients.on_job_of_command(facts, job.conn, None, micros),
            Work::Computation(job) => {
                let client = job.client();
                let place = client.places.first().copied();
                return clients.on_job_of_command(facts, client.conn, place, micros);
            }
            Work::Load(..) | Work::Conversion(..) => None,
        };
        let Some((shard, origin, request)) = served else { return };
        let time = JobTime { incarnation: origin.incarnation, shard, request, micros };
        let leads = shards.replicas.get(shard).is_some_and(|replica| replica.lead.is_some());
        if origin == facts.origin {
            self.on_job_time(time);
        } else if leads && facts.has(Gate::LoadReports) && io.peers.is_present(origin) {
            io.queue_control(NodeId(origin.node), &Control::JobTime(time));
        }
    }

    /// Passes the time of a job to the client whose request the job has served.
    pub(crate) fn on_job_time(&mut self, time: JobTime) {
        let Self { facts, requests, coordinator, clients, .. } = self;
        let pending = requests.pending(time.shard, time.request);
        let Some((to, args)) = pending.filter(|_| time.incarnation == facts.origin.incarnation)
        else {
            return;
        };
        // A peer's number may be of any size.
        let micros = time.micros.min(u32::MAX.into());
        match coordinator.owner_of(to) {
            ReplyTo::Coordinator { number, .. } => {
                if let Some(conn) = coordinator.clients_of(number).next() {
                    clients.on_job_of_command(facts, conn, None, micros);
                }
            }
            to => clients.on_job_of_request(facts, to, args, micros),
        }
    }
}
