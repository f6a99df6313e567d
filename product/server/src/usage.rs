//! The resource usage of this process, for `INFO`, and the CPU time of a thread.
//!
//! The node makes no system call, so the event loop reads these figures and passes them on.

use std::sync::LazyLock;

use flotilla_node::Process;
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeVal;

use crate::memory::{machine_bytes, resident_memory};

static MACHINE_BYTES: LazyLock<u64> = LazyLock::new(|| machine_bytes().unwrap_or(0));

/// Returns the id, resident memory and CPU times of this process. An unknown figure is 0.
pub(crate) fn process() -> Process {
    let micros = |time: TimeVal| {
        let micros = time.tv_sec() * 1_000_000 + time.tv_usec();
        u64::try_from(micros).unwrap_or(0)
    };
    let id = std::process::id();
    let resident_bytes = resident_memory();
    let system_memory_bytes = *MACHINE_BYTES;
    let unknown = Process { id, resident_bytes, system_memory_bytes, ..Process::default() };
    getrusage(UsageWho::RUSAGE_SELF).map_or(unknown, |usage| Process {
        user_micros: micros(usage.user_time()),
        system_micros: micros(usage.system_time()),
        ..unknown
    })
}

/// Returns the CPU time of the calling thread, microseconds.
pub(crate) fn thread_micros() -> u64 {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    (time.tv_sec * 1_000_000 + time.tv_nsec / 1_000) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_has_an_id_and_has_computed() {
        let until = std::time::Instant::now() + std::time::Duration::from_secs(20);
        while process().user_micros + process().system_micros == 0 {
            assert!(std::time::Instant::now() < until, "a busy loop uses CPU time");
        }
        assert_eq!(process().id, std::process::id());
    }
}
