//! Tests of loading and reloading certificate files.

use std::path::Path;
use std::time::Duration;

use flotilla_node::Cause;
use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, SanType, date_time_ymd};
use rustls::{ClientConfig, ClientConnection, ServerConfig, ServerConnection};

use super::*;

const ADDRESS: &str = "localhost:7000";

/// A directory with an authority `ca` and a certificate `node` that the authority has issued.
pub(crate) struct Files {
    directory: tempfile::TempDir,
    authority: Authority,
}

impl Files {
    pub(crate) fn new() -> Self {
        let directory = tempfile::tempdir().expect("a directory for the test");
        let authority = Authority::create(&directory.path().join("ca.pem")).expect("a new CA");
        let files = Self { directory, authority };
        files.issue("node", 2100);
        files
    }

    /// Issues a certificate that is valid until this year.
    pub(crate) fn issue(&self, name: &str, until_year: i32) {
        self.issue_with(name, |about| about.not_after = date_time_ymd(until_year, 1, 1));
    }

    fn issue_with(&self, name: &str, change: impl FnOnce(&mut CertificateParams)) {
        let issued = self.authority.issue_with(&self.path(name), &self.key(name), change);
        issued.expect("a new certificate");
    }

    /// Replaces the authority, and has it issue the node's certificate.
    fn renew_authority(&mut self, until_year: i32) {
        let until =
            |about: &mut CertificateParams| about.not_after = date_time_ymd(until_year, 1, 1);
        self.authority = Authority::create_with(&self.path("ca"), until).expect("a new CA");
        self.issue("node", 2100);
    }

    /// Starts a node whose links use TLS.
    fn linking(&self) -> Tls {
        let config = TlsConfig { nodes_ca: Some(self.path("ca")), ..self.config() };
        Tls::read(config, ADDRESS).expect("valid TLS files")
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(format!("{name}.pem"))
    }

    pub(crate) fn key(&self, name: &str) -> PathBuf {
        self.path(&format!("{name}-key"))
    }

    pub(crate) fn config(&self) -> TlsConfig {
        TlsConfig {
            certificate: self.path("node"),
            key: self.key("node"),
            nodes_ca: None,
            plain_links: PlainLinks::Never,
            clients_ca: None,
            port: None,
            only: false,
            ciphers: TlsCiphers::default(),
        }
    }
}

/// The version and the suite on which the first messages of a handshake agree.
fn negotiate(client: &Arc<ClientConfig>, server: &Arc<ServerConfig>) -> Option<String> {
    let name = "localhost".try_into().expect("a valid name");
    let mut client = ClientConnection::new(Arc::clone(client), name).expect("a new session");
    let mut server = ServerConnection::new(Arc::clone(server)).expect("a new session");
    let mut hello = Vec::new();
    client.write_tls(&mut hello).expect("a vector takes all");
    server.read_tls(&mut &hello[..]).expect("a hello fits");
    server.process_new_packets().ok()?;
    Some(format!("{:?} {:?}", server.protocol_version()?, server.negotiated_cipher_suite()?))
}

#[test]
fn versions_and_ciphers_are_enforced_for_clients_http_and_links() {
    let files = Files::new();
    let node = |protocols, ciphers, suites| {
        let ciphers = TlsCiphers::parse(protocols, ciphers, suites).expect("valid restrictions");
        let config = TlsConfig { nodes_ca: Some(files.path("ca")), ciphers, ..files.config() };
        Tls::read(config, ADDRESS).expect("valid TLS files").current()
    };
    let any = node("", "", "");
    let only_1_2 = node("TLSv1.1 TLSv1.2", "CHACHA20", "");
    let only_1_3 = node("TLSv1.3", "", "TLS_AES_128_GCM_SHA256");
    let chacha = "TLSv1_2 TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256";
    let aes = "TLSv1_3 TLS13_AES_128_GCM_SHA256";
    for (dialer, listener, expected) in [
        (&any, &only_1_2, Some(chacha)),
        (&any, &only_1_3, Some(aes)),
        (&only_1_2, &any, Some(chacha)),
        (&only_1_3, &any, Some(aes)),
        (&only_1_2, &only_1_3, None),
        (&only_1_3, &only_1_2, None),
    ] {
        let dialed = &dialer.links.as_ref().expect("links use TLS").dialed;
        let accepted = &listener.links.as_ref().expect("links use TLS").accepted;
        for server in [&listener.clients, &listener.http, accepted] {
            assert_eq!(negotiate(dialed, server).as_deref(), expected);
        }
    }
}

