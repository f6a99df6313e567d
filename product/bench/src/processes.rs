//! Measures the CPU time of the servers, of this process and of the whole machine.
//!
//! A server's own CPU time is not its whole cost, because kernel threads complete its writes and
//! journal commits. The machine's time minus the generator's is therefore measured too. This figure
//! is an upper bound, and accurate only while nothing else runs.
//!
//! Sources: `/proc/PID/task/*/schedstat` (nanoseconds), `/proc/stat` (ticks), `/proc/net/tcp`.
//!
//! `measure.rs` takes a [`Sample`] before and after each run. Only processes of this machine are
//! visible. A figure that can't be read is unknown, and never 0.

use std::collections::BTreeSet;
use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::path::Path;
use std::time::Duration;

/// The length of a tick in `/proc/stat`: Linux reports 100 per second, whatever its own rate is.
const TICK_MILLIS: u64 = 10;
/// The state code of a listening socket.
const LISTENS: &str = "0A";

/// Cumulative CPU times at one moment. Only differences between samples are meaningful.
#[derive(Clone, Debug)]
pub(crate) struct Sample {
    /// The time of each server; empty if one is not visible.
    pub(crate) servers: Vec<Duration>,
    /// The time of this process.
    pub(crate) generator: Option<Duration>,
    /// The time of the whole machine.
    pub(crate) machine: Option<Duration>,
    /// Steal time, which the hypervisor withheld from this machine.
    pub(crate) stolen: Option<Duration>,
    /// The time of unrelated processes; `None` if the servers' processes are unknown.
    pub(crate) foreign: Option<Duration>,
    /// The machine's number of processors; this process may be restricted to fewer.
    pub(crate) processors: usize,
}

impl Sample {
    /// Takes a sample. `servers` are the process ids of the system under load. `known` lists all
    /// the benchmark's servers, including the idle ones.
    pub(crate) fn take(servers: &[u32], known: &[u32]) -> Self {
        let time = |pid: &u32| process_time(Path::new(&format!("/proc/{pid}/task")));
        let stat = fs::read_to_string("/proc/stat").unwrap_or_default();
        let (machine, stolen) = busy_and_stolen(&stat).unzip();
        Self {
            servers: servers.iter().map(time).collect::<Option<_>>().unwrap_or_default(),
            generator: process_time(Path::new("/proc/self/task")),
            machine,
            stolen,
            foreign: if servers.is_empty() { None } else { foreign_time(known) },
            processors: processors(&stat),
        }
    }
}

/// The CPU time of all processes except `known` and this one. Excludes kernel threads, which also
/// work for the servers.
fn foreign_time(known: &[u32]) -> Option<Duration> {
    let mut ticks = 0;
    for entry in fs::read_dir("/proc").ok()?.flatten() {
        let pid = entry.file_name().to_str().and_then(|name| name.parse::<u32>().ok());
        let is_foreign = |pid: &u32| *pid != std::process::id() && !known.contains(pid);
        if pid.as_ref().is_some_and(is_foreign) {
            // Skip a process that has just exited, instead of failing.
            let stat = fs::read_to_string(entry.path().join("stat")).unwrap_or_default();
            ticks += program_ticks(&stat).unwrap_or_default();
        }
    }
    Some(Duration::from_millis(ticks * TICK_MILLIS))
}

/// The CPU ticks of a process and its exited children; `None` for a kernel thread.
fn program_ticks(stat: &str) -> Option<u64> {
    /// The flag bit that marks a kernel thread [proc(5)].
    const KERNEL_THREAD: u64 = 0x0020_0000;
    // After the name, which may hold anything, come the state and five numbers. Then come the
    // flags, four counts of faults, and four times: user, system, and those of the children.
    let (_, fields) = stat.rsplit_once(") ")?;
    let numbers: Vec<u64> =
        fields.split(' ').skip(6).take(9).map(|field| field.parse().ok()).collect::<Option<_>>()?;
    let [flags, _, _, _, _, times @ ..] = &numbers[..] else { return None };
    (*flags & KERNEL_THREAD == 0).then(|| times.iter().sum())
}

