//! Reads certificates and private keys, and builds the `rustls` configurations.
//!
//! `tls.rs` reads a node's [`Certificates`] at the start, and again when a file changes. Tools use
//! the same readers (`client.rs`). A node shows one certificate everywhere, but asks for different
//! ones:
//!
//! | connection | the other side's certificate |
//! |---|---|
//! | client | is signed by a clients' authority, if any is configured |
//! | HTTP | likewise, but may be missing; `admin.rs` then serves only the health checks |
//! | link between nodes | is signed by a nodes' authority, in both directions |
//!
//! So a client's certificate lets nobody pose as a node, unless both have one authority. The
//! functions at the end read a few fields of X.509 that `rustls` does not expose. They verify
//! nothing.

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use flotilla_node::{NO_PROOF, Trouble};
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::ring::{self, kx_group};
use rustls::crypto::{CryptoProvider, SupportedKxGroup};
use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, Error, RootCertStore, ServerConfig, SupportedProtocolVersion};
use yasna::{BERReader, parse_der};

use super::advice::{VERSION_1, explain};
use super::fitness::{Examinee, Fitness};
use super::{TlsCiphers, TlsConfig};
use crate::clock::wall_ms;
use crate::reloading::read_small_file;
use crate::text_log::{Level, log_line};

/// The TLS configurations for new connections.
#[derive(Debug)]
pub(crate) struct Certificates {
    /// The configuration for clients of this node.
    pub(super) clients: Arc<ServerConfig>,
    /// The configuration for the HTTP port, whose health checks need no certificate.
    pub(super) http: Arc<ServerConfig>,
    /// The configurations for links between nodes, if links use TLS.
    pub(super) links: Option<Links>,
    /// The position of the line [`NO_PROOF`] among the lines of the nodes' authorities, if present.
    /// That line allows links without TLS, and at position 0 this node also dials without TLS.
    pub(super) plain_line: Option<usize>,
    /// The paths of the files.
    pub(super) config: TlsConfig,
    pub(super) fitness: Fitness,
}

/// The configurations for both sides of a link.
#[derive(Debug)]
pub(super) struct Links {
    /// The configuration for incoming links.
    pub(super) accepted: Arc<ServerConfig>,
    /// The configuration for outgoing links.
    pub(super) dialed: Arc<ClientConfig>,
}

/// The ALPN protocol that a node requests when it connects to another node [RFC 7301]. The other
/// node then knows to require a node's certificate.
pub(super) const LINK: &[u8] = b"flotilla-link";

impl Certificates {
    /// Reads all files of the node at `host`; an error names the one that is wrong.
    pub(super) fn read(config: &TlsConfig, host: &ServerName<'static>) -> Result<Self, String> {
        let own = Identity::read(&config.certificate, &config.key)?;
        let roots = |file: &PathBuf| read_authorities(file).map(Arc::new);
        let clients_ca = config.clients_ca.as_ref().map(roots).transpose()?;
        let nodes_ca = config.nodes_ca.as_ref().map(roots).transpose()?;
        let plain_line = config.nodes_ca.as_deref().map(plain_line).transpose()?.flatten();
        let accept = |needs_certificate| {
            own.accept(client_verifier(clients_ca.as_ref(), needs_certificate)?, &config.ciphers)
        };
        let build = || -> Result<_, Error> {
            let links = nodes_ca.map(|nodes_ca| own.link(nodes_ca, &config.ciphers)).transpose()?;
            Ok((Arc::new(accept(true)?), Arc::new(accept(false)?), links))
        };
        let (clients, http, links) = build().map_err(|error| {
            let certificate = config.certificate.display();
            let key = config.key.display();
            let error = explain(&error);
            format!("the certificate {certificate} and the key {key} can't be used: {error}")
        })?;
        let examinee =
            Examinee { config, host, chain: &own.chain, http: &http, links: links.as_ref() };
        let fitness = examinee.examine(now_seconds())?;
        Ok(Self { clients, http, links, plain_line, config: config.clone(), fitness })
    }

