//! Imports the files that Redis has left, when the node's data directory is new.
//!
//! `redis_server/mod.rs` calls [`run`] before the real node starts. The node first runs on a
//! private port with a random password, and `flotilla import` fills it. So no client sees half of
//! the data, and the users' rules don't hinder the import.
//!
//! # Invariants
//! - A node never serves a partial import. A marker file is durable before the import writes
//!   anything, and is removed last. After a crash, the marker makes the next start delete the
//!   node's files and begin anew.
//! - Without a marker, a directory that has a log or a snapshot is left alone.
//! - Redis's files are only read.
//! - A node never starts beside a file that Redis would load, and that the node has not seen.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::mpsc::channel;
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use clap::Parser as _;
use flotilla_cli::login::Login;
use flotilla_server::{
    Config, CredentialFiles, LinkSecrets, Listening, LogLevel, PasswordHash, PortSetting, Serve,
    Startup, is_known_nearby, log_line, record_files,
};
use rustix::fs::{FlockOperation, flock};

use super::data_files::DataFiles;
use super::plan::Plan;
use super::random_secret;
use crate::arguments::{Arguments, Verb};

/// The name of the marker, in the data directory.
const MARKER: &str = "import-is-incomplete";
/// The time limit of the `SHUTDOWN` that ends the private node.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// The error of a start that another start of the same directory has overtaken.
const OVERTAKEN: &str = "another process has just begun to use it: stop that process";

/// Imports Redis's files, if there are any and the node has no data yet. Fails if a node with data
/// finds a file that was put there since.
pub(super) fn run(plan: &Plan, config: &Config) -> anyhow::Result<()> {
    let data = &config.data;
    let marker = data.join(MARKER);
    let files = DataFiles::find(plan)?;
    let source = files.source();
    let shown = |path: &Path| path.display().to_string();
    let unusable = || format!("the data directory {}", shown(data));
    let record = || record_files(data, &files.all()).with_context(unusable);
    let has_marker = marker.exists();
    if !has_marker && !own_files(data).is_empty() {
        files.check_known(data)?;
        return record();
    }
    if !has_marker && source.is_none() {
        return record();
    }
    // A node with other seeds may join an existing cluster, whose data must not mix with the
    // file's.
    let seeds = config.options.serve.as_ref().map(|serve| serve.seeds.as_slice());
    let is_sole_seed = config.layout.nodes.len() == 1 && seeds == Some(&config.layout.nodes);
    if !is_sole_seed && let Some(source) = source {
        ensure!(
            is_known_nearby(source),
            "{} can't be loaded, since this node has other seeds. Move the file away and start \
             again; `flotilla import` then copies it into the cluster",
            shown(source)
        );
    }
    let _lock = lock_marker(data, &marker, has_marker).with_context(unusable)?;
    // Any files here are those of an import that has not ended.
    let clear = || own_files(data).iter().try_for_each(fs::remove_file);
    clear()?;
    let outcome = if is_sole_seed && let Some(source) = source {
        log_line(LogLevel::Info, format_args!("importing {} into {}", shown(source), shown(data)));
        import(source, config).with_context(|| {
            format!(
                "can't import {}. To start without it, move it away; `flotilla import` can then \
                 copy it, with the flags named here",
                shown(source)
            )
        })
    } else {
        Ok(())
    };
    if outcome.is_ok() {
        record()?;
    } else {
        // The partial data must be gone, durably, before the marker goes.
        clear()?;
        File::open(data)?.sync_all()?;
    }
    fs::remove_file(&marker)?;
    File::open(data)?.sync_all()?;
    outcome
}

/// The node's log files and snapshots in a directory; none if the directory can't be read.
fn own_files(data: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(data).into_iter().flatten().flatten();
    let own =
        entries.filter(|it| it.file_name().to_str().is_some_and(flotilla_storage::is_own_file));
    own.map(|entry| entry.path()).collect()
}

