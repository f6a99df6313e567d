//! The configuration with which the binary starts a node, and the errors that end a node.
//!
//! The crate `flotilla` fills a [`Config`] from flags and files, and passes it to [`crate::run`].
//! `start.rs` reads most fields. The settings that `CONFIG SET` can change live in the node.

use std::fmt::Debug;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::time::Duration;

use flotilla_node::{FileOutcome, FileTask};
use flotilla_shard::{Layout, NodeId};

use crate::credentials::CredentialFiles;
use crate::io_threads::IoThreads;
use crate::tls::TlsConfig;

/// The setting of an optional port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PortSetting {
    /// The default offset from the plain port. If that port is unavailable, the node only warns.
    Default,
    /// This port. If the port is unavailable, the start fails.
    Fixed(u16),
    /// No port.
    Off,
}

/// The configuration of a node.
#[derive(Clone, Debug)]
pub struct Config {
    /// The requested nodes and shards.
    pub layout: Layout,
    /// This node's id in the layout, which determines the address to listen on.
    pub me: NodeId,
    /// The IP address to listen on, if not that of the node's address.
    pub bind: Option<IpAddr>,
    /// The longest time that a stopping node waits while a shard needs the node for a majority.
    pub stop_wait: Duration,
    /// The port that `CLUSTER SLOTS` advertises.
    pub cluster_port: PortSetting,
    /// The port on which the node answers as a Sentinel.
    pub sentinel_port: PortSetting,
    /// The port of the health checks.
    pub http_port: PortSetting,
    /// The certificates for TLS connections.
    pub tls: Option<TlsConfig>,
    /// The sources of the secret and the password, which may change.
    pub credentials: CredentialFiles,
    /// The directory of this node's data; created if missing.
    pub data: PathBuf,
    /// The node's limits and timeouts.
    pub options: flotilla_node::Options,
    /// Sizes of the log.
    pub storage: flotilla_storage::Options,
    /// The memory limit of the process with all its nodes, bytes; `None` for a share of the
    /// machine's or the container's memory.
    pub max_memory: Option<u64>,
    /// The threads for client sockets; the same for all nodes of a process.
    pub io_threads: IoThreads,
    /// The process that this one must not outlive.
    pub parent: Option<u32>,
    /// The ways in for clients, beyond the ports above.
    pub listening: Listening,
    /// The writer of the node's configuration files, if it has any.
    pub files: Option<Arc<dyn ConfigFiles>>,
    /// Gets a message when the node serves clients for the first time.
    pub started: Option<Sender<()>>,
}

/// The choices of Redis's configuration about listening.
#[derive(Clone, Debug, Default)]
pub struct Listening {
    /// More addresses for the plain port and the TLS port. An address that is paired with `true` is
    /// skipped if this machine lacks it.
    pub more_ips: Vec<(IpAddr, bool)>,
    /// Whether `::` stands only for the IPv6 addresses.
    pub is_only_v6: bool,
    /// The path and the permissions of a Unix socket.
    pub unix_socket: Option<(PathBuf, u32)>,
    /// Whether the plain port stays closed.
    pub has_no_plain_port: bool,
    /// A limit of clients, which applies if the limit of file descriptors allows that many.
    pub clients_max: Option<usize>,
    /// Whether the first clients wait briefly for the node's start, and get no `LOADING`. Only for
    /// a node without peers, since those would wait too.
    pub holds_first_clients: bool,
}

/// Handles the files of `CONFIG REWRITE`, `ACL SAVE` and `ACL LOAD`. The binary implements this
/// trait, since it knows their syntax. One thread beside the event loop runs the tasks in order.
pub trait ConfigFiles: Debug + Send + Sync {
    /// Reads a file, or writes one durably. An error is the text for the client.
    fn run(&self, task: &FileTask) -> Result<FileOutcome, String>;
}

/// Why a node did not start, or had to stop.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    /// The layout has no such node, or the node's address is not `host:port`.
    #[error("{0}")]
    Address(String),
    /// Another program listens on the port.
    #[error("port {port} on {ip} is in use: stop the program that listens there, or use another")]
    PortInUse {
        /// The address.
        ip: IpAddr,
        /// The port.
        port: u16,
    },
    /// The port can't be opened for another reason.
    #[error("can't listen on port {port} of {ip}: {reason}")]
    Port {
        /// The address.
        ip: IpAddr,
        /// The port.
        port: u32,
        /// The system's error.
        reason: String,
    },
    /// The Unix socket can't be opened.
    #[error("can't listen on the Unix socket {}: {source}", .path.display())]
    UnixSocket {
        /// The socket's path.
        path: PathBuf,
        /// The system's error.
        source: std::io::Error,
    },
    /// Certificates or keys can't be used.
    #[error("TLS: {0}")]
    Tls(String),
    /// Another process has locked the data directory.
    #[error("the data directory {} is in use by another process: stop that process, or choose \
             another directory with --data", .0.display())]
    Locked(PathBuf),
    /// The data directory can't be used.
    #[error("the data directory {}: {reason}", .path.display())]
    Directory {
        /// The directory.
        path: PathBuf,
        /// The cause.
        reason: String,
    },
    /// A write or a sync failed. This is fatal, because the disk's contents are now unknown.
    #[error(
        "{0}: the node stops, because the disk's contents are unknown after a failed write; \
             fix the cause and restart the node"
    )]
    Disk(String),
    /// The node must restart from its disk; [`crate::run`] handles this.
    #[error("the node must restart")]
    Restart,
    /// The node has left its cluster.
    #[error("{0}")]
    Left(String),
    /// Recovery from the data on disk failed.
    #[error("can't recover the data in {}: {reason}", .path.display())]
    Recovery {
        /// The directory.
        path: PathBuf,
        /// The cause.
        reason: String,
    },
    /// The node itself refuses to run.
    #[error("{0}")]
    Node(String),
    /// A system call that the node depends on failed.
    #[error("{what}: {source}")]
    System {
        /// The operation that failed.
        what: &'static str,
        /// The system's error.
        source: std::io::Error,
    },
}

impl ServerError {
    /// Returns a function that adds the failed operation to a system error.
    pub(crate) fn system(what: &'static str) -> impl FnOnce(std::io::Error) -> Self {
        move |source| Self::System { what, source }
    }
}
