//! The meter: counts the memory of a logged request against the [`Grant`] of its entry (P41).
//!
//! The meter judges a lone command, a transaction, or a call with scripts as one request. The
//! machine begins and ends each one that [may need memory](may_need_memory). All other commands
//! have no limit here: they delete, or store only the arguments that their node has admitted.
//!
//! | a request takes | counted by |
//! |---|---|
//! | values and scratch space of the running command | the command's own code ([`super::memory`]) |
//! | new versions of its keys, beside the old ones that a rollback needs | `Changes` |
//! | its replies and messages, in all their copies | this file |
//! | a script's heap, and the arguments and the reply of its running command | `scripts/run.rs` |
//!
//! A lone command fails before its first change. The machine rolls back any other request that
//! has exceeded its limit (`machine/metered.rs`). A request stops in the same way at the limit on
//! the work of the [event loop](super::event_loop), and its entry then pauses.
//!
//! Invariant: a verdict depends only on the entry and on replicated state, so all replicas agree.

mod changes;
mod needs;

use self::changes::Changes;
pub(crate) use self::changes::UNDONE_KEY_BYTES;
pub(crate) use self::needs::MemoryNeeds;
pub use self::needs::MemoryWait;
use super::{Failure, compound, is_paused, memory};
use crate::args::Args;
use crate::command::{Events, Flag, FurtherKeys, Role, Run, Spec, entry_of};
use crate::entry::Grant;
use crate::rare::Limit;
use crate::scope::Scope;
use crate::scripts::is_script;
use crate::state::ShardState;

/// Any request may take this much, so that ordinary ones never wait for memory.
const REQUEST_BYTES_MIN: u64 = 1 << 20;
/// The simulator's substitute, which its short requests exceed.
const TINY_REQUEST_BYTES: u64 = 2 << 10;
/// No request is refused for less than this, so that a full node still drains its queues.
const REFUSED_BYTES_MIN: u64 = 8 << 20;
/// Of these least limits, a request may keep only this much as data.
const GROWTH_BYTES_MIN: u64 = 256 << 10;
/// The least limits rise by this many copies of the arguments, up to a length of those.
const ARGUMENT_COPIES: u64 = 4;
const ARGUMENT_BYTES_MAX: u64 = 1 << 20;

/// The reply to a lone write exists in the entry's answers, in the session, among the node's
/// replies, and in a packet or a client's buffer.
const REPLY_COPIES: usize = 4;
/// The client's node also gathers and joins the replies of a transaction or a script.
const JOINED_REPLY_COPIES: usize = 6;

/// Freeing the old versions of a request's keys takes at most one step for so many bytes.
const BYTES_PER_FREEING_STEP: u64 = 32;

/// The account of the entry being applied.
#[derive(Debug, Default)]
pub(crate) struct Meter {
    /// `None` sets no limit.
    grant: Option<Grant>,
    /// The memory that the entry's earlier requests hold outside the table.
    pub(crate) held_bytes: u64,
    request: Option<Request>,
}

/// The account of the running request.
#[derive(Debug)]
struct Request {
    bytes_max: u64,
    /// The part of `bytes_max` by which the table may grow.
    growth_bytes_max: u64,
    /// `None` for a lone command, which needs no rollback.
    changes: Option<Changes>,
    reply_bytes: u64,
    script_bytes: u64,
    is_exceeded: bool,
}

/// The meter's decision on a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The request is within its limit.
    Fits,
    /// The request must change nothing, and run again: in a job if its entry has paused, and
    /// otherwise under a final grant.
    Waits,
    /// The request must change nothing, and gets `OOM`.
    Refused,
}

impl Meter {
    /// The account of an entry with this grant.
    pub(crate) fn new(grant: Option<Grant>) -> Self {
        Self { grant, ..Self::default() }
    }

    /// Whether the entry limits memory.
    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        self.grant.is_some()
    }

    /// Whether a request is being metered.
    #[inline]
    pub(super) fn has_request(&self) -> bool {
        self.request.is_some()
    }

    /// Whether the running request has exceeded its memory, or its entry has paused.
    #[inline]
    pub(crate) fn is_exceeded(&self) -> bool {
        is_paused() || self.request.as_ref().is_some_and(|request| request.is_exceeded)
    }

    /// Whether a request would get no more memory by waiting. The earlier replies of an entry will
    /// soon be gone, and a request may fit then.
    fn is_last_try(&self) -> bool {
        self.grant.is_some_and(|grant| grant.is_final) && self.held_bytes < REQUEST_BYTES_MIN
    }

    /// Fails the running request, whose script has reached [`Meter::script_bytes_max`].
    pub(crate) fn exceed(&mut self) {
        if let Some(request) = &mut self.request {
            request.is_exceeded = true;
        }
    }

    /// The memory that the running script may hold; `None` without a limit.
    pub(crate) fn script_bytes_max(&self) -> Option<usize> {
        let request = self.request.as_ref()?;
        Some((request.bytes_left() + request.script_bytes) as usize)
    }

    /// Replaces the memory that the running script holds.
    pub(crate) fn set_script_bytes(&mut self, bytes: usize) {
        if let Some(request) = &mut self.request {
            request.script_bytes = 0;
        }
        self.add_script_bytes(bytes);
    }

    /// Adds to the memory that the running script holds.
    pub(crate) fn add_script_bytes(&mut self, bytes: usize) {
        if let Some(request) = &mut self.request {
            request.script_bytes += bytes as u64;
            request.check();
        }
    }

    /// Counts a reply or a message of this length.
    pub(crate) fn add_reply(&mut self, bytes: usize) {
        if let Some(request) = &mut self.request {
            request.reply_bytes += (bytes * request.reply_copies()) as u64;
            request.check();
        }
    }

    /// The bytes by which the running request has grown the table.
    pub(crate) fn growth_bytes(&self) -> u64 {
        self.request.as_ref().map_or(0, Request::growth_bytes)
    }
}

