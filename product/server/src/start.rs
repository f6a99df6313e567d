//! Starts a node: the directory, the ports, the disk, the log, the threads and the lane.
//!
//! `process.rs` calls [`run_node`] once for each node, on that node's thread. The order matters:
//!
//! 1. The ports open first, so a port in use fails the start before the directory is touched.
//!    Clients can connect, but wait in the backlog.
//! 2. The directory is locked before any of its files is read, and stays locked until the node
//!    ends. A removal of the data that a crash has interrupted is finished first.
//! 3. The HTTP port answers during recovery, which may take long.
//! 4. Recovery only reads, and the node checks the result. Data that the node rejects, such as that
//!    of another cluster, stays as it is.
//! 5. Only then does the log change files, and the lane accept clients.

use std::net::{IpAddr, SocketAddr, TcpListener};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flotilla_address::listening_ip;
use flotilla_disk::{DirectoryLock, WriteMode, overwrite_in_place};
use flotilla_node::crash_notes::CrashNotes;
use flotilla_node::{
    Boot, BootError, FORMER_DISK_IS_LOST, FirstUsers, Job, Node, Options as NodeOptions, PortKind,
    Secrets,
};
use flotilla_storage::{Options as StorageOptions, RecoverError, RecoveredLane, Recovery};
use rustix::rand::{GetRandomFlags, getrandom};

use crate::clock::Clock;
use crate::config::{Config, ServerError};
use crate::crash_file::CrashFile;
use crate::credentials::Credentials;
use crate::file_tasks::FileTasks;
use crate::frames::Frames;
use crate::job_pool::{JobPool, job_threads};
use crate::lane::{Lane, Parts};
use crate::memory::Memory;
use crate::network::Network;
use crate::opening::Opening;
use crate::ports::Ports;
use crate::probe::Probe;
use crate::process_setup::make_private;
use crate::recovering::ObservedDisk;
use crate::shared_state::{SharedState, start_watchdog};
use crate::space::{Space, total_bytes};
use crate::text_log::{Level, log_line};
use crate::tls::{Tls, TlsConfig};
use crate::tls_switch::TlsSwitch;
use crate::unix_socket::UnixSocket;
use crate::worker::Worker;
use crate::{admin, backup, dump, helper};

/// If startup takes longer than this, connections that are waiting to be accepted are closed.
const BACKLOG_AGE_MAX: Duration = Duration::from_secs(1);

/// A log segment takes at most one in this many parts of the disk, but may always have
/// [`SMALL_SEGMENT_BYTES`].
const SEGMENTS_OF_DISK: u64 = 256;
const SMALL_SEGMENT_BYTES: u64 = 4 << 20;

