//! Adds the usual cause and its cure to an error of `rustls`.
//!
//! Nodes log these texts, and tools print them, so a text must make sense on either side of a
//! connection. The advice only changes messages: `rustls` has already refused.

use rustls::{AlertDescription as Alert, CertificateError as Certificate, Error, InvalidMessage};

/// The cure for a certificate of X.509 version 1.
pub(super) const VERSION_1: &str = "is of X.509 version 1, which has no subject alternative names: \
    sign it again with `openssl x509 -req … -extfile FILE`, where FILE has a line such as \
    `subjectAltName=DNS:db1,IP:10.0.0.1`";

/// Returns the cause and cure of an error, if they are known, followed by the library's text.
pub(super) fn explain(error: &Error) -> String {
    advice(error).map_or_else(|| error.to_string(), |advice| format!("{advice} ({error})"))
}

/// Returns the cause and cure of an error; `None` if the error has no usual cause.
fn advice(error: &Error) -> Option<String> {
    let advice = match error {
        Error::InvalidCertificate(error) => {
            return Some(format!("the certificate {}", fault_of(error)?));
        }
        Error::InconsistentKeys(_) => {
            "the key belongs to another certificate: give the key that \
            was made with it, and put the certificate before those of its authorities"
        }
        Error::NoCertificatesPresented | Error::AlertReceived(Alert::CertificateRequired) => {
            "the node asks for a client certificate: give one with --tls-cert and --tls-key"
        }
        Error::AlertReceived(Alert::UnknownCA) => {
            "the other side does not know the authority of this side's certificate: add that \
             authority to its --tls-ca or --tls-clients-ca"
        }
        Error::AlertReceived(
            Alert::BadCertificate
            | Alert::CertificateExpired
            | Alert::CertificateUnknown
            | Alert::UnsupportedCertificate,
        ) => "the other side refuses this side's certificate, and its log says why",
        Error::PeerIncompatible(_) | Error::AlertReceived(Alert::ProtocolVersion) => {
            "the two sides share no version or cipher of TLS: compare --tls-protocols, \
             --tls-ciphers and --tls-ciphersuites with the other side"
        }
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            "the other side does not use TLS: start it with --tls-cert and --tls-key, or leave \
             out --tls-ca here"
        }
        _ => return None,
    };
    Some(advice.to_owned())
}

/// Returns the rest of a sentence that begins with "the certificate".
fn fault_of(error: &Certificate) -> Option<&'static str> {
    Some(match error {
        Certificate::UnknownIssuer | Certificate::BadSignature => {
            "is not signed by a known authority: give the authority's certificate with --tls-ca, \
             and put intermediate ones into the file of --tls-cert"
        }
        Certificate::NotValidForName | Certificate::NotValidForNameContext { .. } => {
            "does not name this host: use a name that it has, give a tool such a name with \
             --tls-name or --source-tls-name, or sign one with the host as a subjectAltName"
        }
        Certificate::Expired | Certificate::ExpiredContext { .. } => "has expired: replace it",
        Certificate::NotValidYet | Certificate::NotValidYetContext { .. } => {
            "is not valid yet: check the clocks of both machines"
        }
        Certificate::InvalidPurpose | Certificate::InvalidPurposeContext { .. } => {
            "has the wrong usage: a node's certificate needs extendedKeyUsage=serverAuth,clientAuth"
        }
        // `rustls` passes these errors of its verifier on without a type of its own.
        Certificate::Other(other) => match other.to_string().as_str() {
            "UnsupportedCertVersion" => VERSION_1,
            "CaUsedAsEndEntity" => {
                "is a CA certificate: sign another one with it, or make it with \
                 `-addext basicConstraints=CA:FALSE`"
            }
            _ => return None,
        },
        _ => return None,
    })
}
