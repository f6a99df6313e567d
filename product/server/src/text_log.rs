//! The node's text log (not the Raft log): a backend of the crate `log`.
//!
//! Any thread may log. A record passes the level of its thread's node and the [rate
//! limit](rate_limit) of its kind, and becomes one line of text or JSON ([`mod@format`]). A process
//! may run several nodes, so a thread-local names each thread's node. The node itself does no IO:
//! it returns [`Notice`]s, which the event loop passes to [`TextLog`].
//!
//! Invariant: a reader that stops reading the log does not stop the node. A line that would block
//! is dropped, and a later line reports the count.

mod format;
mod rate_limit;

use std::cell::RefCell;
use std::fmt;
use std::fs::OpenOptions;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

pub(crate) use flotilla_node::LogLevel as Level;
use flotilla_node::{LogLine, LogTopic, Notice};
use flotilla_shard::NodeId;
use log::{LevelFilter, Log, Metadata, Record};
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use self::format::Line;
pub use self::format::LogFormat;
use self::rate_limit::RateLimit;
use crate::clock::wall_ms;

/// The least interval between "waiting for" lines.
const WAITING_REPEAT: Duration = Duration::from_secs(2);

static LOGGER: OnceLock<Logger> = OnceLock::new();

thread_local! {
    /// The node that this thread belongs to.
    static NODE: RefCell<Option<Arc<NodeLog>>> = const { RefCell::new(None) };
}

/// The state that the threads of one node share.
struct NodeLog {
    /// The node's number, if several nodes write to one log.
    label: Option<NodeId>,
    /// The most detailed [`log::Level`] that is written.
    level: AtomicUsize,
}

/// The one logger of the process.
struct Logger {
    /// The level of threads that belong to no node.
    level: log::Level,
    writer: Mutex<Writer>,
}

impl Logger {
    fn writer(&self) -> MutexGuard<'_, Writer> {
        // The log must also work after a panic.
        self.writer.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Log for Logger {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        let of_node = NODE.with_borrow(|node| Some(node.as_ref()?.level.load(Ordering::Relaxed)));
        // A more detailed level has a higher number.
        metadata.level() as usize <= of_node.unwrap_or(self.level as usize)
    }

    fn log(&self, record: &Record<'_>) {
        if self.enabled(record.metadata()) {
            let line = Line::of(record, NODE.with_borrow(|node| node.as_ref()?.label));
            let mut writer = self.writer();
            if writer.rate_limit.admits(&line, Instant::now()) {
                writer.write(&line);
            }
        }
    }

    /// Ends the rate limit's windows that are over, and reports their suppressed lines. The event
    /// loop calls this regularly.
    fn flush(&self) {
        let mut writer = self.writer();
        for summary in writer.rate_limit.end_windows(Instant::now()) {
            writer.write(&summary);
        }
    }
}

/// The destination of the log.
#[derive(Clone, Debug)]
pub enum LogTarget {
    /// Standard error.
    Errors,
    /// Standard output.
    Output,
    /// A file, which is opened for each line, so that log rotation needs no signal.
    File(PathBuf),
}

impl LogTarget {
    /// Writes text, unless that would block.
    fn write(&self, text: &str) -> io::Result<()> {
        match self {
            Self::Errors => write_at_once(io::stderr().lock(), text),
            Self::Output => write_at_once(io::stdout().lock(), text),
            Self::File(path) => {
                write_at_once(OpenOptions::new().create(true).append(true).open(path)?, text)
            }
        }
    }
}

/// The state behind the logger's lock, which keeps the lines of several threads apart.
struct Writer {
    target: LogTarget,
    format: LogFormat,
    rate_limit: RateLimit,
    /// The number of lines since the last report that the target has not taken.
    dropped: u64,
}

impl Writer {
    fn write(&mut self, line: &Line) {
        if self.dropped > 0 {
            let text = format!("dropped {} log lines: standard error was blocked", self.dropped);
            if self.try_write(&Line::new(log::Level::Warn, "node", &text)) {
                self.dropped = 0;
            }
        }
        self.dropped += u64::from(!self.try_write(line));
    }

    /// Returns whether the target has taken the line.
    fn try_write(&self, line: &Line) -> bool {
        self.target.write(&line.text(self.format, wall_ms())).is_ok()
    }
}

/// Starts the log of this process. Only the first call counts.
pub fn start_log(level: Level, format: LogFormat) {
    let target = LogTarget::Errors;
    let writer =
        Mutex::new(Writer { target, format, rate_limit: RateLimit::default(), dropped: 0 });
    if log::set_logger(LOGGER.get_or_init(|| Logger { level: severity(level), writer })).is_ok() {
        // `Logger::enabled` decides, since each node has its own level, which may change.
        log::set_max_level(LevelFilter::Debug);
    }
}

/// Sends the later lines of a started log to another target. Fails if a file can't be opened.
pub fn log_to(target: LogTarget) -> io::Result<()> {
    if matches!(target, LogTarget::File(_)) {
        target.write("")?;
    }
    if let Some(logger) = LOGGER.get() {
        logger.writer().target = target;
    }
    Ok(())
}

/// Whether the log is in JSON.
pub(crate) fn is_json() -> bool {
    LOGGER.get().is_some_and(|logger| logger.writer().format == LogFormat::Json)
}