/// Runs a node on the calling thread until a stop is requested. A stop during the start is no
/// error.
pub(crate) fn run_node(
    config: &Config,
    mut network: Network,
    shared: Arc<SharedState>,
    memory: Option<Memory>,
) -> Result<(), ServerError> {
    let address = own_address(config)?;
    let tls = read_tls(config)?;
    if let Some(tls) = &tls {
        network.enable_tls(Arc::clone(tls));
    }
    let keep_waiting = || !shared.is_stopping();
    let optional = [config.cluster_port, config.sentinel_port, config.http_port];
    let tls_port = config.tls.as_ref().and_then(|tls| tls.port);
    // Test harnesses wait for the TCP port, and then connect to the Unix socket.
    let unix_socket = match &config.listening.unix_socket {
        Some((path, mode)) => Some(UnixSocket::open(path, *mode)?),
        None => None,
    };
    let is_only_v6 = config.listening.is_only_v6;
    let nodes = &config.layout.nodes;
    let ports = match Ports::open(address, is_only_v6, optional, tls_port, nodes, &keep_waiting)
        .and_then(|ports| ports.also_at(&config.listening.more_ips))
    {
        // The stop has ended a wait for a port.
        Err(_) if shared.is_stopping() => return Ok(()),
        ports => ports?,
    };
    let opened = Instant::now();
    // The lock lasts as long as this binding, and so until the lane has ended.
    let lock = lock_directory(&config.data)?;
    finish_removal(&config.data).map_err(ServerError::system("can't remove the data"))?;
    if let Err(error) = overwrite_in_place(&config.data) {
        log_line(
            Level::Warning,
            format_args!(
                "can't disable btrfs's copy on write ({error}): a full disk will stop the node"
            ),
        );
    }
    let probe = Probe::measure_disk(&config.data).map_err(|error| ServerError::Directory {
        path: config.data.clone(),
        reason: error.to_string(),
    })?;
    log_startup(config, address, &ports, &probe, network.accepted_max());

    let clock = Clock::new();
    let mut disk = lock.disk(probe.mode);
    let (backups, admin_end) = backup::ends(disk.another(), network.waker());
    // Only the HTTP port reads the status that the lane publishes.
    let publishes = ports.http.is_some();
    if let Some(http) = &ports.http {
        // The HTTP port reports startup progress; clients wait, connected, until the node exists.
        let http = http.try_clone().map_err(ServerError::system("can't share the HTTP port"))?;
        admin::start(http, Arc::clone(&shared), admin_end, tls.clone())?;
    }
    let seed = random()?;
    let failed = |error: RecoverError| ServerError::Recovery {
        path: config.data.clone(),
        reason: error.to_string(),
    };
    let storage = fit_to_disk(config.storage.clone(), total_bytes(&config.data));
    let read = ObservedDisk::new(&mut disk, &shared)
        .map_err(RecoverError::from)
        .and_then(|mut disk| Recovery::read_without_payloads(&mut disk, storage, seed));
    if shared.is_stopping() {
        // Nothing on disk has been changed yet.
        return Ok(());
    }
    let (recovery, lane) = read.map_err(failed)?;
    report_recovery(&lane);
    // Create the node first, so that data which the node rejects stays unmodified.
    let (crash_file, notes) = CrashFile::read(&config.data, lane.fresh);
    let credentials = Credentials::resume(config, tls.clone());
    let config = &with_credentials(config, &credentials);
    let node = start_node(config, address, &ports, &probe, lane, Arc::clone(&notes), clock)?;
    crash_file.begin(&notes);
    let log = recovery.begin(&mut disk.for_start()).map_err(failed)?;
    // Other versions, and copies of a data directory, leave files that everybody can read.
    if let Err(error) = for_own_files(&config.data, make_private) {
        log_line(Level::Warning, format_args!("can't make the data files private: {error}"));
    }
    let helper = helper::start("helper thread", disk.another(), network.waker())?;
    let file_maker = helper::start("file maker", disk.another(), network.waker())?;
    let remover = helper::start("file remover", disk.another(), network.waker())?;
    let run = |mut job: Job| {
        let began = Instant::now();
        job.run();
        job.set_duration(began.elapsed().as_micros() as u64);
        Some(job)
    };
    let threads = node.options().job_threads;
    let executor = JobPool::start("job thread", threads, network.waker(), run)?;
    let script_executor = Worker::start("script thread", network.waker(), run)?;
    let search_executor = JobPool::start("search thread", threads, network.waker(), run)?;
    let disk_probe = crate::probe::start_thread(&config.data, network.waker())?;
    let frames = Frames::new(log, disk.another(), probe.sync_micros, network.waker())?;

    let is_stale = opened.elapsed() > BACKLOG_AGE_MAX;
    accept_clients(config, ports, unix_socket, is_stale, &mut network)
        .map_err(ServerError::system("can't accept connections"))?;
    let file_tasks = FileTasks::start(config, tls.clone(), network.waker())?;
    let dump_writer = dump::DumpWriter::start(config, &network)?;
    let opening = Opening::begin(config, &mut network);
    credentials.watch(&config.data)?;
    start_watchdog(&shared)?;
    // A turn of half an election timeout may already cause elections.
    let late_micros = config.options.election_timeout_ms * 1_000 / 2;
    let space = Space::new(&config.data);
    let parts = Parts {
        node,
        clock,
        network,
        frames,
        helper,
        file_maker,
        remover,
        executor,
        disk_probe,
        script_executor,
        search_executor,
        backups,
        shared,
        space,
        memory,
        publishes,
        late_micros,
        file_tasks,
        credentials,
        dump_writer,
        opening,
        tls_switch: TlsSwitch::begin(config, tls.as_ref()),
    };
    let outcome = Lane::new(parts).run(config.stop_wait);
    crash_file.end();
    outcome
}

