//! `flotilla up`: a local cluster, ready to use.
//!
//! The nodes are child processes of this binary, and exit when this process ends for any reason. If
//! a node exits on its own, `up` reports the exit and the cluster continues without that node,
//! until `SIGCONT` asks for its restart.
//!
//! The first start writes the cluster's options to `cluster.json` (`cluster_file.rs`). A later
//! start with the same directory restarts that cluster, and refuses other options. A start checks
//! its flags and ports before it creates anything, and one `up` at a time may use a directory.
//! `children.rs` starts and stops the processes.

use std::fs::File;
use std::io::Write as _;
use std::net::{IpAddr, Ipv4Addr, TcpListener};
use std::path::Path;
use std::process::ExitCode;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, bail};
use flotilla_cli::login::{Login, Refused};
use flotilla_cli::signals;
use flotilla_server::Status;
use flotilla_shard::{MAX_NODES, NodeId};
use flotilla_tools::status::ask;
use rustix::fs::{FlockOperation, flock};
use signal_hook::consts::SIGCONT;
use signal_hook::iterator::Signals;

use crate::arguments::Up;
use crate::banner;
use crate::children::Children;
use crate::cluster_file::{CLUSTER_FILE, ClusterFile, ClusterOptions};
use crate::tls::TestCertificates;

const DEFAULT_PROCESSES: usize = 3;
const DEFAULT_SHARDS: usize = 1;
const DEFAULT_REPLICAS: usize = 3;
pub(crate) const DEFAULT_PORT: u16 = 7001;

/// The interval for checking whether nodes are ready and still running.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// Runs the subcommand until a signal arrives or all nodes have exited.
pub(crate) fn run(up: &Up) -> anyhow::Result<ExitCode> {
    let found = ClusterFile::read(&up.data.join(CLUSTER_FILE))?;
    // Lock first: if the cluster is already running, advice about its options would mislead.
    let locked = found.as_ref().map(|_| lock(&up.data)).transpose()?;
    let file = match found {
        Some(found) => found.checked_against(up)?,
        None => ClusterFile::new(asked(up)?, up.spread_leaders)?,
    };
    // Wrong flags fail here, before anything is created.
    up.operation.options(up.password.read()?.as_deref())?;
    let login = up.password.login()?;
    check_ports(&file)?;
    let sentinels = sentinel_ports(&file);
    let _locked = match locked {
        Some(locked) => locked,
        None => create(&up.data, &file)?,
    };

    let stop = stop_signals()?;
    let trial = up.tls.then(|| TestCertificates::at(&up.data)).transpose()?;
    let mut children = Children::start(up, &file, trial.as_ref())?;
    let Some(nodes) = wait_until_ready(up, &file, &mut children, &login, &stop)? else {
        children.stop();
        return Ok(ExitCode::SUCCESS);
    };
    let password_flag = login.has_password().then(|| up.password.flag());
    let authority = trial.map(|trial| trial.authority());
    let text = banner::text(
        &file,
        &up.data,
        &nodes,
        &sentinels,
        password_flag.as_deref(),
        authority.as_deref(),
    );
    std::io::stdout().lock().write_all(text.as_bytes())?;
    watch(children, &stop)
}

/// The options of a new cluster, with defaults filled in.
fn asked(up: &Up) -> anyhow::Result<ClusterOptions> {
    let lanes = up.lanes.map_or(1, usize::from);
    let nodes = up.nodes.unwrap_or(DEFAULT_PROCESSES * lanes);
    if nodes > MAX_NODES {
        bail!("a cluster has at most {MAX_NODES} nodes, not {nodes}: lower --nodes or --lanes");
    }
    let processes = nodes / lanes;
    Ok(ClusterOptions {
        nodes,
        lanes,
        shards: up.shards.unwrap_or(DEFAULT_SHARDS),
        auto_shards: up.shards.is_none(),
        replicas: up.replicas.unwrap_or(DEFAULT_REPLICAS.min(processes)),
        port: up.port.unwrap_or(DEFAULT_PORT),
    })
}

impl ClusterFile {
    /// Checks that the given options match the existing cluster. Omitted options keep its values.
    fn checked_against(self, up: &Up) -> anyhow::Result<Self> {
        let has = self.numbers;
        let same = up.nodes.is_none_or(|nodes| nodes == has.nodes)
            && up.lanes.is_none_or(|lanes| usize::from(lanes) == has.lanes)
            && up.shards.is_none_or(|shards| shards == has.shards)
            && up.replicas.is_none_or(|replicas| replicas == has.replicas)
            && up.port.is_none_or(|port| port == has.port);
        let data = up.data.display();
        if same && up.spread_leaders && self.has_leaders_together()? {
            bail!(
                "{data} holds a cluster that was created without --spread-leaders: omit that flag, \
                 or choose another directory with --data"
            );
        }
        if same {
            return Ok(self);
        }
        let advice = match up.shards.filter(|shards| *shards != has.shards) {
            Some(shards) => format!("; `flotilla set shards {shards}` changes a running cluster"),
            None => String::new(),
        };
        bail!(
            "the cluster in {data} was created with different options: --nodes {} --lanes {} \
             --shards {} --replicas {} --port {}; use these options or none, choose another \
             directory with --data, or remove {data} and everything in it{advice}",
            has.nodes,
            has.lanes,
            has.shards,
            has.replicas,
            has.port
        )
    }
}

