//! Mutual TLS on the links between members.
//!
//! `driver/links.rs` runs the handshake before the first packet. The dialing side checks that the
//! certificate names the dialed host. The accepting side checks only the authority, so any holder
//! of a certificate can claim to be any member.

use std::io;
use std::sync::Arc;

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::WebPkiClientVerifier;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use crate::Failure;
use crate::config::host_and_port;
use crate::transport::Stream;

/// The TLS settings of a replica's links. A replica both accepts and opens links.
#[derive(Clone, Debug)]
pub struct Tls {
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
}

impl Tls {
    /// Returns the settings for mutual TLS, from the contents of three PEM files.
    ///
    /// The replica trusts everybody who has a certificate from `authority`, so give each group an
    /// authority of its own. The first certificate of `chain` must name the host in the replica's
    /// address, and must be valid for both servers and clients.
    pub fn from_pem(authority: &[u8], chain: &[u8], key: &[u8]) -> Result<Self, Failure> {
        let mut roots = RootCertStore::empty();
        for certificate in certificates(authority, "authority")? {
            roots.add(certificate).map_err(invalid("authority"))?;
        }
        let roots = Arc::new(roots);
        let chain = certificates(chain, "certificate")?;
        let key = PrivateKeyDer::from_pem_slice(key).map_err(invalid("key"))?;
        #[expect(deprecated, reason = "the post-quantum provider needs minutes to build")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let client = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .map_err(invalid("version"))?
            .with_root_certificates(Arc::clone(&roots))
            .with_client_auth_cert(chain.clone(), key.clone_key())
            .map_err(invalid("key"))?;
        let verifier = WebPkiClientVerifier::builder_with_provider(roots, Arc::clone(&provider))
            .build()
            .map_err(invalid("authority"))?;
        let server = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(invalid("version"))?
            .with_client_cert_verifier(verifier)
            .with_single_cert(chain, key)
            .map_err(invalid("key"))?;
        Ok(Self::from_rustls(Arc::new(client), Arc::new(server)))
    }

    /// Uses these settings of rustls. `server` must demand a client certificate, because the
    /// replica trusts every link that completes its handshake.
    pub fn from_rustls(client: Arc<ClientConfig>, server: Arc<ServerConfig>) -> Self {
        Self { client, server }
    }

    /// Runs the handshake: as a client if this replica has `dialed` an address, else as a server.
    pub(crate) async fn handshake(
        &self,
        socket: Box<dyn Stream>,
        dialed: Option<&str>,
    ) -> io::Result<TlsStream<Box<dyn Stream>>> {
        let Some(address) = dialed else {
            return Ok(TlsAcceptor::from(Arc::clone(&self.server)).accept(socket).await?.into());
        };
        let host = host_and_port(address).map_or(address, |(host, _)| host).to_owned();
        let name = ServerName::try_from(host).map_err(io::Error::other)?;
        Ok(TlsConnector::from(Arc::clone(&self.client)).connect(name, socket).await?.into())
    }
}

/// Parses at least one certificate. `part` names the PEM text in errors.
fn certificates(pem: &[u8], part: &str) -> Result<Vec<CertificateDer<'static>>, Failure> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    let found = found.map_err(invalid(part))?;
    if found.is_empty() {
        return Err(invalid(part)("the PEM text has no certificate"));
    }
    Ok(found)
}

fn invalid<E: std::fmt::Display>(part: &str) -> impl Fn(E) -> Failure {
    move |error| Failure::Config(format!("the TLS {part} can't be used: {error}"))
}
