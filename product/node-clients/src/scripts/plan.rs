//! Decides where a script runs, and whether its client's later commands may follow at once.
//!
//! | the call's declared keys | the call runs |
//! |---|---|
//! | are all in one shard | in that shard's log, on every replica (`job.rs`) |
//! | are none | likewise, in the shard that ran the script last, or else in the first one |
//! | are in several shards | through this node's coordinator, on values that the shards lend |
//!
//! The code calls the last case *on this node*, and marks its request with `spans_shards`. Planning
//! sends nothing, so `eval.rs` may plan a call again after each wait.
//!
//! A script may still turn out to need another shard, its text, or a reply of this node. The script
//! is then undone, and restarts. No later command of its client may overtake that restart, so a
//! call is pipelined only if `history.rs` predicts none.

use flotilla_access::User;
use flotilla_kv::command::{Route, Spec, entry_of};
use flotilla_kv::entry::WHOLE_SHARD;
use flotilla_kv::execute::quota_error;
use flotilla_kv::functions::metadata_after;
use flotilla_kv::scripts::{CallView, CallWords, Named};
use flotilla_kv::{Args, ArgsBuf, Metadata};
use flotilla_lua::Flags;
use flotilla_node_base::event::PortKind;
use flotilla_node_requests::errors::NOT_FOUNDED;
use flotilla_node_requests::{Request, RequestList};
use flotilla_node_sharding::Sampled;
use flotilla_node_shards::Shards;
use flotilla_shard::{META, ShardId, SlotMap};
use smallvec::SmallVec;

use super::Scripts;
use super::catalog::{Catalog, Script, ScriptError};
use super::environment::{CallEnvironment, NodeView};
use super::history::{History, Sending};
use crate::connection::{Client, Queued};
use crate::metadata::stored_metadata;

const NO_CLUSTER: &str = "ERR Can not run script on cluster, 'no-cluster' flag is set.";

/// A client's commands, with the script of each command that calls one.
#[derive(Debug, Default)]
pub(crate) struct ScriptCommands {
    /// The commands as the client sent them, addressed to their shards.
    pub(super) requests: RequestList,
    /// The scripts, by the ascending indexes of their requests.
    scripts: SmallVec<(usize, Script), 1>,
    /// Whether the client may cache a reply, so that the node must learn the scripts' keys (P28).
    pub(super) tracks_reads: bool,
}

/// A client's call outside a transaction.
#[derive(Debug)]
pub(crate) struct PlannedCall {
    /// `None` if this node runs the call.
    shard: Option<ShardId>,
    pub(crate) pipelining: Pipelining,
    pub(super) script: Script,
    pub(super) tracks_reads: bool,
}

/// The rule that orders a call among its client's other commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pipelining {
    /// The call is pipelined like any write.
    Free,
    /// The call forms one job with the calls behind it in the same shard. The client waits for it.
    Batched,
    /// The client waits for the call.
    Alone,
}

/// The scripts of a transaction, while the node plans its commands in order.
#[derive(Debug, Default)]
pub(crate) struct TransactionScripts {
    scripts: SmallVec<(usize, Script), 1>,
    /// The scripts and functions as the commands so far will leave them, once one changes them.
    preview: Option<(Catalog, Metadata)>,
    tracks_reads: bool,
}

impl Scripts {
    /// Plans a client's call outside a transaction.
    pub(crate) fn plan(
        &mut self,
        view: &NodeView<'_>,
        client: &Client,
        spec: &Spec,
    ) -> Result<PlannedCall, ScriptError> {
        self.refresh(view.shards);
        let args = client.args();
        let sent = self.catalog.cache(spec, args);
        check_founded(view)?;
        let script = self.catalog.resolve(stored_metadata(view.shards), spec, args, sent)?;
        let mut words = CallWords::new();
        let call = script.call(args, &mut words);
        let shard = self.choose_shard(view, client, &call, script.flags)?;
        let pipelining = match shard {
            Some(shard) if self.may_pipeline(view, &call, client.user(), shard) => Pipelining::Free,
            Some(_) if self.may_batch(view, &call) => Pipelining::Batched,
            _ => Pipelining::Alone,
        };
        drop(words);
        Ok(PlannedCall { shard, pipelining, script, tracks_reads: client.tracks_reads() })
    }

    /// Caches the scripts of a transaction, since a later command may call one by its SHA-1.
    pub(crate) fn cache_queued(&mut self, shards: &Shards, queued: &[Queued]) {
        self.refresh(shards);
        for Queued { spec, args, .. } in queued {
            self.catalog.cache(spec, args.as_args());
        }
    }

    /// Rewrites the calls among a user's commands for execution on this node.
    pub(crate) fn for_node(
        &self,
        view: &NodeView<'_>,
        user: &User,
        commands: ScriptCommands,
    ) -> RequestList {
        commands.for_node(view, &self.history, user)
    }