/// Takes the changed files, or returns why they are refused.
fn reload(tls: &Tls) -> Result<(), String> {
    tls.certificates.check(Duration::ZERO);
    let refusal = || tls.certificates.refusal().expect("the files have changed");
    tls.certificates.adopt(&tls.certificates.candidate().ok_or_else(refusal)?);
    Ok(())
}

#[test]
fn a_pair_that_does_not_fit_changes_nothing() {
    let files = Files::new();
    let tls = Tls::read(files.config(), ADDRESS).expect("valid TLS files");
    let first = tls.current();
    files.issue("other", 2100);
    std::fs::copy(files.path("other"), files.path("node")).expect("the disk has space");
    assert!(reload(&tls).is_err_and(|reason| reason.contains("KeyMismatch")));
    assert!(Arc::ptr_eq(&tls.current(), &first));
    std::fs::copy(files.key("other"), files.key("node")).expect("the disk has space");
    assert_eq!(reload(&tls), Ok(()));
    assert!(!Arc::ptr_eq(&tls.current(), &first));
}

#[test]
fn certificate_that_no_new_connection_would_accept_is_refused() {
    type Change = fn(&mut CertificateParams);
    let only_server: Change =
        |it| it.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let only_client: Change =
        |it| it.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    let misnamed: Change =
        |it| it.subject_alt_names = vec![SanType::IpAddress([10, 0, 0, 1].into())];
    let expired: Change = |it| it.not_after = date_time_ymd(2001, 1, 1);
    let early: Change = |it| it.not_before = date_time_ymd(2099, 1, 1);
    for (change, reason, only_links_fail) in [
        (only_server, "needs extendedKeyUsage=serverAuth,clientAuth", true),
        (only_client, "has the wrong usage", false),
        (misnamed, "does not name this host", false),
        (expired, "has expired at 2001-01-01", false),
        (early, "is valid only from 2099-01-01", false),
    ] {
        let files = Files::new();
        let linking = files.linking();
        let for_clients = Tls::read(files.config(), ADDRESS).expect("valid TLS files");
        files.issue_with("node", change);
        let refusal = reload(&linking).expect_err(reason);
        assert!(refusal.contains(reason), "{refusal}");
        assert_eq!(reload(&for_clients).is_ok(), only_links_fail, "{reason}");

        let restarted = files.linking();
        assert!(restarted.check_links().is_err_and(|error| error.to_string().contains(reason)));
        let cause = restarted.current().trouble().map(|trouble| trouble.cause);
        assert_eq!(cause, Some(Cause::CertificateInvalid));
    }
}

#[test]
fn authority_that_has_not_signed_the_certificate_is_refused() {
    let files = Files::new();
    let tls = files.linking();
    Authority::create(&files.path("ca")).expect("a new CA");
    assert!(reload(&tls).is_err_and(|reason| reason.contains("not signed by a known authority")));
}

#[test]
fn joined_files_of_authorities_lose_none() {
    let files = Files::new();
    let own = std::fs::read_to_string(files.path("ca")).expect("it was written");
    Authority::create(&files.path("other")).expect("a new CA");
    let other = std::fs::read_to_string(files.path("other")).expect("it was written");
    for joined in [
        format!("{}{own}", other.trim_end()),
        format!("\u{feff}{other}\u{feff}{own}").replace('\n', "\r\n"),
        format!("{other}# ours\n{own}").replace('\n', " \n    "),
    ] {
        std::fs::write(files.path("ca"), &joined).expect("the disk has space");
        let proofs = files.linking().rotation(None).in_force;
        assert_eq!((proofs.shown.len(), proofs.accepted.len()), (1, 2), "{joined}");
    }
}

#[test]
fn a_file_that_can_not_be_used_is_named() {
    let files = Files::new();
    let told = |change: fn(&mut TlsConfig, &Path), file: &Path| {
        let mut config = files.config();
        change(&mut config, file);
        Tls::read(config, ADDRESS).expect_err("an invalid file").to_string()
    };
    let missing = told(|config, file| config.certificate = file.into(), &files.path("none"));
    assert!(missing.contains("none.pem") && missing.contains("can't read"), "{missing}");
    let swapped = told(|config, file| config.key = file.into(), &files.path("node"));
    assert!(swapped.contains("node.pem has no private key"), "{swapped}");
    let swapped = told(|config, file| config.clients_ca = Some(file.into()), &files.key("node"));
    assert!(swapped.contains("node-key.pem has no certificate"), "{swapped}");
}

