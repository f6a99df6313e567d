//! A temporary `redis-server` that syncs every write, as a baseline on the same machine.
//!
//! The baseline is a single server, so an acknowledged write is on one disk, whereas Flotilla
//! stores it on a majority of the replicas. All settings are defaults except these:
//!
//! | setting | why |
//! |---|---|
//! | `appendonly yes`, `appendfsync always` | a write is on the disk before its reply, as in Flotilla |
//! | `save ""` | the log is enough; a snapshot during a run would slow the server |
//! | `auto-aof-rewrite-percentage 0` | so would a rewrite of the log |
//! | `maxmemory`, `maxmemory-policy` | those of the other system, if that evicts keys |

use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use flotilla_cli::login::Login;
use tempfile::TempDir;

use super::system::System;

const PROGRAM: &str = "redis-server";
/// The timeout for the server's startup.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval for checking whether the server has started.
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// The type numbers of the file systems that keep their data in memory, from `linux/magic.h`.
const TMPFS: u32 = 0x0102_1994;
const RAMFS: u32 = 0x8584_58f6;

/// A running server. Dropping this value kills the server and removes its directory.
#[derive(Debug)]
pub(crate) struct BaselineServer {
    child: Child,
    address: SocketAddr,
    directory: TempDir,
}

impl BaselineServer {
    /// Starts the server on a free port, with its log in a new directory below `parent`. `other` is
    /// the system that the server is compared with.
    pub(crate) fn start(parent: &Path, other: &System) -> anyhow::Result<Self> {
        let directory = tempfile::Builder::new()
            .prefix("flotilla-bench-redis-")
            .tempdir_in(parent)
            .with_context(|| format!("can't create a directory in {}", parent.display()))?;
        // The listener only finds a free port, and is closed at once.
        let address = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?;
        let eviction = other.eviction.iter();
        let eviction = eviction.map(|(limit, policy)| {
            ["--maxmemory", limit.as_str(), "--maxmemory-policy", policy.as_str()]
        });
        let child = Command::new(PROGRAM)
            .args(["--bind", "127.0.0.1", "--port", &address.port().to_string()])
            .arg("--dir")
            .arg(directory.path())
            .args(["--appendonly", "yes", "--appendfsync", "always"])
            .args(["--save", "", "--auto-aof-rewrite-percentage", "0"])
            .args(["--daemonize", "no", "--logfile", "redis.log"])
            .args(eviction.flatten())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn();
        let child = match child {
            Err(error) if error.kind() == ErrorKind::NotFound => bail!(
                "--vs-redis needs {PROGRAM}, which is not installed: on Debian or Ubuntu, run \
                 `apt-get install redis-server`"
            ),
            outcome => outcome.with_context(|| format!("can't start {PROGRAM}"))?,
        };
        let mut server = Self { child, address, directory };
        server.wait_until_ready()?;
        Ok(server)
    }

    /// The server as a system to put under load.
    pub(crate) fn system(&self) -> anyhow::Result<System> {
        let at = [self.address.to_string()];
        let pids = [self.child.id()];
        let mut system = System::look_at(&at, &pids, &Login::default(), false)?;
        let kind = rustix::fs::statfs(self.directory.path())?.f_type as u32;
        if matches!(kind, TMPFS | RAMFS) {
            let caveat = "redis-server's log is in memory: choose a disk with --redis-data";
            system.caveats.push(caveat.to_owned());
        }
        Ok(system)
    }

    fn wait_until_ready(&mut self) -> anyhow::Result<()> {
        let until = Instant::now() + START_TIMEOUT;
        loop {
            if let Some(status) = self.child.try_wait()? {
                bail!("{PROGRAM} exited at startup ({status}): {}", self.last_words());
            }
            if std::net::TcpStream::connect(self.address).is_ok() {
                return Ok(());
            }
            if Instant::now() > until {
                bail!("{PROGRAM} is not listening on {}: {}", self.address, self.last_words());
            }
            thread::sleep(LOOK_EVERY);
        }
    }

    /// The last line of the server's log, for an error.
    fn last_words(&self) -> String {
        let log = std::fs::read_to_string(self.directory.path().join("redis.log"));
        log.ok().and_then(|log| log.lines().last().map(str::to_owned)).unwrap_or_default()
    }
}

impl Drop for BaselineServer {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
