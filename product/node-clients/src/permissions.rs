//! Puts the cluster's users, functions and scripts in force on this node (P19).
//!
//! The meta shard replicates this metadata, and each node checks permissions by its own replica,
//! which may lag. So a node serves only while it holds a short metadata lease, and a change is
//! acknowledged only once every node has the change or has lost its lease.
//!
//! [`metadata`](super::metadata) has the lease, and [`users`](super::users) the users. This module
//! drives both, and carries out their outcomes: it answers changes, and closes or unblocks the
//! clients that have lost a permission. Before a pass starts commands, `node/metadata.rs` calls
//! [`Clients::apply_metadata`] and then [`Clients::update_lease`].
//!
//! Invariant: the node puts a version in force before it tells its peers of that version. So once a
//! change is acknowledged, no node starts a command by older metadata. A command that has started
//! before may still end by the older metadata, even if it must start again after a move of keys.

use flotilla_access::{PasswordHash, Users};
use flotilla_kv::Metadata;
use flotilla_kv::cache_settings::CacheSettings;
use flotilla_node_base::event::{ConnId, PortKind};
use flotilla_node_base::facts::Facts;
use flotilla_node_coordinator::WaitingClient;
use flotilla_node_io::Io;
use flotilla_node_requests::ShardReply;
use flotilla_raft::Time;

use crate::metadata::changes::ChangeReply;
use crate::metadata::{MetadataLeaseEvent, stored_metadata};
use crate::users::{FinishedChange, Revocation, UserChange};
use crate::{Backend, Clients};

/// The reply to a blocked command whose client is disconnected.
const DISCONNECTED: &[u8] = b"-UNBLOCKED the user of this connection is deleted or disabled\r\n";

impl Clients {
    /// Starts a client's change of users. The client has no other commands in flight.
    pub(crate) fn change_users(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        conn: ConnId,
        change: UserChange,
    ) {
        let Some(caller) = self.connections.get_mut(conn) else { return };
        let finished = self.acl.start_change(facts, backend.requests, caller, change);
        self.answer_user_changes(facts, io, backend, finished);
    }

    /// Continues a client's `ACL LOAD` with the users of the file.
    pub(super) fn replace_users(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        client: WaitingClient,
        users: Users,
    ) {
        let Some(caller) = self.connections.get_mut(client.conn) else { return };
        // The client may have lost the permission while the driver read the file.
        if let Err(error) = caller.client.recheck() {
            return self.answer_waiting(facts, io, backend, &client, &[error]);
        }
        let change = UserChange::Replace(users);
        let finished = self.acl.change_for_waiting(facts, backend.requests, caller, client, change);
        self.answer_user_changes(facts, io, backend, finished);
    }

    /// Handles the meta shard's reply to a change of users or of the eviction policy, or to a
    /// command for the clients of all nodes.
    pub(super) fn on_users_reply(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        number: u64,
        reply: ShardReply<'_>,
    ) {
        // Each of these handlers ignores a number that is not its own.
        self.acl.on_reset_reply(facts, io, number, reply);
        self.acl.on_first_users_reply(facts, number, reply);
        self.on_first_policy_reply(facts, number, reply);
        self.control.requests.on_stored(number, reply);
        let finished = self.acl.on_reply(number, reply);
        self.answer_user_changes(facts, io, backend, finished);
        self.metadata.request_update();
    }

    /// Moves a client's denials to the ACL log.
    pub(crate) fn log_denials(&mut self, facts: &Facts, io: &mut Io, conn: ConnId) {
        if let Some(caller) = self.connections.get_mut(conn) {
            self.acl.log_denials(facts, io, &mut caller.client);
        }
    }

    /// Puts the indexes, scripts and users of the local replica in force, if they have changed.
    #[cold]
    pub fn apply_metadata(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        now: Time,
    ) {
        if self.metadata.is_behind_replica(backend.shards) {
            backend.shards.follow_catalog(facts, io, now < self.metadata.current_until());
            self.searches.has_indexes = !backend.shards.indexing.catalog().is_empty();
            self.searches.cursors.follow(backend.shards.indexing.catalog());
            self.scripts.refresh(backend.shards);
            self.apply_users(facts, io, backend);
            self.apply_controls(facts, io, backend, now);
        }
        self.check_min_replicas(facts, backend.shards);
    }

