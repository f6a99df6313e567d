//! Sources with the certificates that OpenSSL makes by default.

use std::path::Path;
use std::process::Command;

use super::{ask, check};
use crate::support::{PortRange, RedisServer, flotilla, wait_for};

/// Makes the authorities `ca` and `twin`, of the same name, and certificates that `ca` has signed.
const MAKE: &str = "
    new() { openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes \"$@\"; }
    for name in ca twin; do new -x509 -subj /CN=ca -keyout $name.key -out $name.pem; done
    new -subj /CN=redis -keyout leaf.key -out leaf.csr
    sign() { openssl x509 -req -in leaf.csr -CA ca.pem -CAkey ca.key -CAcreateserial -out \"$@\"; }
    sign bare.pem
    sign expired.pem -days -1
    echo extendedKeyUsage=serverAuth,clientAuth >more; sign nameless.pem -extfile more
    echo subjectAltName=DNS:localhost >more; sign named.pem -extfile more";

fn make_certificates(directory: &Path) {
    let made = Command::new("sh").args(["-ec", MAKE]).current_dir(directory).output();
    check(made.expect("it starts"), true, &[]);
}

#[track_caller]
fn import(directory: &Path, source: &str, expected: &str) {
    let mut import = flotilla();
    import.args(["import", "--check"]).args(source.split_whitespace()).current_dir(directory);
    check(import.output().expect("it starts"), expected == "would import", &[expected]);
}

#[test]
#[ignore = "needs redis-server and openssl"]
fn source_needs_a_certificate_of_the_given_authority_and_no_foreign_name() {
    let (directory, ports) = (tempfile::tempdir().expect("a directory"), PortRange::claim(2));
    let (directory, tls) = (directory.path(), ports.first() + 1);
    make_certificates(directory);
    let flags = format!(
        "--tls-port {tls} --tls-cert-file ca.pem --tls-key-file ca.key --tls-ca-cert-file ca.pem"
    );
    let mut source = RedisServer::start("redis-server", ports.first(), directory, &flags);
    for (certificate, protocol, more, expected) in [
        ("ca", "1.3", "ca.pem", "would import"),
        ("bare", "1.3", "ca.pem", "would import"),
        ("bare", "1.2", "ca.pem", "would import"),
        ("nameless", "1.3", "ca.pem", "would import"),
        ("named", "1.3", "ca.pem --source-tls-name localhost", "would import"),
        ("named", "1.3", "ca.pem", "does not name this host"),
        ("expired", "1.3", "ca.pem", "the certificate"),
        ("bare", "1.3", "twin.pem", "not signed by a known authority"),
        ("nameless", "1.3", "twin.pem", "not signed by a known authority"),
        ("ca", "1.3", "twin.pem", "the certificate"),
    ] {
        let key = if certificate == "ca" { "ca" } else { "leaf" };
        let files = format!("tls-cert-file {certificate}.pem tls-key-file {key}.key");
        let change = format!("CONFIG SET {files} tls-protocols TLSv{protocol}");
        assert_eq!(ask(&mut source.wire, &change), "OK");
        let own = "--source-tls-cert bare.pem --source-tls-key leaf.key";
        let line = format!("rediss://127.0.0.1:{tls} {own} --source-tls-ca {more}");
        import(directory, &line, expected);
    }
}

#[test]
#[ignore = "needs redis-server and openssl"]
fn cluster_may_announce_addresses_under_the_certificate_of_its_host() {
    let (directory, ports) = (tempfile::tempdir().expect("a directory"), PortRange::claim(3));
    let (directory, tls, bus) = (directory.path(), ports.first() + 1, ports.first() + 2);
    make_certificates(directory);
    let flags = format!(
        "--cluster-enabled yes --cluster-port {bus} --cluster-announce-ip 127.0.0.1 \
         --tls-cluster yes --tls-port {tls} --tls-cert-file named.pem --tls-key-file leaf.key \
         --tls-ca-cert-file ca.pem --tls-auth-clients no"
    );
    let mut source = RedisServer::start("redis-server", ports.first(), directory, &flags);
    ask(&mut source.wire, "CLUSTER ADDSLOTSRANGE 0 16383");
    let slots = || ask(&mut source.wire, "CLUSTER SLOTS").contains("127.0.0.1").then_some(());
    wait_for("the address is announced", slots);
    import(directory, &format!("rediss://localhost:{tls} --source-tls-ca ca.pem"), "would import");
}