    /// The shard in which a client's call runs; `None` if this node runs the call.
    fn choose_shard(
        &self,
        view: &NodeView<'_>,
        client: &Client,
        call: &CallView<'_>,
        flags: Option<Flags>,
    ) -> Result<Option<ShardId>, ScriptError> {
        let facts = view.facts;
        let of_keys = common_shard(facts.map.as_ref(), call.keys.iter().copied());
        let shard = if call.keys.is_empty() {
            self.history
                .last_shard(&call.sha1)
                .filter(|it| facts.data_shards.contains(it))
                .or(facts.data_shards.first().copied())
        } else {
            of_keys
        };
        let concerned = shard.as_ref().map_or(&facts.data_shards[..], std::slice::from_ref);
        check_flags(view, client, flags, concerned)?;
        Ok(shard)
    }

    /// Whether a call with undeclared keys will probably run in its shard without a restart.
    fn may_batch(&self, view: &NodeView<'_>, call: &CallView<'_>) -> bool {
        view.facts.data_shards.len() > 1
            && self.history.has_stayed_in_shard(&call.sha1)
            && !view.may_be_called(self.history.habits(call))
    }

    /// Whether a call will run in its shard without a restart.
    fn may_pipeline(
        &self,
        view: &NodeView<'_>,
        call: &CallView<'_>,
        user: &User,
        shard: ShardId,
    ) -> bool {
        let history = &self.history;
        let now = view.facts.last_now.time;
        let may_lack = |text| history.sending(text, shard, now) == Sending::UnconfirmedName;
        (view.facts.data_shards.len() == 1 || history.stays_in_shard(&call.sha1))
            && !may_lack(Named { sha1: call.sha1, text: call.text })
            && !user.permissions_of_scripts().is_some_and(may_lack)
            && !view.may_be_called(history.habits(call))
    }
}

impl TransactionScripts {
    /// Applies a queued command of the meta shard, for the calls behind that command.
    pub(crate) fn apply(&mut self, scripts: &Scripts, view: &NodeView<'_>, args: Args<'_>) {
        let stored = || stored_metadata(view.shards).cloned().unwrap_or_default();
        let (catalog, metadata) =
            self.preview.get_or_insert_with(|| (scripts.catalog.clone(), stored()));
        *metadata = metadata_after(std::mem::take(metadata), args, view.facts.level);
        catalog.refresh(Some(metadata));
    }

    /// Plans a queued call, and appends its request to the transaction's `requests`.
    pub(crate) fn plan(
        &mut self,
        scripts: &Scripts,
        view: &NodeView<'_>,
        client: &Client,
        Queued { spec, args, .. }: &Queued,
        requests: &mut RequestList,
    ) -> Result<(), ScriptError> {
        let args = args.as_args();
        // A transaction that changes scripts or functions includes the meta shard, and so runs on
        // this node.
        let (script, shard) = if let Some((catalog, metadata)) = &mut self.preview {
            let sent = catalog.cache(spec, args);
            let script = catalog.resolve(Some(metadata), spec, args, sent)?;
            check_flags(view, client, script.flags, &view.facts.data_shards)?;
            (script, None)
        } else {
            check_founded(view)?;
            let script = scripts.catalog.resolve(stored_metadata(view.shards), spec, args, None)?;
            let mut words = CallWords::new();
            let shard =
                scripts.choose_shard(view, client, &script.call(args, &mut words), script.flags)?;
            (script, shard)
        };
        self.tracks_reads = client.tracks_reads();
        self.scripts.push((requests.len(), script));
        requests.push(request_to(shard, args.into()));
        Ok(())
    }

    /// Joins the scripts with the transaction's requests.
    pub(crate) fn into_commands(self, requests: RequestList) -> ScriptCommands {
        ScriptCommands { requests, scripts: self.scripts, tracks_reads: self.tracks_reads }
    }
}

impl PlannedCall {
    /// The call's shard; a placeholder if the call [spans shards](Self::spans_shards).
    pub(crate) fn shard(&self) -> ShardId {
        self.shard.unwrap_or(META)
    }

    /// Whether the call declares keys of several shards.
    pub(crate) fn spans_shards(&self) -> bool {
        self.shard.is_none()
    }

    /// Joins the call with the client's command.
    pub(crate) fn into_commands(self, command: ArgsBuf) -> ScriptCommands {
        ScriptCommands::of_call(self.shard, command, self.script, self.tracks_reads)
    }
}

impl ScriptCommands {
    /// A lone call.
    pub(super) fn of_call(
        shard: Option<ShardId>,
        command: ArgsBuf,
        script: Script,
        tracks_reads: bool,
    ) -> Self {
        let requests = RequestList::from([request_to(shard, command)]);
        Self { requests, scripts: [(0, script)].into(), tracks_reads }
    }

