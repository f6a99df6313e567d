//! Plans `EXEC`, which executes the commands queued since `MULTI` atomically.
//!
//! The client's node plans each command as if it stood alone, joins the requests, and picks an
//! [`ExecPath`]. Planning sends nothing: `multi.rs` starts the plan, and plans again after each
//! wait or move of keys. That file also answers the node-local commands, such as `PING`.
//!
//! Within one shard, a read-only transaction is served at one read index; any other becomes one
//! part of one log entry, including its reads (P8). Transactions over several shards go to the
//! [`coordinator`](flotilla_node_coordinator).
//!
//! A `Member` tells how one command's reply is made from the replies to its requests. A command
//! *lists* if it reads all keys, as `KEYS` does, and *flushes* if it writes all keys, as `FLUSHDB`
//! and `SWAPDB` do. A *check* is a request that fails the transaction if a watched key has changed.
//!
//! # Invariants
//! - The members are in the order of the commands, and the requests in the order of the members.
//!   Only a check precedes them.
//! - An error of one command, such as a bad argument, becomes that command's reply, and the others
//!   run. A redirection, or a shard without space, rejects the whole transaction before any of it
//!   runs.

pub mod packing;
mod watch;

use flotilla_kv::command::{Route, Spec, entry_of};
use flotilla_kv::entry::WHOLE_SHARD;
use flotilla_kv::publications::is_publish;
use flotilla_kv::rare::Limit;
use flotilla_node_base::buffer_pool::BufferPool;
use flotilla_node_base::event::PortKind;
use flotilla_node_base::facts::Facts;
use flotilla_node_base::gate::Gate;
use flotilla_node_coordinator::gather::{Gather, Member};
use flotilla_node_coordinator::scan::count_of;
use flotilla_node_coordinator::shards_of;
use flotilla_node_io::Io;
use flotilla_node_requests::errors::{ABORTED, MIXED_KEYSPACE_COMMANDS, SEVERAL_SLOTS};
use flotilla_node_requests::plan::{Plan, Planner, ScanScope};
use flotilla_node_requests::shard_reply::{ErrorCode, error_text, is_refusal};
use flotilla_node_requests::{Request, RequestList, WatchChecks, commands, positions_of};
use flotilla_node_shards::Shards;
use flotilla_resp::encode;
use flotilla_shard::{META, ShardId};

use crate::connection::{Client, Queued};
use crate::plan::{CommandPlanner, FLUSH_AT_REPLICA};
use crate::pubsub::message_of;
use crate::scripts::{NodeView, Scripts, TransactionScripts, is_script};

pub(super) use watch::plan_watch;

/// The error for a cross-shard transaction that flushes, and has a `SORT` with patterns.
const SORT_BESIDE_FLUSH: &[u8] =
    b"-EXECABORT Transaction discarded because of: a cross-shard transaction can do only one of \
    these: flush or swap databases, or run SORT with patterns\r\n";
/// The reply of `EXEC` if a watched key was or may have been modified.
const WATCH_FAILED: &[u8] = b"_\r\n";
/// The plan of a transaction.
pub(super) struct ExecPlan {
    pub(super) requests: RequestList,
    /// One member for each command, or for each run of packed commands. The member of a node-local
    /// command has an empty reply until the node executes that command.
    pub(super) members: Vec<Member>,
    pub(super) path: ExecPath,
    /// Whether the transaction needs the shards' logs.
    pub(super) is_write: bool,
    /// The check of the client's watch, for each shard that has a watched key.
    pub(super) watch: WatchChecks,
}

/// The way in which a transaction runs.
pub(super) enum ExecPath {
    /// No command needs a shard.
    Node,
    /// One shard executes the commands.
    Shard,
    /// One shard executes the commands, which call these scripts and so may need a restart.
    ShardWithScripts(Box<TransactionScripts>),
    /// The coordinator reads from several shards, without locks.
    CrossShardRead,
    /// The coordinator runs a two-phase commit.
    CrossShard,
    /// The same with all data shards locked, for commands that mix keys with the whole keyspace.
    Exclusive,
}

impl ExecPlan {
    /// Whether the client watches keys.
    pub(super) fn is_watched(&self) -> bool {
        !self.watch.is_empty()
    }

    /// Whether the client's earlier commands must have their replies first.
    pub(super) fn needs_idle_client(&self, facts: &Facts) -> bool {
        // A `WATCH` may still wait for the locks of a transaction over several shards, or behind a
        // script.
        let may_overtake = self.is_watched() && facts.data_shards.len() > 1;
        // The other paths take several steps, so the order of a shard's queue can't keep them
        // behind the earlier commands.
        may_overtake || !matches!(self.path, ExecPath::Node | ExecPath::Shard)
    }

