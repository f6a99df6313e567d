//! Puts the cluster's metadata in force in all parts: users, functions, scripts, indexes, settings
//! and the placement of keys.
//!
//! The meta shard stores the metadata, and every node reads it from its own replica. That replica
//! may lag, so a node serves clients only while it holds a short metadata lease (P19).
//! `node-clients/permissions.rs` has the clients' side. The node comes here at the start of each
//! pass, before any command starts.
#![cfg_attr(
    not(test),
    deny(
        clippy::indexing_slicing,
        clippy::string_slice,
        clippy::expect_used,
        clippy::panic,
        clippy::unreachable
    )
)]

use flotilla_node_clients::Backend;
use flotilla_node_clients::metadata::stored_metadata;
use flotilla_raft::Time;
use flotilla_search::limits::WORK_PER_MS;

use crate::node::Node;

impl Node {
    /// Puts the metadata of the local replica in force, and decides whether clients are served in
    /// this pass.
    #[inline]
    pub(crate) fn follow_metadata(&mut self, now: Time) {
        if self.clients.metadata().needs_update(&self.shards, now) {
            self.update_metadata(now);
        }
    }

    #[cold]
    fn update_metadata(&mut self, now: Time) {
        let Self { facts, io, shards, cluster, requests, coordinator, sharding, clients, .. } =
            self;
        let mut backend = Backend { shards, cluster, requests, coordinator, sharding };
        clients.apply_metadata(facts, io, &mut backend, now);
        if let Some(metadata) = stored_metadata(backend.shards) {
            facts.imported = metadata.imported().cloned();
            let importer = metadata.importer();
            if std::mem::replace(&mut facts.importer, importer) != importer && importer > 0 {
                clients.on_import(facts, io, &mut backend);
            }
        }
        self.follow_sharding();
        self.copy_settings();
        // The lease comes last: the commands that it releases must see all of the new metadata.
        let Self { facts, io, shards, cluster, requests, coordinator, sharding, clients, .. } =
            self;
        let mut backend = Backend { shards, cluster, requests, coordinator, sharding };
        clients.update_lease(facts, io, &mut backend, now);
    }

    /// Copies the settings that the meta shard stores with the placement of keys to the facts.
    fn copy_settings(&mut self) {
        let Self { facts, io, shards, sharding, .. } = self;
        facts.cluster_settings.leader_zone = sharding.leader_zone();
        if facts.cluster_settings.sentinel_name != sharding.sentinel_name() {
            sharding.sentinel_name().clone_into(&mut facts.cluster_settings.sentinel_name);
        }
        facts.cluster_settings.search_work_max =
            sharding.search_timeout_ms_max().saturating_mul(WORK_PER_MS);
        let has_leases = sharding.has_read_leases();
        if facts.cluster_settings.has_read_leases != has_leases {
            facts.cluster_settings.has_read_leases = has_leases;
            shards.tune_replicas(facts, io, facts.last_now);
        }
    }
}
