//! Tests of the layer `cluster` in a whole node.

mod feature_level;
mod founding_state;
mod migration;
mod planning;
mod replace_replica;
mod rollback_detection;