    /// Moves the members into the *gather*, which collects the requests' replies and builds the
    /// reply for the reply slot `place`.
    pub(super) fn take_gather(&mut self, place: u64) -> Gather {
        let mut positions = positions_of(&self.requests);
        let has_scripts = matches!(self.path, ExecPath::ShardWithScripts(_));
        if has_scripts {
            // The scripts' job adds its own leading check.
            positions.insert(0, Vec::new());
        }
        let members = std::mem::take(&mut self.members);
        let gather = Gather::of_transaction(place, self.is_write, members, positions);
        let has_check = has_scripts || (self.is_watched() && matches!(self.path, ExecPath::Shard));
        if has_check { gather.with_leading_check() } else { gather }
    }
}

/// Plans one client's queued commands. An `Err` is the reply that rejects the whole transaction.
pub(super) struct ExecPlanner<'a> {
    pub(super) facts: &'a Facts,
    pub(super) io: &'a Io,
    pub(super) shards: &'a Shards,
    pub(super) scripts: &'a Scripts,
    pub(super) view: NodeView<'a>,
    pub(super) client: &'a Client,
    pub(super) pool: &'a mut BufferPool,
}

/// The commands that are planned so far.
#[derive(Default)]
struct Draft {
    requests: RequestList,
    members: Vec<Member>,
    scripts: TransactionScripts,
    has_scripts: bool,
    /// Whether a request publishes a message.
    publishes: bool,
    /// Whether a command lists or counts all keys.
    lists: bool,
    /// Whether a command flushes or swaps databases.
    flushes: bool,
    /// Whether a `SCAN` asks all shards; decided at the first one.
    scans_all: Option<bool>,
    /// Whether the plan is for [`ExecPath::Exclusive`].
    is_exclusive: bool,
}

