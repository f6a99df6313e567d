//! Tests of loading and reloading certificate files.

use std::path::Path;

use rustls::{ClientConfig, ClientConnection, ServerConfig, ServerConnection};

use super::*;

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
        let (certificate, key) = (self.path(name), self.key(name));
        self.authority.issue_until(until_year, &certificate, &key).expect("a new certificate");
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
        Certificates::read(&config).expect("valid TLS files")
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

#[test]
fn files_are_read_again_when_they_rest_after_a_change() {
    let versions = |number| Some(vec![(number, 0, 0, 0)]);
    let mut watch = Watch { read: versions(1), seen: None };
    let checks = [1, 1, 2, 3, 3, 3, 4, 4].map(|number| watch.is_due(versions(number)));
    assert_eq!(checks, [false, false, false, false, true, false, false, true]);
    assert!(![None, None, versions(4), versions(4)].into_iter().any(|look| watch.is_due(look)));
}

#[test]
fn a_pair_that_does_not_fit_changes_nothing() {
    let files = Files::new();
    let tls = Tls::read(files.config()).expect("valid TLS files");
    let first = tls.current();
    let before = files.config().versions();
    files.issue("other", 2100);
    std::fs::copy(files.path("other"), files.path("node")).expect("the disk has space");
    assert_ne!(files.config().versions(), before);
    tls.reload();
    assert!(Arc::ptr_eq(&tls.current(), &first));
    let error = Tls::read(files.config()).expect_err("a mismatched key").to_string();
    assert!(error.contains("KeyMismatch"), "{error}");
    std::fs::copy(files.key("other"), files.key("node")).expect("the disk has space");
    tls.reload();
    assert!(!Arc::ptr_eq(&tls.current(), &first));
}

#[test]
fn a_file_that_can_not_be_used_is_named() {
    let files = Files::new();
    let told = |change: fn(&mut TlsConfig, &Path), file: &Path| {
        let mut config = files.config();
        change(&mut config, file);
        Tls::read(config).expect_err("an invalid file").to_string()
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
        let told = Tls::read(files.config()).err().map(|error| error.to_string());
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
fn it_is_known_when_a_certificate_expires() {
    let files = Files::new();
    files.issue("node", 2030);
    let tls = Tls::read(files.config()).expect("valid TLS files");
    let year = tls.current().expires_at().map(|at| 1970 + at / 31_556_952);
    assert!(matches!(year, Some(2029 | 2030)), "{year:?}");
}

#[test]
fn an_expired_certificate_does_not_replace_a_valid_one() {
    let files = Files::new();
    files.issue("node", 2001);
    let tls = Tls::read(files.config()).expect("valid TLS files");
    let is_taken = |until_year| {
        let before = tls.current();
        files.issue("node", until_year);
        tls.reload();
        !Arc::ptr_eq(&tls.current(), &before)
    };
    assert_eq!([2002, 2100, 2003, 2099].map(is_taken), [true, true, false, true]);
}