    /// Renews the metadata lease, decides whether clients are served in this pass, and answers the
    /// changes that all nodes have.
    #[cold]
    pub fn update_lease(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        now: Time,
    ) {
        let Self { metadata, connections, .. } = self;
        let event = metadata.update(facts, io, backend.shards, backend.requests, connections, now);
        // This comes before any login is confirmed, since a start may bring a changed password.
        if self.metadata.is_current()
            && self.acl.follow_changed_password(facts, io, backend.cluster)
        {
            self.apply_users(facts, io, backend);
        }
        match event {
            Some(MetadataLeaseEvent::BecameCurrent) => {
                // The logins since the lease was lost have been checked only against stale users.
                let revocations = self.acl.confirm_logins(&mut self.connections);
                self.revoke(facts, io, backend, revocations);
                self.begin_delayed_attempts(facts, io, backend);
            }
            Some(MetadataLeaseEvent::MissesChanges) => {
                // Messages arrive, and the node can't tell who may still receive them.
                for conn in self.connections.ids_where(|caller| caller.subscriptions.has_any()) {
                    self.disconnect(facts, io, backend, conn);
                }
            }
            None => {}
        }
        // A replica that loads a snapshot has no metadata, and its node no lease.
        let settings = stored_metadata(backend.shards)
            .map_or_else(|| backend.shards.cache.settings().clone(), CacheSettings::of);
        // A leader evicts only under the lease, since the policy may have changed (P27). During an
        // import of all keys, the source decides which keys go.
        let evicts_until =
            if facts.imports_all_keys() { Time(0) } else { self.metadata.current_until() };
        backend.shards.set_cache_settings(facts, io, settings, evicts_until);
        if self.acl.confirm_first_users() {
            self.apply_users(facts, io, backend);
        }
        // The configuration of the start is compared with the stored state, which must be current.
        if self.metadata.is_current() {
            backend.shards.readiness.on_current_catalog();
            let empty = Metadata::default();
            let metadata = stored_metadata(backend.shards).unwrap_or(&empty);
            self.acl.store_first_users(facts, backend.requests, metadata);
            let has_changed_password = backend.cluster.changed_password().is_some();
            self.acl.apply_first_password(facts, io, backend.requests, has_changed_password);
            self.share_first_settings(facts, io, backend.shards, backend.requests);
        }
        let finished = self.acl.retry_changes(facts, backend.requests, &mut self.connections);
        self.answer_user_changes(facts, io, backend, finished);
        for reply in self.metadata.acknowledge_changes(facts, backend.requests, now) {
            self.answer_change(facts, io, backend, &reply);
        }
        self.continue_controls(facts, io, backend, now);
    }

    /// Returns the changed password that waits no longer, once.
    pub fn take_settled_password(&mut self) -> Option<PasswordHash> {
        self.acl.take_settled_password()
    }

    /// Stops relying on the users of this node if the metadata lease has ended since the last pass.
    pub fn expire_lease(&mut self, now: Time) {
        self.metadata.expire_lease(now);
    }

    /// Puts the stored users in force, and revokes what the connected clients have lost.
    fn apply_users(&mut self, facts: &Facts, io: &mut Io, backend: &mut Backend<'_>) {
        // A new cluster has stored no metadata yet.
        let empty = Metadata::default();
        let metadata = stored_metadata(backend.shards).unwrap_or(&empty);
        let was_protected = self.is_protected();
        let revocations = self.acl.apply(metadata, &mut self.connections);
        self.revoke(facts, io, backend, revocations);
        self.update_protected_mode(facts, io, backend, was_protected);
        // The changes that a starting node loads are history.
        if !self.metadata.is_loaded() {
            self.acl.claim_all();
        }
        if self.acl.version() > backend.cluster.founding.users() {
            // The next start needs this number before it has loaded the users.
            backend.cluster.founding.note_users(self.acl.version());
        }
    }

    /// Closes or unblocks the clients that a change of users concerns.
    fn revoke(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        revocations: Vec<Revocation>,
    ) {
        for revocation in revocations {
            match revocation {
                Revocation::Disconnect(conn) => self.disconnect(facts, io, backend, conn),
                Revocation::Unblock(conn, error) => {
                    self.interrupt_blocked(facts, io, backend, conn, error);
                }
            }
        }
    }

    /// Starts no more commands of a client, and closes the client after its outstanding replies.
    pub(super) fn disconnect(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        conn: ConnId,
    ) {
        if self.close_if_blocked(facts, io, backend.shards, backend.requests, conn) {
            return;
        }
        self.interrupt_blocked(facts, io, backend, conn, DISCONNECTED.to_vec());
        if let Some(caller) = self.connections.get_mut(conn) {
            caller.stop();
            self.connections.schedule_flush(conn);
        }
    }

    fn answer_user_changes(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        finished: impl IntoIterator<Item = FinishedChange>,
    ) {
        for FinishedChange { client, reply, line } in finished {
            io.log(line);
            self.answer_waiting(facts, io, backend, &client, &[reply]);
        }
    }

    /// Sends the delayed reply to a change of metadata, and lets the client go on.
    fn answer_change(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        change: &ChangeReply,
    ) {
        let ChangeReply { conn, place, .. } = change;
        let claimed = if change.is_confirmed { self.claim_changes(facts, change) } else { None };
        let reply = claimed.as_ref().unwrap_or(&change.reply);
        let Some(caller) = self.connections.get_mut(*conn) else { return };
        caller.end_metadata_change();
        // The change may be applied, so no later error may invite the client to resend its
        // pipeline.
        caller.note_reply(true);
        self.answer_combined(facts, io, backend, *conn, *place, reply);
        self.connections.schedule_flush(*conn);
        self.connections.wake(*conn);
    }

    /// Claims the [changes](super::metadata::unclaimed) that a client's command has asked for, and
    /// returns the reply that a cluster client gets for them. After `None`, the client gets the
    /// meta shard's own reply.
    ///
    /// Such a client sends the same change to every node. The second node must answer like the
    /// first, and not with "already exists".
    fn claim_changes(&mut self, facts: &Facts, change: &ChangeReply) -> Option<Vec<u8>> {
        let client = &mut self.connections.get_mut(change.conn)?.client;
        let is_cluster_client = client.port_kind() == PortKind::Cluster;
        let command = client.stored_command(change.place)?;
        let mut reply = None;
        for args in command.commands() {
            reply = self.metadata.claim_libraries(facts, args).or_else(|| self.acl.claim(args));
        }
        // Every command claims, but only a cluster client's lone command gets this reply.
        if !is_cluster_client || command.is_transaction() {
            return None;
        }
        reply
    }
}
