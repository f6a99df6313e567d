//! Tests of the layer `requests` in a whole node.

mod long_replies;
mod queue;
