//! The memory usage and the memory limit of the process.
//!
//! The event loop of each node calls [`Memory::measure`] regularly, and passes the result to the
//! node, which enforces the limit (`node-base/budget.rs`). Usage counts the allocator's live
//! blocks. The resident size may exceed the limit by its [`headroom`], and `defragmentation.rs`
//! keeps it there.
//!
//! All nodes of a process share one allocator, and so one limit. The first of these applies:
//!
//! 1. The value of `CONFIG SET maxmemory` at any of those nodes, unless that is 0.
//! 2. `--max-memory`.
//! 3. This process's part of [`default_limit`], which the nodes on one host divide evenly.

use std::collections::HashMap;
use std::fs::read_to_string;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::thread::{self, ThreadId};
use std::time::{Duration, Instant};

use flotilla_node::{IoBuffers, MemoryShare, MemoryUse, Node};
use flotilla_shard::Layout;
use rustix::process::{Resource, getrlimit};

use crate::allocator::used_memory;
use crate::config::{Config, ServerError};

/// The default share of a machine's memory for all nodes there, percent. Other programs run too.
const MACHINE_PERCENT: u64 = 60;
/// The default share of a container's memory, percent. The rest is for the headroom and for the
/// kernel's buffers.
const CONTAINER_PERCENT: u64 = 80;
/// The [`headroom`] is this share of the limit, but at least [`HEADROOM_BYTES_MIN`].
const HEADROOM_PERCENT: u64 = 15;
const HEADROOM_BYTES_MIN: u64 = 64 << 20;
/// The columns of `/proc/self/statm` with the mapped size and the resident size.
const STATM_MAPPED: usize = 0;
const STATM_RESIDENT: usize = 1;
/// The limits of the container are read this often, since they may change.
const READ_EVERY: Duration = Duration::from_secs(2);
/// The address space for the stacks of a node's threads, and for their Lua engines.
const NODE_ADDRESS_BYTES: u64 = 160 << 20;
/// A cgroup without a limit reports a number at least this large.
const NO_LIMIT: u64 = 1 << 60;

/// The memory of this process, which its nodes share.
#[derive(Clone, Debug)]
pub(crate) struct Memory {
    shared: Arc<Mutex<Shared>>,
    /// The value of `--max-memory`.
    configured: Option<u64>,
    nodes_in_process: u64,
    /// Includes the nodes in this process.
    nodes_on_host: u64,
}

#[derive(Debug)]
struct Shared {
    /// The limit that a client has set.
    changed: Option<u64>,
    /// The default limit of all nodes on the host, and the time at which it was read.
    default_bytes: u64,
    default_read_at: Instant,
    /// The last report of each node, by the thread of its event loop.
    shares: HashMap<ThreadId, MemoryShare>,
}

impl Memory {
    /// Creates the state of a process with `nodes_here` nodes. `config` is that of any of them.
    pub(crate) fn of(config: &Config, nodes_here: usize) -> Self {
        let all = nodes_on_host(&config.layout, config.me).max(nodes_here);
        let shared = Shared {
            changed: None,
            default_bytes: default_limit(),
            default_read_at: Instant::now(),
            shares: HashMap::new(),
        };
        Self {
            shared: Arc::new(Mutex::new(shared)),
            configured: config.max_memory,
            nodes_in_process: nodes_here as u64,
            nodes_on_host: all as u64,
        }
    }

    /// Measures the process for the node of this thread, and adopts a limit that the node's client
    /// has set. `frame_bytes` is the memory of the node's unwritten log frames.
    pub(crate) fn measure(&self, node: &mut Node, frame_bytes: u64, io: IoBuffers) -> MemoryUse {
        let mut shared = self.shared.lock().expect("no thread panics with the lock");
        if let Some(bytes) = node.take_max_memory() {
            shared.changed = Some(bytes).filter(|bytes| *bytes > 0);
        }
        if self.configured.is_none() && shared.default_read_at.elapsed() >= READ_EVERY {
            shared.default_bytes = default_limit();
            shared.default_read_at = Instant::now();
        }
        // A node needs the others' tables and buffers to tell them from overhead.
        let me = thread::current().id();
        let mut others = MemoryShare::default();
        shared.shares.insert(me, node.memory_share());
        for (_, share) in shared.shares.iter().filter(|(lane, _)| **lane != me) {
            others.tables += share.tables;
            others.buffers += share.buffers;
        }
        // Each node of the host gets an equal part, and this process gets the parts of its nodes.
        let default_bytes = shared.default_bytes / self.nodes_on_host * self.nodes_in_process;
        let max_bytes = shared.changed.or(self.configured).unwrap_or(default_bytes);
        MemoryUse {
            used_bytes: used_memory(),
            max_bytes,
            other_nodes: self.nodes_in_process as u32 - 1,
            others,
            frame_bytes,
            io,
            kept_bytes_max: HEADROOM_BYTES_MIN / 4,
        }
    }
}

/// The most by which the resident size exceeds a limit.
pub(crate) fn headroom(limit: u64) -> u64 {
    (limit / 100 * HEADROOM_PERCENT).max(HEADROOM_BYTES_MIN)
}

/// The default limit within a container of this size, bytes. The limit and its headroom together
/// leave a twentieth of the container free. In a tiny container, the limit is still a quarter.
fn within_container(bytes: u64) -> u64 {
    let beside_headroom = (bytes - bytes / 20).saturating_sub(HEADROOM_BYTES_MIN);
    beside_headroom.min(bytes / 100 * CONTAINER_PERCENT).max(bytes / 4)
}

