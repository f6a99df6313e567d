//! The flags that every node has: for the log, the timeouts, the threads, and the reset of the user
//! `default` for an owner who is locked out.
//!
//! The doc comments of [`OperationFlags`] are help texts. `up` passes these flags on to its child
//! processes, so a new flag also needs a line in [`OperationFlags::words`].

use std::ops::RangeInclusive;

use anyhow::ensure;
use clap::Args;
use flotilla_server::{
    IO_THREADS_MAX, IoThreads, LogFormat, LogLevel, NodeOptions, PasswordHash, Reloading, Timeouts,
};
use flotilla_tools::units;

/// The flags that `up`, `serve` and `run` share
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct OperationFlags {
    /// Lowest level that is logged: debug, verbose, notice, warning or nothing. `CONFIG SET
    /// loglevel` changes it on a running node. The flag also takes info for notice, and error for
    /// nothing
    #[arg(long, value_name = "LEVEL", default_value = "info", value_parser = log_level)]
    pub(crate) log_level: LogLevel,
    /// Format of the log on standard error: text, or json with one object a line
    #[arg(long, value_name = "FORMAT", default_value = "text", value_parser = log_format)]
    pub(crate) log_format: LogFormat,
    /// A leader that is silent for one to two times this long is replaced; 200ms to 10s, and the
    /// same on all nodes. Raise it if a round trip between nodes takes over half of it [default:
    /// 400ms]
    #[arg(long, value_name = "TIME", value_parser = |it: &str| time_in(it, Timeouts::ELECTION_MS))]
    election_timeout: Option<u64>,
    /// Time that a command waits for a leader before it fails; 500ms to 30s, and at least two
    /// election timeouts [default: 4.5s, or five election timeouts if that is more]
    #[arg(long, value_name = "TIME", value_parser = |it: &str| time_in(it, Timeouts::REQUEST_MS))]
    request_timeout: Option<u64>,
    /// Threads that serve the clients of a busy node, including its event loop; 1 uses only the
    /// event loop [default: the cores for each node on this machine less one, from 1 to 6]
    #[arg(long, value_name = "COUNT")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=i64::from(IO_THREADS_MAX)))]
    io_threads: Option<u16>,
    /// Use the IO threads under any load, for tests
    #[arg(long, hide = true)]
    io_threads_always_active: bool,
    /// Give the user 'default' all rights and the password of --password-file again, in the whole
    /// cluster. If you are locked out, restart one node once with this flag
    #[arg(long)]
    pub(crate) reset_default_user: bool,
    /// Hand no leadership over for slowness, for tests on a crowded machine
    #[arg(long, hide = true)]
    keep_slow_leaders: bool,
}

impl OperationFlags {
    /// A node's options with these flags and this password. Fails if the timeouts don't fit each
    /// other, or if a reset lacks its password.
    pub(crate) fn options(
        &self,
        password: Option<&Reloading<PasswordHash>>,
    ) -> anyhow::Result<NodeOptions> {
        let timeouts = Timeouts::new(self.election_timeout, self.request_timeout);
        let timeouts = timeouts.map_err(anyhow::Error::msg)?;
        let password = password.map(|password| *password.in_force());
        ensure!(
            password.is_some() || !self.reset_default_user,
            "--reset-default-user needs the new password: add --password-file FILE"
        );
        Ok(NodeOptions {
            password,
            resets_default_user: self.reset_default_user,
            keeps_slow_leaders: self.keep_slow_leaders,
            log_level: self.log_level,
            ..timeouts.options()
        })
    }

    /// The threads for a node's client sockets.
    pub(crate) fn io_threads(&self) -> IoThreads {
        IoThreads { count: self.io_threads, is_always_active: self.io_threads_always_active }
    }

    /// These flags as arguments for another process.
    pub(crate) fn words(&self) -> impl Iterator<Item = String> {
        let words = [
            Some(format!("--log-level={}", self.log_level.setting())),
            (self.log_format == LogFormat::Json).then(|| "--log-format=json".to_owned()),
            self.election_timeout.map(|millis| format!("--election-timeout={millis}ms")),
            self.request_timeout.map(|millis| format!("--request-timeout={millis}ms")),
            self.io_threads.map(|count| format!("--io-threads={count}")),
            self.io_threads_always_active.then(|| "--io-threads-always-active".to_owned()),
            self.reset_default_user.then(|| "--reset-default-user".to_owned()),
            self.keep_slow_leaders.then(|| "--keep-slow-leaders".to_owned()),
        ];
        words.into_iter().flatten()
    }
}

fn log_level(text: &str) -> Result<LogLevel, &'static str> {
    LogLevel::parse(text).ok_or("must be debug, info, warning or error")
}

fn log_format(text: &str) -> Result<LogFormat, &'static str> {
    match text.to_lowercase().as_str() {
        "text" => Ok(LogFormat::Text),
        "json" => Ok(LogFormat::Json),
        _ => Err("must be text or json"),
    }
}

/// Parses a time with its unit into milliseconds, which must lie within `millis`.
fn time_in(text: &str, millis: RangeInclusive<u64>) -> Result<u64, String> {
    let least = millis.start();
    let most_seconds = millis.end() / 1_000;
    let time = units::millis(text).filter(|time| millis.contains(time));
    time.ok_or_else(|| format!("give a time with its unit, from {least}ms to {most_seconds}s"))
}