/// As `openssl x509 -req` of OpenSSL 3.0 writes it without `-extfile`.
const OF_VERSION_1: &str = "\
-----BEGIN CERTIFICATE-----
MIIBFjCBvgIUZAtZlkZhjhREXuNthqU3P/VIljMwCgYIKoZIzj0EAwIwDTELMAkG
A1UEAwwCY2EwIBcNMjYxMjI2MTYwOTAwWhgPMjEwOTAyMTQxNjA5MDBaMA4xDDAK
BgNVBAMMA2RiMTBZMBMGByqGSM49AgEGCCqGSM49AwEHA0IABJfsyhmM64fw6ChR
we0ypJeklcfs5JG9x1e9OyxV7KajhHWxPmN6dw7uRcoen+Q2+kY/ijyfqj/gbPFl
IWTCfRswCgYIKoZIzj0EAwIDRwAwRAIgNG5Bapb5gAv6gmaw191yI4ZuiG+CfdgL
yxC3z8JyWtYCIAFLFvdBmbt/Gcn/Vx9Sh6gDzQOKPCgOt6FUONKZekPt
-----END CERTIFICATE-----
";

#[test]
fn files_as_people_make_them_work_or_get_a_cure() {
    let files = Files::new();
    let told = |file: PathBuf, change: &dyn Fn(&str) -> String| {
        let before = std::fs::read_to_string(&file).expect("it was written");
        std::fs::write(&file, change(&before)).expect("the disk has space");
        let told = Tls::read(files.config(), ADDRESS).err().map(|error| error.to_string());
        std::fs::write(&file, before).expect("the disk has space");
        told.unwrap_or_default()
    };
    let of_windows = |text: &str| format!("\u{feff}{}", text.replace('\n', "\r\n"));
    assert_eq!(told(files.path("node"), &of_windows), "");
    assert_eq!(told(files.key("node"), &of_windows), "");
    let old = told(files.path("node"), &|_| OF_VERSION_1.to_owned());
    assert!(old.contains("version 1") && old.contains("-extfile"), "{old}");
    let pkcs_8 = |text: &str| text.replace("PRIVATE KEY", "ENCRYPTED PRIVATE KEY");
    let with_header = |text: &str| text.replacen('\n', "\nProc-Type: 4,ENCRYPTED\n\n", 1);
    for locked in [told(files.key("node"), &pkcs_8), told(files.key("node"), &with_header)] {
        assert!(locked.contains("is encrypted") && locked.contains("openssl pkey"), "{locked}");
    }
}

#[test]
fn health_warns_before_the_first_expiry_and_fails_after_it() {
    const DAY: i64 = 24 * 3_600;
    const YEAR_2090: i64 = 3_786_912_000;
    let mut files = Files::new();
    files.issue("node", 2090);
    let by_certificate = files.linking().current();
    files.renew_authority(2090);
    let by_authority = files.linking().current();
    let of_clients = TlsConfig { clients_ca: Some(files.path("ca")), ..files.config() };
    let by_clients = Tls::read(of_clients, ADDRESS).expect("valid TLS files").current();
    for (certificates, file) in
        [(by_certificate, "node.pem"), (by_authority, "ca.pem"), (by_clients, "ca.pem")]
    {
        assert_eq!(certificates.expires_at(), Some(YEAR_2090));
        let troubles =
            [-15 * DAY, -13 * DAY, 0, 1].map(|it| certificates.fitness.trouble_at(YEAR_2090 + it));
        assert!(troubles.iter().flatten().all(|it| it.evidence.contains(file)), "{troubles:?}");
        let warning = Some(Cause::CertificateExpires);
        let causes = troubles.map(|trouble| Some(trouble?.cause));
        assert_eq!(causes, [None, warning, warning, Some(Cause::CertificateInvalid)]);
    }
}

#[test]
fn expired_authority_counts_only_if_it_has_signed_the_certificate() {
    let mut files = Files::new();
    let tls = files.linking();
    files.renew_authority(2001);
    assert!(reload(&tls).is_err_and(|reason| reason.contains("ca.pem has expired")));
    assert!(files.linking().check_links().is_ok(), "links outlast their CA");

    let expired = std::fs::read_to_string(files.path("ca")).expect("it was written");
    files.renew_authority(2100);
    let valid = std::fs::read_to_string(files.path("ca")).expect("it was written");
    std::fs::write(files.path("ca"), expired + &valid).expect("the disk has space");
    assert_eq!(reload(&tls), Ok(()));
    assert_eq!(tls.current().trouble(), None);
}

#[test]
fn an_expired_certificate_does_not_replace_a_valid_one() {
    let files = Files::new();
    files.issue("node", 2001);
    let tls = Tls::read(files.config(), ADDRESS).expect("valid TLS files");
    let is_taken = |until_year| {
        files.issue("node", until_year);
        reload(&tls).is_ok()
    };
    assert_eq!([2002, 2100, 2003, 2099].map(is_taken), [true, true, false, true]);
}
