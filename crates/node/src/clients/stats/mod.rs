//! Counters and logs of the clients' commands.

pub(crate) mod activity;
pub(crate) mod command_counts;
pub(crate) mod monitors;
pub(crate) mod timing;
