//! Dispatch: the path from a client's next command to the part that runs it.
//!
//! Each pass of a turn (`turn.rs`) calls [`Clients::drain`] for each client that is ready. A
//! command passes these steps:
//!
//! 1. The connection decodes and admits the request: size, arity, permissions, feature level.
//! 2. [`check_node`] asks whether this node may run the command now.
//! 3. A command whose keys are in one shard takes the [`FastPath`]: its arguments move from the
//!    connection into that shard's queue, without a plan or a copy. So does a transaction of such
//!    commands (`fast_transactions.rs`). Under a read lease, the local replica may answer a read
//!    instead. Any other command starts by its [`Route`] in [`Clients::start_command`].
//!
//! A step that cannot go on returns a [`Wait`], and the client is parked with its command, which
//! later resumes at step 2. A command that has started has a reply slot, so replies leave in the
//! order of the commands.
//!
//! # Invariants
//! - A client's commands start in their order: nothing starts while an earlier command is parked.
//! - They also take effect in that order (P8). The fast path keeps the same rules as `submit.rs`,
//!   or else leaves the command to that module.
//! - A command that needs the cluster starts only while the node holds its metadata lease (P19).
//! - After a shard has refused a command because keys have moved, the client starts nothing new
//!   until its refused commands have started again (P14).
//!
//! Two kinds of commands start without a call of `check_node`. A refused command has passed the
//! check at its first start, and only `CLIENT PAUSE` is checked again (`restarts.rs`). A command
//! that joins a batch, in the pass in which the batch's first command has passed the check, relies
//! on that check (`cross_shard.rs`, `eval.rs`).
//!
//! # Permissions and room
//!
//! `Permissions::authorize` alone decides on permissions, and `Growth::refusal` on the room
//! for more data. They are asked at these moments:
//!
//! | command | permissions | room |
//! |---|---|---|
//! | alone | on arrival | when planned; the fast path yields to the planner if a shard is full |
//! | in `MULTI` | on arrival, and at `EXEC` | when planned at `EXEC` |
//! | in a script | at each call, by the rules sent with the script | likewise, until it writes |
//! | parked | on arrival, and when the user changes | when planned after the wait |
//! | blocked on a key | on arrival, and when the user changes | before it blocks |

use std::ops::ControlFlow;

use flotilla_kv::args::Args;
use flotilla_kv::command::{
    AclVerb, ConfigVerb, Family, Local, Role, Route, ScriptVerb, Spec, blocking_timeout,
};
use flotilla_kv::rare::Branch;
use flotilla_node_base::event::{ConnId, Now, PortKind};
use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;
use flotilla_node_requests::queue::Submission;
use flotilla_node_requests::{OpenRequests, ReplyTo, Requests};
use flotilla_node_sharding::{Sampled, Samples};
use flotilla_node_shards::Shards;
use flotilla_node_shards::replies::count_work;
use flotilla_raft::Time;
use flotilla_resp::encode;
use flotilla_shard::slot_of;

use crate::connection::{Caller, Client, Connection, Next, Start, Wait};
use crate::fast_transactions::Starting;
use crate::leaving::{redirection, turns_away};
use crate::metadata::MetadataState;
use crate::metadata::changes::changes_metadata;
use crate::metadata::gate::Decision;
use crate::metadata::reloads::Reload;
use crate::plan::{CommandPlanner, has_outdated_map, shard_of};
use crate::replication::{changes_data, refusal_of_import};
use crate::stats::Stats;
use crate::stats::key_samples::{SAMPLE_GAP, keys_of};
use crate::users::audit;
use crate::write_limits::WriteLimits;
use crate::{Backend, Clients};