    /// Fails if more new connections would fail with these files than with those in force.
    pub(super) fn check_against(&self, in_force: &Self) -> Result<(), String> {
        let harm_in_force = in_force.fitness.defect_at(now_seconds()).map(|defect| defect.harm);
        match self.fitness.defect_at(now_seconds()) {
            Some(defect) if Some(defect.harm) > harm_in_force => Err(defect.reason),
            _ => Ok(()),
        }
    }

    /// The reason why no link of the node at `host` would work now. Links outlast an expired CA.
    pub(super) fn failure_of_links(&self, host: &ServerName<'static>) -> Option<String> {
        let error = self.links.as_ref()?.try_with_itself(host, now_seconds()).err()?;
        let defect = self.fitness.defect_at(now_seconds());
        Some(defect.map_or_else(|| explain(&error), |defect| defect.reason))
    }

    /// The present finding for the health.
    pub(crate) fn trouble(&self) -> Option<Trouble> {
        self.fitness.trouble_at(now_seconds())
    }

    /// Returns the configuration for the HTTP port.
    pub(crate) fn for_http(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.http)
    }

    /// Returns when the node's certificate chain or a CA expires, seconds since 1970.
    pub(crate) fn expires_at(&self) -> Option<i64> {
        Some(self.fitness.expires_at).filter(|at| *at < i64::MAX)
    }
}

fn now_seconds() -> i64 {
    (wall_ms() / 1_000) as i64
}

/// A certificate chain with its private key.
pub(super) struct Identity {
    /// The owner's certificate, then any intermediate ones. Never empty.
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
}

impl Identity {
    /// Reads both files. Refuses a certificate of X.509 version 1, which other nodes would refuse.
    pub(super) fn read(chain: &Path, key: &Path) -> Result<Self, String> {
        let identity = Self::read_any(chain, key)?;
        if identity.is_of_version_1() {
            return Err(format!("the certificate {} {VERSION_1}", chain.display()));
        }
        Ok(identity)
    }

    /// Like [`Identity::read`], but also takes a certificate of X.509 version 1, which servers with
    /// OpenSSL accept.
    pub(super) fn read_any(chain: &Path, key: &Path) -> Result<Self, String> {
        Ok(Self { key: read_key(key)?, chain: read_certificates(chain)? })
    }

    fn is_of_version_1(&self) -> bool {
        signed_fields(&self.chain[0]).is_some_and(|fields| !has_version(&fields))
    }

    /// Builds the configuration for incoming connections.
    fn accept(
        &self,
        client_verifier: Arc<dyn ClientCertVerifier>,
        ciphers: &TlsCiphers,
    ) -> Result<ServerConfig, Error> {
        let (provider, versions) = restricted_provider(ciphers);
        ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&versions)?
            .with_client_cert_verifier(client_verifier)
            .with_single_cert(self.chain.clone(), self.key.clone_key())
    }

    /// Builds the configurations for links between nodes.
    fn link(&self, nodes_ca: Arc<RootCertStore>, ciphers: &TlsCiphers) -> Result<Links, Error> {
        let mut accepted = self.accept(client_verifier(Some(&nodes_ca), true)?, ciphers)?;
        let verifier = WebPkiServerVerifier::builder_with_provider(nodes_ca, provider()).build();
        let verifier = verifier.map_err(|error| Error::General(error.to_string()))?;
        let mut dialed = client_config(verifier, Some(self), ciphers)?;
        accepted.alpn_protocols = vec![LINK.to_vec()];
        dialed.alpn_protocols = vec![LINK.to_vec()];
        Ok(Links { accepted: Arc::new(accepted), dialed: Arc::new(dialed) })
    }
}

