//! The slow path that is always right: an *exclusive* computation locks all data shards.
//!
//! Its commands run in a [`Coroutine`] on [`LockedKeys`]. Each job takes them up to their next
//! reads, so a script is never restarted for a key, and can be killed at any time.

use std::collections::BTreeMap;

use flotilla_kv::ArgsBuf;
use flotilla_kv::command::entry_of;
use flotilla_kv::entry::WHOLE_SHARD;
use flotilla_kv::exclusive::LockedKeys;
use flotilla_kv::execute::compound;
use flotilla_kv::rare::Limit;
use flotilla_lua::{Coroutine, Yielded};
use flotilla_shard::{ShardId, SlotMap, slot_of};

use super::execute::{Computed, Environment, execute};
use super::{Computation, ComputationJob, Offloaded};
use crate::coordinator::{Coordinator, CoordinatorIo};
use crate::requests::{CoordinatorRequest, Request, RequestKind, ShardReply};

/// This many writes travel in compounds (P15).
const PACKED_WRITES_MIN: usize = 1_024;
const NO_THREAD: &[u8] = b"-ERR the command was not executed: its thread has failed or could not \
    start; see the node's log and its limit on processes\r\n";

type Reads = Vec<(ShardId, ArgsBuf)>;

/// The run of an exclusive computation.
#[derive(Debug)]
pub(super) struct Exclusive {
    run: Option<Coroutine<Reads, Vec<Vec<u8>>, Computed>>,
    /// The reads for which the run waits, and the replies so far, in any order.
    pub(super) reads: Reads,
    replies: Vec<Vec<u8>>,
}

impl Exclusive {
    pub(super) fn of(job: &ComputationJob, map: SlotMap) -> Self {
        let Computation { attempt, commands, .. } = &job.computation;
        assert!(attempt.is_locked(), "an exclusive call reads only locked shards");
        assert!(commands.batched.is_empty(), "an exclusive call runs the commands of one client");
        let id = attempt.id();
        let setting = job.setting;
        let interrupt = job.interrupt.clone();
        let expected = [commands.declared_keys(), commands.scripts.extra_keys.clone()].concat();
        let (requests, scripts) = (commands.requests.clone(), commands.scripts.clone());
        let shrink_alike = flotilla_kv::rare::inherit_limits();
        let run = Coroutine::new(move |read_shards| {
            shrink_alike();
            let locked = LockedKeys::new(id, &map, read_shards, expected, setting.records_events);
            let setting = Environment { now_ms: locked.now_ms(), is_job: true, ..setting };
            execute((&requests, &scripts), (&[], Some((locked, &map))), setting, interrupt)
        });
        Self { run: run.ok(), reads: Vec::new(), replies: Vec::new() }
    }

    /// Runs the commands until they need further reads, or to their end.
    pub(super) fn resume(&mut self, computed: &mut Computed) {
        assert_eq!(self.replies.len(), self.reads.len(), "a run goes on only with all replies");
        self.reads.clear();
        match self.run.as_ref().and_then(|run| run.resume(std::mem::take(&mut self.replies))) {
            Some(Yielded::Asks(reads)) => self.reads = reads,
            Some(Yielded::Returns(result)) => *computed = result,
            None => computed.error = Some(NO_THREAD.to_vec()),
        }
    }
}

impl Coordinator {
    pub(super) fn send_locked_reads(&mut self, io: &mut CoordinatorIo<'_>, job: ComputationJob) {
        let (number, deadline) = (job.computation.attempt.number(), io.cx.request_deadline());
        for (shard, args) in job.exclusive.iter().flat_map(|it| &it.reads) {
            let read = (CoordinatorRequest::LockedRead, WHOLE_SHARD, args.clone());
            io.submit(RequestKind::Read, *shard, number, [read], deadline);
        }
        self.work.get_mut::<Offloaded>(number).expect("each job has a record").parked = Some(job);
    }

    pub(in crate::coordinator) fn on_locked_read(&mut self, number: u64, reply: ShardReply<'_>) {
        let Some(Offloaded { parked, .. }) = self.work.get_mut(number) else { return };
        let Some(run) = parked.as_mut().and_then(|it| it.exclusive.as_mut()) else {
            return;
        };
        run.replies.push(reply.bytes.to_vec());
        if run.replies.len() == run.reads.len() {
            self.jobs.extend(parked.take());
        }
    }
}

/// Addresses the writes of a run to their shards.
pub(super) fn requests_of(writes: Vec<ArgsBuf>, map: &SlotMap, may_pack: bool) -> Vec<Request> {
    let packs = may_pack && writes.len() >= Limit::PackedCommands.of(PACKED_WRITES_MIN, 2);
    let mut all: Vec<(ShardId, u16, ArgsBuf)> = Vec::new();
    let mut open: BTreeMap<(ShardId, u8), usize> = BTreeMap::new();
    for write in writes {
        let args = write.as_args();
        let spec = entry_of(args).filter(|spec| spec.has_keys());
        let Some((key, shard)) = spec.and(args.get(1)).and_then(|it| Some((it, map.owner_of(it)?)))
        else {
            // No later write may join a compound that stands before this flush or swap.
            open.clear();
            all.extend(map.shards().into_iter().map(|shard| (shard, WHOLE_SHARD, write.clone())));
            continue;
        };
        if packs && spec.is_some_and(|spec| compound::key_of(spec, args).is_some()) {
            let at = *open.entry((shard, args.database())).or_insert_with(|| {
                all.push((shard, slot_of(key).0, compound::begin(true, args.database())));
                all.len() - 1
            });
            compound::add(&mut all[at].2, key, args);
        } else {
            // The write may reach into another database.
            open.retain(|(of, _), _| *of != shard);
            all.push((shard, slot_of(key).0, write));
        }
    }
    all.into_iter().map(|(shard, slot, args)| Request::whole(shard, slot, args)).collect()
}