impl Clients {
    /// Starts the commands that a client has sent, until none is left or the client must wait.
    #[inline(always)]
    pub fn drain(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        conn: ConnId,
        now: Now,
    ) {
        // A new command would go by the new map, and overtake the commands that a shard has
        // refused.
        if self.connections.is_replanning(conn) {
            let has_restarted = self.restart_refused(facts, io, backend, conn);
            self.connections.recount(conn);
            if !has_restarted {
                return;
            }
        }
        while let Some(spec) =
            self.run_fast_path(facts, io, backend.shards, backend.requests, conn, now)
        {
            if self.start_on_slow_path(facts, io, backend, conn, spec, now).is_break() {
                return;
            }
        }
    }

    /// Starts or parks a command that [`Self::run_fast_path`] has returned. Breaks if the client's
    /// next command must wait.
    #[inline(never)]
    fn start_on_slow_path(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        conn: ConnId,
        spec: &'static Spec,
        now: Now,
    ) -> ControlFlow<()> {
        // The command may be answered at once, and may change the client's subscriptions or watch.
        self.connections.schedule_flush(conn);
        if let Some(caller) = self.connections.get_mut(conn)
            && has_outdated_map(facts, io, backend.shards, &caller.client, spec)
        {
            caller.stop();
            return ControlFlow::Continue(());
        }
        let start = self.start_in_order(facts, io, backend, conn, spec, now);
        self.connections.recount(conn);
        // A command that this node executes itself has no queue to hold it back. Without a budget
        // for each turn, a pipeline of those would delay the heartbeats.
        let has_budget = self.connections.has_local_budget() && self.pubsub.has_budget();
        let is_within_budget = has_budget || !spec.is_of_node();
        // A command that may have to start again has made its client replan, and the next command
        // waits for that outcome.
        if matches!(start, Start::Done) && is_within_budget && !self.connections.is_replanning(conn)
        {
            return ControlFlow::Continue(());
        }
        if let Some(mut caller) = self.connections.connection(conn) {
            match start {
                Start::Done => caller.wait(Wait::NextTurn),
                Start::Wait(why) => caller.park(spec, why),
                Start::Next(next) => caller.park(next, Wait::Replies),
            }
        }
        ControlFlow::Break(())
    }

