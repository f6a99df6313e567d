//! Tests of the layer `shards` in a whole node.

mod archive_pace;
mod cache;
mod dormant;
mod forwarded;
mod growth;
mod leader_access_times;
mod leader_clock;
mod leader_eviction;
mod leader_group_commit;
mod leader_hot_keys;
mod leader_idle_entry;
mod leader_read_queue_heavy;
mod leased_reads;
mod max_memory;
mod primaries;
mod readiness;
mod replica_apply;
mod replica_offload;
mod replica_repair;
mod replicas;
mod replies;
mod snapshots_catch_up;
mod snapshots_load;
mod snapshots_receive;
mod snapshots_rounds;
mod snapshots_send;
