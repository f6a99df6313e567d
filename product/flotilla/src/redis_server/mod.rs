//! `flotilla redis-server`: one durable node, from the file and the flags of Redis or Valkey.
//!
//! The node is one of `serve` with other defaults, so the flags of `serve` let it join others. A
//! directive that has no meaning here is named in the log. A directive that would restrict access,
//! and that the node can't honour, ends the start.
//!
//! A *directive* is a line of `redis.conf`, or the flag of the same name. A start takes these
//! steps:
//!
//! 1. [`syntax`] reads the file and the flags into a list of directives.
//! 2. [`plan`] checks each directive ([`shapes`], [`foreign`]), and derives the flags of `serve`.
//! 3. [`supervision`] may start the same command in the background instead.
//! 4. [`neighbours`] chooses the data directory, and [`first_import`] fills a new one from Redis's
//!    [`data_files`].
//! 5. The node runs, and [`rewrite`] handles its `CONFIG REWRITE`.

mod data_files;
mod first_import;
mod foreign;
mod neighbours;
mod plan;
mod rewrite;
mod shapes;
mod supervision;
mod syntax;
#[cfg(test)]
mod tests;

use std::ffi::OsString;
use std::fmt::Write as _;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::mpsc::{Sender, channel};
use std::{env, thread};

use anyhow::Context as _;
use flotilla_server::{
    Config, LogLevel, LogTarget, SETTINGS, Setting, SettingScope, log_line, warn,
};
use rustix::rand::{GetRandomFlags, getrandom};

use self::neighbours::Claim;
use self::plan::Plan;
use self::syntax::Configuration;
use crate::arguments::{Serve, Verb};

const VERB: &str = "redis-server";
/// The names of links to this program that stand for the subcommand.
const LINKS: [&str; 2] = [VERB, "valkey-server"];

const USAGE: &str = "\
Start one durable node from the configuration file and the flags of redis-server

Usage: redis-server [redis.conf] [--DIRECTIVE VALUE ...] [-]
       redis-server --port 6379 --requirepass PASSWORD --dir /var/lib/redis

With -, directives are also read from standard input.

The flags of `flotilla serve` work too. Other directives of Redis and Valkey are named in the log
and have no effect, or are refused if they would restrict access.

Directives:
";

/// Inserts the subcommand if the program runs through a link, or if the arguments can only be those
/// of `redis-server`, as for Redis's image. `words` begins with the program's name.
pub(crate) fn with_verb(mut words: Vec<OsString>) -> Vec<OsString> {
    let name = words.first().and_then(|program| Path::new(program).file_name());
    let is_link = name.is_some_and(|name| LINKS.iter().any(|link| name == *link));
    let is_of_redis = words.get(1).is_some_and(|first| {
        Path::new(first).extension().is_some_and(|it| it == "conf")
            || first.to_str().is_some_and(is_directive)
    });
    let has_verb = || {
        let program = crate::settings::command();
        words.iter().skip(1).any(|word| program.find_subcommand(word).is_some())
    };
    if is_link || (is_of_redis && !has_verb()) {
        words.insert(1, VERB.into());
    }
    words
}

/// Whether a word is `--name`, `--name=value` or `--name value` for a directive of Redis.
fn is_directive(word: &str) -> bool {
    let Some(flag) = word.strip_prefix("--") else { return false };
    let name = flag.split([' ', '=']).next().unwrap_or_default();
    Setting::find(name).is_some() || foreign::is_known(name) || ["include", "user"].contains(&name)
}

/// Runs the subcommand until the process is told to stop.
pub(crate) fn run(words: &[OsString]) -> anyhow::Result<ExitCode> {
    if let Some(text) = words.first().and_then(|word| description(word.to_str()?)) {
        std::io::stdout().lock().write_all(text.as_bytes())?;
        return Ok(ExitCode::SUCCESS);
    }
    let mut configuration = Configuration::read(words)?;
    let input = std::mem::take(&mut configuration.input);
    let plan = Plan::new(configuration)?;
    let serve = plan.serve(|name| env::var_os(name))?;
    let is_supervised = match plan.text("supervised").as_deref() {
        Some("auto") => env::var_os(supervision::NOTIFY_SOCKET).is_some(),
        mode => mode.is_some_and(|mode| mode != "no"),
    };
    // As in Redis, a supervised server stays in the foreground.
    if plan.is_on("daemonize")? && !is_supervised {
        return supervision::daemonize(words, &input);
    }
    // The process is prepared like one of `serve`, whose flags are known only now.
    let verb = Verb::Serve(serve);
    crate::prepare_process(&verb);
    let Verb::Serve(serve) = verb else { unreachable!("the verb has not changed") };
    let log_file = plan.path("logfile");
    flotilla_server::log_to(log_file.clone().map_or(LogTarget::Output, LogTarget::File))
        .with_context(|| {
            format!("can't open the logfile {}", plan.text("logfile").unwrap_or_default())
        })?;
    let outcome = start(&plan, serve);
    plan.path("pidfile").inspect(|file| supervision::remove_pid(file));
    // The caller prints the error to standard error, which nobody reads for a daemon.
    if log_file.is_some()
        && let Err(error) = &outcome
    {
        log_line(LogLevel::Error, format_args!("{error:#}"));
    }
    outcome
}