/// The CPU time of a process's living threads, from its directory `task`.
fn process_time(tasks: &Path) -> Option<Duration> {
    let mut sum = Duration::ZERO;
    for task in fs::read_dir(tasks).ok()? {
        // Skip a thread that has just exited, instead of failing.
        if let Ok(text) = fs::read_to_string(task.ok()?.path().join("schedstat")) {
            sum += Duration::from_nanos(text.split(' ').next()?.parse().ok()?);
        }
    }
    // Every process has run at some point, so zero means that the kernel keeps no statistics.
    Some(sum).filter(|sum| !sum.is_zero())
}

/// Counts the per-processor lines, which follow the line with the totals.
fn processors(stat: &str) -> usize {
    stat.lines().skip(1).take_while(|line| line.starts_with("cpu")).count().max(1)
}

/// The busy time and the steal time of all processors, from the text of `/proc/stat`.
fn busy_and_stolen(stat: &str) -> Option<(Duration, Duration)> {
    let fields = stat.lines().next()?.strip_prefix("cpu ")?;
    let ticks: Vec<u64> =
        fields.split_whitespace().map(str::parse).collect::<Result<_, _>>().ok()?;
    let &[user, nice, system, _idle, _waits, interrupts, soft_interrupts, stolen, ..] = &ticks[..]
    else {
        return None;
    };
    let time = |ticks: u64| Duration::from_millis(ticks * TICK_MILLIS);
    Some((time(user + nice + system + interrupts + soft_interrupts), time(stolen)))
}

/// Finds the local processes that listen on these addresses. Returns `None` if a listener is remote
/// or belongs to a user whose files are not visible. `said` are the process ids that the servers
/// report. Returns `None` too if one of those is no listener's, because the listener then only
/// forwards to a container.
pub(crate) fn listeners(addresses: &[SocketAddr], said: &[u32]) -> Option<Vec<u32>> {
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"];
    let tables: String =
        tables.into_iter().filter_map(|path| fs::read_to_string(path).ok()).collect();
    let sockets: Vec<String> = addresses
        .iter()
        .map(|&address| {
            let is_local = UdpSocket::bind((address.ip(), 0)).is_ok();
            let socket = is_local.then(|| socket_of(&tables, address)).flatten();
            socket.map(|inode| format!("socket:[{inode}]"))
        })
        .collect::<Option<_>>()?;
    let mut owners = vec![None; sockets.len()];
    for entry in fs::read_dir("/proc").ok()?.flatten() {
        let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse::<u32>().ok()) else {
            continue;
        };
        let Ok(files) = fs::read_dir(entry.path().join("fd")) else { continue };
        for target in files.flatten().filter_map(|file| fs::read_link(file.path()).ok()) {
            let is_target = |socket: &String| target.to_str() == Some(socket);
            if let Some(at) = sockets.iter().position(is_target) {
                owners[at] = Some(pid);
            }
        }
    }
    let owners: BTreeSet<u32> = owners.into_iter().collect::<Option<_>>()?;
    let own_ids: Vec<u32> = owners.iter().filter_map(|&pid| own_id(pid)).collect();
    said.iter().all(|id| own_ids.contains(id)).then(|| owners.into_iter().collect())
}

/// A process's id in its own PID namespace, which differs inside a container.
fn own_id(pid: u32) -> Option<u32> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let ids = status.lines().find_map(|line| line.strip_prefix("NSpid:"))?;
    ids.split_whitespace().next_back()?.parse().ok()
}

/// Finds the inode of the socket that listens on `address` in the kernel's tables.
fn socket_of(tables: &str, address: SocketAddr) -> Option<&str> {
    tables.lines().find_map(|line| {
        let mut fields = line.split_whitespace();
        // A row has its number, the local and the remote address, the state, five more fields, and
        // the inode.
        let local = fields.nth(1)?;
        let state = fields.nth(1)?;
        let (ip, port) = local.split_once(':')?;
        let ip = ip_of(ip)?;
        let port = u16::from_str_radix(port, 16).ok()?;
        let matches = port == address.port() && (ip == address.ip() || ip.is_unspecified());
        (state == LISTENS && matches).then(|| fields.nth(5)).flatten()
    })
}

