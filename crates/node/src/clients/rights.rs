//! Puts the cluster's users, functions and scripts in force on this node (P19). Drives
//! [`documents`](super::documents) and [`users`](super::users), and carries out their outcomes.

use flotilla_access::Users;
use flotilla_kv::cache_settings::CacheSettings;
use flotilla_raft::Time;
use flotilla_search::limits::WORK_PER_MS;

use crate::clients::Clients;
use crate::clients::documents::changes::ChangeReply;
use crate::clients::documents::{LeaseEvent, documents};
use crate::clients::users::{FinishedChange, Revocation, UserChange};
use crate::cluster::Cluster;
use crate::context::Context;
use crate::coordinator::WaitingClient;
use crate::event::{ConnId, PortKind};
use crate::requests::ShardReply;
use crate::shards::Shards;

/// The reply to a blocked command whose client is disconnected.
const DISCONNECTED: &[u8] = b"-UNBLOCKED the user of this connection is deleted or disabled\r\n";

impl Clients {
    /// Puts the documents of the local replica in force, and decides whether clients are served in
    /// this pass.
    #[inline]
    pub(super) fn follow_documents(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards,
        cluster: &mut Cluster,
        now: Time,
    ) {
        if self.documents.needs_update(shards, now) {
            self.update_documents(cx, shards, cluster, now);
        }
    }

    /// Starts a client's change of users. The client has no other commands in flight.
    pub(crate) fn change_users(&mut self, cx: &mut Context, conn: ConnId, change: UserChange) {
        let Some(caller) = self.connections.get_mut(conn) else { return };
        let finished = self.acl.start_change(cx, &mut self.requests, caller, change);
        self.answer_user_changes(cx, finished);
    }

    /// Continues a client's `ACL LOAD` with the users of the file.
    pub(super) fn replace_users(&mut self, cx: &mut Context, client: WaitingClient, users: Users) {
        let Some(caller) = self.connections.get_mut(client.conn) else { return };
        // The client may have lost the right while the driver read the file.
        if let Err(error) = caller.client.recheck() {
            return self.answer_waiting(cx, &client, &[error]);
        }
        let change = UserChange::Replace(users);
        let finished = self.acl.change_for_waiting(cx, &mut self.requests, caller, client, change);
        self.answer_user_changes(cx, finished);
    }

    /// Handles the reply of shard 0 to a change of users.
    pub(super) fn on_users_reply(&mut self, cx: &mut Context, number: u64, reply: ShardReply<'_>) {
        self.acl.on_reset_reply(cx, number, reply);
        self.acl.on_first_users_reply(cx, number, reply);
        self.on_first_policy_reply(cx, number, reply);
        let finished = self.acl.on_reply(number, reply);
        self.answer_user_changes(cx, finished);
        self.documents.request_update();
    }

    /// Moves a client's denials to the ACL log.
    pub(crate) fn log_denials(&mut self, cx: &mut Context, conn: ConnId) {
        if let Some(caller) = self.connections.get_mut(conn) {
            self.acl.log_denials(cx, &mut caller.client);
        }
    }

