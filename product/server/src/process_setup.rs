//! Process setup at startup: signals, file modes, process name, descriptor limit and page size.
//!
//! Each function changes the whole process, and runs once before the nodes start. The binary calls
//! the public ones, and `process.rs` the others.

use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use libc::{SIGALRM, SIGHUP, SIGIO, SIGPWR, SIGUSR1, SIGUSR2, SIGVTALRM, SIGXFSZ};
use rustix::fs::Mode;
use rustix::process::{
    Pid, Resource, Rlimit, Signal, getppid, getrlimit, set_parent_process_death_signal, setrlimit,
    umask,
};
use rustix::thread::{disable_transparent_huge_pages, set_name};
use signal_hook::iterator::Signals;
use signal_hook::low_level::signal_name;

use crate::config::ServerError;
use crate::limits::CLIENTS_MAX;
use crate::text_log::{Level, log_line};
use crate::worker::spawn;

/// Descriptors that each node reserves for the log, snapshots, links to other nodes and the HTTP
/// port. So clients can't take the descriptor that a log write needs.
const RESERVED_DESCRIPTORS: u64 = 128;
/// An IO thread has a poller and a waker.
const IO_THREAD_DESCRIPTORS: u64 = 2;

/// A node accepts this many clients under any limit of descriptors.
const CLIENTS_MIN: u64 = 16;

/// The permission bits of the group and of other users.
const NOT_OWNER: u32 = 0o077;

/// Makes all files and directories that this process creates accessible only to their owner.
pub fn create_private_files() {
    umask(Mode::from_raw_mode(NOT_OWNER));
}

/// Makes an existing regular file accessible only to its owner.
pub fn make_private(file: &Path) -> io::Result<()> {
    let metadata = file.metadata()?;
    let mode = metadata.permissions().mode();
    if metadata.is_file() && mode & NOT_OWNER != 0 {
        std::fs::set_permissions(file, Permissions::from_mode(mode & !NOT_OWNER))?;
    }
    Ok(())
}

/// Logs and ignores the signals that would kill the process although they ask for no stop: log
/// rotation sends them, and a terminal that closes sends `SIGHUP`. Without `includes_hangup`, this
/// function leaves `SIGHUP` alone.
pub fn ignore_stray_signals(includes_hangup: bool) -> Result<(), ServerError> {
    let stray = [SIGUSR1, SIGUSR2, SIGALRM, SIGVTALRM, SIGIO, SIGPWR, SIGXFSZ];
    let mut signals = Signals::new(stray.into_iter().chain(includes_hangup.then_some(SIGHUP)))
        .map_err(ServerError::system("can't listen to signals"))?;
    spawn("stray signals", move || {
        for signal in signals.forever() {
            let name =
                signal_name(signal).map_or_else(|| format!("signal {signal}"), str::to_owned);
            log_line(
                Level::Info,
                format_args!("ignored {name}: SIGTERM stops a node, and a restart reloads flags"),
            );
        }
    })
}

/// Makes this process exit cleanly, by SIGTERM, when `parent` exits. Checks the parent afterwards,
/// since it may have exited before the signal was set up.
pub(crate) fn end_with_parent(parent: u32) -> Result<(), ServerError> {
    set_parent_process_death_signal(Some(Signal::TERM))
        .map_err(|error| ServerError::system("can't watch the parent process")(error.into()))?;
    let expected = i32::try_from(parent).ok().and_then(Pid::from_raw);
    if getppid() == expected {
        Ok(())
    } else {
        Err(ServerError::Node("the process that started this node has ended".to_owned()))
    }
}

/// Sets the process name for `pkill` and similar tools. A process that has re-executed itself would
/// otherwise be called `exe`.
pub(crate) fn set_process_name() {
    let _ = set_name(c"flotilla");
}

/// Disables transparent huge pages. Zeroing one on first touch stalls the event loop for
/// milliseconds, and one live byte pins the whole page.
pub(crate) fn disable_huge_pages() {
    // This fails harmlessly on systems without huge pages.
    let _ = disable_transparent_huge_pages(true);
}

/// Raises the limit of open files as far as allowed. Returns how many clients each of `nodes` nodes
/// can then accept, with `io_threads` threads beside each event loop.
pub(crate) fn raise_descriptors(nodes: usize, io_threads: usize) -> usize {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit { current: limit.maximum, maximum: limit.maximum };
    let allowed = match setrlimit(Resource::Nofile, raised) {
        Ok(()) => limit.maximum,
        Err(_) => limit.current,
    };
    // `None` means no limit.
    let each = allowed.unwrap_or(u64::MAX) / nodes.max(1) as u64;
    let clients =
        each.saturating_sub(RESERVED_DESCRIPTORS + IO_THREAD_DESCRIPTORS * io_threads as u64);
    usize::try_from(clients.clamp(CLIENTS_MIN, CLIENTS_MAX)).expect("a million fits")
}
