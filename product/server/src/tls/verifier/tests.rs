//! Tests of the certificates that tools accept and refuse.

use std::sync::Arc;
use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, GeneralSubtree, IsCa, KeyPair,
    NameConstraints, PKCS_ECDSA_P256_SHA256, SigningKey as _, date_time_ymd,
};
use rustls::pki_types::PrivateKeyDer;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConnection, ServerConfig, ServerConnection, SupportedProtocolVersion};

use super::*;
use crate::tls::TlsCiphers;
use crate::tls::certificates::client_config;

const PUBLIC: Trust<'static> = Trust { name: None, is_private: false };
const PRIVATE: Trust<'static> = Trust { name: None, is_private: true };
/// The validity of all certificates, from the year 2000 to 2100, in seconds since 1970.
const VALID_FROM: u64 = 946_684_800;
const VALID_UNTIL: u64 = 4_102_444_800;

/// A certificate authority. All have the same name, so only signatures tell them apart.
struct Issuer(CertifiedIssuer<'static, KeyPair>);

impl Issuer {
    fn new(name_constraints: Option<NameConstraints>) -> Self {
        let mut about = parameters("ca", &[]);
        about.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        about.name_constraints = name_constraints;
        Self(CertifiedIssuer::self_signed(about, new_key()).expect("a new authority"))
    }

    /// Returns a verifier that knows only this authority.
    fn verifier(&self, trust: Trust<'_>) -> Verifier {
        let file = tempfile::NamedTempFile::new().expect("a file for the test");
        std::fs::write(file.path(), self.0.pem()).expect("the disk has space");
        Verifier::read(file.path(), trust).expect("a valid authority")
    }

    /// Issues a certificate of version 3 with these subject alternative names.
    fn issue(&self, key: &KeyPair, names: &[&str]) -> CertificateDer<'static> {
        let issued = parameters("redis", names).signed_by(key, &self.0);
        issued.expect("a new certificate").der().clone()
    }

    /// `rcgen` writes only version 3, so this signs the six fields after the version again.
    fn issue_version_1(&self, key: &KeyPair) -> CertificateDer<'static> {
        let fields = signed_fields(&self.issue(key, &[])).expect("a valid certificate");
        let signed = sequence(&fields[1..7]);
        let algorithm = fields[2].clone();
        let signature = self.0.key().sign(&signed).expect("a signature");
        let signature =
            yasna::construct_der(|it| it.write_bitvec_bytes(&signature, 8 * signature.len()));
        sequence(&[signed, algorithm, signature]).into()
    }
}

fn new_key() -> KeyPair {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).expect("a new key")
}

fn parameters(subject: &str, names: &[&str]) -> CertificateParams {
    let names: Vec<String> = names.iter().copied().map(str::to_owned).collect();
    let mut about = CertificateParams::new(names).expect("valid names");
    about.distinguished_name.push(DnType::CommonName, subject);
    about.not_before = date_time_ymd(2000, 1, 1);
    about.not_after = date_time_ymd(2100, 1, 1);
    about
}

fn sequence(parts: &[Vec<u8>]) -> Vec<u8> {
    yasna::construct_der(|it| it.write_sequence(|it| it.next().write_der(&parts.concat())))
}

fn localhost() -> ServerName<'static> {
    "localhost".try_into().expect("a valid name")
}

/// The error for a server at `localhost` that shows this certificate, `seconds` after 1970.
fn refusal(verifier: &Verifier, certificate: &CertificateDer<'_>, seconds: u64) -> Option<Error> {
    let now = UnixTime::since_unix_epoch(Duration::from_secs(seconds));
    verifier.verify_server_cert(certificate, &[], &localhost(), &[], now).err()
}

fn accepts(verifier: &Verifier, certificate: &CertificateDer<'_>) -> bool {
    refusal(verifier, certificate, VALID_FROM).is_none()
}

