//! The node's log on standard error: one line per event, `time level words key=value`.

use std::cell::Cell;
use std::fmt;
use std::io::{StderrLock, Write as _};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use flotilla_node::Notice;
use flotilla_shard::NodeId;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::clock::wall_ms;

/// The least interval between "waiting for" lines.
const WAITING_REPEAT: Duration = Duration::from_secs(2);

/// The severity of a log line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Level {
    /// Normal operation.
    Info,
    /// An operator should investigate.
    Warning,
    /// The node, or one of its shards, stops.
    Error,
}

thread_local! {
    /// The node that this thread belongs to, where the process runs several.
    static NODE: Cell<Option<NodeId>> = const { Cell::new(None) };
    /// The lowest level that this thread prints.
    static LEAST_LEVEL: Cell<Level> = const { Cell::new(Level::Info) };
}

/// Sets the lowest level that this thread prints, by a name of Redis's `loglevel`. The reason for a
/// stop is always printed.
pub(crate) fn set_log_level(name: &str) {
    LEAST_LEVEL.set(match name {
        "nothing" => Level::Error,
        "warning" => Level::Warning,
        _ => Level::Info,
    });
}

/// Labels this thread's future log lines with a node.
pub(crate) fn set_node_label(node: NodeId) {
    NODE.set(Some(node));
}

/// Wraps the body of a new thread so that the thread inherits the caller's node label.
pub(crate) fn inherit_node_label<T>(run: impl FnOnce() -> T) -> impl FnOnce() -> T {
    let node = NODE.get();
    move || {
        NODE.set(node);
        run()
    }
}

/// Prints one log line. Write errors are ignored.
pub(crate) fn log_line(level: Level, text: impl fmt::Display) {
    if level < LEAST_LEVEL.get() {
        return;
    }
    let level = match level {
        Level::Info => "info",
        Level::Warning => "warning",
        Level::Error => "error",
    };
    let node = NODE.get().map_or_else(String::new, |node| format!(" node={node}"));
    let line = format!("{} {level}{node} {text}\n", Timestamp(wall_ms()));
    let mut console = std::io::stderr().lock();
    if !is_writable(&console) {
        DROPPED_LINES.fetch_add(1, Ordering::Relaxed);
        return;
    }
    let dropped = DROPPED_LINES.swap(0, Ordering::Relaxed);
    if dropped > 0 {
        let _ = writeln!(console, "dropped {dropped} log lines: standard error was blocked");
    }
    let _ = console.write_all(line.as_bytes());
}

/// The number of lines dropped because standard error would have blocked.
static DROPPED_LINES: AtomicU64 = AtomicU64::new(0);

/// Whether standard error accepts a line without blocking. A pipe that nobody reads would block the
/// lane, and with the lane all clients.
fn is_writable(console: &StderrLock<'_>) -> bool {
    let mut console = [PollFd::new(console, PollFlags::OUT)];
    let at_once = Timespec { tv_sec: 0, tv_nsec: 0 };
    // If the poll fails, write anyway, as to a closed console.
    !matches!(poll(&mut console, Some(&at_once)), Ok(0))
}

/// Prints a warning in the format of the node's log.
pub fn warn(text: impl fmt::Display) {
    log_line(Level::Warning, text);
}

/// Prints a node's notices, and rate-limits repeated ones.
#[derive(Debug, Default)]
pub(crate) struct Console {
    waiting: Option<(Vec<String>, Instant)>,
}

impl Console {
    /// Prints one notice.
    pub(crate) fn notice(&mut self, notice: &Notice) {
        match notice {
            Notice::WaitingFor { addresses } => self.waiting_for(addresses),
            Notice::Founded { cluster } => {
                log_line(Level::Info, format_args!("founded cluster={cluster}"));
            }
            Notice::Level { level } => {
                log_line(
                    Level::Info,
                    format_args!("the cluster has reached feature level={level}"),
                );
            }
            Notice::Leading { shard, term, leads: true } => {
                log_line(Level::Info, format_args!("leads shard={shard} term={term}"));
            }
            Notice::Leading { shard, term, leads: false } => {
                log_line(Level::Info, format_args!("stopped leading shard={shard} term={term}"));
            }
            Notice::TransfersToPreferred { shard } => {
                log_line(
                    Level::Info,
                    format_args!("transferring leadership to the preferred node shard={shard}"),
                );
            }
            Notice::Loading { percent } => {
                log_line(Level::Info, format_args!("loading percent={percent}"));
            }
            Notice::Info(text) => log_line(Level::Info, text),
            Notice::Warning(text) | Notice::Restart(text) => log_line(Level::Warning, text),
            Notice::Halted { shard, index, reason } => log_line(
                Level::Error,
                format_args!(
                    "halted shard={shard} index={index}: {reason}; the other replicas keep running"
                ),
            ),
            Notice::Fatal(text) => log_line(Level::Error, text),
            Notice::Link { node, up: true } => {
                log_line(Level::Info, format_args!("link up node={node}"));
            }
            Notice::Link { node, up: false } => {
                log_line(Level::Info, format_args!("link down node={node}"));
            }
        }
    }

    fn waiting_for(&mut self, addresses: &[String]) {
        let now = Instant::now();
        if let Some((_, logged_at)) = self.waiting.as_ref()
            && now.duration_since(*logged_at) < WAITING_REPEAT
        {
            return;
        }
        self.waiting = Some((addresses.to_vec(), now));
        log_line(Level::Info, format_args!("waiting for {}", addresses.join(", ")));
    }
}

/// Milliseconds since 1970, shown as in RFC 3339.
struct Timestamp(u64);

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.0 / 1000;
        let (year, month, day) = civil_date(seconds / 86_400);
        let (hour, minute, second) = (seconds / 3600 % 24, seconds / 60 % 60, seconds % 60);
        let millis = self.0 % 1000;
        write!(f, "{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{millis:03}Z")
    }
}

/// Returns the Gregorian date of a day counted from 1970-01-01. Years begin in March, so that the
/// leap day is a year's last, and form eras of 400 years, which all have 146,097 days.
fn civil_date(days_since_1970: u64) -> (u64, u64, u64) {
    let days = days_since_1970 + 719_468;
    let (era, day_of_era) = (days / 146_097, days % 146_097);
    let year_of_era =
        (day_of_era - day_of_era / 1_460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let month_from_march = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * month_from_march + 2) / 5 + 1;
    let month = if month_from_march < 10 { month_from_march + 3 } else { month_from_march - 9 };
    let year = year_of_era + era * 400 + u64::from(month <= 2);
    (year, month, day)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_are_those_of_the_calendar() {
        assert_eq!(Timestamp(0).to_string(), "1970-01-01T00:00:00.000Z");
        assert_eq!(Timestamp(951_782_399_999).to_string(), "2000-02-28T23:59:59.999Z");
        assert_eq!(Timestamp(951_782_400_000).to_string(), "2000-02-29T00:00:00.000Z");
        assert_eq!(Timestamp(1_735_689_599_001).to_string(), "2024-12-31T23:59:59.001Z");
        assert_eq!(Timestamp(4_107_542_400_000).to_string(), "2100-03-01T00:00:00.000Z");
    }
}
