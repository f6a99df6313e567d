//! The node as a service: `daemonize`, `pidfile`, and systemd's notice of readiness.
//!
//! `daemonize` does not fork. The process starts the same command again in the background, and acts
//! as that child's supervisor until the child is ready. So the shell gets an exit code and the
//! error of a failed start, and a script can connect as soon as the command returns.

use std::ffi::OsString;
use std::io::{self, Read as _, Write as _};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, ExitCode, Stdio};
use std::time::{Duration, Instant};
use std::{env, fs};

use anyhow::Context as _;

use super::syntax::without_dash;
use super::{VERB, random_secret};

/// The variable with the socket on which a supervisor waits for readiness.
pub(super) const NOTIFY_SOCKET: &str = "NOTIFY_SOCKET";
/// A node that loads for longer, or waits for other nodes, goes on in the background.
const START_WAIT: Duration = Duration::from_secs(5);
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// Starts the node in the background, and waits until it is ready or has failed. `input` is the
/// configuration from standard input.
pub(super) fn daemonize(words: &[OsString], input: &[u8]) -> anyhow::Result<ExitCode> {
    // An abstract socket needs no file, and its random name keeps other starts apart.
    let name = format!("flotilla-{}", random_secret()?);
    let socket = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name)?)?;
    socket.set_read_timeout(Some(LOOK_EVERY))?;
    let program = env::current_exe().context("can't find the flotilla executable")?;
    let mut command = Command::new(program);
    let (words, reads_input) = without_dash(words);
    // The last directive counts, so the child stays in the foreground. `-` must remain the last
    // word.
    command.arg0("flotilla").arg(VERB).args(words).args(["--daemonize", "no"]);
    command.args(reads_input.then_some("-"));
    // In its own process group, the child gets no signals from the terminal.
    command.env(NOTIFY_SOCKET, format!("@{name}")).process_group(0);
    command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut child = command.spawn().context("can't start the node in the background")?;
    child.stdin.take().expect("it is piped").write_all(input)?;
    let until = Instant::now() + START_WAIT;
    // Any message means that the child is ready.
    while socket.recv(&mut [0; 16]).is_err() && Instant::now() < until {
        if child.try_wait()?.is_some() {
            let mut errors = Vec::new();
            child.stderr.take().expect("it is piped").read_to_end(&mut errors)?;
            io::stderr().write_all(&errors)?;
            return Ok(ExitCode::FAILURE);
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Tells a waiting supervisor that the node is ready, by the protocol of `sd_notify`.
pub(super) fn notify_ready() -> io::Result<()> {
    let Some(socket) = env::var_os(NOTIFY_SOCKET) else { return Ok(()) };
    let address = match socket.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(&socket)?,
    };
    UnixDatagram::unbound()?.send_to_addr(b"READY=1\n", &address).map(drop)
}

/// Writes the id of this process into a file that everybody can read.
pub(super) fn write_pid(file: &Path) -> io::Result<()> {
    fs::write(file, format!("{}\n", std::process::id()))?;
    // This process's umask would hide the file from other users.
    fs::set_permissions(file, fs::Permissions::from_mode(0o644))
}

/// Removes the pid file, unless it names another process: a second start that has failed must not
/// remove the first one's file.
pub(super) fn remove_pid(file: &Path) {
    if fs::read_to_string(file).is_ok_and(|text| text.trim() == std::process::id().to_string()) {
        let _ = fs::remove_file(file);
    }
}