/// Parses an address in the kernel's format: 32-bit words in native byte order.
fn ip_of(hex: &str) -> Option<IpAddr> {
    let word = |at: usize| {
        let digits = hex.get(8 * at..8 * (at + 1))?;
        u32::from_str_radix(digits, 16).ok().map(u32::to_ne_bytes)
    };
    match hex.len() {
        8 => Some(IpAddr::V4(Ipv4Addr::from(word(0)?))),
        32 => {
            let words = [word(0)?, word(1)?, word(2)?, word(3)?].concat();
            let bytes: [u8; 16] = words.try_into().expect("four words of four bytes");
            Some(IpAddr::V6(Ipv6Addr::from(bytes)).to_canonical())
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;
    use std::time::Instant;

    #[test]
    fn a_listener_is_found_by_its_address() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("it is bound");
        let me = std::process::id();
        assert_eq!(listeners(&[address], &[]), Some(vec![me]));
        assert_eq!(listeners(&[address], &[me]), Some(vec![me]));
        assert_eq!(listeners(&[address], &[me + 1]), None, "the server is another process");
        let everywhere = TcpListener::bind("[::]:0").or_else(|_| TcpListener::bind("0.0.0.0:0"));
        let everywhere = everywhere.expect("a port").local_addr();
        let port = everywhere.expect("it is bound").port();
        drop(listener);
        assert_eq!(listeners(&[address], &[]), None);
        // An address reserved for documentation, so never this machine's [RFC 5737].
        assert_eq!(listeners(&[SocketAddr::from(([192, 0, 2, 1], port))], &[]), None);
    }

    #[test]
    fn tables_of_sockets_are_understood() {
        // Only the address, state and inode columns are read.
        let tables = "sl local_address rem_address st queues tr tm retrnsmt uid timeout inode\n\
            0: 0100007F:1B59 00000000:0000 01 0:0 00:0 0 0 0 11 1\n\
            1: 0100007F:1B59 00000000:0000 0A 0:0 00:0 0 0 0 12 1\n\
            2: 00000000000000000000000000000000:1B5A 00000000000000000000000000000000:0000 \
            0A 0:0 00:0 0 0 0 13 1\n";
        let of = |text: &str| socket_of(tables, text.parse().expect("an address"));
        if cfg!(target_endian = "little") {
            assert_eq!(of("127.0.0.1:7001"), Some("12"));
            assert_eq!(of("127.0.0.2:7001"), None);
        }
        assert_eq!(of("127.0.0.1:7002"), Some("13"));
        assert_eq!(of("127.0.0.1:7003"), None);
    }

    #[test]
    fn cpu_times_grow_with_work() {
        let me = [std::process::id()];
        let before = Sample::take(&me, &[]).servers[0];
        let until = Instant::now() + Duration::from_secs(20);
        // Sampling itself uses CPU time.
        while Sample::take(&me, &[]).servers[0] <= before {
            assert!(Instant::now() < until, "20 s of work took no CPU time");
        }
        assert!(Sample::take(&[], &[]).servers.is_empty());
        assert!(Sample::take(&[u32::MAX], &[]).servers.is_empty());
    }

    #[test]
    fn programs_are_told_from_threads_of_the_kernel() {
        let program = "1 (a (b) c) S 0 1 1 0 -1 4194560 9 9 9 9 10 20 3 4 20 0 1 0 5 6 7";
        assert_eq!(program_ticks(program), Some(37));
        let thread = "2 (kthreadd) S 0 0 0 0 -1 2129984 0 0 0 0 0 5 0 0 20 0 1 0 5 6 7";
        assert_eq!(program_ticks(thread), None);
        assert_eq!(program_ticks(""), None);
        let me = fs::read_to_string("/proc/self/stat").expect("this is Linux");
        assert!(program_ticks(&me).is_some(), "{me}");
        assert!(Sample::take(&[std::process::id()], &[]).foreign.is_some());
        assert_eq!(Sample::take(&[], &[]).foreign, None);
    }

    #[test]
    fn idle_and_waiting_are_not_busy() {
        let stat = "cpu  100 10 20 9000 800 3 4 5 0 0\ncpu0 1 1 1 1 1 1 1 1 0 0\n";
        let busy = Duration::from_millis(1_370);
        assert_eq!(busy_and_stolen(stat), Some((busy, Duration::from_millis(50))));
        assert_eq!(busy_and_stolen("cpu 1 2"), None);
        assert_eq!(processors("cpu  9 9\ncpu0 4 5\ncpu1 5 4\nintr 7\n"), 2);
    }
}
