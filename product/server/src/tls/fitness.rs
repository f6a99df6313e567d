//! Finds out whether new connections would work with a node's TLS files, and for how long.
//!
//! The node makes a handshake with itself, in memory. All nodes have the same CAs, so a node that
//! refuses itself would be refused by its peers. Without the nodes' CA, the node knows neither the
//! CAs of its clients nor the names that they use, and checks only the rest.

use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use flotilla_node::{Cause, Proofs, Trouble};
use rustls::client::{
    Resumption, WebPkiServerVerifier, verify_server_cert_signed_by_trust_anchor, verify_server_name,
};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::time_provider::TimeProvider;
use rustls::{
    CertificateError, ClientConfig, ClientConnection, Connection, Error, RootCertStore,
    ServerConfig, ServerConnection,
};
use sha2::{Digest as _, Sha256};

use super::advice::explain;
use super::certificates::{Links, client_config, provider, read_certificates, validity_of};
use super::{TlsCiphers, TlsConfig};
use crate::timestamp::utc;

/// The health warns this long before an expiry, as the alert `FlotillaCertificateExpires` does.
const WARNING_SECONDS: i64 = 14 * 24 * 3_600;

/// The connections that fail, from the fewest to the most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Harm {
    /// Those of clients that dial the node's own address. Clients may well use other names.
    OwnName,
    Links,
    All,
}

/// A reason why new connections fail.
#[derive(Clone, Debug)]
pub(super) struct Defect {
    pub(super) harm: Harm,
    pub(super) reason: String,
}

/// The result of the examination of a node's TLS files.
#[derive(Debug)]
pub(super) struct Fitness {
    /// The defect that holds at any time.
    defect: Option<Defect>,
    /// The time from which the node's certificate is valid, seconds since 1970.
    valid_from: i64,
    /// The first expiry that matters, seconds since 1970.
    pub(super) expires_at: i64,
    /// Names the node's certificate.
    certificate: String,
    /// Names the certificate that expires first.
    expiring: String,
    /// The CAs that have signed the node's certificate, and all that sign nodes.
    pub(super) proofs: Proofs,
}

/// The configurations of a node at `host` that has the certificates `chain`.
pub(super) struct Examinee<'a> {
    pub(super) config: &'a TlsConfig,
    pub(super) host: &'a ServerName<'static>,
    pub(super) chain: &'a [CertificateDer<'static>],
    pub(super) http: &'a ServerConfig,
    pub(super) links: Option<&'a Links>,
}

impl Examinee<'_> {
    /// Examines the files. An error names one that can't be read.
    pub(super) fn examine(&self, now: i64) -> Result<Fitness, String> {
        let certificate = format!("the certificate {}", self.config.certificate.display());
        let own = validity_of(&self.chain[0]).unwrap_or(0..=i64::MAX);
        // The dates are judged apart, since their verdict changes with time.
        let valid_at = now.min(*own.end()).max(*own.start());
        let chain_ends = validities(self.chain).map(|it| *it.end());
        let mut expiries = vec![(chain_ends.min(), certificate.clone())];
        let mut proofs = Proofs::default();
        if let Some(file) = &self.config.nodes_ca {
            let all = read_certificates(file)?;
            let signers: Vec<_> =
                all.iter().filter(|it| self.is_signed_by(it, valid_at)).cloned().collect();
            proofs = Proofs { shown: hashes(&signers), accepted: hashes(&all) };
            expiries.push(last_expiry(&signers, file));
        }
        if let Some(file) = &self.config.clients_ca {
            expiries.push(last_expiry(&read_certificates(file)?, file));
        }
        let known = expiries.into_iter().filter_map(|(at, name)| Some((at?, name)));
        let (expires_at, expiring) =
            known.min_by_key(|(at, _)| *at).unwrap_or((i64::MAX, String::new()));
        let defect = self.defect(valid_at).map(|(harm, error)| {
            let victims = if harm == Harm::Links { "other nodes" } else { "clients" };
            Defect {
                harm,
                reason: format!("{victims} would refuse {certificate}: {}", explain(&error)),
            }
        });
        Ok(Fitness { defect, valid_from: *own.start(), expires_at, certificate, expiring, proofs })
    }

    fn defect(&self, at: i64) -> Option<(Harm, Error)> {
        if let Err(error) = self.try_client(at) {
            return Some((Harm::All, error));
        }
        if let Some(links) = self.links {
            return links.try_with_itself(self.host, at).err().map(|error| (Harm::Links, error));
        }
        let named = ParsedCertificate::try_from(&self.chain[0])
            .and_then(|own| verify_server_name(&own, self.host));
        named.err().map(|error| (Harm::OwnName, error))
    }

    /// Fails with the errors that any client would have, whichever CAs and names it knows.
    fn try_client(&self, at: i64) -> Result<(), Error> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(self.chain.iter().cloned());
        let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider());
        let verifier = verifier.build().map_err(|error| Error::General(error.to_string()))?;
        let client = client_config(verifier, None, &TlsCiphers::default())?;
        match handshake(&client, self.http, self.host, at) {
            Err(Error::InvalidCertificate(error)) if !is_wrong_usage(&error) => Ok(()),
            outcome => outcome,
        }
    }

    fn is_signed_by(&self, authority: &CertificateDer<'static>, at: i64) -> bool {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates([authority.clone()]);
        let algorithms = provider().signature_verification_algorithms.all;
        let verified = ParsedCertificate::try_from(&self.chain[0]).and_then(|own| {
            let intermediates = &self.chain[1..];
            let time = unix_time(at);
            verify_server_cert_signed_by_trust_anchor(&own, &roots, intermediates, time, algorithms)
        });
        verified.is_ok()
    }
}

