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
use crate::timestamp::utc;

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
    let line = format!("{} {level}{node} {text}\n", utc(wall_ms()));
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
