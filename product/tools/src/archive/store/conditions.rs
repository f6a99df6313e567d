//! Replaces a file on the condition that it has not changed, as well as the store can. The archive
//! lease rests on this (`archiver/lease.rs`).
//!
//! | store | method |
//! |---|---|
//! | a directory | compares and writes under `flock` |
//! | a bucket | writes with `If-Match`, or with `If-None-Match` for a new file |
//! | a bucket without working conditions | compares, and then writes; two writers can both succeed |
//!
//! Some stores refuse a right condition. A refusal therefore counts only if the file has really
//! changed. Otherwise the write is repeated in the next form of [`Conditions`].

use std::fs::File;

use anyhow::Context as _;
use object_store::{Error, PutMode, UpdateVersion};
use rustix::fs::{FlockOperation, flock};

use super::{Store, Versioned, retry};
use crate::restore::lock;

/// The form of a condition that has last worked in a bucket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Conditions {
    /// The entity tag as the store has sent it.
    #[default]
    Standard,
    /// The tag without its quotes.
    Unquoted,
    /// The file is compared, and then written without a condition.
    Lacking,
}

/// A bucket's reply to a conditional write.
enum WriteOutcome {
    Written,
    /// The store calls the condition false.
    Refused,
    /// Another writer has been faster.
    Conflict,
    /// The store has no conditional writes.
    Unsupported,
}

impl Store {
    /// Writes a file unless it has changed since it was read as `old`. With `None`, the file must
    /// not exist. Returns false if the file has changed.
    pub(in crate::archive) fn replace(
        &self,
        name: &str,
        old: Option<&Versioned>,
        bytes: Vec<u8>,
    ) -> anyhow::Result<bool> {
        let mut _locked = None;
        if let Some(path) = &self.directory {
            let directory = File::open(path).with_context(|| self.shown.clone())?;
            // Some network file systems have no locks. The comparison below still holds.
            _locked = flock(&directory, FlockOperation::LockExclusive).map(|()| directory).ok();
        } else if let Some(is_written) = self.replace_in_bucket(name, old, &bytes)? {
            return Ok(is_written);
        }
        if self.get(name)?.as_ref() != old.map(|old| &old.bytes) {
            return Ok(false);
        }
        self.put(name, bytes).map(|()| true)
    }

    /// Tries the forms of the condition in turn, and remembers the one that works. Returns whether
    /// the file was written, or `None` if the store has no working conditional writes.
    fn replace_in_bucket(
        &self,
        name: &str,
        old: Option<&Versioned>,
        bytes: &[u8],
    ) -> anyhow::Result<Option<bool>> {
        let mut conditions = *lock(&self.conditions);
        while let Some(mode) = conditions.mode(old) {
            let answer = self.put_conditionally(name, &mode, bytes)?;
            if matches!(answer, WriteOutcome::Written) {
                *lock(&self.conditions) = conditions;
                return Ok(Some(true));
            }
            let present = self.get(name)?;
            let has_changed = present.as_ref() != old.map(|old| &old.bytes);
            if has_changed || matches!(answer, WriteOutcome::Conflict) {
                // The change may be the work of an attempt whose reply was lost.
                return Ok(Some(present.as_deref() == Some(bytes)));
            }
            conditions = match (answer, conditions) {
                (WriteOutcome::Refused, Conditions::Standard) => Conditions::Unquoted,
                _ => Conditions::Lacking,
            };
            if conditions == Conditions::Lacking {
                *lock(&self.conditions) = conditions;
                self.host.say(&format!(
                    "warning: {} refuses conditional writes, so two archivers that start at the \
                     same moment may both write for a few seconds: run only one",
                    self.shown
                ));
            }
        }
        Ok(None)
    }

    fn put_conditionally(
        &self,
        name: &str,
        mode: &PutMode,
        bytes: &[u8],
    ) -> anyhow::Result<WriteOutcome> {
        self.runtime.block_on(self.request("write", name, 0, async |client| {
            let payload = bytes.to_vec().into();
            match client.objects.put_opts(&name.into(), payload, mode.clone().into()).await {
                Ok(_) => Ok(WriteOutcome::Written),
                Err(error) if retry::is_failed_condition(&error) => Ok(WriteOutcome::Refused),
                Err(Error::AlreadyExists { .. }) => Ok(WriteOutcome::Conflict),
                Err(error) if retry::is_unsupported(&error) => Ok(WriteOutcome::Unsupported),
                Err(error) => Err(error),
            }
        }))
    }
}

impl Conditions {
    /// The condition that the file is still `old`; `None` if the store can't check that.
    fn mode(self, old: Option<&Versioned>) -> Option<PutMode> {
        if self == Self::Lacking {
            return None;
        }
        let Some(old) = old else { return Some(PutMode::Create) };
        let mut tag = old.e_tag.as_deref()?;
        if self == Self::Unquoted {
            // A proxy that compresses replies marks their tags as weak.
            tag = tag.trim_start_matches("W/").trim_matches('"');
        }
        Some(PutMode::Update(UpdateVersion { e_tag: Some(tag.to_owned()), version: None }))
    }
}
