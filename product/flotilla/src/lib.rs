//! The `flotilla` program: nodes, local clusters, a shell, and the operator's tools.
//!
//! This crate turns a command line into a configuration, and has no logic of a node. The crate
//! `server` runs nodes, `tools` has the subcommands that ask a cluster, and `bench` the load
//! generator.
//!
//! | modules | do |
//! |---|---|
//! | `arguments`, `node_flags`, `tls` | define the subcommands and flags |
//! | `command_line`, `settings`, `paths` | parse those, with the values of a file and of the environment |
//! | `serve`, `node`, `redis_server` | configure the nodes of this process |
//! | `up`, `children`, `cluster_file`, `banner` | run a local cluster as child processes |
//! | `shell`, `inspect`, `manuals` | are subcommands of their own |

mod arguments;
mod banner;
mod children;
mod cluster_file;
mod command_line;
mod inspect;
mod manuals;
mod node;
mod node_flags;
mod paths;
mod redis_server;
mod serve;
mod settings;
mod shell;
mod tls;
mod up;

use std::process::ExitCode;

use flotilla_server::{LogFormat, LogLevel};
use flotilla_tools::{
    backup, groups, halted, locate, members, migrate, plan, restore, status, top, upgrade,
};

use crate::arguments::Verb;

/// `Cargo.toml` keeps the debug assertions of this crate on in unoptimized builds.
const IS_UNOPTIMIZED: bool = cfg!(debug_assertions);
const UNOPTIMIZED: &str =
    "This build is unoptimized, and several times slower: use --release to measure or deploy.";

/// Runs the subcommand on the command line, and prints its error, if any.
pub fn run() -> ExitCode {
    let words = redis_server::with_verb(std::env::args_os().collect());
    let arguments = settings::arguments(words, |name| std::env::var_os(name))
        .unwrap_or_else(|error| arguments::explained(error).exit());
    let log_format = arguments.verb.operation().map_or_default(|it| it.log_format);
    // `redis-server` prepares the process itself, once it has read its configuration.
    if !matches!(arguments.verb, Verb::RedisServer(_)) {
        prepare_process(&arguments.verb);
    }
    let outcome = match arguments.verb {
        Verb::Up(up) => up::run(&up),
        Verb::Run(run) => node::run_listed(&run),
        Verb::Serve(serve) => serve::run(&serve),
        Verb::RedisServer(server) => redis_server::run(&server.words),
        Verb::Leave(leave) => members::leave(&leave),
        Verb::Stay(nodes) => members::stay(&nodes),
        Verb::Set(set) => flotilla_tools::settings::set(&set),
        Verb::NodeOfUp(node) => node::run_of_up(&node),
        Verb::Shell(shell) => shell::run(&shell),
        Verb::Status(status) => status::run(&status),
        Verb::Top(asked) => top::run(&asked, terminal_size),
        Verb::Upgrade(upgrade) => upgrade::run(&upgrade),
        Verb::Retry(retry) => halted::retry(&retry),
        Verb::Skip(skip) => halted::skip(&skip),
        Verb::Backup(backup) => backup::run(&backup),
        Verb::Restore(restore) => restore::run(&restore),
        Verb::Changes(changes) => flotilla_tools::archive::changes::run(&changes),
        Verb::Import(import) => migrate::import::run(&import),
        Verb::Export(export) => migrate::export::run(&export),
        Verb::Compare(compare) => migrate::compare::run(&compare),
        Verb::Bench(bench) => flotilla_bench::run(&bench),
        Verb::Manuals { share } => manuals::run(&share),
        Verb::Plan(plan) => plan::run(&plan),
        Verb::Groups(asked) => groups::run(&asked),
        Verb::Where(asked) => locate::run(&asked),
        Verb::Inspect(asked) => inspect::run(&asked),
    };
    match outcome {
        Ok(code) => code,
        Err(error) if is_closed_pipe(&error) => ExitCode::SUCCESS,
        // A collector of JSON lines must get the last error in that format too.
        Err(error) if log_format == LogFormat::Json => {
            flotilla_server::log_line(LogLevel::Error, format_args!("{error:#}"));
            ExitCode::FAILURE
        }
        Err(error) => {
            let text = format!("error: {error:#}\n");
            // `eprintln!` would panic if standard error is closed.
            let _ = std::io::Write::write_all(&mut std::io::stderr(), text.as_bytes());
            ExitCode::FAILURE
        }
    }
}

/// Starts the log, protects this process's files and nodes, and warns of variables without effect.
fn prepare_process(verb: &Verb) {
    let log = verb.operation().map(|it| (it.log_level, it.log_format));
    let (log_level, log_format) = log.unwrap_or_default();
    flotilla_server::start_log(log_level, log_format);
    // Only manuals and measurements hold neither keys nor password hashes.
    if !matches!(verb, Verb::Manuals { .. } | Verb::Bench(_)) {
        flotilla_server::create_private_files();
    }
    // `up` belongs to its terminal, and stops with it.
    if verb.operation().is_some()
        && let Err(error) = flotilla_server::ignore_stray_signals(!matches!(verb, Verb::Up(_)))
    {
        flotilla_server::warn(error);
    }
    // The banner of `up` says so for all its nodes.
    if IS_UNOPTIMIZED && matches!(verb, Verb::Run(_) | Verb::Serve(_)) {
        flotilla_server::log_line(LogLevel::Info, format_args!("{UNOPTIMIZED}"));
    }
    for warning in settings::variables::warnings(verb, std::env::vars_os()) {
        flotilla_server::warn(warning);
    }
}

/// The columns and the rows of the terminal.
fn terminal_size() -> Option<top::TerminalSize> {
    let (columns, rows) = rustyline::DefaultEditor::new().ok()?.dimensions()?;
    Some((columns.into(), rows.into()))
}

/// Whether the reader of standard output, such as `head`, has closed the pipe. A broken network
/// connection differs in that its error always has context.
fn is_closed_pipe(error: &anyhow::Error) -> bool {
    let kind = error.downcast_ref::<std::io::Error>().map(std::io::Error::kind);
    kind == Some(std::io::ErrorKind::BrokenPipe) && error.chain().count() == 1
}

#[cfg(test)]
mod tests {
    use anyhow::Context as _;

    use super::*;

    #[test]
    fn a_broken_connection_is_no_closed_pipe() {
        let broken = || Err::<(), _>(std::io::Error::from(std::io::ErrorKind::BrokenPipe));
        assert!(is_closed_pipe(&broken().expect_err("it is broken").into()));
        let connection = broken().context("the connection broke").expect_err("it is broken");
        assert!(!is_closed_pipe(&connection));
    }
}
