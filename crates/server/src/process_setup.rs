//! Process setup at startup: exit with the parent, process name, descriptor limit and page size.

use rustix::process::{
    Pid, Resource, Rlimit, Signal, getppid, getrlimit, set_parent_process_death_signal, setrlimit,
};
use rustix::thread::{disable_transparent_huge_pages, set_name};

use crate::config::ServerError;
use crate::limits::CLIENTS_MAX;

/// Descriptors that each node reserves for the log, snapshots, links and the HTTP port.
const RESERVED_DESCRIPTORS: u64 = 128;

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

/// Disables transparent huge pages. Zeroing one on first touch stalls the lane for milliseconds,
/// and one live byte pins the whole page.
pub(crate) fn disable_huge_pages() {
    // This fails harmlessly on systems without huge pages.
    let _ = disable_transparent_huge_pages(true);
}

/// Raises the limit of open files as far as allowed. Returns how many clients each of `nodes` nodes
/// can then accept.
pub(crate) fn raise_descriptors(nodes: usize) -> usize {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit { current: limit.maximum, maximum: limit.maximum };
    let allowed = match setrlimit(Resource::Nofile, raised) {
        Ok(()) => limit.maximum,
        Err(_) => limit.current,
    };
    let each = allowed.unwrap_or(u64::MAX) / nodes.max(1) as u64;
    let clients = each.saturating_sub(RESERVED_DESCRIPTORS);
    usize::try_from(clients.clamp(16, CLIENTS_MAX)).expect("a million fits")
}