/// The first three Sentinel ports that the nodes will get, for the banner. Call this before the
/// nodes start: a node does without a port that is taken.
fn sentinel_ports(file: &ClusterFile) -> Vec<u16> {
    let ports = (file.numbers.port..=u16::MAX).take(file.numbers.nodes);
    let ports = ports.filter_map(|port| port.checked_add(flotilla_server::SENTINEL_PORT_DISTANCE));
    ports.filter(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_ok()).take(3).collect()
}

/// Fails if a port of the nodes is taken, before anything is created.
fn check_ports(file: &ClusterFile) -> anyhow::Result<()> {
    for node in 0..file.numbers.nodes {
        let port = usize::from(file.numbers.port) + node;
        let port = u16::try_from(port).context("the cluster needs ports above 65535")?;
        flotilla_server::listen(IpAddr::V4(Ipv4Addr::LOCALHOST), port)
            .with_context(|| format!("can't start node {}; try another --port", node + 1))?;
    }
    Ok(())
}

/// Creates the data directory and its cluster file. Returns the lock of the directory.
fn create(directory: &Path, file: &ClusterFile) -> anyhow::Result<File> {
    flotilla_server::create_durably(directory)
        .with_context(|| format!("can't create {}", directory.display()))?;
    let locked = lock(directory)?;
    file.write(directory)?;
    Ok(locked)
}

/// Locks the data directory against another `up`, until the returned file is closed.
fn lock(directory: &Path) -> anyhow::Result<File> {
    let handle = File::open(directory).with_context(|| directory.display().to_string())?;
    if flock(&handle, FlockOperation::NonBlockingLockExclusive).is_err() {
        bail!(
            "another `flotilla up` is using {}: stop it, or choose another directory with --data",
            directory.display()
        );
    }
    Ok(handle)
}

/// Returns a channel that receives a message for each stop signal.
fn stop_signals() -> anyhow::Result<Receiver<()>> {
    let mut signals = Signals::new(signals::that_end()).context("can't install signal handlers")?;
    let (sender, receiver) = channel();
    thread::spawn(move || {
        for _ in signals.forever() {
            let _ = sender.send(());
        }
    });
    Ok(receiver)
}

/// Waits briefly for a stop signal, and returns whether one arrived.
fn is_asked_to_stop(stop: &Receiver<()>) -> bool {
    !matches!(stop.recv_timeout(LOOK_EVERY), Err(RecvTimeoutError::Timeout))
}

/// Waits until all remaining members are ready and returns their statuses; `None` on a stop signal.
fn wait_until_ready(
    up: &Up,
    file: &ClusterFile,
    children: &mut Children,
    login: &Login,
    stop: &Receiver<()>,
) -> anyhow::Result<Option<Vec<Status>>> {
    let mut ready: Vec<Status> = Vec::new();
    loop {
        // A node that has left the cluster never becomes ready. The others no longer list it.
        let is_done = |node: NodeId| {
            let has_left = |status: &Status| status.nodes.iter().all(|it| it.id != node.0);
            ready.iter().any(|status| status.me == node.0 || has_left(status))
        };
        let nodes = file.layout.node_ids().zip(&file.layout.nodes);
        let missing: Vec<_> = nodes.filter(|(node, _)| !is_done(*node)).collect();
        if missing.is_empty() {
            return Ok(Some(ready));
        }
        if is_asked_to_stop(stop) {
            return Ok(None);
        }
        // A process whose nodes have left exits with success.
        let failed = children.take_ended().into_iter().find(|(_, status)| !status.success());
        if let Some((name, status)) = failed {
            bail!(
                "the process of {name} exited before the cluster was ready ({status}): see its log \
                 above"
            );
        }
        if children.is_empty() {
            bail!("all nodes have exited: see their logs above");
        }
        for (_, address) in missing {
            match ask(address, login) {
                Ok(status) if status.ready => ready.push(status),
                // A wrong password stays wrong, unless the nodes are about to reset it.
                Err(error) if error.is::<Refused>() && !up.operation.reset_default_user => {
                    return Err(error);
                }
                _ => {}
            }
        }
    }
}

/// Reports the processes that exit, and restarts them at `SIGCONT`, until a stop signal arrives.
fn watch(mut children: Children, stop: &Receiver<()>) -> anyhow::Result<ExitCode> {
    let mut restarts = Signals::new([SIGCONT]).context("can't install signal handlers")?;
    while !is_asked_to_stop(stop) {
        if restarts.pending().count() > 0 {
            children.restart_ended()?;
        }
        for (name, status) in children.take_ended() {
            let text = format!(
                "{name} | the process exited unexpectedly ({status}); `kill -CONT {}` starts it \
                 again\n",
                std::process::id()
            );
            let _ = std::io::stderr().lock().write_all(text.as_bytes());
        }
        if children.is_empty() {
            bail!("all nodes have exited: see their logs above");
        }
    }
    children.stop();
    Ok(ExitCode::SUCCESS)
}
