//! Links with mutual TLS.

use std::time::{Duration, Instant};

use flotilla_raft_host::{Error, Failure, Problem, Tls};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};

use crate::api::{founders, start};
use crate::events::{collect_lines, logged};

type Authority = CertifiedIssuer<'static, KeyPair>;

fn authority() -> Authority {
    let mut about = CertificateParams::default();
    about.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    Authority::self_signed(about, KeyPair::generate().expect("a key")).expect("a certificate")
}

/// Returns settings that trust one authority, with a certificate from another or the same.
fn settings(trusted: &Authority, issuer: &Authority) -> Tls {
    let key = KeyPair::generate().expect("a key");
    let about = CertificateParams::new(["127.0.0.1".to_owned()]).expect("a valid name");
    let certificate = about.signed_by(&key, issuer).expect("a certificate").pem();
    Tls::from_pem(trusted.pem().as_bytes(), certificate.as_bytes(), key.serialize_pem().as_bytes())
        .expect("valid PEM texts")
}

#[tokio::test]
async fn only_a_replica_with_the_groups_certificate_gets_a_link() {
    collect_lines();
    let root = tempfile::tempdir().expect("a directory for the test");
    let ours = authority();
    let [mut first, mut second] = founders(root.path());
    first.tls = Some(settings(&ours, &ours));
    let replica = start(&first).await;

    for tls in [None, Some(settings(&ours, &authority()))] {
        second.tls = tls;
        let stranger = start(&second).await;
        let deadline = Instant::now() + Duration::from_mins(1);
        loop {
            let status = stranger.status().await.expect("the replica runs");
            let peer = status.members.iter().find(|member| member.address == first.address);
            match &peer.expect("a founder").problem {
                Some(Problem::Unreachable(reason)) if reason == "no answer yet" => {}
                Some(Problem::Unreachable(_)) => break,
                other => panic!("the stranger has a link: {other:?}"),
            }
            assert!(Instant::now() < deadline, "the dial never ends");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        logged(&second, &format!("{} is unreachable: ", first.address)).await;
        logged(&first, "can't accept a link: ").await;
        assert_eq!(stranger.stop().await, Ok(()));
    }

    second.tls = Some(settings(&ours, &ours));
    let peer = start(&second).await;
    assert_eq!(peer.propose("secret").await, Ok::<_, Error>(b"6".to_vec()));
    assert_eq!(replica.propose("!").await, Ok(b"7".to_vec()));
}

#[test]
fn text_without_a_certificate_is_named() {
    let failure = Tls::from_pem(b"", b"", b"").expect_err("no certificate");
    assert!(matches!(failure, Failure::Config(text) if text.contains("TLS authority")));
}
