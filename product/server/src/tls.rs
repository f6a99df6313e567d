//! TLS: a node's certificates, and the configuration of each new connection.
//!
//! A node with a certificate accepts TLS and plain connections on the same ports: the first byte
//! tells them apart, since no RESP or HTTP request begins like a handshake. The node itself is
//! unaware of TLS: a connection's [session](session::Session) sits between the socket and the node.
//!
//! The files are checked every few seconds, and reloaded when they have changed. Open connections
//! keep their original certificates.
//!
//! Invariant: new connections get a complete and consistent set of certificates and keys;
//! inconsistent files are reported and change nothing.
//!
//! The nodes' authorities (`--tls-ca`) decide about links. The line `(none)` in their file lets a
//! running cluster switch to TLS, node by node:
//!
//! | the line is | this node dials | this node accepts |
//! |---|---|---|
//! | first | without TLS | both kinds |
//! | later | with TLS | both kinds |
//! | absent | with TLS | only links with a node's certificate |
//!
//! [`PlainLinks`] lets the node accept both kinds without that line. A node that accepts both kinds
//! dials once without TLS after a failed handshake (`network/plain_fallback.rs`).

mod advice;
mod certificates;
mod ciphers;
mod client;
mod session;
mod test_authority;
#[cfg(test)]
pub(crate) mod tests;
mod verifier;

use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use crate::config::ServerError;
use crate::sync::atomic::{AtomicBool, Ordering};
use crate::sync::{Mutex, thread};
use crate::text_log::{Level, log_line};
use crate::worker::spawn;

pub(crate) use certificates::Certificates;
pub use certificates::install_tls_provider;
pub use ciphers::TlsCiphers;
pub(crate) use client::server_name;
pub use client::{TlsClient, TlsStream};
pub(crate) use session::{Session, Stage};
pub use test_authority::Authority;
pub use verifier::Trust;

/// The interval between checks of the files. Changed files are reloaded once two checks agree,
/// since a certificate and its key are written one after the other.
const CHECK_EVERY: Duration = Duration::from_secs(2);

/// A node's TLS configuration. All files are in the PEM format.
#[derive(Clone, Debug)]
pub struct TlsConfig {
    /// The node's certificate, followed by any intermediate certificates.
    pub certificate: PathBuf,
    /// The certificate's private key.
    pub key: PathBuf,
    /// The certificate authorities for nodes. If set, links between nodes use mutual TLS.
    pub nodes_ca: Option<PathBuf>,
    /// For how long links without TLS are allowed too.
    pub plain_links: PlainLinks,
    /// The certificate authorities for clients. If set, clients without a certificate are refused.
    pub clients_ca: Option<PathBuf>,
    /// An additional client port that accepts only TLS.
    pub port: Option<u16>,
    /// Whether all ports accept only TLS.
    pub only: bool,
    /// The allowed versions and cipher suites, on all ports and links.
    pub ciphers: TlsCiphers,
}

/// For how long a node with the nodes' authorities also has links without TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlainLinks {
    /// All links need TLS.
    Never,
    /// Until all nodes have TLS, while a cluster switches to TLS (`tls_switch.rs`).
    DuringSwitch,
    /// As long as the node runs, so that the other nodes can turn TLS off.
    Always,
}

impl TlsConfig {
    /// Whether the node tries TLS on links, and may fall back to plain ones.
    pub(crate) fn prefers_tls_links(&self) -> bool {
        self.nodes_ca.is_some() && self.plain_links != PlainLinks::Never
    }

    /// Returns all configured files.
    fn files(&self) -> impl Iterator<Item = &PathBuf> {
        let authorities = self.nodes_ca.iter().chain(&self.clients_ca);
        [&self.certificate, &self.key].into_iter().chain(authorities)
    }

    /// Returns a value that changes when any of the files does; `None` while a file is missing.
    fn versions(&self) -> Option<FileVersions> {
        let versions = |file| {
            let about = std::fs::metadata(file).ok()?;
            Some((about.ino(), about.size(), about.mtime(), about.mtime_nsec()))
        };
        self.files().map(versions).collect()
    }
}

