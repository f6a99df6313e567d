//! A memory limit that the kernel enforces on one node, as in a container.

use std::path::PathBuf;
use std::{fs, io};

/// A cgroup of version 1 below the test's own, so that the test's limits hold too.
pub(super) struct MemoryCgroup(PathBuf);

impl MemoryCgroup {
    /// Moves a process into a new cgroup. Fails without root, or without that version of cgroups.
    pub(super) fn confine(process: u32, bytes_max: u64) -> io::Result<Self> {
        let own = fs::read_to_string("/proc/self/cgroup")?;
        let own = own.lines().find_map(|line| Some(line.split_once(":memory:")?.1));
        let own = own.ok_or(io::ErrorKind::Unsupported)?;
        let group = Self(format!("/sys/fs/cgroup/memory{own}/flotilla-{process}").into());
        fs::create_dir(&group.0)?;
        fs::write(group.0.join("memory.limit_in_bytes"), bytes_max.to_string())?;
        fs::write(group.0.join("memory.swappiness"), "0")?;
        fs::write(group.0.join("cgroup.procs"), process.to_string())?;
        Ok(group)
    }
}

impl Drop for MemoryCgroup {
    fn drop(&mut self) {
        // The kernel keeps a cgroup whose process still runs.
        _ = fs::remove_dir(&self.0);
    }
}
