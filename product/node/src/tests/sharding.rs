//! Tests of the layer `sharding` in a whole node.

mod planner;
mod ticker;