    /// The first of the commands.
    #[expect(clippy::indexing_slicing, reason = "the commands include at least one script")]
    pub(crate) fn first_request(&self) -> &Request {
        &self.requests[0]
    }

    /// Whether a command such as `SCAN` uses all keys of its shard, and so can't run on borrowed
    /// values.
    pub(super) fn need_whole_shard(&self) -> bool {
        let mut specs = self.requests.iter().filter_map(|request| entry_of(request.args()));
        specs.any(|spec| matches!(spec.route, Route::Scan | Route::EveryShard(_)))
    }

    /// Appends a lone call.
    pub(crate) fn push(&mut self, call: Self) {
        let at = self.requests.len();
        self.scripts.extend(call.scripts.into_iter().map(|(_, script)| (at, script)));
        self.requests.extend(call.requests);
        self.tracks_reads |= call.tracks_reads;
    }

    /// Splits a batch into its calls.
    pub(super) fn into_calls(self) -> impl Iterator<Item = Self> {
        let tracks_reads = self.tracks_reads;
        let call = move |(request, (_, script))| Self {
            requests: RequestList::from_iter([request]),
            scripts: [(0, script)].into(),
            tracks_reads,
        };
        self.requests.into_iter().zip(self.scripts).map(call)
    }

    /// Whether any call declares a key.
    pub(super) fn declares_keys(&self) -> bool {
        let declares = |(request, script): (&Request, Option<&Script>)| {
            let mut words = CallWords::new();
            script.is_some_and(|script| !script.call(request.args(), &mut words).keys.is_empty())
        };
        self.iter().any(declares)
    }

    /// Each command, with its script if the command is a call.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&Request, Option<&Script>)> {
        let mut scripts = self.scripts.iter().peekable();
        self.requests.iter().enumerate().map(move |(index, request)| {
            (request, scripts.next_if(|(at, _)| *at == index).map(|(_, script)| script))
        })
    }

    /// Rewrites the calls, with their texts and environments, for execution on this node.
    #[expect(clippy::indexing_slicing, reason = "each script was added with its request")]
    pub(super) fn for_node(
        mut self,
        view: &NodeView<'_>,
        history: &History,
        user: &User,
    ) -> RequestList {
        for (index, script) in &self.scripts {
            let args = self.requests[*index].args();
            let call = {
                let mut words = CallWords::new();
                let call = script.call(args, &mut words);
                let habits = history.habits(&call);
                let shards = &view.facts.data_shards;
                let mut environment =
                    CallEnvironment::new(view, &call, habits, script.flags, shards);
                environment.sample(Sampled::CrossShardScripts);
                if self.tracks_reads {
                    environment.report_commands();
                }
                call.to_args_with(&environment.setting(user, &[]))
            };
            self.requests[*index] = request_to(None, call.with_context_of(args));
        }
        self.requests
    }
}

/// The shard that has all these keys; `None` without keys, without a map, or for several shards.
pub(super) fn common_shard<'a>(
    map: Option<&SlotMap>,
    keys: impl Iterator<Item = &'a [u8]>,
) -> Option<ShardId> {
    let mut owners = keys.map(|key| map?.owner_of(key));
    let first = owners.next()??;
    owners.all(|owner| owner == Some(first)).then_some(first)
}

/// A request to a shard, or else for this node's coordinator. The latter has `META` only as a
/// placeholder.
fn request_to(shard: Option<ShardId>, args: ArgsBuf) -> Request {
    let mut request = Request::whole(shard.unwrap_or(META), WHOLE_SHARD, args);
    request.spans_shards = shard.is_none();
    request
}

fn check_founded(view: &NodeView<'_>) -> Result<(), ScriptError> {
    view.facts.map.as_ref().map(drop).ok_or_else(|| ScriptError::Refused(NOT_FOUNDED.to_vec()))
}

/// Refuses a script whose flags rule out this port, or the lack of room in these shards. A script
/// without flags is refused later, at its first growing command.
fn check_flags(
    view: &NodeView<'_>,
    client: &Client,
    flags: Option<Flags>,
    concerned: &[ShardId],
) -> Result<(), ScriptError> {
    let Some(flags) = flags else { return Ok(()) };
    if flags.no_cluster && client.port_kind() == PortKind::Cluster {
        return Err(ScriptError::refused(NO_CLUSTER));
    }
    if flags.no_writes {
        return Ok(());
    }
    let database = client.args().database();
    let of_quota = || view.full_databases(flags).contains(database).then(|| quota_error(database));
    match view.growth_error(concerned, flags).or_else(of_quota) {
        Some(error) => Err(ScriptError::refused(&error)),
        None => Ok(()),
    }
}