impl ExecPlanner<'_> {
    /// Plans the transaction.
    pub(super) fn plan(mut self) -> Result<ExecPlan, Vec<u8>> {
        self.plan_as(Draft::default())
    }

    /// Plans all commands into an empty draft. Begins again with an exclusive draft if the commands
    /// turn out to need one, since such a draft plans them differently.
    fn plan_as(&mut self, mut draft: Draft) -> Result<ExecPlan, Vec<u8>> {
        let Self { facts, client, .. } = *self;
        if client.watch.is_too_old(facts.last_now.time) {
            return Err(WATCH_FAILED.to_vec());
        }
        let mut rest = client.queued().unwrap_or_default();
        // A large transaction sends its runs of single-key commands as one request for each shard
        // (`packing.rs`). The simulator may lower the threshold to two commands.
        let is_large = !draft.is_exclusive
            && rest.len() >= Limit::PackedCommands.of(packing::TRANSACTION_MIN, 2);
        // The cluster port must look at each command's slot, which a packed run hides.
        let may_pack = is_large && client.port_kind() == PortKind::Plain;
        let packing_map = if may_pack { facts.map.as_ref() } else { None };
        while let Some((queued, later)) = rest.split_first() {
            let member = if let Some(map) = packing_map
                && let Some(run) = packing::leading_run(rest)
            {
                let (requests, member) = packing::plan_run(run, map, self.shards)?;
                draft.requests.extend(requests);
                rest = rest.get(run.len()..).unwrap_or_default();
                member
            } else {
                rest = later;
                self.plan_command(&mut draft, queued, later)?
            };
            draft.members.push(member);
        }
        if draft.publishes {
            self.address_messages(&mut draft.requests);
        }
        if !draft.is_exclusive && self.must_lock_all(&draft) {
            return self.plan_as(Draft { is_exclusive: true, ..Draft::default() });
        }
        self.choose_path(draft)
    }

    /// Sends the messages to the shard whose entry commits the transaction: the highest one (P18).
    fn address_messages(&self, requests: &mut [Request]) {
        let others = || requests.iter().filter(|it| !is_publish(it.args()));
        let watched = self.client.watch.checks(self.facts);
        let used = others().map(|it| it.shard).chain(watched.keys().copied());
        let highest = used.filter(|shard| *shard != META).max();
        let Some(shard) = highest.or(self.facts.data_shards.first().copied()) else { return };
        // After a move of keys, the shard refuses the messages together with this slot's command.
        let slot = others().find(|it| it.shard == shard).map_or(WHOLE_SHARD, |it| it.slot);
        for request in requests.iter_mut().filter(|it| is_publish(it.args())) {
            request.shard = shard;
            request.slot = slot;
        }
    }

    /// Whether a transaction must be an exclusive call on all data shards. Each shard can answer a
    /// command on all keys by itself only if no other command of the transaction needs keys of
    /// several shards, and if the transaction does not both list and flush.
    fn must_lock_all(&self, Draft { requests, has_scripts, lists, flushes, .. }: &Draft) -> bool {
        let Self { facts, client, .. } = *self;
        let mut queued = client.queued().unwrap_or_default().iter();
        let may_use_partners = |it: &Request| {
            it.spans_shards
                && entry_of(it.args()).is_some_and(|spec| spec.may_use_partners(it.args()))
        };
        let has_partners = requests.iter().any(may_use_partners);
        (*lists || *flushes)
            && (client.port_kind() == PortKind::Plain || has_partners)
            && (facts.data_shards.len() > 1
                || has_partners
                || requests.iter().any(|it| it.shard == META))
            && (*has_scripts
                || (*lists && *flushes)
                || requests.iter().any(|it| it.spans_shards)
                || queued.any(|it| it.spec.reads_unnamed_keys(it.args.as_args())))
    }

    /// Plans one command, behind which the commands `later` are queued.
    fn plan_command(
        &mut self,
        draft: &mut Draft,
        queued: &Queued,
        later: &[Queued],
    ) -> Result<Member, Vec<u8>> {
        let spec = queued.spec;
        let args = queued.args.as_args();
        // A node-local command must not run twice, and a rejected command must stay rejected.
        if let Some(reply) = &queued.reply {
            return Ok(Member::Answered(reply.clone()));
        }
        if let Some(error) = queued.denied.clone().or_else(|| spec.argument_error(args)) {
            let mut reply = Vec::new();
            encode::error(&mut reply, error);
            return Ok(Member::Answered(reply));
        }
        if is_script(spec) {
            return Ok(self.plan_script(draft, queued));
        }
        if let Route::Publish(kind) = spec.route
            && self.facts.has(Gate::OrderedMessages)
        {
            // `address_messages` chooses the shard.
            let command = self.view.publish_command(message_of(kind, args));
            draft.requests.push(Request::whole(META, WHOLE_SHARD, command));
            draft.publishes = true;
            return Ok(Member::Parts(1, None));
        }
        if spec.is_of_node() {
            return Ok(Member::Answered(Vec::new()));
        }
        let (requests, combine) = match self.plan_requests(draft, queued) {
            Plan::Reply(reply) if fails_transaction(&reply) => return Err(reply),
            Plan::Reply(reply) => return Ok(Member::Answered(reply)),
            Plan::Requests(requests, combine) => (requests, combine),
        };
        may_grow(self.shards, spec, args, requests.iter().map(|request| request.shard))?;
        // A later script of the transaction must see this change of the scripts or functions.
        if spec.is_of_meta() {
            if later.iter().any(|later| is_script(later.spec)) {
                draft.scripts.apply(self.scripts, &self.view, args);
            }
        } else if !spec.has_keys() {
            if spec.is_write() {
                draft.flushes = true;
            } else {
                draft.lists = true;
            }
        }
        let member = Member::Parts(requests.len(), combine);
        draft.requests.extend(requests);
        Ok(member)
    }

    fn plan_script(&self, draft: &mut Draft, queued: &Queued) -> Member {
        let Draft { scripts, requests, .. } = draft;
        if let Err(why) = scripts.plan(self.scripts, &self.view, self.client, queued, requests) {
            return Member::Answered(why.into_reply());
        }
        draft.has_scripts = true;
        Member::Parts(1, None)
    }

    /// Plans a command of the shards. A `SCAN` asks all shards at once if that is possible.
    fn plan_requests(&mut self, draft: &mut Draft, Queued { spec, args, .. }: &Queued) -> Plan {
        let planner = Planner::of(self.facts, self.io, self.shards);
        let command_planner = CommandPlanner::of(self.facts, self.io, self.shards);
        let args = args.as_args();
        // An exclusive call runs a command on all keys once, on this node. So the command stays
        // whole, and its shard is only a placeholder.
        if draft.is_exclusive
            && !spec.has_keys()
            && !spec.is_of_meta()
            && let Some(&shard) = self.facts.data_shards.first()
        {
            let mut request = Request::whole(shard, WHOLE_SHARD, args.into());
            request.spans_shards = true;
            let plan = Plan::Requests([request].into_iter().collect(), None);
            return command_planner.with_drop_of_indexes(plan, spec, args);
        }
        let is_wide = spec.route == Route::Scan
            && *draft.scans_all.get_or_insert_with(|| may_scan_all_shards(self.facts, self.client));
        if is_wide && let Some(count) = count_of(args) {
            return planner.plan_wide_scan(args, ScanScope::All, count, count);
        }
        command_planner.plan(self.client, spec, args, self.pool)
    }

    /// Decides how the planned commands run together.
    fn choose_path(&self, draft: Draft) -> Result<ExecPlan, Vec<u8>> {
        let Self { facts, client, .. } = *self;
        let Draft {
            mut requests,
            members,
            scripts,
            has_scripts,
            publishes,
            lists,
            flushes,
            is_exclusive,
            ..
        } = draft;
        // As in Redis Cluster, a transaction on the cluster port must stay within one slot. Its
        // messages may go to the shard of a watched key.
        let mut slots = requests.iter().filter(|it| !is_publish(it.args())).map(|it| it.slot);
        if client.port_kind() == PortKind::Cluster
            && slots.next().is_some_and(|first| slots.any(|slot| slot != first))
        {
            return Err(SEVERAL_SLOTS.to_vec());
        }
        let watch = client.watch.checks(facts);
        let queued = client.queued().unwrap_or_default();
        let is_watched = !watch.is_empty();
        // The check of a watch, a script and a message are in the log, even if nothing is written.
        let is_write =
            is_watched || has_scripts || publishes || queued.iter().any(|it| it.spec.is_write());
        let spans_shards = requests.iter().any(|request| request.spans_shards);
        let path = if spans_shards || shards_of(&requests, &watch).len() > 1 {
            // A script, or a command that can't be split, runs on copies of its keys that other
            // shards lend. A command on all keys would see only those copies.
            let is_borrowing = spans_shards || has_scripts;
            if !is_exclusive && ((lists && flushes) || (is_borrowing && (lists || flushes))) {
                return Err(MIXED_KEYSPACE_COMMANDS.to_vec());
            }
            if !is_borrowing && facts.data_shards.len() > 1 {
                may_prepare_sorts(queued, flushes)?;
            }
            let commands = scripts.into_commands(requests);
            requests = self.scripts.for_node(&self.view, client.user(), commands);
            let needs_locks = is_write || spans_shards || lists;
            if is_exclusive {
                ExecPath::Exclusive
            } else if needs_locks {
                ExecPath::CrossShard
            } else {
                ExecPath::CrossShardRead
            }
        } else if has_scripts {
            ExecPath::ShardWithScripts(Box::new(scripts))
        } else {
            // All watched keys are in the transaction's one shard. The check goes first in the
            // entry.
            if let Some((&shard, &check)) = watch.iter().next() {
                let check = commands::untouched(facts, check);
                requests.insert(0, Request::whole(shard, WHOLE_SHARD, check));
            }
            if requests.is_empty() { ExecPath::Node } else { ExecPath::Shard }
        };
        Ok(ExecPlan { requests, members, path, is_write, watch })
    }
}