/// Builds the verifier of client certificates; `is_required` rejects clients without a certificate.
fn client_verifier(
    authorities: Option<&Arc<RootCertStore>>,
    is_required: bool,
) -> Result<Arc<dyn ClientCertVerifier>, Error> {
    let Some(roots) = authorities else { return Ok(WebPkiClientVerifier::no_client_auth()) };
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::clone(roots), provider());
    let verifier = if is_required { verifier } else { verifier.allow_unauthenticated() };
    verifier.build().map_err(|error| Error::General(error.to_string()))
}

/// Builds the configuration for connecting to the servers that a verifier accepts. `own` is the
/// certificate to show if a server asks for one.
pub(super) fn client_config(
    verifier: Arc<dyn ServerCertVerifier>,
    own: Option<&Identity>,
    ciphers: &TlsCiphers,
) -> Result<ClientConfig, Error> {
    let (restricted, versions) = restricted_provider(ciphers);
    // `dangerous` only allows the caller's verifier in place of the built-in one.
    let builder = ClientConfig::builder_with_provider(restricted)
        .with_protocol_versions(&versions)?
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    match own {
        None => Ok(builder.with_no_client_auth()),
        // `rustls` can't parse such a certificate to compare it with its key.
        Some(own) if own.is_of_version_1() => {
            let key = provider().key_provider.load_private_key(own.key.clone_key())?;
            let both = SingleCertAndKey::from(CertifiedKey::new(own.chain.clone(), key));
            Ok(builder.with_client_cert_resolver(Arc::new(both)))
        }
        Some(Identity { chain, key }) => {
            builder.with_client_auth_cert(chain.clone(), key.clone_key())
        }
    }
}

/// Returns the crypto provider of all connections. The connecting side chooses the curve: links and
/// tools use X25519, since P-384, the first choice of `rustls`, costs many times as much.
#[expect(deprecated, reason = "the provider with post-quantum algorithms needs minutes to build")]
pub(super) fn provider() -> Arc<CryptoProvider> {
    let kx_groups: Vec<&dyn SupportedKxGroup> =
        vec![kx_group::X25519, kx_group::SECP256R1, kx_group::SECP384R1];
    Arc::new(CryptoProvider { kx_groups, ..ring::default_provider() })
}

/// Returns a provider with only the allowed suites, and the versions that have any of them.
fn restricted_provider(
    ciphers: &TlsCiphers,
) -> (Arc<CryptoProvider>, Vec<&'static SupportedProtocolVersion>) {
    let mut provider = Arc::unwrap_or_clone(provider());
    provider.cipher_suites.retain(|suite| ciphers.allows(suite.suite()));
    let mut versions = rustls::ALL_VERSIONS.to_vec();
    versions.retain(|version| provider.cipher_suites.iter().any(|it| it.version() == *version));
    (Arc::new(provider), versions)
}

/// Makes libraries that speak TLS, such as the client of an object store, use the same provider.
pub fn install_tls_provider() {
    // Fails only if it was done before.
    _ = Arc::unwrap_or_clone(provider()).install_default();
}

/// Reads a file in the PEM format. `what` names the content in an error.
fn read_pem(file: &Path, what: &str) -> Result<Vec<u8>, String> {
    let bytes = read_small_file(file)
        .map_err(|error| format!("can't read the {what} {}: {error}", file.display()))?;
    // The parser would skip a certificate that is indented, as in YAML, or that `cat` has appended
    // to a file without a last line end.
    let text = String::from_utf8_lossy(&bytes).replace('\u{feff}', "");
    let text = text.replace("----------BEGIN", "-----\n-----BEGIN");
    Ok(text.lines().map(str::trim).collect::<Vec<_>>().join("\n").into_bytes())
}

/// Returns the position of the line that allows links without TLS, and warns of that line. Empty
/// lines don't count.
fn plain_line(authorities: &Path) -> Result<Option<usize>, String> {
    let pem = read_pem(authorities, "certificate")?;
    let lines = pem.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
    let position = lines.filter(|it| !it.is_empty()).position(|it| it == NO_PROOF.as_bytes());
    if position.is_some() {
        let file = authorities.display();
        log_line(
            Level::Warning,
            format_args!("links without TLS are accepted, since {file} has the line {NO_PROOF}"),
        );
    }
    Ok(position)
}

