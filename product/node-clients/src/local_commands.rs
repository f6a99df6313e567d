//! Runs node-local commands, and applies their side effects to the node's parts.
//!
//! The part `local` computes a node-local command's reply from a read-only view of the node, and
//! describes the side effects as a [`Change`]. This module carries them out.
//!
//! A command takes the same path, [`Clients::answer_local`], alone, in `MULTI` and from a script.
//! `answer_local` performs the *action*: the effect on other parts of this node. Its caller has the
//! rest of the change. A change of users, of the eviction policy or of a file must wait for others,
//! and so only a command that stands alone makes it. The caller also has the action of a
//! `CONFIG SET` with such a change, since that command changes all of its settings or none.

use flotilla_kv::cache_settings::Policy;
use flotilla_kv::command::{AclVerb, ClusterVerb, Local, Route, Spec, resolve};
use flotilla_kv::internal::set_eviction_policy;
use flotilla_node_base::buffer_pool::BufferPool;
use flotilla_node_base::event::{ConnId, Now, Output};
use flotilla_node_base::facts::Facts;
use flotilla_node_cluster::requests::change_request;
use flotilla_node_io::Io;
use flotilla_node_requests::errors::NOT_FOUNDED;
use flotilla_node_shards::Shards;
use flotilla_resp::encode;
use flotilla_shard::sharding::to_json;

use crate::connection::{ClientChange, Closing, Queued, Start};
use crate::dispatch::note_local_reply;
use crate::local::{self, Change, NodeAction, Reconfigured};
use crate::settings::table::MAX_MEMORY;
use crate::status::report::Overview;
use crate::users::audit;
use crate::{Backend, Clients};

impl Clients {
    /// Executes a client's node-local command, and replies.
    pub(super) fn execute_local(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        conn: ConnId,
        spec: &'static Spec,
        now: Now,
    ) -> Start {
        if local::is_control(spec)
            && let Some(why) = self.await_all_nodes(facts, io, backend.requests, conn, spec)
        {
            return Start::Wait(why);
        }
        let pubsub_version = self.pubsub.version();
        let Some((change, reply)) = self.answer_local(facts, io, backend, conn, spec, now) else {
            return Start::Done;
        };
        if let Some(NodeAction::Reconfigure(settings)) = change.action {
            self.reconfigure_until_reply(facts, io, backend.shards, conn, settings);
        }
        if let Some(policy) = change.policy {
            let start = self.change_policy(facts, io, backend, conn, spec, policy);
            self.roll_back_config_if_unsent(facts, io, backend.shards, conn);
            return start;
        }
        if let Some(users) = change.users {
            self.change_users(facts, io, backend, conn, users);
            self.roll_back_config_if_unsent(facts, io, backend.shards, conn);
            return Start::Done;
        }
        if let Some(task) = change.file {
            self.start_file_task(io, conn, spec, task);
            return Start::Done;
        }
        if let Some(reply) = change.save {
            return self.start_save(facts, io, backend.shards, conn, spec, reply);
        }
        if reply.is_empty() && spec.route == Route::Local(Local::Shutdown) {
            self.await_stop(facts, io, backend, conn);
            return Start::Done;
        }
        // `RESET` and `CONFIG SET`, which run alone, may change what other nodes count or publish.
        let awaits_peers = self.await_peers(facts, conn, pubsub_version);
        self.complete_local(conn, change.client, &reply);
        if change.ends_watch {
            self.end_watch(facts, backend.requests, conn);
        }
        if awaits_peers { self.end_run(conn, None) } else { Start::Done }
    }

    /// Completes a `CONFIG SET` as the command that stores the eviction policy in the meta shard.
    /// If that command must wait, the `CONFIG SET` runs again.
    #[expect(clippy::expect_used, reason = "the node has made the command itself")]
    fn change_policy(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        conn: ConnId,
        spec: &'static Spec,
        policy: Policy,
    ) -> Start {
        let Some(caller) = self.connections.get_mut(conn) else { return Start::Done };
        let original =
            Queued { spec, args: caller.client.args().into(), denied: None, reply: None };
        let args = set_eviction_policy(policy.name());
        let spec = resolve(args.as_args()).expect("the command table has this command");
        caller.client.put_command(Queued { spec, args, denied: None, reply: None });
        let start = self.start_in_order(facts, io, backend, conn, spec, facts.last_now);
        // A parked client must resume with the command that it has sent.
        if let Some(caller) = self.connections.get_mut(conn) {
            caller.client.put_command(original);
        }
        start
    }