/// Locks the marker against another start. Creates it durably, unless the caller has seen one
/// (`has_marker`). Fails if another start has changed the directory since the caller has looked:
/// the files may then be those of a running node.
fn lock_marker(data: &Path, marker: &Path, has_marker: bool) -> anyhow::Result<File> {
    flotilla_server::create_durably(data)?;
    let file = match File::options().write(true).create_new(!has_marker).open(marker) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::AlreadyExists) => {
            bail!(OVERTAKEN);
        }
        opened => opened?,
    };
    let is_locked = flock(&file, FlockOperation::NonBlockingLockExclusive).is_ok();
    ensure!(is_locked, "another process is importing into it: stop that process");
    // The lock's last holder removes the marker before it lets go.
    ensure!(file.metadata()?.nlink() > 0, OVERTAKEN);
    if !has_marker && !own_files(data).is_empty() {
        fs::remove_file(marker)?;
        File::open(data)?.sync_all()?;
        bail!(OVERTAKEN);
    }
    File::open(data)?.sync_all()?;
    Ok(file)
}

/// Runs the node privately until the import has ended. The node runs on this thread, and another
/// thread imports and then stops the node.
fn import(source: &Path, config: &Config) -> anyhow::Result<()> {
    // The listener only finds a free port, and is closed at once.
    let address = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?.to_string();
    let password = random_secret()?;
    let (started, has_started) = channel();
    let (ended, outcome) = channel();
    let node = Config { started: Some(started), ..private(config, &address, &password)? };
    let flags = ["--no-auth-warning", "--at", &address, "--pass", &password];
    let words = ["flotilla", "import"].into_iter().chain(flags).map(OsString::from);
    let words: Vec<OsString> = words.chain([source.into()]).collect();
    let login = Login::of_server("", &password, None)?;
    thread::spawn(move || {
        if has_started.recv().is_ok() {
            let _ = ended.send(run_verb(words));
            let client = login.connect(&address, STOP_TIMEOUT);
            let _ = client.and_then(|mut client| client.command(&[b"SHUTDOWN"]));
        }
    });
    flotilla_server::run(vec![node])?;
    // The outcome is sent before the `SHUTDOWN`. Without one, a signal has stopped the node.
    outcome.try_recv().unwrap_or_else(|_| Err(anyhow!("the node was stopped")))
}

/// Runs `flotilla import` with this command line, in this process.
fn run_verb(words: Vec<OsString>) -> anyhow::Result<()> {
    let Verb::Import(import) = Arguments::try_parse_from(words)?.verb else {
        unreachable!("the words name that verb");
    };
    let code = flotilla_tools::migrate::import::run(&import)?;
    ensure!(code == std::process::ExitCode::SUCCESS, "not all data has arrived");
    Ok(())
}

/// The same node, which only this process can use: it listens on `address` alone, and needs
/// `password`.
fn private(config: &Config, address: &str, password: &str) -> anyhow::Result<Config> {
    let mut node = Config {
        bind: None,
        cluster_port: PortSetting::Off,
        sentinel_port: PortSetting::Off,
        http_port: PortSetting::Off,
        tls: None,
        listening: Listening::default(),
        files: None,
        credentials: CredentialFiles::default(),
        // As in Redis, `maxmemory` does not limit the load: the importer shares the process, and a
        // cache evicts afterwards.
        max_memory: config
            .max_memory
            .map(|limit| limit.saturating_mul(2).max(flotilla_server::default_memory_limit())),
        ..config.clone()
    };
    node.layout.nodes = vec![address.to_owned()];
    let options = &mut node.options;
    let alone = |serve| Serve { seeds: vec![address.to_owned()], founding_delay_ms: 0, ..serve };
    options.serve = options.serve.take().map(alone);
    options.startup = Startup::default();
    options.password = Some(PasswordHash::of(password.as_bytes()));
    options.resets_default_user = false;
    // Without a secret, any local client could pose as a node.
    options.link_secrets = LinkSecrets::new([random_secret()?.as_bytes()]);
    options.log_level = LogLevel::Warning;
    Ok(node)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn start_that_saw_the_marker_of_a_finished_import_fails() {
        let directory = tempfile::tempdir().expect("a directory for the test");
        let data = directory.path();
        let marker = data.join(MARKER);
        let first = lock_marker(data, &marker, false).expect("the directory is new");
        assert!(lock_marker(data, &marker, true).is_err(), "the import is running");
        fs::remove_file(&marker).expect("the marker exists");
        drop(first);
        assert!(lock_marker(data, &marker, true).is_err(), "the import has ended");
        assert!(!marker.exists());
    }
}