fn read_key(file: &Path) -> Result<PrivateKeyDer<'static>, String> {
    let pem = read_pem(file, "private key")?;
    PrivateKeyDer::from_pem_slice(&pem).map_err(|error| {
        // PKCS #8 says so in its first line, the older formats in a header.
        if !String::from_utf8_lossy(&pem).contains("ENCRYPTED") {
            return describe_error(file, "private key", &error);
        }
        let file = file.display();
        format!(
            "the private key {file} is encrypted, and passphrases are not supported: use the \
             file that `openssl pkey -in {file} -out plain-key.pem` writes"
        )
    })
}

/// Reads the certificates of a file, at least one.
pub(super) fn read_certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let pem = read_pem(file, "certificate")?;
    match CertificateDer::pem_slice_iter(&pem).collect::<Result<Vec<_>, _>>() {
        Ok(chain) if chain.is_empty() => {
            Err(describe_error(file, "certificate", &pem::Error::NoItemsFound))
        }
        read => read.map_err(|error| describe_error(file, "certificate", &error)),
    }
}

/// Reads a file of certificate authorities.
pub(super) fn read_authorities(file: &Path) -> Result<RootCertStore, String> {
    let mut roots = RootCertStore::empty();
    for certificate in read_certificates(file)? {
        roots.add(certificate).map_err(|error| {
            format!("{} has a certificate that can't be read: {error}", file.display())
        })?;
    }
    Ok(roots)
}

fn describe_error(file: &Path, what: &str, error: &pem::Error) -> String {
    match error {
        pem::Error::NoItemsFound => format!(
            "{} has no {what} in the PEM format, which begins with -----BEGIN: check that \
             certificate and key are not swapped, and convert DER or PKCS #12 with openssl",
            file.display()
        ),
        error => format!("{} is not a valid {what} in the PEM format: {error}", file.display()),
    }
}

/// The time in which a certificate is valid, in seconds since 1970; `None` if it can't be parsed.
pub(super) fn validity_of(certificate: &[u8]) -> Option<RangeInclusive<i64>> {
    let fields = signed_fields(certificate)?;
    // Serial number, algorithm and issuer come before the validity.
    let times = elements(fields.get(usize::from(has_version(&fields)) + 3)?)?;
    let seconds = |der: &[u8]| {
        // X.509 writes a time before 2050 as `UTCTime`, and a later one as `GeneralizedTime`.
        let time = parse_der(der, |it| Ok(*it.read_utctime()?.datetime()))
            .or_else(|_| parse_der(der, |it| Ok(*it.read_generalized_time()?.datetime())));
        Some(time.ok()?.unix_timestamp())
    };
    Some(seconds(times.first()?)?..=seconds(times.last()?)?)
}

/// The fields of `TBSCertificate` (RFC 5280, section 4.1).
pub(super) fn signed_fields(certificate: &[u8]) -> Option<Vec<Vec<u8>>> {
    elements(elements(certificate)?.first()?)
}

/// Whether the fields begin with a version, which version 1 leaves out.
pub(super) fn has_version(fields: &[Vec<u8>]) -> bool {
    const VERSION_TAG: u8 = 0xA0;
    fields.first().is_some_and(|field| field.starts_with(&[VERSION_TAG]))
}

/// Splits a DER sequence into its elements, each with its tag and length; `None` for other bytes.
pub(super) fn elements(sequence: &[u8]) -> Option<Vec<Vec<u8>>> {
    fn element(reader: BERReader<'_, '_>) -> yasna::ASN1Result<Vec<u8>> {
        reader.read_der()
    }
    parse_der(sequence, |reader| reader.collect_sequence_of(element)).ok()
}