impl Links {
    /// Fails if a node at `host` could not link to itself at a time, in seconds since 1970.
    pub(super) fn try_with_itself(&self, host: &ServerName<'static>, at: i64) -> Result<(), Error> {
        handshake(&self.dialed, &self.accepted, host, at)
    }
}

impl Fitness {
    /// The worst reason why new connections fail at a time, in seconds since 1970.
    pub(super) fn defect_at(&self, now: i64) -> Option<Defect> {
        let reason = if now > self.expires_at {
            format!("{} has expired at {}: replace it", self.expiring, shown(self.expires_at))
        } else if now < self.valid_from {
            let from = shown(self.valid_from);
            format!("{} is valid only from {from} on: check the clocks", self.certificate)
        } else {
            return self.defect.clone();
        };
        Some(Defect { harm: Harm::All, reason })
    }

    /// The finding for the health at a time, in seconds since 1970.
    pub(super) fn trouble_at(&self, now: i64) -> Option<Trouble> {
        if let Some(defect) = self.defect_at(now).filter(|it| it.harm > Harm::OwnName) {
            return Some(Trouble { cause: Cause::CertificateInvalid, evidence: defect.reason });
        }
        if now + WARNING_SECONDS < self.expires_at {
            return None;
        }
        let evidence =
            format!("{} expires at {}: replace it", self.expiring, shown(self.expires_at));
        Some(Trouble { cause: Cause::CertificateExpires, evidence })
    }
}

/// A clock that stands at a time, in seconds since 1970.
#[derive(Debug)]
struct StoppedClock(i64);

impl TimeProvider for StoppedClock {
    fn current_time(&self) -> Option<UnixTime> {
        Some(unix_time(self.0))
    }
}

/// Runs a handshake in memory, and returns the first error of either side.
fn handshake(
    client: &ClientConfig,
    server: &ServerConfig,
    host: &ServerName<'static>,
    at: i64,
) -> Result<(), Error> {
    let mut client = client.clone();
    client.time_provider = Arc::new(StoppedClock(at));
    client.resumption = Resumption::disabled();
    let mut server = server.clone();
    server.time_provider = Arc::new(StoppedClock(at));
    let mut sender = Connection::from(ClientConnection::new(Arc::new(client), host.clone())?);
    let mut receiver = Connection::from(ServerConnection::new(Arc::new(server))?);
    let broken = |error: std::io::Error| Error::General(error.to_string());
    while sender.wants_write() {
        let mut flight = Vec::new();
        while sender.wants_write() {
            sender.write_tls(&mut flight).map_err(broken)?;
        }
        let mut unread = flight.as_slice();
        while !unread.is_empty() {
            receiver.read_tls(&mut unread).map_err(broken)?;
            receiver.process_new_packets()?;
        }
        std::mem::swap(&mut sender, &mut receiver);
    }
    Ok(())
}

fn is_wrong_usage(error: &CertificateError) -> bool {
    matches!(
        error,
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. }
    )
}

/// The time until which one of these CAs is valid, and their name.
fn last_expiry(authorities: &[CertificateDer<'static>], file: &Path) -> (Option<i64>, String) {
    (validities(authorities).map(|it| *it.end()).max(), format!("the CA in {}", file.display()))
}

fn validities(all: &[CertificateDer<'static>]) -> impl Iterator<Item = RangeInclusive<i64>> {
    all.iter().filter_map(|certificate| validity_of(certificate))
}

/// Hashes the name and the key of each CA, which a CA keeps when only its dates are renewed.
fn hashes(authorities: &[CertificateDer<'static>]) -> Vec<u32> {
    let mut store = RootCertStore::empty();
    store.add_parsable_certificates(authorities.iter().cloned());
    let hashes = store.roots.iter().map(|root| {
        let hash = Sha256::new_with_prefix(&root.subject);
        let hash = hash.chain_update(&root.subject_public_key_info).finalize();
        u32::from_le_bytes([hash[0], hash[1], hash[2], hash[3]])
    });
    hashes.collect()
}

fn unix_time(seconds: i64) -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_secs(seconds.max(0) as u64))
}

fn shown(seconds: i64) -> String {
    utc((seconds.max(0) as u64).saturating_mul(1_000))
}
