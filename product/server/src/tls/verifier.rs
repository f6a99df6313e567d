//! Verifies the certificates of the servers to which tools connect (`client.rs`). Nodes verify each
//! other with the verifier of `rustls`.
//!
//! By default, a certificate needs a chain to an authority, and must name the dialled host or
//! [`Trust::name`].
//!
//! `redis-cli --cacert` checks the chain of a certificate and no name, so Redis servers often have
//! certificates that `rustls` refuses. With [`Trust::is_private`], these count too:
//!
//! | certificate | must be |
//! |---|---|
//! | any, such as a self-signed CA certificate | itself in the file of authorities |
//! | without subject alternative names | signed by a chain to an authority |
//! | of X.509 version 1 | signed directly by an authority without name constraints |
//!
//! Each must be within its validity, and the server must prove that it has the certificate's key.
//! `rustls` can't parse version 1, so this file checks the signatures of such a certificate itself.
//! A helper that returns `None` has met bytes that it can't parse, and that counts as a refusal.

use std::path::Path;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{
    WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
    verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::{CertificateDer, ServerName, SignatureVerificationAlgorithm, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use yasna::parse_der;

use super::certificates::{
    elements, has_version, provider, read_authorities, read_certificates, signed_fields,
    validity_of,
};

/// The positions of the issuer and of the public key among the signed fields of version 1.
const ISSUER: usize = 2;
const PUBLIC_KEY: usize = 5;

/// The certificates that a tool accepts besides those that name the dialled host.
#[derive(Clone, Copy, Debug, Default)]
pub struct Trust<'a> {
    /// A host name or IP address that a certificate may have instead.
    pub name: Option<&'a str>,
    /// Whether the authorities are the operator's own, whose certificates need no name.
    pub is_private: bool,
}

/// The rules of the module, for one file of authorities.
#[derive(Debug)]
pub(super) struct Verifier {
    roots: RootCertStore,
    /// The certificates in the file of authorities, if these are private.
    private: Option<Vec<CertificateDer<'static>>>,
    /// See [`Trust::name`].
    name: Option<ServerName<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    pub(super) fn read(authorities: &Path, trust: Trust<'_>) -> Result<Self, String> {
        let name = |name: &str| {
            ServerName::try_from(name.trim_matches(['[', ']']).to_owned())
                .map_err(|_| format!("'{name}' is neither a host name nor an IP address"))
        };
        Ok(Self {
            roots: read_authorities(authorities)?,
            private: trust.is_private.then(|| read_certificates(authorities)).transpose()?,
            name: trust.name.map(name).transpose()?,
            algorithms: provider().signature_verification_algorithms,
        })
    }

    /// The signed fields of a certificate of version 1, if such certificates count. Such a
    /// certificate has exactly six, so the callers may index by [`ISSUER`] and [`PUBLIC_KEY`].
    fn fields_of_version_1(&self, certificate: &[u8]) -> Option<Vec<Vec<u8>>> {
        self.private.as_ref()?;
        signed_fields(certificate).filter(|it| !has_version(it) && it.len() == PUBLIC_KEY + 1)
    }

    /// Whether the authority with the name `issuer` has signed a certificate. `None` means that the
    /// certificate can't be parsed.
    fn is_signed_by(&self, certificate: &[u8], issuer: &[u8]) -> Option<bool> {
        let [signed, algorithm, signature] = &elements(certificate)?[..] else { return None };
        let issuer = content(issuer)?;
        let algorithm = content(algorithm)?;
        let signature = bits(signature)?;
        let all = self.algorithms.all.iter().copied();
        let fitting: Vec<_> = all.filter(|it| *it.signature_alg_id() == *algorithm).collect();
        Some(self.roots.roots.iter().any(|root| {
            // A trust anchor stores its key without the sequence's tag and length.
            let key = yasna::construct_der(|it| {
                it.write_sequence(|it| it.next().write_der(&root.subject_public_key_info));
            });
            // Nothing here checks names, so an authority that is limited to some names can't count.
            *root.subject == *issuer
                && root.name_constraints.is_none()
                && verifies(&fitting, &key, signed, &signature) == Some(true)
        }))
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        dialled: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        // The operator has named this very certificate, so it needs no chain.
        if self.private.iter().flatten().any(|known| known == certificate) {
            return check_validity(certificate, now);
        }
        if let Some(fields) = self.fields_of_version_1(certificate) {
            if self.is_signed_by(certificate, &fields[ISSUER]) != Some(true) {
                return Err(CertificateError::UnknownIssuer.into());
            }
            return check_validity(certificate, now);
        }
        let parsed = ParsedCertificate::try_from(certificate)?;
        let all = self.algorithms.all;
        verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, intermediates, now, all)?;
        let needs_no_name = self.private.is_some() && !has_names(certificate);
        // Either name will do. The dialled one is checked last, so that an error names it.
        if !needs_no_name && self.name.iter().all(|it| verify_server_name(&parsed, it).is_err()) {
            verify_server_name(&parsed, dialled)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(fields) = self.fields_of_version_1(certificate) else {
            return verify_tls12_signature(message, certificate, signed, &self.algorithms);
        };
        let fitting = self.algorithms.mapping.iter().find(|(scheme, _)| *scheme == signed.scheme);
        let key = &fields[PUBLIC_KEY];
        match fitting.and_then(|(_, all)| verifies(all, key, message, signed.signature())) {
            Some(true) => Ok(HandshakeSignatureValid::assertion()),
            _ => Err(CertificateError::BadSignature.into()),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(fields) = self.fields_of_version_1(certificate) else {
            return verify_tls13_signature(message, certificate, signed, &self.algorithms);
        };
        let key = fields[PUBLIC_KEY].as_slice().into();
        verify_tls13_signature_with_raw_key(message, &key, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Accepts a certificate that is otherwise verified, if `now` lies within its validity.
fn check_validity(certificate: &[u8], now: UnixTime) -> Result<ServerCertVerified, Error> {
    let validity = validity_of(certificate).ok_or(CertificateError::BadEncoding)?;
    match i64::try_from(now.as_secs()).unwrap_or(i64::MAX) {
        now if now < *validity.start() => Err(CertificateError::NotValidYet.into()),
        now if now > *validity.end() => Err(CertificateError::Expired.into()),
        _ => Ok(ServerCertVerified::assertion()),
    }
}

/// Whether one of the algorithms accepts a signature. `key` is a `SubjectPublicKeyInfo`.
fn verifies(
    algorithms: &[&dyn SignatureVerificationAlgorithm],
    key: &[u8],
    message: &[u8],
    signature: &[u8],
) -> Option<bool> {
    let [kind, key] = &elements(key)?[..] else { return None };
    let kind = content(kind)?;
    let key = bits(key)?;
    let mut fitting = algorithms.iter().filter(|it| *it.public_key_alg_id() == *kind);
    Some(fitting.any(|it| it.verify_signature(&key, message, signature).is_ok()))
}

/// Whether a certificate may have subject alternative names: its bytes contain their object
/// identifier, 2.5.29.17. A false match only makes the check stricter.
fn has_names(certificate: &[u8]) -> bool {
    const IDENTIFIER: [u8; 5] = [0x06, 0x03, 0x55, 0x1D, 0x11];
    certificate.windows(IDENTIFIER.len()).any(|bytes| bytes == IDENTIFIER)
}

/// A sequence without its tag and length.
fn content(sequence: &[u8]) -> Option<Vec<u8>> {
    elements(sequence).map(|elements| elements.concat())
}

/// The bytes of a DER bit string.
#[expect(clippy::redundant_closure_for_method_calls, reason = "the lifetimes need a closure")]
fn bits(bit_string: &[u8]) -> Option<Vec<u8>> {
    parse_der(bit_string, |reader| reader.read_bitvec_bytes()).ok().map(|(bytes, _)| bytes)
}

#[cfg(test)]
mod tests;