    /// Starts a client's commands in order, and returns the first command that cannot take the fast
    /// path. That command has passed [`check_node`], and the caller must start or park it. Returns
    /// `None` if the client has no more commands or must wait.
    fn run_fast_path(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &Shards,
        queues: &mut Requests,
        conn: ConnId,
        now: Now,
    ) -> Option<&'static Spec> {
        let fast_path = FastPath::new(facts, shards, conn, now.time);
        let level = facts.level_for_clients();
        let mut caller = self.connections.connection(conn)?;
        // The node decides on its metadata lease once for each pass, so one look serves the loop.
        let is_current = self.metadata.is_current();
        // Stale users may deny what the current ones allow, so such a denial gets another error.
        caller.client.has_stale_permissions = !is_current;
        loop {
            // A node that is catching up decodes nothing: the command's user may be about to
            // change.
            if !is_current && self.metadata.delays_input(facts, conn, &mut caller) {
                caller.wait(Wait::Metadata);
                return None;
            }
            let spec = caller.next_command(&facts.options, level, &mut self.stats, now)?;
            // A leader must learn of a tracked key before it serves the read (P28).
            self.tracking.on_command(&mut caller.client, spec);
            let stale = (!is_current).then_some(&mut self.metadata);
            let start = match check_node(facts, io, shards, stale, &mut caller, spec) {
                // Without the metadata lease, only commands about the node or the connection run,
                // and those take the slow path.
                NodeCheck::Run
                    if is_current
                        && facts.cluster_settings.has_read_leases == Some(true)
                        && read_by_lease(facts, io, shards, &mut self.stats, &mut caller, spec) =>
                {
                    continue;
                }
                NodeCheck::Run if is_current => match spec.route {
                    Route::Keyed => {
                        let samples = &self.stats.samples;
                        fast_path.start(
                            facts,
                            io,
                            queues,
                            (&self.write_limits, samples),
                            &mut caller,
                            spec,
                        )
                    }
                    Route::Local(Local::Multi) => {
                        caller.client.begin_transaction();
                        note_local_reply(&mut self.stats, &caller.client, encode::OK.len());
                        continue;
                    }
                    Route::Exec => {
                        let gathers = &mut self.gathers;
                        let parts =
                            Starting { io, requests: queues, gathers, stats: &mut self.stats };
                        let started = fast_path.start_transaction(
                            facts,
                            parts,
                            &self.write_limits,
                            &mut caller,
                        );
                        started.map(|()| Start::Done)
                    }
                    _ => None,
                },
                NodeCheck::Run => None,
                NodeCheck::Wait(why) => Some(Start::Wait(why)),
                NodeCheck::Rejected => continue,
                NodeCheck::TurnAway => {
                    let last_map = self.last_map.as_deref();
                    let Some(error) = redirection(last_map, &caller, spec) else {
                        caller.stop();
                        continue;
                    };
                    if matches!(reject(&mut caller, spec, &error), NodeCheck::Rejected) {
                        continue;
                    }
                    // A redirected `EXEC` ends its watch, as in the next arm.
                    self.end_watch(facts, queues, conn);
                    return self.run_fast_path(facts, io, shards, queues, conn, now);
                }
                // Ending the watch needs all connections, so the loop begins anew without `caller`.
                // The recursion is shallow, since another watch needs a `WATCH`, which leaves this
                // loop.
                NodeCheck::WatchEnded => {
                    self.end_watch(facts, queues, conn);
                    return self.run_fast_path(facts, io, shards, queues, conn, now);
                }
            };
            let Some(start) = start else { return Some(spec) };
            if let Start::Wait(why) = start {
                caller.park(spec, why);
                return None;
            }
        }
    }

    /// Decodes a client's next command, which the caller must start with the current one, or park.
    pub(super) fn decode_ahead(&mut self, facts: &Facts, conn: ConnId) -> Option<&'static Spec> {
        let mut caller = self.connections.connection(conn)?;
        let level = facts.level_for_clients();
        let next = caller.decode(&facts.options, level, &mut self.stats, facts.last_now);
        let Next::Command(spec) = next else { return None };
        self.tracking.on_command(&mut caller.client, spec);
        Some(spec)
    }

    /// Like `start_command`. But a change of metadata, such as `FUNCTION LOAD`, runs alone, and its
    /// reply waits until the change counts on every node (P19).
    pub(super) fn start_in_order(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        conn: ConnId,
        spec: &'static Spec,
        now: Now,
    ) -> Start {
        let Some(caller) = self.connections.get_mut(conn) else { return Start::Done };
        if !changes_metadata(facts, backend.shards, &caller.client, spec) {
            return self.start_command(facts, io, backend, conn, spec, now);
        }
        // Many clients load their scripts on each connection. If that changes nothing, it needs no
        // entry.
        match self.metadata.try_reload(facts, backend.shards, backend.requests, caller, spec) {
            Reload::Answered => {
                self.record_local_reply(conn, 0);
                return Start::Done;
            }
            Reload::Waits => return Start::Wait(Wait::Metadata),
            Reload::Changes => {}
        }
        // The earlier commands must not see the change, and the next reply must be that of the
        // change.
        if caller.client.pending() > 0 {
            return Start::Wait(Wait::Replies);
        }
        // From here on the client's later commands wait, since they must see the change.
        caller.begin_metadata_change();
        let start = self.start_command(facts, io, backend, conn, spec, now);
        let Some(caller) = self.connections.get_mut(conn) else { return Start::Done };
        // The command was answered at once or must wait, so no reply will end the change.
        if caller.client.pending() == 0 {
            caller.end_metadata_change();
        }
        start
    }

    /// Starts one command by its route in the command table. Not inlined, because most commands
    /// take the fast path.
    #[inline(never)]
    pub(super) fn start_command(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        conn: ConnId,
        spec: &'static Spec,
        now: Now,
    ) -> Start {
        // At level 5, a transaction's messages must precede a later `PUBLISH` or `SUBSCRIBE`.
        if spec.is_of_node() {
            self.pubsub.publish_committed(facts, io, &mut self.connections);
        }
        let Some(caller) = self.connections.get_mut(conn) else { return Start::Done };
        let client = &mut caller.client;
        if runs_alone(spec) && client.pending() > 0 {
            return Start::Wait(Wait::Replies);
        }
        match spec.route {
            Route::Search(verb) => self.start_search(facts, io, backend, conn, spec, verb),
            Route::Cursor(verb) => self.start_cursor_command(facts, io, backend, conn, spec, verb),
            Route::Meta if let Role::Index(change) = spec.role => {
                self.start_index_change(facts, io, backend, conn, spec, change)
            }
            Route::Meta | Route::EveryShard(_) if audit::is_administrative(spec) => {
                // A command that waits comes here again, and must be logged only once.
                let line = audit::requested(client, spec, client.args());
                let start = self.start_in_shards(facts, io, backend, conn, spec, now);
                if !matches!(start, Start::Wait(_)) {
                    io.log(line);
                }
                start
            }
            Route::Keyed | Route::Meta | Route::EveryShard(_) | Route::Scan => {
                self.start_in_shards(facts, io, backend, conn, spec, now)
            }
            Route::Script(_) => self.start_script(facts, io, backend, conn, spec),
            Route::Watch => self.start_watch(facts, io, backend.shards, backend.requests, conn),
            // This `EXEC` has started already. It stays parked, and so holds back the next command,
            // until its outcome says whether its changes of the connection count.
            Route::Exec if client.has_started(spec) => {
                if client.awaits_transaction() {
                    Start::Wait(Wait::Replies)
                } else {
                    Start::Done
                }
            }
            Route::Exec if client.may_execute() && client.has_queued_searches() => {
                self.start_searches(facts, io, backend, conn)
            }
            Route::Exec if client.may_execute() => self.start_transaction(facts, io, backend, conn),
            Route::Publish(_) => self.start_publishing(facts, io, conn, spec),
            Route::Subscribe(_) | Route::Unsubscribe(_) => {
                self.start_subscribing(facts, conn, spec)
            }
            Route::Replica(verb) => self.start_for_replica(facts, io, backend, conn, verb),
            // The other subcommands are the kills, which must reach the leaders on all nodes.
            Route::Local(Local::Script(verb)) if verb != ScriptVerb::Exists => {
                self.start_kill(facts, io, backend.shards, conn, spec)
            }
            // An `EXEC` without `MULTI`, or after a rejected command, only gets its error.
            Route::Local(_) | Route::Exec => {
                self.execute_local(facts, io, backend, conn, spec, now)
            }
        }
    }
}

