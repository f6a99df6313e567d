//! Forwards requests to the leaders of their shards and receives the replies.

pub(crate) mod forward;
pub(crate) mod queue;
pub(crate) mod queues;
pub(crate) mod refusals;
pub(crate) mod window;