/// Configures the node, warns of all that has no effect, and runs the node until it stops.
fn start(plan: &Plan, mut serve: Serve) -> anyhow::Result<ExitCode> {
    // The claim must last as long as the node runs.
    let _claim = claim_data(plan, &mut serve)?;
    let config = plan.config(serve)?;
    let has_password = config.options.password.is_some();
    for (variable, directive) in foreign::variables(has_password) {
        if env::var_os(&variable).is_some_and(|value| !value.is_empty()) {
            warn(format_args!("the variable {variable} has no effect here: use {directive}"));
        }
    }
    if !plan.ignored.is_empty() {
        let names = plan.ignored.iter().map(String::as_str).collect::<Vec<_>>().join(", ");
        warn(format_args!("these directives have no effect, and every write is synced: {names}"));
    }
    for name in &plan.unknown {
        warn(format_args!(
            "the directive {name} is unknown, and ignored: a newer Redis may have it"
        ));
    }
    if plan.ignored.contains("databases") {
        warn("a node has 16 databases, whatever `databases` says: SELECT fails from 16 on");
    }
    first_import::run(plan, &config)?;
    let kind = if config.listening.has_no_plain_port { "unix" } else { "tcp" };
    let started = Some(announcer(kind, plan.path("pidfile")));
    crate::node::start(vec![Config { started, ..config }])
}

/// Chooses the data directory and sets it in `serve`. Returns `None` if the start names a
/// directory.
fn claim_data(plan: &Plan, serve: &mut Serve) -> anyhow::Result<Option<Claim>> {
    if serve.node.data.is_some() {
        return Ok(None);
    }
    let default = plan.default_data();
    let shown = default.display();
    let claim = Claim::new(&default, &plan.listener(serve));
    let claim = claim.with_context(|| format!("can't use the data directory {shown}"))?;
    if claim.data != default {
        let own = claim.data.display();
        warn(format_args!("{shown} belongs to another server: this one keeps its data in {own}"));
    }
    serve.node.data = Some(claim.data.clone());
    Ok(Some(claim))
}

/// Starts the thread that announces the node once it serves clients, and returns the way to wake
/// that thread. `kind` is `tcp` or `unix`.
fn announcer(kind: &'static str, pid_file: Option<PathBuf>) -> Sender<()> {
    let (started, has_started) = channel();
    thread::spawn(move || {
        if has_started.recv().is_err() {
            return;
        }
        // As in Redis, this is no reason to stop: stock files name a directory that only root has.
        if let Some(file) = pid_file
            && let Err(error) = supervision::write_pid(&file)
        {
            warn(format_args!("can't write the pidfile {}: {error}", file.display()));
        }
        // This is Redis's own line, for which scripts wait.
        log_line(LogLevel::Info, format_args!("Ready to accept connections {kind}"));
        if let Err(error) = supervision::notify_ready() {
            warn(format_args!("can't tell the supervisor that the node is ready: {error}"));
        }
    });
    started
}

/// The output of `--help` or `--version`; `None` for any other flag.
fn description(flag: &str) -> Option<String> {
    match flag {
        // Test harnesses take the first number for the version of Redis.
        "--version" | "-v" => Some(format!(
            "Redis server v={} flotilla={}\n",
            flotilla_server::REDIS_VERSION,
            env!("CARGO_PKG_VERSION")
        )),
        "--help" | "-h" => {
            let mut text = USAGE.to_owned();
            let is_shown =
                |it: &&Setting| !matches!(it.scope, SettingScope::Stored | SettingScope::Fixed);
            for setting in SETTINGS.iter().filter(is_shown) {
                _ = writeln!(text, "  --{:<28}{}", setting.name, setting.summary);
            }
            Some(text)
        }
        _ => None,
    }
}

/// A text that nobody can guess.
fn random_secret() -> anyhow::Result<String> {
    let mut bytes = [0; 16];
    getrandom(&mut bytes, GetRandomFlags::empty()).context("can't get random numbers")?;
    Ok(format!("{:032x}", u128::from_le_bytes(bytes)))
}
