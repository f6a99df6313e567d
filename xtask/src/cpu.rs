//! The CPU time of threads and processes. Unlike wall time, it does not depend on other programs.

use rustix::time::{ClockId, clock_gettime};

/// The CPU time of this thread, in microseconds.
pub(crate) fn of_thread() -> u64 {
    nanos_of_thread() / 1_000
}

/// The same in nanoseconds.
pub(crate) fn nanos_of_thread() -> u64 {
    let taken = clock_gettime(ClockId::ThreadCPUTime);
    taken.tv_sec as u64 * 1_000_000_000 + taken.tv_nsec as u64
}

/// The CPU time of a process in microseconds, or 0 if unknown. Works for an exited process until it
/// is reaped.
pub(crate) fn of_process(process: u32) -> u64 {
    const TICKS_PER_SECOND: u64 = 100;
    let stat = std::fs::read_to_string(format!("/proc/{process}/stat")).unwrap_or_default();
    // The name may contain anything. After it come the state and, 11 and 12 fields later, the
    // times.
    let fields = stat.rsplit(") ").next().unwrap_or_default().split(' ');
    let ticks = fields.skip(11).take(2).filter_map(|field| field.parse::<u64>().ok());
    ticks.sum::<u64>() * 1_000_000 / TICKS_PER_SECOND
}
