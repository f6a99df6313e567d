//! Tests that run a whole node, by the layer that they are about.

mod clients;
mod cluster;
mod coordinator;
mod grace_period;
mod health_import;
mod log_writes;
mod requests;
mod sharding;
mod shards;