    #[cold]
    fn update_documents(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards,
        cluster: &mut Cluster,
        now: Time,
    ) {
        if self.documents.is_behind_replica(shards) {
            shards.follow_catalog(cx, now < self.documents.current_until());
            self.searches.has_indexes = !shards.indexing.catalog.is_empty();
            self.searches.cursors.follow(&shards.indexing.catalog);
            self.scripts.refresh(shards);
            self.apply_users(cx, shards, cluster);
            self.apply_reservation(cx, shards);
        }
        self.check_min_replicas(cx);
        self.follow_sharding(cx, shards);
        let leader_zone = self.sharding.leader_zone();
        if cx.leader_zone != leader_zone {
            cx.leader_zone = leader_zone;
            cx.divide_slots();
        }
        if cx.sentinel_name != self.sharding.sentinel_name() {
            self.sharding.sentinel_name().clone_into(&mut cx.sentinel_name);
        }
        cx.search_work_max = self.sharding.search_timeout_ms_max().saturating_mul(WORK_PER_MS);
        let has_leases = self.sharding.has_read_leases();
        if std::mem::replace(&mut cx.has_read_leases, has_leases) != has_leases {
            shards.tune_replicas(cx, cx.last_now);
        }
        match self.documents.update(cx, shards, &mut self.requests, &mut self.connections, now) {
            Some(LeaseEvent::BecameCurrent) => {
                let revocations = self.acl.confirm_logins(&mut self.connections);
                self.revoke(cx, shards, revocations);
                self.begin_delayed_attempts(cx, shards);
            }
            Some(LeaseEvent::MissesChanges) => {
                // Messages arrive, and the node can't tell who may still receive them.
                for conn in self.connections.ids_where(|caller| caller.subscriptions.has_any()) {
                    self.disconnect(cx, shards, conn);
                }
            }
            None => {}
        }
        // A replica that loads a snapshot has no documents, and its node no lease.
        let settings =
            documents(shards).map_or_else(|| shards.cache.settings.clone(), CacheSettings::of);
        // The source of an import decides which keys go.
        let evicts_until = if cx.importer > 0 { Time(0) } else { self.documents.current_until() };
        shards.set_cache_settings(cx, settings, evicts_until);
        if self.acl.confirm_first_users() {
            self.apply_users(cx, shards, cluster);
        }
        if self.documents.is_current() {
            shards.readiness.knows_catalog = true;
            if let Some(documents) = documents(shards) {
                self.acl.store_first_users(cx, &mut self.requests, documents);
            }
            self.acl.apply_first_password(cx, &mut self.requests);
            self.share_first_settings(cx, shards);
        }
        let finished = self.acl.retry_changes(cx, &mut self.requests, &mut self.connections);
        self.answer_user_changes(cx, finished);
        for reply in self.documents.acknowledge_changes(cx, &mut self.requests, now) {
            self.answer_change(cx, &reply);
        }
    }

    fn apply_users(&mut self, cx: &mut Context, shards: &mut Shards, cluster: &mut Cluster) {
        let Some(documents) = documents(shards) else { return };
        let revocations = self.acl.apply(documents, &mut self.connections);
        self.revoke(cx, shards, revocations);
        // The changes that a starting node loads are history.
        if !self.documents.is_loaded() {
            self.acl.claim_all();
        }
        if self.acl.version() > cluster.founding.users() {
            // The previous release reads this number if the upgrade is rolled back.
            cluster.founding.note_users(self.acl.version());
        }
    }

    fn revoke(&mut self, cx: &mut Context, shards: &mut Shards, revocations: Vec<Revocation>) {
        for revocation in revocations {
            match revocation {
                Revocation::Disconnect(conn) => self.disconnect(cx, shards, conn),
                Revocation::Unblock(conn, error) => self.interrupt_blocked(cx, shards, conn, error),
            }
        }
    }

    /// Starts no more commands of a client, and closes the client after its outstanding replies.
    pub(super) fn disconnect(&mut self, cx: &mut Context, shards: &mut Shards, conn: ConnId) {
        if self.close_if_blocked(cx, shards, conn) {
            return;
        }
        self.interrupt_blocked(cx, shards, conn, DISCONNECTED.to_vec());
        if let Some(caller) = self.connections.get_mut(conn) {
            caller.stop();
            self.connections.schedule_flush(conn);
        }
    }

    fn answer_user_changes(
        &mut self,
        cx: &mut Context,
        finished: impl IntoIterator<Item = FinishedChange>,
    ) {
        for FinishedChange { client, reply, line } in finished {
            cx.log(line);
            self.answer_waiting(cx, &client, &[reply]);
        }
    }

    /// Sends the delayed reply to a change of documents, and lets the client go on.
    fn answer_change(&mut self, cx: &Context, change: &ChangeReply) {
        let ChangeReply { conn, place, .. } = change;
        let claimed = if change.is_confirmed { self.claim_changes(cx, change) } else { None };
        let reply = claimed.as_ref().unwrap_or(&change.reply);
        let Some(caller) = self.connections.get_mut(*conn) else { return };
        caller.end_document_change();
        caller.note_reply(true);
        self.answer_combined(cx, *conn, *place, reply);
        self.connections.schedule_flush(*conn);
        self.connections.wake(*conn);
    }

    /// Claims the [changes](super::documents::unclaimed) that a client's command has asked for.
    /// Returns the reply that a cluster client gets for them.
    fn claim_changes(&mut self, cx: &Context, change: &ChangeReply) -> Option<Vec<u8>> {
        let client = &mut self.connections.get_mut(change.conn)?.client;
        let is_cluster_client = client.port_kind() == PortKind::Cluster;
        let command = client.stored_command(change.place)?;
        let mut reply = None;
        for args in command.commands() {
            reply = self.documents.claim_libraries(cx, args).or_else(|| self.acl.claim(args));
        }
        reply.filter(|_| is_cluster_client && !command.is_transaction())
    }
}
