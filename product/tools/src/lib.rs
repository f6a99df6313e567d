//! The tools that work on a cluster from outside: backup, restore, import, export and compare, and
//! the subcommands that show or change a cluster. The crate `flotilla` calls them from its command
//! line.
//!
//! A tool is a client: it sends commands, or uses a node's HTTP port, and starts no node. Most
//! tools begin with `status::look_at_founded`, which asks all nodes and merges their replies into
//! one view (`view.rs`).

pub mod address;
pub mod archive;
pub mod arguments;
pub mod backup;
pub mod groups;
pub mod halted;
pub mod locate;
pub mod members;
pub mod migrate;
pub mod plan;
pub mod print;
pub mod read_only;
pub mod restore;
pub mod settings;
pub mod status;
pub mod top;
pub mod units;
pub mod upgrade;

mod cache;
mod capacity;
mod confirm;
mod indexes;
#[cfg(test)]
mod mock;
mod patience;
mod selection;
mod sharding;
mod view;