/// Reads the TLS files, if there are any. Fails if the node has peers, and could link to none.
fn read_tls(config: &Config) -> Result<Option<Arc<Tls>>, ServerError> {
    let Some(files) = config.tls.clone() else { return Ok(None) };
    let own = config.layout.address(config.me).unwrap_or_default();
    let tls = Tls::read(files, own)?;
    let seeds = config.options.serve.iter().flat_map(|serve| &serve.seeds);
    if config.layout.nodes.iter().chain(seeds).any(|node| node != own) {
        tls.check_links()?;
    }
    Ok(Some(Arc::new(tls)))
}

/// Returns the configuration with the password in force, and with the TLS files as settings.
fn with_credentials(config: &Config, credentials: &Credentials) -> Config {
    let mut config = config.clone();
    let options = &mut config.options;
    options.password = credentials.password().or(options.password);
    for (name, path) in config.tls.iter().flat_map(TlsConfig::settings) {
        let path = path.display().to_string();
        options.startup.settings.entry(name.to_owned()).or_insert(path);
    }
    config
}

/// Hands the client ports and the Unix socket to the network. With `is_stale`, first closes the
/// waiting connections.
fn accept_clients(
    config: &Config,
    ports: Ports,
    unix_socket: Option<UnixSocket>,
    is_stale: bool,
    network: &mut Network,
) -> std::io::Result<()> {
    // A node without peers has no clients that could have retried elsewhere.
    let closes_backlogs = is_stale && !config.listening.holds_first_clients;
    if let Some(socket) = unix_socket {
        if closes_backlogs {
            close_unix_backlog(&socket);
        }
        network.listen_at_path(socket)?;
    }
    let Ports { plain, cluster, sentinel, tls, more_plain, more_tls, .. } = ports;
    let plain = [plain].into_iter().chain(more_plain).map(|port| (Some(port), PortKind::Plain));
    // The listener that stood in for a closed plain port is dropped here.
    let plain = plain.filter(|_| !config.listening.has_no_plain_port);
    let optional = [(cluster, PortKind::Cluster), (sentinel, PortKind::Sentinel)];
    for (port, port_kind) in plain.chain(optional) {
        let Some(port) = port else { continue };
        if closes_backlogs {
            close_backlog(&port);
        }
        network.listen(port, port_kind)?;
    }
    // These backlogs hold no requests, since a TLS client first waits for the handshake.
    tls.into_iter().chain(more_tls).try_for_each(|port| network.listen_for_tls(port))
}

/// Shrinks segments on a small disk: some always exist, and space for several is kept free.
fn fit_to_disk(storage: StorageOptions, disk_bytes: u64) -> StorageOptions {
    let most = (disk_bytes / SEGMENTS_OF_DISK).max(SMALL_SEGMENT_BYTES);
    StorageOptions { segment_bytes: storage.segment_bytes.min(most), ..storage }
}

/// Closes the connections that wait to be accepted. Their clients may have timed out and retried
/// elsewhere long ago, so their stale requests must not be executed now.
fn close_backlog(port: &TcpListener) {
    while port.accept().is_ok() {}
}

/// Like [`close_backlog`], for the Unix socket.
fn close_unix_backlog(socket: &UnixSocket) {
    while socket.accept().is_ok() {}
}

