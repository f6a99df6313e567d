//! In-memory disks for tests and the simulator. A server uses none of them.

mod dying_disk;
mod failing_disk;
mod memory_disk;

pub use dying_disk::DyingDisk;
pub use failing_disk::FailingDisk;
pub use memory_disk::{Counters, MemoryDisk};
