//! The flags for TLS, and the certificates of `flotilla up --tls`.
//!
//! The doc comments of [`TlsFlags`] are help texts. This file checks that the flags fit each other;
//! the crate `server` reads the files.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use clap::Args;
use flotilla_server::{Authority, PlainLinks, TlsCiphers, TlsConfig};

/// The TLS flags of a node
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct TlsFlags {
    /// PEM file with this node's certificate and any intermediate certificates; lets clients use
    /// TLS on all ports. TLS files are reloaded when they change
    #[arg(long, value_name = "FILE")]
    tls_cert: Option<PathBuf>,
    /// PEM file with the private key of --tls-cert
    #[arg(long, value_name = "FILE")]
    tls_key: Option<PathBuf>,
    /// PEM file with the CA certificates that sign the nodes' certificates; the same on all nodes.
    /// Enables mutual TLS between nodes: each node must present a certificate for its host
    #[arg(long, value_name = "FILE")]
    tls_ca: Option<PathBuf>,
    /// With --tls-ca, also link without TLS until all nodes have TLS; for switching a running
    /// cluster to TLS
    #[arg(long)]
    allow_plain_links: bool,
    /// With --tls-ca, also link without TLS even if all nodes have TLS; for turning TLS off
    #[arg(long)]
    keep_plain_links: bool,
    /// PEM file with CA certificates; TLS clients must present a certificate signed by one of them
    #[arg(long, value_name = "FILE")]
    tls_clients_ca: Option<PathBuf>,
    /// Reject clients that don't use TLS, on all ports
    #[arg(long)]
    tls_only: bool,
    /// Additional client port that accepts only TLS
    #[arg(long, value_name = "PORT")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..))]
    tls_port: Option<u16>,
    /// Allowed versions of TLS, on all ports and links [default: "TLSv1.2 TLSv1.3"]
    #[arg(long, value_name = "LIST")]
    tls_protocols: Option<String>,
    /// Allowed ciphers of TLS 1.2, as a cipher list of OpenSSL, such as ECDHE+AESGCM
    #[arg(long, value_name = "LIST")]
    tls_ciphers: Option<String>,
    /// Allowed cipher suites of TLS 1.3, separated by colons
    #[arg(long, value_name = "LIST")]
    tls_ciphersuites: Option<String>,
}

impl TlsFlags {
    /// Whether certificates authenticate the links between nodes.
    pub(crate) fn covers_links(&self) -> bool {
        self.tls_ca.is_some() && self.plain_links() == PlainLinks::Never
    }

    fn plain_links(&self) -> PlainLinks {
        if self.keep_plain_links {
            PlainLinks::Always
        } else if self.allow_plain_links {
            PlainLinks::DuringSwitch
        } else {
            PlainLinks::Never
        }
    }

    /// The TLS configuration of the node that is `lane` ports after its process's first node;
    /// `None` if TLS is off. Only the first node logs warnings.
    pub(crate) fn config(&self, lane: u16) -> anyhow::Result<Option<TlsConfig>> {
        let [protocols, ciphers, suites] =
            [&self.tls_protocols, &self.tls_ciphers, &self.tls_ciphersuites]
                .map(|list| list.as_deref().unwrap_or_default());
        let (Some(certificate), Some(key)) = (&self.tls_cert, &self.tls_key) else {
            // The parser can't check this, since each flag may come from a file or the environment.
            let is_wanted = self.tls_cert.is_some()
                || self.tls_key.is_some()
                || self.tls_ca.is_some()
                || self.tls_clients_ca.is_some()
                || self.tls_port.is_some()
                || self.tls_only;
            ensure!(!is_wanted, "TLS needs both a certificate and its key: --tls-cert, --tls-key");
            // Redis starts with these directives while its TLS port is closed.
            if [protocols, ciphers, suites] != [""; 3] && lane == 0 {
                flotilla_server::warn(format_args!(
                    "TLS is off, so its versions and ciphers have no effect: give a certificate \
                     and its key to turn it on"
                ));
            }
            return Ok(None);
        };
        if self.tls_clients_ca.is_some() && !self.tls_only && lane == 0 {
            flotilla_server::warn(format_args!(
                "clients can bypass --tls-clients-ca by not using TLS: add --tls-only to reject \
                 them"
            ));
        }
        ensure!(
            self.plain_links() == PlainLinks::Never || !self.tls_only,
            "--tls-only rejects the links that --allow-plain-links and --keep-plain-links allow: \
             add --tls-only in a later restart, once all nodes have TLS"
        );
        if self.keep_plain_links && self.tls_ca.is_some() && lane == 0 {
            flotilla_server::warn(format_args!(
                "links without TLS are accepted: remove --keep-plain-links, unless you turn TLS off"
            ));
        }
        let port = self
            .tls_port
            .map(|port| port.checked_add(lane).context("--lanes needs TLS ports above 65535"));
        Ok(Some(TlsConfig {
            certificate: certificate.clone(),
            key: key.clone(),
            nodes_ca: self.tls_ca.clone(),
            plain_links: self.plain_links(),
            clients_ca: self.tls_clients_ca.clone(),
            port: port.transpose()?,
            only: self.tls_only,
            ciphers: TlsCiphers::parse(protocols, ciphers, suites).map_err(anyhow::Error::msg)?,
        }))
    }
}

/// The test certificates of a local cluster, in a subdirectory of its data directory.
#[derive(Debug)]
pub(crate) struct TestCertificates(PathBuf);

impl TestCertificates {
    /// Finds the certificates of the cluster in `data`, and creates them if they are missing.
    pub(crate) fn at(data: &Path) -> anyhow::Result<Self> {
        let trial = Self(data.join("tls"));
        let TlsConfig { certificate, key, .. } = Self::config(&trial.0);
        // The private key is written last, so its presence shows that all files exist.
        if !key.exists() {
            std::fs::create_dir_all(&trial.0)
                .and_then(|()| Authority::create(&trial.authority()))
                .and_then(|authority| authority.issue(&certificate, &key))
                .with_context(|| format!("can't create certificates in {}", trial.0.display()))?;
        }
        Ok(trial)
    }

    /// A node's TLS configuration for the certificates in `directory`.
    pub(crate) fn config(directory: &Path) -> TlsConfig {
        TlsConfig {
            certificate: directory.join("node.pem"),
            key: directory.join("node-key.pem"),
            nodes_ca: Some(directory.join("ca.pem")),
            plain_links: PlainLinks::Never,
            clients_ca: None,
            port: None,
            only: false,
            ciphers: TlsCiphers::default(),
        }
    }

    /// The directory of the certificates.
    pub(crate) fn directory(&self) -> &Path {
        &self.0
    }

    /// The CA certificate with which clients verify the nodes.
    pub(crate) fn authority(&self) -> PathBuf {
        self.0.join("ca.pem")
    }
}