/// The decision on a decoded command.
enum NodeCheck {
    /// The command may start.
    Run,
    /// The client must be parked with the command.
    Wait(Wait),
    /// The command has been answered with an error.
    Rejected,
    /// Like `Rejected`, for an `EXEC` whose watch must now end in the shards.
    WatchEnded,
    /// This node [leaves the cluster](super::leaving), and the client must use another node.
    TurnAway,
}

/// Decides whether this node may run a command now: the node may be paused, leaving or read-only,
/// or may lack its metadata lease. `stale` holds the metadata's state in that last case.
#[inline(always)]
fn check_node(
    facts: &Facts,
    io: &Io,
    shards: &Shards,
    stale: Option<&mut MetadataState>,
    caller: &mut Connection<'_>,
    spec: &'static Spec,
) -> NodeCheck {
    if caller.is_paused(spec) {
        return NodeCheck::Wait(Wait::Pause);
    }
    if let Some(error) = caller.refusal(spec, facts.last_now.time) {
        return reject(caller, spec, error);
    }
    // A node that leaves waits for its last requests, and so starts no new work.
    if facts.run_state.is_draining && turns_away(facts, caller, spec) {
        return NodeCheck::TurnAway;
    }
    let Some(metadata) = stale else {
        return match refusal_of_write(facts, shards, caller, spec) {
            Some(error) => reject(caller, spec, format!("-{error}\r\n").as_bytes()),
            None => NodeCheck::Run,
        };
    };
    // Without the lease, nothing runs that changes data, so the check above is not needed.
    match metadata.decide(facts, io, ConnId(caller.client.id()), caller, spec) {
        Decision::Run => NodeCheck::Run,
        Decision::Wait => NodeCheck::Wait(Wait::Metadata),
        Decision::TurnAway => NodeCheck::TurnAway,
        Decision::Reject(error) => reject(caller, spec, &error),
    }
}