/// Returns the IP address and the number of the plain port.
fn own_address(config: &Config) -> Result<SocketAddr, ServerError> {
    let me = config.me;
    let address = config.layout.address(me).ok_or_else(|| {
        let nodes = config.layout.nodes.len();
        ServerError::Address(format!("node {me} does not exist: the layout has {nodes} nodes"))
    })?;
    let port = address.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
    let wrong = || ServerError::Address(format!("'{address}' is not an address: use host:port"));
    // A node that starts with *seeds*, the addresses at which it finds its cluster, knows only
    // those.
    let others = config.options.serve.as_ref().map_or(&config.layout.nodes, |serve| &serve.seeds);
    let ip = config.bind.unwrap_or_else(|| listening_ip(address, others));
    // Any free port stands in for a closed one, until the node accepts clients.
    let port = if config.listening.has_no_plain_port { Some(0) } else { port };
    Ok(SocketAddr::new(ip, port.ok_or_else(wrong)?))
}

/// Returns an address that the node listens on and that is no loopback address, if there is one.
fn network_ip(config: &Config, address: SocketAddr) -> Option<IpAddr> {
    let more_ips = config.listening.more_ips.iter().map(|(ip, _)| *ip);
    [address.ip()].into_iter().chain(more_ips).find(|ip| !ip.is_loopback())
}

/// Creates the node from the recovered log, with the random numbers that it can't draw itself.
///
/// A node with seeds that has left its cluster loses its data here, and the process restarts.
fn start_node(
    config: &Config,
    address: SocketAddr,
    ports: &Ports,
    probe: &Probe,
    lane: RecoveredLane,
    crash_notes: Arc<CrashNotes>,
    clock: Clock,
) -> Result<Node, ServerError> {
    // The node takes this id only if its disk has none, or needs a new identity.
    let mut storage_id = [0; 16];
    for part in storage_id.as_chunks_mut::<8>().0 {
        part.copy_from_slice(&random()?.to_le_bytes());
    }
    let mut secret = [0; 32];
    for part in secret.as_chunks_mut::<8>().0 {
        part.copy_from_slice(&random()?.to_le_bytes());
    }
    let mut serve = config.options.serve.clone();
    if let Some(serve) = &mut serve {
        // A node that has left a cluster only joins (`HAS_LEFT`).
        serve.may_found &= !config.data.join(HAS_LEFT).exists();
    }
    let boot = Boot {
        layout: config.layout.clone(),
        me: config.me,
        node_state: lane.node_state,
        shards: lane.shards,
        lost: lane.lost,
        incomplete: lane.incomplete,
        durable_through: lane.durable_through,
        stateless: lane.lost_snapshots.into_keys().collect(),
        storage_id,
        nonce: random()?,
        secrets: Secrets::new(secret),
        seed: random()?,
        cluster_port: Ports::number(ports.cluster.as_ref()),
        http_port: Ports::number(ports.http.as_ref()),
        durable: probe.durability,
        crash_notes,
        options: NodeOptions {
            former_disk_is_lost: config.data.join(FORMER_DISK_IS_LOST).exists(),
            is_on_network: network_ip(config, address).is_some(),
            prefers_tls_links: config.tls.as_ref().is_some_and(TlsConfig::prefers_tls_links),
            job_threads: job_threads(),
            serve,
            startup: dump::with_dump_path(config),
            ..config.options.clone()
        },
    };
    match Node::new(boot, clock.now()) {
        Err(BootError::Left(node)) if config.options.serve.is_some() => {
            log_line(
                Level::Info,
                format_args!("node {node} has left: deleting its data and joining again"),
            );
            remove_data(&config.data).map_err(ServerError::system("can't remove the data"))?;
            Err(ServerError::Restart)
        }
        Err(left @ BootError::Left(_)) => Err(ServerError::Left(left.to_string())),
        started => started.map_err(|error| ServerError::Node(error.to_string())),
    }
}

/// This file marks the directory of a node that has left. Such a node only joins: a single seed
/// would found a second cluster while the members of the first are out of reach.
const HAS_LEFT: &str = "has-left-a-cluster";

/// This file exists while the data is being removed. Recovery would take a part of the files for a
/// damaged log, or for an older one.
const REMOVING: &str = "removing-data";

/// Removes the log and the snapshots; other files in the directory stay.
fn remove_data(directory: &Path) -> std::io::Result<()> {
    std::fs::write(directory.join(REMOVING), "")?;
    finish_removal(directory)
}