    /// Replies to a command that a part of this node has answered at once.
    pub(super) fn reply_locally(&mut self, conn: ConnId, reply: &[u8]) -> Start {
        self.complete_local(conn, ClientChange::default(), reply);
        Start::Done
    }

    /// Applies a command's change to its connection, replies, and records the command's latency.
    fn complete_local(&mut self, conn: ConnId, change: ClientChange, reply: &[u8]) {
        let Some(caller) = self.connections.get_mut(conn) else { return };
        caller.client.complete_local(change, reply);
        self.record_local_reply(conn, reply.len());
    }

    /// Records a reply of this length to a command that the node has just answered itself.
    pub(super) fn record_local_reply(&mut self, conn: ConnId, bytes: usize) {
        if let Some(caller) = self.connections.get(conn) {
            note_local_reply(&mut self.stats, &caller.client, bytes);
        }
    }

    /// Runs a client's current command, and performs its action unless the command also writes to
    /// the meta shard. Returns the other side effects and the reply; `None` if the client is gone.
    pub(super) fn answer_local(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        conn: ConnId,
        spec: &'static Spec,
        now: Now,
    ) -> Option<(Change, Vec<u8>)> {
        // A client's denials reach the log only at the end of a turn, and its own pipeline must see
        // them.
        if spec.route == Route::Local(Local::Acl(AclVerb::Log)) {
            self.log_denials(facts, io, conn);
        }
        // The client may scan by this map, also if this node loses slots before the next tick.
        if reads_slot_map(spec) {
            backend.shards.note_led_slots(facts, io);
            self.connections.get_mut(conn)?.client.map_read_at = facts.last_now.time;
        }
        let client = &self.connections.get(conn)?.client;
        let mut reply = Vec::new();
        let view = Overview {
            facts,
            io,
            shards: backend.shards,
            cluster: backend.cluster,
            sharding: backend.sharding,
            clients: self,
            now,
        };
        let mut change = local::answer(client, spec, &view, &mut reply);
        if local::is_control(spec) {
            self.connections.get_mut(conn)?.client.drop_control_outcome();
        }
        let is_administrative = change.action.as_ref().is_some_and(NodeAction::is_administrative);
        let is_pending = change.users.is_some() || change.policy.is_some() || change.file.is_some();
        if !is_pending && let Some(action) = change.action.take() {
            self.perform(facts, io, backend, conn, action, &mut reply);
        }
        self.charge_local(spec, &reply);
        // `start_file_task` logs its command.
        if is_administrative
            && change.file.is_none()
            && let Some(caller) = self.connections.get(conn)
        {
            // A change that the meta shard stores gets another line.
            io.log(audit::local(&caller.client, spec, (!is_pending).then_some(&reply)));
        }
        Some((change, reply))
    }

    /// Charges a node-local command and its reply to this turn's budget.
    pub(super) fn charge_local(&mut self, spec: &Spec, reply: &[u8]) {
        self.connections.charge_local_reply(reply.len() + self.pubsub.listing_bytes(spec));
    }

