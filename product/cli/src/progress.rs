//! Reports the progress of long operations on standard error: one updating line on a terminal, or
//! periodic lines in a file.
//!
//! Standard output stays free for a tool's result.

use std::io::{IsTerminal as _, Write as _};
use std::time::{Duration, Instant};

/// The interval between updates of the line on a terminal.
const TERMINAL_EVERY: Duration = Duration::from_millis(200);
/// The interval between lines in a file.
const FILE_EVERY: Duration = Duration::from_secs(5);
/// Returns to the start of a terminal's line, and erases the line.
const ERASE_LINE: &str = "\r\x1b[K";

/// A progress display.
#[derive(Debug)]
pub struct Progress {
    /// Whether standard error is a terminal.
    terminal: bool,
    /// The time of the last update, or at first of the creation. So a short operation shows
    /// nothing.
    shown: Instant,
}

impl Default for Progress {
    fn default() -> Self {
        Self::new()
    }
}

impl Progress {
    /// Creates a display that has shown nothing yet.
    pub fn new() -> Self {
        Self { terminal: std::io::stderr().is_terminal(), shown: Instant::now() }
    }

    /// Shows `line` if the update interval has passed.
    pub fn show(&mut self, line: impl FnOnce() -> String) {
        let every = if self.terminal { TERMINAL_EVERY } else { FILE_EVERY };
        if self.shown.elapsed() < every {
            return;
        }
        self.shown = Instant::now();
        let line = line();
        print(&if self.terminal { format!("{ERASE_LINE}{line}") } else { format!("{line}\n") });
    }

    /// Shows `line` immediately on a terminal, before a step that may long report no progress.
    pub fn begin(&mut self, line: &str) {
        if self.terminal {
            print(&format!("{ERASE_LINE}{line}"));
        }
    }

    /// Erases the progress line of a finished step.
    pub fn clear(&mut self) {
        self.begin("");
    }

    /// Prints a permanent line.
    pub fn say(&mut self, line: &str) {
        let clear = if self.terminal { ERASE_LINE } else { "" };
        print(&format!("{clear}{line}\n"));
    }
}

/// Writes to standard error and ignores failures, since the reader may have closed it.
fn print(text: &str) {
    let mut stderr = std::io::stderr().lock();
    let _ = stderr.write_all(text.as_bytes());
    let _ = stderr.flush();
}

/// Formats a byte count in MiB.
pub fn mib(bytes: u64) -> String {
    format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20))
}
