//! TLS: the certificates of a node, and what is made of them for each new connection.
//!
//! A node with a certificate takes TLS and plain connections on the same ports: the first byte
//! tells them apart, since no request of RESP or HTTP begins like a handshake. The node itself
//! knows nothing of it: the [session](session::Session) of a connection stands between its socket
//! and the bytes that the node is told.
//!
//! The files are looked at every few seconds, and read again when they have changed. Connections
//! that are open keep what they began with.
//!
//! Invariant: what new connections get was read as a whole and fits together; files that don't are
//! reported, and change nothing.

mod certificates;
mod client;
mod session;
#[cfg(test)]
pub(crate) mod tests;
mod trial;

use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use crate::config::ServerError;
use crate::console::{Level, say};
use crate::sync::{Mutex, thread};
use crate::worker::spawn;

pub(crate) use certificates::Certificates;
pub(crate) use client::server_name;
pub use client::{TlsClient, TlsStream};
pub(crate) use session::{Session, Stage};
pub use trial::Authority;

/// How often files are looked at. Those that have changed are read when they are the same at two
/// looks, since a certificate and its key are written one after the other.
const LOOK_EVERY: Duration = Duration::from_secs(2);

/// What a node has for TLS: files in the PEM format.
#[derive(Clone, Debug)]
pub struct TlsConfig {
    /// Its certificate, followed by those between it and the authority.
    pub certificate: PathBuf,
    /// The certificate's private key.
    pub key: PathBuf,
    /// The authorities of nodes' certificates. With them, links between nodes use TLS, and both
    /// sides show their certificates.
    pub nodes_ca: Option<PathBuf>,
    /// The authorities of clients' certificates. With them, who has none is refused.
    pub clients_ca: Option<PathBuf>,
    /// One more port for clients, which takes TLS only.
    pub port: Option<u16>,
    /// Whether all ports take TLS only.
    pub only: bool,
}

impl TlsConfig {
    /// All files that are read.
    fn files(&self) -> impl Iterator<Item = &PathBuf> {
        let authorities = self.nodes_ca.iter().chain(&self.clients_ca);
        [&self.certificate, &self.key].into_iter().chain(authorities)
    }

    /// What changes when one of the files does; `None` while one is missing.
    fn stamp(&self) -> Option<Stamp> {
        let stamp = |file| {
            let about = std::fs::metadata(file).ok()?;
            Some((about.ino(), about.size(), about.mtime(), about.mtime_nsec()))
        };
        self.files().map(stamp).collect()
    }
}

/// Inode, size and time of change of each file.
type Stamp = Vec<(u64, u64, i64, i64)>;

/// Whether files are to be read again.
#[derive(Debug)]
struct Watch {
    /// As of the last time they were read.
    read: Option<Stamp>,
    /// As of the last look.
    seen: Option<Stamp>,
}

impl Watch {
    /// Looks once. Files that are missing are about to come.
    fn is_due(&mut self, now: Option<Stamp>) -> bool {
        let rests = now.is_some() && now == self.seen;
        self.seen = now;
        let due = rests && self.seen != self.read;
        if due {
            self.read.clone_from(&self.seen);
        }
        due
    }
}

/// The certificates of a node, as the files have them.
#[derive(Debug)]
pub(crate) struct Tls {
    config: TlsConfig,
    /// The files as they were read first.
    first: Option<Stamp>,
    current: Mutex<Arc<Certificates>>,
}

impl Tls {
    /// Reads the files.
    pub(crate) fn read(config: TlsConfig) -> Result<Self, ServerError> {
        let first = config.stamp();
        let current = Certificates::read(&config).map_err(ServerError::Tls)?;
        Ok(Self { config, first, current: Mutex::new(Arc::new(current)) })
    }

    /// What a new connection gets.
    pub(crate) fn current(&self) -> Arc<Certificates> {
        Arc::clone(&self.current.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Has a thread of its own read the files again when they change.
    pub(crate) fn watch(self: &Arc<Self>) -> Result<(), ServerError> {
        let tls = Arc::clone(self);
        let mut watch = Watch { read: self.first.clone(), seen: None };
        spawn("certificates", move || {
            loop {
                thread::sleep(LOOK_EVERY);
                if watch.is_due(tls.config.stamp()) {
                    tls.read_again();
                }
            }
        })
    }

    /// Reads the files again, which may not fit together or may have expired.
    fn read_again(&self) {
        match Certificates::read(&self.config) {
            Ok(new) if new.has_expired() && !self.current().has_expired() => say(
                Level::Warning,
                format_args!(
                    "the certificate {} has expired: replace it; new connections get the \
                     certificates as they were before",
                    self.config.certificate.display()
                ),
            ),
            Ok(new) => {
                *self.current.lock().unwrap_or_else(PoisonError::into_inner) = Arc::new(new);
                let file = self.config.certificate.display();
                say(Level::Info, format_args!("new connections get the new certificate {file}"));
            }
            Err(reason) => say(
                Level::Warning,
                format_args!("{reason}; new connections get the certificates as they were before"),
            ),
        }
    }

    /// Whether clients that use TLS have to show a certificate.
    pub(crate) fn asks_for_certificates(&self) -> bool {
        self.config.clients_ca.is_some()
    }

    /// Whether links between nodes use TLS.
    pub(crate) fn covers_links(&self) -> bool {
        self.config.nodes_ca.is_some()
    }

    /// Whether plain connections are refused.
    pub(crate) fn is_required(&self) -> bool {
        self.config.only
    }
}