impl Request {
    fn bytes(&self) -> u64 {
        self.changes.as_ref().map_or(0, Changes::bytes) + self.reply_bytes + self.script_bytes
    }

    fn bytes_left(&self) -> u64 {
        if self.is_exceeded { 0 } else { self.bytes_max.saturating_sub(self.bytes()) }
    }

    fn growth_bytes(&self) -> u64 {
        self.changes.as_ref().map_or(0, Changes::growth_bytes)
    }

    fn reply_copies(&self) -> usize {
        if self.changes.is_some() { JOINED_REPLY_COPIES } else { REPLY_COPIES }
    }

    /// Notes an excess. A lone command is not judged afterwards, since its changes stay.
    fn check(&mut self) {
        let is_above = self.bytes() > self.bytes_max || self.growth_bytes() > self.growth_bytes_max;
        self.is_exceeded |= is_above && self.changes.is_some();
    }

    /// The memory that the request's next command may take.
    fn limit_of(&self, spec: &Spec) -> usize {
        let growth_left = self.growth_bytes_max.saturating_sub(self.growth_bytes());
        let left = self.bytes_left();
        (if spec.has(Flag::DenyOom) { left.min(growth_left) } else { left }) as usize
    }
}

impl ShardState {
    /// Limits all further commands on a temporary state to this much memory together.
    pub fn limit_memory(&mut self, bytes: u64) {
        let table_bytes_max = self.keyspace.bytes().saturating_add(bytes);
        self.context.meter = Meter::new(Some(Grant { table_bytes_max, is_final: true }));
        self.begin_request(0);
    }

    /// Whether the commands have exceeded that limit. The caller must then discard their results.
    pub fn has_exceeded_memory(&self) -> bool {
        self.context.meter.is_exceeded()
    }

    /// Begins a request that the caller can roll back, and whose arguments have this length.
    pub(crate) fn begin_request(&mut self, argument_bytes: usize) {
        self.begin(argument_bytes, Some(Changes::default()));
    }

    fn begin(&mut self, argument_bytes: usize, changes: Option<Changes>) {
        let meter = &mut self.context.meter;
        let Some(grant) = meter.grant else { return };
        assert!(meter.request.is_none(), "requests don't nest");
        let free = grant.table_bytes_max.saturating_sub(self.keyspace.bytes() + meter.held_bytes);
        let least = if grant.is_final {
            REFUSED_BYTES_MIN
        } else {
            Limit::Budget.of(REQUEST_BYTES_MIN, TINY_REQUEST_BYTES)
        };
        let for_arguments = ARGUMENT_COPIES * ARGUMENT_BYTES_MAX.min(argument_bytes as u64);
        meter.request = Some(Request {
            bytes_max: free.max(least + for_arguments),
            growth_bytes_max: free.max(GROWTH_BYTES_MIN + for_arguments),
            changes,
            reply_bytes: 0,
            script_bytes: 0,
            is_exceeded: false,
        });
    }

    /// Ends the running request, once its changes are kept or rolled back. Without a request, the
    /// verdict is `Fits`.
    pub(crate) fn end_request(&mut self) -> Verdict {
        let meter = &mut self.context.meter;
        let request = meter.request.take();
        if is_paused() {
            return Verdict::Waits;
        }
        let Some(request) = request else { return Verdict::Fits };
        // Each request frees as much as it may have left behind, so old versions can't pile up.
        if let Some(changes) = &request.changes {
            self.keyspace.free((changes.bytes() / BYTES_PER_FREEING_STEP) as usize);
        }
        if !request.is_exceeded {
            // A running snapshot keeps the old versions.
            let old_bytes = request.changes.map_or(0, |it| it.bytes() - it.growth_bytes());
            meter.held_bytes += request.reply_bytes + old_bytes;
            return Verdict::Fits;
        }
        if meter.is_last_try() { Verdict::Refused } else { Verdict::Waits }
    }

