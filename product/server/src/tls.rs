//! TLS: a node's certificates, and the configuration of each new connection.
//!
//! A node with a certificate accepts TLS and plain connections on the same ports: the first byte
//! tells them apart, since no RESP or HTTP request begins like a handshake. The node itself is
//! unaware of TLS: a connection's [session](session::Session) sits between the socket and the node.
//!
//! The files are reloaded when they change (`credentials.rs`). Open connections keep their original
//! certificates.
//!
//! Invariant: changed files replace those in force only if new connections work no worse with them
//! (`tls/fitness.rs`).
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
mod fitness;
mod session;
mod test_authority;
#[cfg(test)]
pub(crate) mod tests;
mod verifier;

use std::path::PathBuf;
use std::sync::Arc;

use flotilla_node::{Proofs, Rotation, TLS_FILES};
use rustls::pki_types::ServerName;

use crate::config::ServerError;
use crate::reloading::Reloading;
use crate::sync::atomic::{AtomicBool, Ordering};

pub(crate) use certificates::Certificates;
pub use certificates::install_tls_provider;
pub use ciphers::TlsCiphers;
pub(crate) use client::server_name;
pub use client::{TlsClient, TlsStream};
pub(crate) use session::{Session, Stage};
pub use test_authority::Authority;
pub use verifier::Trust;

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

    /// The files that `CONFIG SET` changes, each with the name of its setting.
    pub(crate) fn settings(&self) -> impl Iterator<Item = (&'static str, &PathBuf)> {
        TLS_FILES
            .into_iter()
            .zip([&self.certificate, &self.key].into_iter().chain(&self.clients_ca))
    }

    /// Returns all configured files.
    fn files(&self) -> impl Iterator<Item = &PathBuf> {
        self.settings().map(|(_, file)| file).chain(&self.nodes_ca)
    }

    /// Reads the files of the node at `host`, and follows them.
    fn follow(self, host: ServerName<'static>) -> Result<Reloading<Certificates>, String> {
        Reloading::read("TLS files", self.files().cloned().collect(), move |in_force| {
            let read = Certificates::read(&self, &host)?;
            in_force.map_or(Ok(()), |in_force| read.check_against(in_force))?;
            Ok(read)
        })
    }
}

/// A node's current certificates, loaded from files.
#[derive(Debug)]
pub(crate) struct Tls {
    /// The configuration of the start. [`Certificates`] has the present paths.
    config: TlsConfig,
    /// The name by which other nodes dial this one.
    host: ServerName<'static>,
    pub(crate) certificates: Reloading<Certificates>,
    /// Whether the switch of [`PlainLinks::DuringSwitch`] has ended.
    has_switched: AtomicBool,
}

impl Tls {
    /// Reads the files of the node at `address`, which is `host:port`.
    pub(crate) fn read(config: TlsConfig, address: &str) -> Result<Self, ServerError> {
        let host = server_name(address).map_err(|error| {
            ServerError::Tls(format!("no certificate can name {address}: {error}"))
        })?;
        let certificates = config.clone().follow(host.clone()).map_err(ServerError::Tls)?;
        Ok(Self { config, host, certificates, has_switched: AtomicBool::new(false) })
    }

    /// Fails if the node needs TLS on links, and no such link would work.
    pub(crate) fn check_links(&self) -> Result<(), ServerError> {
        match self.current().failure_of_links(&self.host) {
            Some(reason) if self.requires_certified_links() => Err(ServerError::Tls(reason)),
            _ => Ok(()),
        }
    }

    /// Reads the files of a `CONFIG SET`, without putting them in force.
    pub(crate) fn read_other_files(
        &self,
        paths: &[(&str, PathBuf)],
    ) -> Result<Reloading<Certificates>, String> {
        let in_force = self.current();
        let mut config = in_force.config.clone();
        // The CAs of clients have no effect unless clients need certificates.
        let files =
            [&mut config.certificate, &mut config.key].into_iter().chain(&mut config.clients_ca);
        for (name, file) in TLS_FILES.into_iter().zip(files) {
            if let Some((_, path)) = paths.iter().find(|(given, _)| *given == name) {
                file.clone_from(path);
            }
        }
        // The read of a pipe might never end.
        if let Some(other) = config.files().find(|file| !file.is_file()) {
            return Err(format!("{} is missing, or no regular file", other.display()));
        }
        let read = config.follow(self.host.clone())?;
        read.in_force().check_against(&in_force)?;
        Ok(read)
    }

    /// Returns the certificates for a new connection.
    pub(crate) fn current(&self) -> Arc<Certificates> {
        self.certificates.in_force()
    }

    /// Describes the certificates in force and changed ones, for the comparison with the peers.
    pub(crate) fn rotation(&self, changed: Option<&Certificates>) -> Rotation {
        let proofs = |certificates: &Certificates| {
            let mut proofs = certificates.fitness.proofs.clone();
            // After a failed handshake, such a node links without TLS.
            if self.plain_links() != PlainLinks::Never || certificates.plain_line.is_some() {
                proofs.shown.push(Proofs::NONE);
                proofs.accepted.push(Proofs::NONE);
            }
            proofs
        };
        Rotation { in_force: proofs(&self.current()), changed: changed.map(proofs) }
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