    /// Performs the action of a client's current command. Some actions write the command's reply.
    fn perform(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        conn: ConnId,
        action: NodeAction,
        reply: &mut Vec<u8>,
    ) {
        let Some(caller) = self.connections.get_mut(conn) else { return };
        let args = caller.client.args();
        let now = facts.last_now;
        match action {
            NodeAction::ChangeCluster => {
                // `FLOTILLA CHANGE` concerns a halt, the placement of keys, or else the nodes.
                let of_halt = backend.cluster.on_halt_request(io, backend.shards, args);
                let of_keys =
                    of_halt.or_else(|| backend.sharding.on_request(facts, backend.shards, args));
                let of_nodes = || {
                    backend.cluster.on_request(
                        facts,
                        io,
                        backend.shards,
                        change_request(args)?,
                        now.time,
                    )
                };
                match of_keys.unwrap_or_else(of_nodes) {
                    Ok(moves) => encode::bulk(reply, moves.join("\n")),
                    Err(refusal) => encode::error(reply, refusal.as_bytes()),
                }
            }
            NodeAction::DescribeSharding => match backend.sharding.report(facts) {
                Some(report) => encode::bulk(reply, to_json(&report)),
                None => reply.extend_from_slice(NOT_FOUNDED),
            },
            NodeAction::DescribeScripts(verb) => {
                *reply = self.scripts.answer(backend.shards, verb, args);
            }
            NodeAction::Relay(address) => io.outputs.push(Output::Relay { conn, address }),
            NodeAction::RequestNextLevel => backend.cluster.request_next_level(io, now),
            NodeAction::Reconfigure(changes) => {
                self.reconfigure(facts, io, backend.shards, changes, now);
            }
            NodeAction::Stop(shutdown) => self.shut_down(facts, io, backend.shards, shutdown),
            NodeAction::Unblock { .. } | NodeAction::Close(_) | NodeAction::HotKeys(_) => {
                self.act_on_clients(facts, io, backend, action);
            }
            NodeAction::Pause { until, paused } => self.connections.begin_pause(until, paused),
            NodeAction::EndPause => self.connections.end_pause(),
            NodeAction::Monitor => self.connections.set_monitor(conn, true),
            NodeAction::Track(mode) => {
                self.tracking.set_mode(facts, io, backend.shards, &mut caller.client, mode);
            }
            NodeAction::ChooseCaching => {
                if let Some(tracker) = &mut caller.client.tracker {
                    tracker.has_caching_choice = true;
                }
            }
            NodeAction::StopListening => {
                self.tracking.set_mode(facts, io, backend.shards, &mut caller.client, None);
                self.pubsub.unsubscribe_all(caller);
                self.connections.set_monitor(conn, false);
            }
            NodeAction::PurgeMemory => {
                self.connections.release_all_buffers();
                io.pool = BufferPool::default();
            }
            NodeAction::ResetStats => self.stats.reset(),
            NodeAction::ResetSlowLog => self.stats.timing.slow_log.reset(),
            NodeAction::ResetSpikes(events) => {
                for event in events {
                    self.stats.timing.spikes.reset(event);
                }
            }
            NodeAction::ResetAclLog => self.acl.reset_log(),
        }
    }

    /// Performs an action that closes, unblocks or tracks clients.
    pub(super) fn act_on_clients(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        action: NodeAction,
    ) {
        if let NodeAction::Unblock { id, is_error } = action {
            self.unblock(facts, io, backend, ConnId(id), is_error);
        } else if let NodeAction::Close(conns) = action {
            self.close_all(facts, io, backend.shards, backend.requests, conns, Closing::Orderly);
        } else if let NodeAction::HotKeys(command) = action {
            self.control_hot_keys(facts, command);
        }
    }

    /// Stores new values of settings, and passes them to the parts that keep a copy.
    pub(super) fn reconfigure(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &mut Shards,
        changes: Reconfigured,
        now: Now,
    ) {
        let Reconfigured { max_memory, settings } = changes;
        if !settings.is_empty() {
            self.settings.change(settings);
            self.stats.timing.configure(&self.settings);
            self.check_min_replicas(facts, shards);
            self.acl.configure(&self.settings);
            self.tracking.configure(&self.settings);
            self.saves.configure(facts, &self.settings);
            self.connections.watch_timeouts(now.time);
            self.pubsub.share_event_classes(facts, io, &self.settings);
            self.connections.set_stream_block_entries(self.settings.stream_block_entries());
            io.log_level = self.settings.log_level();
        }
        if let Some(max_bytes) = max_memory {
            self.settings.change(vec![(MAX_MEMORY, max_bytes.to_string())]);
            shards.change_max_memory(facts, io, max_bytes, now);
        }
    }
}

/// Whether a command tells a cluster client the primaries of all slots.
fn reads_slot_map(spec: &Spec) -> bool {
    let Route::Local(Local::Cluster(verb)) = spec.route else { return false };
    matches!(verb, ClusterVerb::Slots | ClusterVerb::Shards | ClusterVerb::Nodes)
}