    /// Executes a command like `write_slowly`, as a request of its own.
    #[inline(never)]
    pub(super) fn write_metered(
        &mut self,
        scope: &Scope<'_>,
        args: Args<'_>,
        hash: Option<u64>,
        out: &mut Vec<u8>,
    ) -> Verdict {
        let is_metered = self.context.meter.is_on() && args.plain_set().is_none();
        let spec = if is_metered { entry_of(args) } else { None };
        let Some(spec) = spec.filter(|spec| needs_memory_as(spec, args)) else {
            let is_done = self.try_write_slowly(scope, args, hash, out);
            return if is_done { Verdict::Fits } else { Verdict::Waits };
        };
        if spec.role != Role::Pack {
            self.begin(args.bytes().len(), None);
            self.try_write_slowly(scope, args, hash, out);
            return self.end_request();
        }
        let start = out.len();
        let verdict = self.run_undoably(args.bytes().len(), |state| {
            state.write_slowly(scope, args, hash, out);
        });
        if verdict != Verdict::Fits {
            super::fail(Failure::NeedsMemory, start, out);
        }
        verdict
    }

    /// Runs commands as one request under the undo log, and rolls them back unless they fit.
    pub(crate) fn run_undoably(
        &mut self,
        argument_bytes: usize,
        run: impl FnOnce(&mut Self),
    ) -> Verdict {
        self.begin_request(argument_bytes);
        let covers_flushes = true;
        self.keyspace.begin_attempt(covers_flushes);
        run(self);
        if self.context.meter.is_exceeded() {
            self.keyspace.undo_attempt();
        } else {
            self.keyspace.keep_attempt();
        }
        self.end_request()
    }

    /// Runs a step that prepares a command, under the limit of the running request.
    pub(crate) fn within_memory<T>(&mut self, step: impl FnOnce(&mut Self) -> T) -> T {
        let Some(request) = &self.context.meter.request else { return step(self) };
        let (result, left) = memory::within(request.bytes_left() as usize, 1, || step(self));
        if left == 0 {
            self.context.meter.exceed();
        }
        result
    }

    /// Calls a command's function as a part of the running request.
    #[inline(never)]
    pub(super) fn run_metered(
        &mut self,
        scope: &Scope<'_>,
        spec: &'static Spec,
        args: Args<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Failure> {
        // The commands within these are metered one by one.
        let is_container = (spec.role == Role::Pack && spec.is_write()) || is_script(args);
        let Some(request) = self.context.meter.request.as_ref().filter(|_| !is_container) else {
            return self.run_function(scope, spec, args, out);
        };
        let limit = request.limit_of(spec);
        let copies = request.reply_copies();
        let may_drain = request.changes.is_none() && self.context.meter.is_last_try();
        // A final grant counts on the memory of deleted values. Its entry is applied by a job.
        if self.context.meter.grant.is_some_and(|grant| grant.is_final) {
            self.keyspace.free(usize::MAX);
        }
        let start = out.len();
        let table_bytes = self.keyspace.bytes();
        let (done, left) = memory::within(limit, copies, || {
            if may_drain {
                memory::allow_draining();
            }
            memory::with_cause(self.run_function(scope, spec, args, out))?;
            // Only a read can still fail.
            if spec.is_write() { Ok(()) } else { memory::reserve_reply(out.len() - start) }
        });
        let meter = &mut self.context.meter;
        if let Err(failure) = done {
            if matches!(failure, Failure::NeedsMemory) {
                meter.exceed();
            }
            return Err(failure);
        }
        if spec.is_write()
            && let Some(changes) = meter.request.as_mut().and_then(|it| it.changes.as_mut())
        {
            let growth = self.keyspace.bytes() as i64 - table_bytes as i64;
            changes.add(&self.keyspace, spec, args, growth, (limit - left) as u64);
        }
        // A script drops the reply of each command before it calls the next.
        let kept_bytes = if self.context.is_in_script { 0 } else { out.len() - start };
        self.context.meter.add_reply(kept_bytes);
        Ok(())
    }
}

/// Whether a client's command may take much more memory than its arguments have, for a value or for
/// its reply.
pub(crate) fn may_need_memory(args: Args<'_>) -> bool {
    entry_of(args).is_some_and(|spec| needs_memory_as(spec, args))
}

fn needs_memory_as(spec: &Spec, args: Args<'_>) -> bool {
    if spec.role == Role::Pack {
        return compound::commands(args).flatten().any(|(_, args)| may_need_memory(args));
    }
    // A keyword such as `STORE` may name the destination.
    let has_destination = matches!(spec.events, Events::Destination(..))
        || matches!(spec.further_keys, FurtherKeys::After(..));
    let has_result = has_destination || spec.family.module().is_some();
    let builds = spec.padding.is_some() || (has_result && spec.has(Flag::DenyOom));
    let by_default = || matches!(spec.run, Run::Read(_)) || spec.pops();
    let has_long_reply = || spec.has_long_reply.map_or_else(by_default, |is_long| is_long(args));
    (builds || has_long_reply()) && !spec.is_own()
}