/// Completes the removal of the data, if one has begun.
fn finish_removal(directory: &Path) -> std::io::Result<()> {
    let marker = directory.join(REMOVING);
    if !marker.try_exists()? {
        return Ok(());
    }
    let sync = || std::fs::File::open(directory)?.sync_all();
    // Both files must be durable first. Otherwise a crash could leave a directory that looks new.
    std::fs::write(directory.join(HAS_LEFT), "")?;
    sync()?;
    for_own_files(directory, |file| std::fs::remove_file(file))?;
    sync()?;
    // A marker that a crash brings back would remove the next log.
    std::fs::remove_file(marker)?;
    sync()
}

/// Visits the log's segments and the snapshots.
fn for_own_files(directory: &Path, visit: fn(&Path) -> std::io::Result<()>) -> std::io::Result<()> {
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_name().to_str().is_some_and(flotilla_storage::is_own_file) {
            visit(&entry.path())?;
        }
    }
    Ok(())
}

/// Logs the result of recovery, unless the directory was empty.
fn report_recovery(lane: &RecoveredLane) {
    if lane.fresh {
        return;
    }
    let report = &lane.report;
    log_line(
        Level::Info,
        format_args!(
            "recovered shards={} snapshots={} frames={} segments={} last-frame={}",
            lane.shards.len(),
            lane.snapshots.len(),
            report.frames,
            report.segments,
            report.last_sequence
        ),
    );
    for damaged in &report.damage {
        log_line(Level::Warning, damaged);
    }
    if let Some(cut) = &report.cut {
        log_line(
            Level::Info,
            format_args!(
                "truncated the log's incomplete, unacknowledged tail: {} at offset {} ({})",
                cut.file, cut.offset, cut.reason
            ),
        );
    }
}

/// Returns a cryptographically secure random number from the system.
pub(crate) fn random() -> Result<u64, ServerError> {
    let mut bytes = [0; 8];
    getrandom(&mut bytes, GetRandomFlags::empty())
        .map_err(|error| ServerError::system("can't get random numbers")(error.into()))?;
    Ok(u64::from_le_bytes(bytes))
}

/// Describes on which ports a node accepts TLS.
fn tls(config: Option<&TlsConfig>) -> String {
    match config {
        None => "off".to_owned(),
        Some(TlsConfig { only: true, .. }) => "required".to_owned(),
        Some(TlsConfig { port: Some(port), .. }) => format!("on,required-on-port-{port}"),
        Some(_) => "on".to_owned(),
    }
}

/// Logs the node's addresses, its disk, and warnings about its configuration. `clients` is the
/// limit of clients.
fn log_startup(config: &Config, address: SocketAddr, ports: &Ports, probe: &Probe, clients: usize) {
    let port = |port| match Ports::number(port) {
        0 => "off".to_owned(),
        number => number.to_string(),
    };
    let why = probe.why.as_ref().map_or_default(|why| format!(" ({why})"));
    let durable = format!("{}{why}", probe.durability.name());
    let mode = match probe.mode {
        WriteMode::Direct => "O_DIRECT|O_DSYNC",
        WriteMode::WriteThenSync => "write+fdatasync",
    };
    // A node that is started with seeds learns its number from its disk or from the cluster.
    let identity = match &config.options.serve {
        Some(_) => format!("node {}", config.layout.address(config.me).unwrap_or_default()),
        None => format!("node {} of {}", config.me, config.layout.nodes.len()),
    };
    log_line(
        Level::Info,
        format_args!(
            "{identity} at {address} cluster-port={} http-port={} sentinel-port={} tls={} data={} \
             durable:{durable} sync={}us by {mode} clients-max={clients}",
            port(ports.cluster.as_ref()),
            port(ports.http.as_ref()),
            port(ports.sentinel.as_ref()),
            tls(config.tls.as_ref()),
            config.data.display(),
            probe.sync_micros,
        ),
    );
    for warning in &ports.warnings {
        log_line(Level::Warning, warning);
    }
    let has_ca = config.tls.as_ref().is_some_and(|tls| tls.nodes_ca.is_some());
    if !address.ip().is_loopback() && !has_ca && !config.options.link_secrets.are_required() {
        log_line(
            Level::Warning,
            format_args!(
                "links between nodes are not authenticated: anyone reaching port {} can pretend to \
                 be a node; see --secret-file and --tls-ca",
                address.port()
            ),
        );
    }
    let NodeOptions { password, startup, .. } = &config.options;
    let needs_login = match &startup.users {
        Some(FirstUsers::All(users)) => {
            !users.default_user().is_on() || !users.default_user().needs_no_password()
        }
        _ => password.is_some(),
    };
    if !needs_login && let Some(ip) = network_ip(config, address) {
        let effect = if startup.setting("protected-mode") == Some("no") {
            "anyone who reaches the node can read and change everything, since protected mode is \
             off"
        } else {
            "protected mode refuses the clients on other machines"
        };
        log_line(
            Level::Warning,
            format_args!(
                "{ip} is not a loopback address and no password is given: unless the cluster \
                 stores one, {effect}; see --password-file"
            ),
        );
    }
}