/// Makes this thread, and the threads that it starts, log for a node. Each line names `label`.
pub(crate) fn enter_node(label: Option<NodeId>, level: Level) {
    NODE.set(Some(Arc::new(NodeLog { label, level: AtomicUsize::new(severity(level) as usize) })));
}

/// Sets the lowest level that the threads of this thread's node write.
pub(crate) fn set_log_level(level: Level) {
    if let Some(node) = NODE.with_borrow(Clone::clone) {
        node.level.store(severity(level) as usize, Ordering::Relaxed);
    }
}

/// Wraps the body of a new thread so that the thread logs for the caller's node.
pub(crate) fn inherit_node<T>(run: impl FnOnce() -> T) -> impl FnOnce() -> T {
    let node = NODE.with_borrow(Clone::clone);
    move || {
        NODE.set(node);
        run()
    }
}

/// Logs a line about the node itself.
pub fn log_line(level: Level, text: impl fmt::Display) {
    log::log!(target: LogTopic::Node.target(), severity(level), "{text}");
}

/// Logs a line with a topic and fields.
pub(crate) fn log_event(line: &LogLine) {
    let fields: Vec<_> = line.fields.iter().map(|(name, value)| (*name, value.as_str())).collect();
    log::logger().log(
        &Record::builder()
            .level(severity(line.level))
            .target(line.topic.target())
            .args(format_args!("{}", line.message))
            .key_values(&fields.as_slice())
            .build(),
    );
}

fn severity(level: Level) -> log::Level {
    match level {
        Level::Debug => log::Level::Debug,
        Level::Info => log::Level::Info,
        Level::Warning => log::Level::Warn,
        Level::Error => log::Level::Error,
    }
}

/// Writes text if that does not block. The poll promises room only for a short text, and
/// `format.rs` bounds a line for that. A pipe that nobody reads would block the event loop, and so
/// all clients.
fn write_at_once(mut console: impl Write + AsFd, text: &str) -> io::Result<()> {
    let at_once = Timespec { tv_sec: 0, tv_nsec: 0 };
    // If the poll fails, write anyway, as to a closed console.
    if matches!(poll(&mut [PollFd::new(&console, PollFlags::OUT)], Some(&at_once)), Ok(0)) {
        return Err(io::ErrorKind::WouldBlock.into());
    }
    console.write_all(text.as_bytes())
}

/// Prints a warning in the format of the node's log.
pub fn warn(text: impl fmt::Display) {
    log_line(Level::Warning, text);
}

/// Logs a node's notices.
#[derive(Debug)]
pub(crate) struct TextLog {
    /// Whether the node's cluster was founded before this start.
    resumes: bool,
    /// The time of the last "waiting for" line.
    waiting_logged_at: Option<Instant>,
}

impl TextLog {
    /// Creates the text log of a node. `resumes` says that its cluster was founded before this
    /// start.
    pub(crate) fn new(resumes: bool) -> Self {
        Self { resumes, waiting_logged_at: None }
    }

    /// Prints one notice.
    pub(crate) fn notice(&mut self, notice: &Notice) {
        match notice {
            Notice::WaitingFor { addresses } => self.waiting_for(addresses),
            Notice::Founded { cluster } => {
                let verb = if self.resumes { "resumed" } else { "founded" };
                log_line(Level::Info, format_args!("{verb} cluster={cluster}"));
            }
            // The event loop executes these, and the audit log names their clients.
            Notice::Stop { .. } | Notice::WriteFile(_) | Notice::Save => {}
            Notice::Level { level } => {
                log_line(
                    Level::Info,
                    format_args!("the cluster has reached feature level={level}"),
                );
            }
            Notice::TransfersToPreferred { shard } => log_event(
                &LogLine::info(LogTopic::Election, "transferring leadership to the preferred node")
                    .with("shard", shard),
            ),
            Notice::HandsOver { shard, reason } => log_event(
                &LogLine::warning(LogTopic::Election, "this slow leader hands over")
                    .with("shard", shard)
                    .with("reason", reason),
            ),
            Notice::Log(line) => log_event(line),
            Notice::Loading { percent } => {
                log_line(Level::Info, format_args!("loading percent={percent}"));
            }
            Notice::Info(text) => log_line(Level::Info, text),
            Notice::Warning(text) | Notice::Restart(text) => log_line(Level::Warning, text),
            Notice::Halted { shard, index, reason } => {
                log_line(
                    Level::Error,
                    format_args!("halted shard={shard} index={index}: {reason}"),
                );
            }
            Notice::Fatal(text) => log_line(Level::Error, text),
            Notice::Link { node, up: true } => {
                log_line(Level::Info, format_args!("link up node={node}"));
            }
            Notice::Link { node, up: false } => {
                log_line(Level::Info, format_args!("link down node={node}"));
            }
        }
    }

    /// Logs the nodes that the founding still lacks, at most once in [`WAITING_REPEAT`].
    fn waiting_for(&mut self, addresses: &[String]) {
        let now = Instant::now();
        if let Some(logged_at) = self.waiting_logged_at
            && now.duration_since(logged_at) < WAITING_REPEAT
        {
            return;
        }
        self.waiting_logged_at = Some(now);
        log_line(Level::Info, format_args!("waiting for {}", addresses.join(", ")));
    }
}
