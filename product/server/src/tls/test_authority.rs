//! A certificate authority for trying out TLS, as `flotilla up --tls` and tests do.
//!
//! The certificates name only this machine's loopback addresses, and serve both a node and a
//! client. The authority's private key exists only in memory, so no more certificates can be issued
//! later.

use std::fs::{File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, KeyUsagePurpose,
    PKCS_ECDSA_P256_SHA256, date_time_ymd,
};

/// The names in the certificates: the loopback names of this machine.
const NAMES: [&str; 3] = ["127.0.0.1", "::1", "localhost"];

/// Issues certificates for this machine.
#[derive(Debug)]
pub struct Authority(CertifiedIssuer<'static, KeyPair>);

impl Authority {
    /// Creates an authority, and writes its self-signed certificate to `file`.
    pub fn create(file: &Path) -> io::Result<Self> {
        Self::create_with(file, |_| {})
    }

    /// Like `create`, after a change of the certificate's fields.
    pub(super) fn create_with(
        file: &Path,
        change: impl FnOnce(&mut CertificateParams),
    ) -> io::Result<Self> {
        let mut about = CertificateParams::default();
        let key = new_key()?;
        // Give each authority its own name, so that names distinguish authorities.
        let number = key
            .public_key_raw()
            .iter()
            .fold(0_u32, |sum, byte| sum.wrapping_mul(31).wrapping_add(u32::from(*byte)));
        let name = format!("flotilla trial authority {number:08x}");
        about.distinguished_name.push(DnType::CommonName, name);
        about.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        about.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        change(&mut about);
        let authority = CertifiedIssuer::self_signed(about, key).map_err(io::Error::other)?;
        File::create(file)?.write_all(authority.pem().as_bytes())?;
        Ok(Self(authority))
    }

    /// Issues a certificate, and writes it and its private key to files. Only the owner may read
    /// the key.
    pub fn issue(&self, certificate: &Path, key: &Path) -> io::Result<()> {
        self.issue_with(certificate, key, |_| {})
    }

    /// Like `issue`, for a certificate that expires at a time, in seconds since 1970.
    pub fn issue_until(&self, seconds: u64, certificate: &Path, key: &Path) -> io::Result<()> {
        let end = date_time_ymd(1970, 1, 1) + Duration::from_secs(seconds);
        self.issue_with(certificate, key, |about| about.not_after = end)
    }

    /// Like `issue`, after a change of the certificate's fields.
    pub(super) fn issue_with(
        &self,
        certificate: &Path,
        key: &Path,
        change: impl FnOnce(&mut CertificateParams),
    ) -> io::Result<()> {
        let names = NAMES.map(str::to_owned).to_vec();
        let mut about = CertificateParams::new(names).map_err(io::Error::other)?;
        about.distinguished_name.push(DnType::CommonName, "flotilla trial");
        about.not_after = date_time_ymd(2100, 1, 1);
        change(&mut about);
        let private = new_key()?;
        let issued = about.signed_by(&private, &self.0).map_err(io::Error::other)?;
        File::create(certificate)?.write_all(issued.pem().as_bytes())?;
        let mut options = OpenOptions::new();
        let mut file = options.write(true).create(true).truncate(true).mode(0o600).open(key)?;
        file.write_all(private.serialize_pem().as_bytes())
    }
}

fn new_key() -> io::Result<KeyPair> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(io::Error::other)
}