/// Counts the layout's nodes on this node's host.
pub(crate) fn nodes_on_host(layout: &Layout, me: flotilla_shard::NodeId) -> usize {
    let host = |address: &str| address.rsplit_once(':').map(|(host, _)| host.to_owned());
    let own = layout.address(me).and_then(host);
    layout.nodes.iter().filter(|address| host(address) == own).count()
}

/// The default limit: the least that the machine's memory, the rlimits and the container's limits
/// give. Returns `u64::MAX` if none is known.
pub fn default_limit() -> u64 {
    let machine = machine_bytes();
    let own = [Resource::As, Resource::Data].map(|what| getrlimit(what).current);
    let groups = read_to_string("/proc/self/cgroup").unwrap_or_default();
    let groups = limits_of_groups(&groups, |file| read_to_string(file).ok());
    let known = own.into_iter().flatten().chain(machine).map(|it| it / 100 * MACHINE_PERCENT);
    known.chain(groups.into_iter().map(within_container)).min().unwrap_or(u64::MAX)
}

/// The machine's total memory.
pub(crate) fn machine_bytes() -> Option<u64> {
    total_of(&read_to_string("/proc/meminfo").ok()?)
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
        // A line is `id:controllers:path`. Version 2 names no controllers.
        let mut fields = line.splitn(3, ':').skip(1);
        let (Some(kinds), Some(group)) = (fields.next(), fields.next()) else { continue };
        let (root, files): (_, &[&str]) = match kinds {
            "" => ("/sys/fs/cgroup", &["memory.max", "memory.high"]),
            _ if kinds.split(',').any(|kind| kind == "memory") => {
                ("/sys/fs/cgroup/memory", &["memory.limit_in_bytes", "memory.stat"])
            }
            _ => continue,
        };
        for above in Path::new(group.trim_start_matches('/')).ancestors() {
            let texts =
                files.iter().filter_map(|file| read(&Path::new(root).join(above).join(file)));
            limits.extend(texts.filter_map(|text| limit_in(&text)));
        }
    }
    limits.retain(|limit| *limit < NO_LIMIT);
    limits
}

/// Parses a file with one limit, or `memory.stat`. Only that file tells a container of the limits
/// of the cgroups above its own.
fn limit_in(text: &str) -> Option<u64> {
    let inherited = text.lines().find_map(|line| line.strip_prefix("hierarchical_memory_limit "));
    inherited.unwrap_or(text).trim().parse().ok()
}

/// Fails if `ulimit -v` leaves these nodes no room for scripts: a shard would halt at the first.
pub(crate) fn fit_address_space(nodes: usize) -> Result<(), ServerError> {
    let Some(limit) = getrlimit(Resource::As).current else { return Ok(()) };
    #[cfg(target_env = "gnu")]
    crate::allocator::share_glibc_arenas();
    let needed = statm_bytes(STATM_MAPPED) + nodes as u64 * NODE_ADDRESS_BYTES;
    if limit < needed {
        return Err(ServerError::Node(format!(
            "the address space is limited to {} MiB, and the start needs {} MiB: raise `ulimit -v`",
            limit >> 20,
            needed >> 20
        )));
    }
    Ok(())
}

/// Returns the resident set size of this process, bytes.
pub(crate) fn resident_memory() -> u64 {
    statm_bytes(STATM_RESIDENT)
}

/// Returns a column of `/proc/self/statm` in bytes, or 0 if the file can't be read.
fn statm_bytes(column: usize) -> u64 {
    let pages = read_to_string("/proc/self/statm")
        .ok()
        .and_then(|text| text.split(' ').nth(column).and_then(|pages| pages.parse::<u64>().ok()));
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
                ("/sys/fs/cgroup/pods/one/memory.high", "1500000\n"),
                ("/sys/fs/cgroup/pods/memory.max", "2000000\n"),
            ]),
        );
        assert_eq!(second, [1_500_000, 2_000_000]);
        let first = limits_of_groups(
            "9:cpu:/\n4:memory:/docker/1234\n",
            read(&[("/sys/fs/cgroup/memory/memory.limit_in_bytes", "1000000\n")]),
        );
        assert_eq!(first, [1_000_000], "a container sees its own group as the topmost");
        let inherited = limits_of_groups(
            "4:memory:/pod/1234\n",
            read(&[
                ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712\n"),
                ("/sys/fs/cgroup/memory/memory.stat", "rss 7\nhierarchical_memory_limit 3000\n"),
            ]),
        );
        assert_eq!(inherited, [3_000], "the limit is on a group that the container can't see");
        let none = limits_of_groups("4:memory:/\n", |_| Some("9223372036854771712\n".to_owned()));
        assert!(none.is_empty());
    }

    #[test]
    fn this_process_has_some_memory_and_a_limit() {
        assert_eq!(total_of("MemTotal:       16 kB\nMemFree: 1 kB\n"), Some(16_384));
        assert!(resident_memory() > 100_000 && default_limit() > resident_memory());
    }

    #[test]
    fn default_limit_and_headroom_fit_into_container() {
        for container in [128 << 20, 256 << 20, 512 << 20, 2 << 30, 64 << 30] {
            let limit = within_container(container);
            assert!(limit + headroom(limit) <= container - container / 20, "{container}");
        }
        assert_eq!(within_container(1_000_000_000), 800_000_000);
    }

    #[test]
    fn nodes_of_one_address_share_a_machine() {
        let nodes = ["10.0.0.1:7001", "10.0.0.1:7002", "10.0.0.2:7001"].map(str::to_owned);
        let layout = Layout::local(&nodes, 1, 3).expect("a layout");
        let beside = |node| nodes_on_host(&layout, flotilla_shard::NodeId(node));
        assert_eq!([1, 2, 3].map(beside), [2, 2, 1]);
    }
}