/// The inode, size and modification time of each file.
type FileVersions = Vec<(u64, u64, i64, i64)>;

/// Decides when to reload the files.
#[derive(Debug)]
struct Watch {
    /// The state of the files when they were last read.
    read: Option<FileVersions>,
    /// The state of the files at the last check.
    seen: Option<FileVersions>,
}

impl Watch {
    /// Records a check that has found the files in the state `now`, and returns whether to reload.
    /// Missing files are expected to reappear.
    fn is_due(&mut self, now: Option<FileVersions>) -> bool {
        let is_stable = now.is_some() && now == self.seen;
        self.seen = now;
        let due = is_stable && self.seen != self.read;
        if due {
            self.read.clone_from(&self.seen);
        }
        due
    }
}

/// A node's current certificates, loaded from files.
#[derive(Debug)]
pub(crate) struct Tls {
    config: TlsConfig,
    /// The state of the files when they were first read.
    first: Option<FileVersions>,
    current: Mutex<Arc<Certificates>>,
    /// Whether the switch of [`PlainLinks::DuringSwitch`] has ended.
    has_switched: AtomicBool,
}

impl Tls {
    /// Reads the files.
    pub(crate) fn read(config: TlsConfig) -> Result<Self, ServerError> {
        // The versions come first, so that a change during the read causes a reload.
        let first = config.versions();
        let current = Certificates::read(&config).map_err(ServerError::Tls)?;
        let current = Mutex::new(Arc::new(current));
        Ok(Self { config, first, current, has_switched: AtomicBool::new(false) })
    }

    /// Returns the certificates for a new connection.
    pub(crate) fn current(&self) -> Arc<Certificates> {
        Arc::clone(&self.current.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Starts a thread that reloads the files when they change.
    pub(crate) fn watch(self: &Arc<Self>) -> Result<(), ServerError> {
        let tls = Arc::clone(self);
        let mut watch = Watch { read: self.first.clone(), seen: None };
        spawn("certificates", move || {
            loop {
                thread::sleep(CHECK_EVERY);
                if watch.is_due(tls.config.versions()) {
                    tls.reload();
                }
            }
        })
    }

    /// Reloads the files. Keeps the previous certificates if the files can't be used, or if only
    /// the new certificate has expired.
    fn reload(&self) {
        match Certificates::read(&self.config) {
            Ok(new) if new.has_expired() && !self.current().has_expired() => log_line(
                Level::Warning,
                format_args!(
                    "the certificate {} has expired: replace it; new connections get the \
                     previous certificates",
                    self.config.certificate.display()
                ),
            ),
            Ok(new) => {
                *self.current.lock().unwrap_or_else(PoisonError::into_inner) = Arc::new(new);
                let file = self.config.certificate.display();
                log_line(
                    Level::Info,
                    format_args!("new connections get the new certificate {file}"),
                );
            }
            Err(reason) => log_line(
                Level::Warning,
                format_args!("{reason}; new connections get the previous certificates"),
            ),
        }
    }

    /// Whether TLS clients must present a certificate.
    pub(crate) fn asks_for_certificates(&self) -> bool {
        self.config.clients_ca.is_some()
    }

    /// Whether this node tries TLS on the links that it dials. The module's table has the rule.
    pub(crate) fn encrypts_links(&self) -> bool {
        self.config.nodes_ca.is_some() && self.current().plain_line != Some(0)
    }

    /// Whether this node refuses a link without a node's certificate.
    pub(crate) fn requires_certified_links(&self) -> bool {
        self.plain_links() == PlainLinks::Never && self.current().plain_line.is_none()
    }

    /// For how long the flags still allow links without TLS.
    pub(crate) fn plain_links(&self) -> PlainLinks {
        if self.config.nodes_ca.is_none() {
            PlainLinks::Always
        } else if self.has_switched.load(Ordering::Relaxed) {
            PlainLinks::Never
        } else {
            self.config.plain_links
        }
    }

    /// Ends the switch to TLS.
    pub(crate) fn end_switch(&self) {
        self.has_switched.store(true, Ordering::Relaxed);
    }

    /// Whether plain connections are refused.
    pub(crate) fn is_required(&self) -> bool {
        self.config.only
    }
}