/// The error that a client's command gets before it starts, if it may not change data.
#[inline(always)]
fn refusal_of_write(
    facts: &Facts,
    shards: &Shards,
    caller: &Caller,
    spec: &Spec,
) -> Option<&'static str> {
    // Both tokens are 0 unless the cluster follows a Redis (P31).
    if facts.importer | caller.client.session().importer != 0
        && let Some(error) = refusal_of_import(facts, &caller.client, spec)
    {
        return Some(error);
    }
    // As in Redis, for `min-replicas-to-write`.
    (shards.lacks_replicas && changes_data(&caller.client, spec))
        .then_some("NOREPLICAS Not enough good replicas to write.")
}

/// Whether [`check_node`] would surely let a write run, given that it has just let a read run.
pub(crate) fn admits_write(
    facts: &Facts,
    shards: &Shards,
    caller: &Connection<'_>,
    spec: &Spec,
) -> bool {
    !caller.is_paused(spec)
        && !caller.has_ended()
        && refusal_of_write(facts, shards, caller, spec).is_none()
}

/// Answers a command with an error. A rejected `EXEC` discards its transaction, and so its watch.
#[cold]
fn reject(caller: &mut Caller, spec: &'static Spec, error: &[u8]) -> NodeCheck {
    caller.client.reject(spec, error);
    let ends_watch = spec.route == Route::Exec && caller.client.watch.keys() > 0;
    if ends_watch { NodeCheck::WatchEnded } else { NodeCheck::Rejected }
}

/// The path of a command that goes whole to one shard, and the values that all commands of a
/// pipeline share.
pub(crate) struct FastPath<'a> {
    pub(crate) shards: &'a Shards,
    pub(crate) conn: ConnId,
    /// The time at which the commands time out.
    pub(crate) deadline: Time,
    /// The limits of a request queue.
    pub(crate) commands_max: usize,
    pub(crate) bytes_max: usize,
}

impl<'a> FastPath<'a> {
    #[inline(always)]
    fn new(facts: &Facts, shards: &'a Shards, conn: ConnId, now: Time) -> Self {
        Self {
            shards,
            conn,
            deadline: now + facts.options.request_timeout_ms * 1_000,
            commands_max: facts.options.max_pending_commands,
            bytes_max: facts.options.max_pending_bytes,
        }
    }

