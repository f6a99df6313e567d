//! The memory usage and the memory limit of the process.
//!
//! Usage counts the bytes requested from the allocator: freed memory can be reused, even while the
//! system still counts it. The limit leaves headroom for overhead.

use std::fs::read_to_string;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use flotilla_node::MemoryUse;
use flotilla_shard::Layout;
use rustix::process::{Resource, getrlimit};

use crate::allocator::used_memory;
use crate::config::Config;

/// The default share of the machine's or the container's memory for all nodes there, percent. The
/// rest is for allocator fragmentation, the kernel's socket and file buffers, and requests in
/// flight when the limit is reached.
const SHARE_PERCENT: u64 = 60;
/// A cgroup without a limit reports a number at least this large.
const NO_LIMIT: u64 = 1 << 60;

/// The memory of this process, which its nodes share.
#[derive(Clone, Debug)]
pub(crate) struct Memory {
    max_bytes: Arc<AtomicU64>,
    max_at_start: u64,
    other_nodes: u32,
}

impl Memory {
    /// Sets the joint limit of the nodes of a process: the configured limit, or their share.
    pub(crate) fn of(config: &Config, nodes_here: usize) -> Self {
        let share = || {
            let all = nodes_on_host(&config.layout, config.me).max(nodes_here) as u64;
            limit() / 100 * SHARE_PERCENT / all * nodes_here as u64
        };
        let max_bytes = config.max_memory.unwrap_or_else(share);
        Self {
            max_bytes: Arc::new(AtomicU64::new(max_bytes)),
            max_at_start: max_bytes,
            other_nodes: nodes_here as u32 - 1,
        }
    }

    /// Changes the joint limit of this process's nodes; 0 restores the initial limit.
    pub(crate) fn change_max(&self, bytes: u64) {
        let bytes = if bytes == 0 { self.max_at_start } else { bytes };
        self.max_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Returns the current usage and limit.
    pub(crate) fn measure(&self) -> MemoryUse {
        MemoryUse {
            used_bytes: used_memory(),
            max_bytes: self.max_bytes.load(Ordering::Relaxed),
            other_nodes: self.other_nodes,
        }
    }
}

/// Counts the layout's nodes on this node's host.
fn nodes_on_host(layout: &Layout, me: flotilla_shard::NodeId) -> usize {
    let host = |address: &str| address.rsplit_once(':').map(|(host, _)| host.to_owned());
    let own = layout.address(me).and_then(host);
    layout.nodes.iter().filter(|address| host(address) == own).count()
}

/// Returns the lowest of the machine's memory, the container's limit and the rlimits, bytes.
fn limit() -> u64 {
    let machine = read_to_string("/proc/meminfo").ok().and_then(|text| total_of(&text));
    let own = [Resource::As, Resource::Data].map(|what| getrlimit(what).current);
    let groups = read_to_string("/proc/self/cgroup").unwrap_or_default();
    let groups = limits_of_groups(&groups, |file| read_to_string(file).ok());
    let known = own.into_iter().flatten().chain(machine).chain(groups);
    known.min().unwrap_or(u64::MAX)
}

/// Parses the machine's total memory from `/proc/meminfo`.
fn total_of(meminfo: &str) -> Option<u64> {
    let line = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    Some(line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()? * 1024)
}

/// Returns the limits of the cgroups in `/proc/self/cgroup` and of all their ancestors. Version 2
/// has one hierarchy; version 1 has one for memory. A container sees its own cgroup as the root.
fn limits_of_groups(groups: &str, read: impl Fn(&Path) -> Option<String>) -> Vec<u64> {
    let mut limits = Vec::new();
    for line in groups.lines() {
        let mut fields = line.splitn(3, ':').skip(1);
        let (Some(kinds), Some(group)) = (fields.next(), fields.next()) else { continue };
        let (root, file) = match kinds {
            "" => ("/sys/fs/cgroup", "memory.max"),
            _ if kinds.split(',').any(|kind| kind == "memory") => {
                ("/sys/fs/cgroup/memory", "memory.limit_in_bytes")
            }
            _ => continue,
        };
        for above in Path::new(group.trim_start_matches('/')).ancestors() {
            let text = read(&Path::new(root).join(above).join(file));
            limits.extend(text.and_then(|text| text.trim().parse::<u64>().ok()));
        }
    }
    limits.retain(|limit| *limit < NO_LIMIT);
    limits
}

/// Returns the resident set size of this process, bytes: for programs whose allocator does not
/// report its usage.
pub(crate) fn resident_memory() -> u64 {
    let pages = read_to_string("/proc/self/statm")
        .ok()
        .and_then(|text| text.split(' ').nth(1).and_then(|resident| resident.parse::<u64>().ok()));
    pages.unwrap_or(0) * rustix::param::page_size() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_of_all_groups_above_counts() {
        let read = |known: &'static [(&str, &str)]| {
            move |file: &Path| {
                let found = known.iter().find(|(name, _)| Path::new(name) == file)?;
                Some(found.1.to_owned())
            }
        };
        let second = limits_of_groups(
            "0::/pods/one\n",
            read(&[
                ("/sys/fs/cgroup/pods/one/memory.max", "max\n"),
                ("/sys/fs/cgroup/pods/memory.max", "2000000\n"),
            ]),
        );
        assert_eq!(second, [2_000_000]);
        let first = limits_of_groups(
            "9:cpu:/\n4:memory:/docker/1234\n",
            read(&[("/sys/fs/cgroup/memory/memory.limit_in_bytes", "1000000\n")]),
        );
        assert_eq!(first, [1_000_000], "a container sees its own group as the topmost");
        let none = limits_of_groups("4:memory:/\n", |_| Some("9223372036854771712\n".to_owned()));
        assert!(none.is_empty());
    }

    #[test]
    fn this_process_has_some_memory_and_a_limit() {
        assert_eq!(total_of("MemTotal:       16 kB\nMemFree: 1 kB\n"), Some(16_384));
        assert!(resident_memory() > 100_000 && limit() > resident_memory());
    }

    #[test]
    fn nodes_of_one_address_share_a_machine() {
        let nodes = ["10.0.0.1:7001", "10.0.0.1:7002", "10.0.0.2:7001"].map(str::to_owned);
        let layout = Layout::local(&nodes, 1, 3).expect("a layout");
        let beside = |node| nodes_on_host(&layout, flotilla_shard::NodeId(node));
        assert_eq!([1, 2, 3].map(beside), [2, 2, 1]);
    }
}