/// Creates the data directory if it is missing, and locks it against other processes.
fn lock_directory(path: &Path) -> Result<DirectoryLock, ServerError> {
    flotilla_disk::lock_directory(path).map_err(|error| match error.kind() {
        std::io::ErrorKind::WouldBlock => ServerError::Locked(path.to_owned()),
        _ => ServerError::Directory { path: path.to_owned(), reason: error.to_string() },
    })
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::{Ipv4Addr, TcpStream};
    use std::os::unix::net::UnixStream;

    use super::*;
    use crate::ports::listen;

    #[test]
    fn small_disks_have_small_segments() {
        let on =
            |disk_bytes| fit_to_disk(StorageOptions::default(), disk_bytes).segment_bytes >> 20;
        assert_eq!([700 << 20, 2 << 30, 1 << 40, 0].map(on), [4, 8, 16, 4]);
    }

    #[test]
    fn interrupted_removal_is_finished_once() {
        let directory = tempfile::tempdir().expect("a directory for the test");
        let data = directory.path();
        let segment = data.join("segment-000001.log");
        // A directory in place of a segment interrupts the removal.
        std::fs::create_dir(&segment).expect("the directory is writable");
        remove_data(data).expect_err("the segment is no file");
        std::fs::remove_dir(&segment).expect("the directory is empty");
        std::fs::write(&segment, "old").expect("the directory is writable");
        finish_removal(data).expect("the segment is a file");
        assert!(!segment.exists());
        assert!(data.join(HAS_LEFT).exists());

        std::fs::write(&segment, "new").expect("the directory is writable");
        finish_removal(data).expect("no removal has begun");
        assert!(segment.exists(), "the next log stays");
    }

    #[test]
    fn who_waits_is_turned_away_and_who_comes_later_is_not() {
        let port = listen(IpAddr::V4(Ipv4Addr::LOCALHOST), 0).expect("some port is free");
        let address = port.local_addr().expect("the socket is bound");
        let mut early = TcpStream::connect(address).expect("the port is open");
        early.write_all(b"PING\r\n").expect("it is connected");
        close_backlog(&port);
        let reply = early.read(&mut [0; 8]);
        assert!(!matches!(reply, Ok(1..)), "the connection is closed without a reply");
        let _late = TcpStream::connect(address).expect("the port is still open");
        port.accept().expect("the late connection is waiting");
    }

    #[test]
    fn unix_socket_closes_its_backlog_and_accepts_later_clients() {
        let directory = tempfile::tempdir().expect("a directory for the test");
        let path = directory.path().join("socket");
        let socket = UnixSocket::open(&path, 0o700).expect("the path is free");
        let mut early = UnixStream::connect(&path).expect("the socket is open");
        early.set_read_timeout(Some(Duration::from_secs(20))).expect("it is connected");
        close_unix_backlog(&socket);
        assert_eq!(early.read(&mut [0; 8]).ok(), Some(0), "the connection is closed");
        let _late = UnixStream::connect(&path).expect("the socket is still open");
        socket.accept().expect("the late connection is waiting");
    }
}