    /// Queues a command for its shard, or returns the reason why the command must wait. Returns
    /// `None` if the command needs a plan. Only `Start::Done` takes the command from its client.
    #[inline(always)]
    fn start(
        &self,
        facts: &Facts,
        io: &mut Io,
        requests: &mut Requests,
        (limits, samples): (&WriteLimits, &Samples),
        caller: &mut Caller,
        spec: &Spec,
    ) -> Option<Start> {
        let key = routing_key(facts, io, self.shards, caller, spec)?;
        let map = facts.map.as_ref()?;
        // A shard or a database is full. The planner finds out whether that concerns this command.
        if self.shards.growth.may_refuse(spec, caller.client.args()) {
            return None;
        }
        let slot = slot_of(key);
        let shard = map.owner_in(slot, key)?;
        // `submit.rs` orders a pipeline that changes shards.
        if caller.is_open_outside(shard) || caller.wants_batch() {
            return None;
        }
        // `submit.rs` also samples the keys that are used together (P32).
        if !spec.has_one_key() && spec.combine.is_none() && !samples.skips(facts, Sampled::Commands)
        {
            return None;
        }
        let Caller { client, open, .. } = caller;
        let bytes = client.args().bytes().len();
        let is_admitted = requests.admits(bytes);
        let open = open.get_or_insert(shard, OpenRequests::default);
        // Other clients' writes must not queue behind a bulk load. The first comparison spares most
        // writes the exact check.
        if u64::from(open.logged) * bytes as u64 >= limits.free_bytes(self.shards)
            && spec.is_write()
            && let Some(why) =
                limits.wait_of_write(self.shards, requests, client.args(), open.logged)
        {
            return Some(Start::Wait(why));
        }
        let mut queue = requests.queue(shard)?;
        // Every replica keeps the reply of a logged read, so only short reads may use the log.
        let has_short_replies = client.expects_short_replies();
        let is_full = !is_admitted || queue.is_full(self.commands_max, self.bytes_max);
        let kind = open.kind_of(spec.is_write(), has_short_replies);
        // A write would overtake its client's open reads, unless those go through the log too.
        // Moving them there keeps their order, and so does no harm if the queue is full.
        let is_in_order =
            !open.blocks(kind) || (has_short_replies && queue.move_reads_to_log(self.conn, open));
        if is_full {
            return Some(Start::Wait(Wait::Capacity));
        }
        if !is_in_order {
            return Some(Start::Wait(Wait::Replies));
        }
        assert!(!open.blocks(kind), "a write never overtakes a read of its client");
        let args = client.take_args(io.pool.command());
        let reply_to = ReplyTo::Client { conn: self.conn, place: client.defer() };
        queue.submit(kind, Submission::single(slot.0, args, reply_to, self.deadline), open);
        Some(Start::Done)
    }
}

/// Answers a read from the local replica, if its read lease allows that (P37). Returns whether the
/// read is answered. Otherwise the client has no reply, and the read goes to the leader.
#[inline(never)]
fn read_by_lease(
    facts: &Facts,
    io: &Io,
    shards: &Shards,
    stats: &mut Stats,
    caller: &mut Connection<'_>,
    spec: &Spec,
) -> bool {
    // Only the log can execute a write.
    if spec.is_write() {
        return false;
    }
    // A command that combines several values is seldom short.
    if !spec.has_one_key() && spec.combine.is_none() {
        return false;
    }
    // The read must not overtake an earlier command of its connection (P8).
    if caller.client.pending() > 0 {
        return false;
    }
    // This turn has spent its time for leased reads, and more would delay the heartbeats.
    if !caller.may_read_locally() {
        return false;
    }
    // A tracking client must get each reply in order with the leader's invalidations (P28).
    if caller.client.tracker.is_some() {
        return false;
    }
    let Some(key) = routing_key(facts, io, shards, caller, spec) else { return false };
    let slot = slot_of(key);
    let Some(shard) = facts.map.as_ref().and_then(|map| map.owner_in(slot, key)) else {
        return false;
    };
    let client = &mut caller.client;
    let mut work = 0;
    let reply_bytes = count_work(&mut work, || {
        client
            .try_reply(|args, out| shards.read_by_lease(facts, shard, slot.0, spec, args, out).ok())
    });
    // A read that has turned out to be heavy has taken time too.
    caller.on_local_read(reply_bytes.unwrap_or(0) + work);
    let Some(bytes) = reply_bytes else { return false };
    stats.leased_reads += 1;
    // This only tells the simulator that the case has occurred.
    if caller.client.port_kind() == PortKind::Cluster {
        Branch::LeasedClusterRead.note();
    }
    let client = &caller.client;
    if stats.leased_reads.is_multiple_of(SAMPLE_GAP) && spec.uses_keys() {
        stats.key_samples.add(facts, keys_of(client.args()), SAMPLE_GAP);
    }
    note_local_reply(stats, client, bytes);
    true
}

