//! Forwards requests to the leaders of their shards and receives the replies.

pub(crate) mod forward;
pub(crate) mod stream;
pub(crate) mod streams;
pub(crate) mod window;