/// Rejects a transaction with a `SORT` whose patterns a secondary shard can't prepare. A prepare
/// computes the replies in a *dry run*, which it undoes. Beside a flush, the dry run has only the
/// named keys.
fn may_prepare_sorts(queued: &[Queued], flushes: bool) -> Result<(), Vec<u8>> {
    if flushes && queued.iter().any(|it| it.spec.reads_unnamed_keys(it.args.as_args())) {
        return Err(SORT_BESIDE_FLUSH.to_vec());
    }
    Ok(())
}

/// Whether a `SCAN` in the client's transaction can ask all shards. The transaction then locks
/// whole shards, which rules out flushes and commands whose keys may be in several shards.
fn may_scan_all_shards(facts: &Facts, client: &Client) -> bool {
    let fits = |Queued { spec, .. }: &Queued| {
        let is_listing = !spec.has_keys() && !spec.is_write();
        !is_script(spec)
            && (is_listing || spec.has_one_key() || spec.combine.is_some() && spec.has_keys())
    };
    facts.data_shards.len() > 1
        && client.port_kind() == PortKind::Plain
        && client.queued().unwrap_or_default().iter().all(fits)
}

/// Rejects a transaction if a command could grow a shard or a database that has no space.
fn may_grow(
    shards: &Shards,
    spec: &Spec,
    args: flotilla_kv::Args<'_>,
    concerned: impl Iterator<Item = ShardId>,
) -> Result<(), Vec<u8>> {
    match shards.growth.refusal(spec, args, concerned) {
        Some(refusal) => Err([ABORTED, error_text(&refusal)].concat()),
        None => Ok(()),
    }
}

/// Whether one command's reply rejects or redirects the whole transaction.
fn fails_transaction(reply: &[u8]) -> bool {
    is_refusal(reply)
        || reply == FLUSH_AT_REPLICA
        || matches!(ErrorCode::of(reply), Some(ErrorCode::Moved | ErrorCode::CrossSlot))
}
