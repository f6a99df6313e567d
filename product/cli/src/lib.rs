//! The client side of the command-line tools: a blocking connection, logins, durations, a progress
//! line, and the signals that end a tool. The binary and the load generator share these.

pub mod client;
pub mod duration;
pub mod login;
pub mod progress;
pub mod routes;
pub mod signals;
