//! The signals that ask this program to exit.

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

/// Returns SIGINT, SIGTERM and SIGHUP. Omits SIGHUP if the process was started with that signal
/// ignored, as under `nohup`.
pub fn that_end() -> Vec<i32> {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mut signals = vec![SIGINT, SIGTERM];
    if !ignores(&status, SIGHUP) {
        signals.push(SIGHUP);
    }
    signals
}

/// Calls `stop` on another thread at the first of these signals. A second one ends the process.
pub fn on_end(stop: impl FnOnce() + Send + 'static) -> std::io::Result<()> {
    let mut signals = signal_hook::iterator::Signals::new(that_end())?;
    std::thread::spawn(move || {
        let mut signals = signals.forever();
        signals.next();
        // `stop` may take long, and this thread must stay free for a second signal.
        std::thread::spawn(stop);
        signals.for_each(|signal| _ = signal_hook::low_level::emulate_default_handler(signal));
    });
    Ok(())
}

/// Whether a process ignores a signal, according to its status file: bit 0 is signal 1 [proc(5)].
fn ignores(status: &str, signal: i32) -> bool {
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    mask.is_some_and(|mask| mask >> (signal - 1) & 1 == 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_nohup_ignores_stays_ignored() {
        let status = |mask: &str| format!("Name:\tflotilla\nSigIgn:\t{mask}\nSigCgt:\t0\n");
        assert!(ignores(&status("0000000000001001"), SIGHUP));
        assert!(!ignores(&status("0000000000001000"), SIGHUP));
        assert!(!ignores("", SIGHUP));
    }
}
