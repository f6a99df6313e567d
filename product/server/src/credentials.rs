//! Keeps a node's TLS files, secret and password current (`reloading.rs`).
//!
//! A thread reads the files that change. The lane offers them to the node, which compares them with
//! the files of its peers (`node-cluster/credentials.rs`), and reports all faults to the health.
//!
//! All nodes must accept the same password, also while one restarts with a new file. So the data
//! directory has the hash of the password in force, and a start with another password counts as a
//! change of the file.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use flotilla_node::{Cause, LinkSecrets, Node, PasswordHash, Trouble};

use crate::config::{Config, ServerError};
use crate::reloading::{Reloading, read_small_file};
use crate::sync::thread;
use crate::text_log::{Level, log_line};
use crate::tls::Tls;
use crate::worker::spawn;

/// The interval between checks of the files, and the time for which changed files must rest.
const CHECK_EVERY: Duration = Duration::from_millis(500);
/// The interval between offers to the node.
const OFFER_EVERY: Duration = Duration::from_millis(200);
/// The file in the data directory with the hash of the password in force.
const PASSWORD_IN_FORCE: &str = "password-in-force";

/// The sources of a node's secret and password. The node's options have their first values.
#[derive(Clone, Debug, Default)]
pub struct CredentialFiles {
    /// The secrets of links.
    pub secrets: Option<Arc<Reloading<LinkSecrets>>>,
    /// The password of the user `default`.
    pub password: Option<Arc<Reloading<PasswordHash>>>,
}

/// Reads the secrets with which nodes authenticate each other, one per line.
pub fn read_secrets(file: &Path) -> Result<Reloading<LinkSecrets>, String> {
    let file = file.to_owned();
    Reloading::read("secret", vec![file.clone()], move |_| {
        let name = file.display();
        let bytes = read_small_file(&file)
            .map_err(|error| format!("can't read the secret file {name}: {error}"))?;
        // A line end would make one secret differ between two machines.
        let lines = bytes.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
        let secrets = LinkSecrets::new(lines.filter(|line| !line.is_empty()));
        if secrets.is_empty() {
            return Err(format!("{name} is empty: generate a secret with `openssl rand -hex 32`"));
        }
        Ok(secrets)
    })
}

/// The lane's part in keeping the credentials current.
#[derive(Debug)]
pub(crate) struct Credentials {
    files: CredentialFiles,
    tls: Option<Arc<Tls>>,
    offered_at: Option<Instant>,
}

impl Credentials {
    /// Puts the password of the last start in force. The data directory must be locked.
    pub(crate) fn resume(config: &Config, tls: Option<Arc<Tls>>) -> Self {
        let mut files = config.credentials.clone();
        // `requirepass` comes before a password file.
        files.password.take_if(|file| Some(*file.in_force()) != config.options.password);
        // With these two, the operator asks for the password of this start.
        let is_asked = config.options.resets_default_user || config.options.startup.users.is_some();
        if let Some(password) = files.password.as_ref().filter(|_| !is_asked)
            && let Ok(digits) = std::fs::read(config.data.join(PASSWORD_IN_FORCE))
            && let Some(former) = PasswordHash::from_hex(&digits)
            && former != *password.in_force()
        {
            password.resume(former);
        }
        Self { files, tls, offered_at: None }
    }

    /// The password in force, unless the node's options have one from elsewhere.
    pub(crate) fn password(&self) -> Option<PasswordHash> {
        self.files.password.as_ref().map(|password| *password.in_force())
    }

    /// Starts the thread that reads the files, and that stores the password in force in `data`.
    pub(crate) fn watch(&self, data: &Path) -> Result<(), ServerError> {
        let CredentialFiles { secrets, password } = self.files.clone();
        let tls = self.tls.clone();
        let mut stored =
            StoredPassword { file: data.join(PASSWORD_IN_FORCE), hash: self.password() };
        stored.write();
        if secrets.is_none() && password.is_none() && tls.is_none() {
            return Ok(());
        }
        spawn("credentials", move || {
            loop {
                thread::sleep(CHECK_EVERY);
                if let Some(tls) = &tls {
                    tls.certificates.check(CHECK_EVERY);
                }
                if let Some(secrets) = &secrets {
                    secrets.check(CHECK_EVERY);
                }
                if let Some(password) = &password {
                    stored.update(*password.in_force());
                    password.check(CHECK_EVERY);
                }
            }
        })
    }

    /// Offers the changed files to the node and reports the faults, unless that was done just now.
    pub(crate) fn offer_if_due(&mut self, node: &mut Node, now: Instant) {
        if self.offered_at.is_some_and(|at| now.duration_since(at) < OFFER_EVERY) {
            return;
        }
        self.offered_at = Some(now);
        let mut troubles = Vec::new();
        let mut refusals = Vec::new();
        if let Some(tls) = &self.tls {
            offer(&tls.certificates, |changed| node.offer_certificate(tls.rotation(changed)));
            refusals.extend(tls.certificates.refusal());
            troubles.extend(tls.current().trouble());
        }
        if let Some(secrets) = &self.files.secrets {
            offer(secrets, |changed| node.offer_secrets(changed));
            refusals.extend(secrets.refusal());
        }
        if let Some(password) = &self.files.password {
            let changed = password.candidate();
            if node.offer_password(changed.as_deref().copied())
                && let Some(changed) = changed
            {
                password.adopt(&changed);
            }
            refusals.extend(password.refusal());
        }
        if !refusals.is_empty() {
            troubles.push(Trouble { cause: Cause::FilesRefused, evidence: refusals.join("; ") });
        }
        node.note_credential_troubles(troubles);
    }
}

/// Adopts or refuses a candidate by the node's decision, which is also asked without a candidate.
fn offer<T>(files: &Reloading<T>, decide: impl FnOnce(Option<&T>) -> Result<(), String>) {
    let candidate = files.candidate();
    let decision = decide(candidate.as_deref());
    let Some(candidate) = candidate else { return };
    match decision {
        Ok(()) => files.adopt(&candidate),
        Err(reason) => files.refuse(reason),
    }
}

/// The file with the hash of the password in force.
struct StoredPassword {
    file: PathBuf,
    hash: Option<PasswordHash>,
}

impl StoredPassword {
    fn update(&mut self, hash: PasswordHash) {
        if self.hash.replace(hash) != Some(hash) {
            self.write();
        }
    }

    /// Needs no sync: without the file, the next start only takes its password at once.
    fn write(&self) {
        let written = match self.hash {
            Some(hash) => std::fs::write(&self.file, hash.hex()),
            None => std::fs::remove_file(&self.file),
        };
        if let Err(error) = written
            && error.kind() != ErrorKind::NotFound
        {
            log_line(Level::Warning, format_args!("can't write {}: {error}", self.file.display()));
        }
    }
}