/// Records a reply of this length to a command that has needed no request.
pub(crate) fn note_local_reply(stats: &mut Stats, client: &Client, bytes: usize) {
    if stats.note_reply(client.timed_command(), bytes) {
        stats.profile.on_reply(client.sender(), std::iter::once(client.args()));
        stats.timing.set_example(ConnId(client.id()), client.args().into());
    }
}

/// Returns the first key of a command that goes whole to that key's shard. Returns `None` if the
/// command needs a plan: it may have to be split, or to be redirected with `MOVED`.
#[inline(always)]
fn routing_key<'a>(
    facts: &Facts,
    io: &Io,
    shards: &Shards,
    caller: &'a Caller,
    spec: &Spec,
) -> Option<&'a [u8]> {
    // Partners may be in other shards.
    let is_fast_path = matches!(spec.route, Route::Keyed)
        && goes_whole_to_one_shard(facts, spec, caller.client.args())
        && (!spec.may_use_partners(caller.client.args()) || facts.data_shards.len() == 1)
        && (caller.client.port_kind() == PortKind::Plain
            || CommandPlanner::of(facts, io, shards).is_well_routed(&caller.client, spec));
    if is_fast_path { caller.client.args().first() } else { None }
}

/// Whether a command with keys is one request to the shard of its first argument, and can't block.
#[inline(always)]
pub(crate) fn goes_whole_to_one_shard(facts: &Facts, spec: &Spec, args: Args<'_>) -> bool {
    // The patterns of `SORT` may name keys of other shards.
    spec.role != Role::Sort && (spec.has_one_key() || has_keys_of_one_shard(facts, spec, args))
}

/// The same for a command that may have several keys.
#[inline(never)]
fn has_keys_of_one_shard(facts: &Facts, spec: &Spec, args: Args<'_>) -> bool {
    // The name and 255 keys, as in a part that the planner makes for one shard.
    const WORDS_MAX: usize = 256;
    let stays_whole = match spec.combine {
        // A write that can be split has a part for each slot.
        Some(_) if spec.is_write() => spec.only_key(args).is_some(),
        Some(_) => args.len() <= WORDS_MAX,
        None => spec.first_key == 1 && blocking_timeout(args).is_none(),
    };
    let has_one_owner = |map| shard_of(spec, args, map).is_some_and(|(.., is_common)| is_common);
    stays_whole
        && !spec.may_use_partners(args)
        && (facts.data_shards.len() == 1 || facts.map.as_ref().is_some_and(has_one_owner))
}

/// Whether a command starts only after all earlier replies of its client.
fn runs_alone(spec: &Spec) -> bool {
    match spec.route {
        // A message must not overtake the reply to `SUBSCRIBE`, nor the earlier writes of its
        // publisher.
        Route::Publish(_) | Route::Subscribe(_) | Route::Unsubscribe(_) => true,
        // A search has several rounds, and an earlier flush drops the indexes in its last step.
        _ if spec.family == Family::Search => true,
        // These commands reply only when the whole cluster knows the change, or they must see the
        // outcome of the earlier commands.
        Route::Local(command) => matches!(
            command,
            Local::Acl(AclVerb::SetUser | AclVerb::DelUser | AclVerb::Load | AclVerb::Save)
                | Local::Config(ConfigVerb::Set | ConfigVerb::Rewrite)
                | Local::BgSave
                | Local::LastSave
                | Local::Reset
                | Local::Save
                | Local::Shutdown
        ),
        _ => false,
    }
}
