//! The tools that work on a cluster from outside: backup, restore, import, export and compare, and
//! the verbs that show or change a cluster. The crate `flotilla` calls them from its command line.

pub mod address;
pub mod archive;
pub mod arguments;
pub mod backup;
pub mod groups;
pub mod locate;
pub mod members;
pub mod migrate;
pub mod plan;
pub mod print;
pub mod read_only;
pub mod restore;
pub mod settings;
pub mod status;
pub mod units;
pub mod upgrade;

mod cache;
mod confirm;
mod indexes;
mod patience;
mod room;
mod selection;
mod sharding;
mod view;