/// Runs a client's handshake, in memory, with a server that signs with `key`.
fn handshake(
    verifier: Verifier,
    certificate: &CertificateDer<'static>,
    key: &KeyPair,
    version: &'static SupportedProtocolVersion,
) -> Result<(), Error> {
    let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
    let key = provider().key_provider.load_private_key(key).expect("a valid key");
    let identity = SingleCertAndKey::from(CertifiedKey::new(vec![certificate.clone()], key));
    let server = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[version])
        .expect("a supported version")
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(identity));
    let mut server = ServerConnection::new(Arc::new(server)).expect("a new session");
    let client = client_config(Arc::new(verifier), None, &TlsCiphers::default());
    let client = Arc::new(client.expect("a valid configuration"));
    let mut client = ClientConnection::new(client, localhost()).expect("a new session");
    while client.is_handshaking() {
        let mut request = Vec::new();
        client.write_tls(&mut request).expect("a vector takes all");
        server.read_tls(&mut &request[..]).expect("the messages fit");
        server.process_new_packets().expect("the server accepts the client");
        let mut reply = Vec::new();
        server.write_tls(&mut reply).expect("a vector takes all");
        assert!(!reply.is_empty(), "the handshake is stuck");
        client.read_tls(&mut &reply[..]).expect("the messages fit");
        client.process_new_packets()?;
    }
    Ok(())
}

#[test]
fn version_1_needs_the_signature_of_a_private_authority() {
    let issuer = Issuer::new(None);
    let certificate = issuer.issue_version_1(&new_key());
    assert_eq!(refusal(&issuer.verifier(PRIVATE), &certificate, VALID_FROM), None);
    assert!(!accepts(&issuer.verifier(PUBLIC), &certificate));
    let twin = Issuer::new(None).verifier(PRIVATE);
    let unknown = Error::from(CertificateError::UnknownIssuer);
    assert_eq!(refusal(&twin, &certificate, VALID_FROM), Some(unknown));
}

#[test]
fn version_1_is_refused_under_name_constraints() {
    let issuer = Issuer::new(Some(NameConstraints {
        permitted_subtrees: vec![GeneralSubtree::DnsName("example.com".to_owned())],
        excluded_subtrees: Vec::new(),
    }));
    assert!(!accepts(&issuer.verifier(PRIVATE), &issuer.issue_version_1(&new_key())));
}

#[test]
fn authority_as_server_certificate_must_be_in_the_private_file() {
    let issuer = Issuer::new(None);
    assert!(accepts(&issuer.verifier(PRIVATE), issuer.0.der()));
    assert!(!accepts(&issuer.verifier(PUBLIC), issuer.0.der()));
    assert!(!accepts(&Issuer::new(None).verifier(PRIVATE), issuer.0.der()));
}

#[test]
fn private_certificates_count_only_within_their_validity() {
    let issuer = Issuer::new(None);
    let verifier = issuer.verifier(PRIVATE);
    for certificate in [issuer.0.der(), &issuer.issue_version_1(&new_key())] {
        let at = |seconds| refusal(&verifier, certificate, seconds);
        assert_eq!(at(VALID_FROM - 1), Some(Error::from(CertificateError::NotValidYet)));
        assert_eq!(at(VALID_FROM), None);
        assert_eq!(at(VALID_UNTIL), None);
        assert_eq!(at(VALID_UNTIL + 1), Some(Error::from(CertificateError::Expired)));
    }
}

#[test]
fn certificate_without_names_needs_a_chain_to_a_private_authority() {
    let issuer = Issuer::new(None);
    let certificate = issuer.issue(&new_key(), &[]);
    assert!(accepts(&issuer.verifier(PRIVATE), &certificate));
    assert!(!accepts(&issuer.verifier(PUBLIC), &certificate));
    assert!(!accepts(&Issuer::new(None).verifier(PRIVATE), &certificate));
}

#[test]
fn certificate_with_names_needs_the_dialled_or_the_trusted_name() {
    let issuer = Issuer::new(None);
    let certificates = ["localhost", "::1", "other"].map(|name| issuer.issue(&new_key(), &[name]));
    for is_private in [false, true] {
        let accepted = |name: Option<&str>| {
            let verifier = issuer.verifier(Trust { name, is_private });
            certificates.each_ref().map(|certificate| accepts(&verifier, certificate))
        };
        assert_eq!(accepted(None), [true, false, false]);
        assert_eq!(accepted(Some("[::1]")), [true, true, false]);
    }
}

#[test]
fn server_must_have_the_key_of_its_certificate() {
    let issuer = Issuer::new(None);
    let key = new_key();
    for certificate in [issuer.issue_version_1(&key), issuer.issue(&key, &["localhost"])] {
        for version in [&TLS12, &TLS13] {
            let with =
                |key: &KeyPair| handshake(issuer.verifier(PRIVATE), &certificate, key, version);
            assert_eq!(with(&key), Ok(()), "{version:?}");
            let refused = with(&new_key());
            assert!(matches!(refused, Err(Error::InvalidCertificate(_))), "{refused:?}");
        }
    }
}
