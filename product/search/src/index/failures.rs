//! The documents that an index lacks in whole or in part, mostly because of a wrong value.
//!
//! The write of such a document succeeds, so only `FT.INFO` tells of the failure: it shows a count
//! and one example, for the index and for each field. Redis shows the latest failure. Here the
//! example is the least key, which depends on no history, and so is the same on every replica.
//!
//! An index is *incomplete* while it lacks a document that Redis would hold. Searches then fail.
//!
//! Invariant: `by_field` has a key exactly if the cause in `by_key` names that field.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::TREE_KEY_BYTES;
use crate::compat::Rules;
use crate::error::{Error, Result, shown};
use crate::info::{FailedField, Failure, Summary};

/// The error of each key that failed.
#[derive(Clone, Debug, Default)]
pub(super) struct Failures {
    by_key: BTreeMap<Arc<[u8]>, Cause>,
    /// The keys that each field has failed, by the field's position. No set is empty.
    by_field: BTreeMap<usize, BTreeSet<Arc<[u8]>>>,
    /// The keys that make the index incomplete.
    beyond_limits: BTreeSet<Arc<[u8]>>,
}

#[derive(Clone, Debug)]
struct Cause {
    message: String,
    /// The position of the field in the schema, or `None` if no single field is the cause.
    field: Option<usize>,
}

impl Failures {
    /// Records the failure of a key that has none yet. Returns the memory of the record, which is
    /// above 0.
    pub(super) fn insert(&mut self, key: Arc<[u8]>, error: &Error, rules: Rules) -> usize {
        if rules == Rules::Current
            && matches!(error.cause(), Error::Path(_) | Error::DocumentTooLarge)
        {
            self.beyond_limits.insert(key.clone());
        }
        let cause = Cause { message: error.to_string(), field: error.field_position() };
        if let Some(field) = cause.field {
            self.by_field.entry(field).or_default().insert(key.clone());
        }
        let bytes = cause.bytes();
        let old = self.by_key.insert(key, cause);
        assert!(old.is_none(), "a write removes the old entry first");
        bytes
    }

    /// Forgets the failure of a key. Returns the memory of its record, or 0 if the key had none.
    pub(super) fn remove(&mut self, key: &[u8]) -> usize {
        let Some(cause) = self.by_key.remove(key) else { return 0 };
        self.beyond_limits.remove(key);
        if let Some(field) = cause.field {
            let keys = self.by_field.get_mut(&field).expect("the field has this failure");
            keys.remove(key);
            if keys.is_empty() {
                self.by_field.remove(&field);
            }
        }
        cause.bytes()
    }

    /// The keys that have failed.
    pub(super) fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.by_key.keys().map(|key| &**key)
    }

    /// Fails if the index is incomplete.
    pub(super) fn check_completeness(&self) -> Result<()> {
        let Some(key) = self.beyond_limits.first() else { return Ok(()) };
        Err(Error::Incomplete { key: shown(key), cause: self.by_key[key].message.clone() })
    }

    /// A summary of only the failures.
    pub(super) fn summary(&self) -> Summary<'_> {
        let failed_fields = self.by_field.iter().map(|(field, keys)| {
            let least = self.failure(keys.first().expect("no set is empty"));
            (*field as u64, FailedField { count: keys.len() as u64, least })
        });
        Summary {
            failures: self.by_key.len() as u64,
            failure: self.by_key.keys().next().map(|key| self.failure(key)),
            failed_fields: failed_fields.collect(),
            ..Summary::default()
        }
    }

    fn failure<'a>(&'a self, key: &'a [u8]) -> Failure<'a> {
        Failure { key, error: self.by_key[key].message.as_bytes() }
    }
}

impl Cause {
    fn bytes(&self) -> usize {
        // The key is in both trees.
        2 * TREE_KEY_BYTES + self.message.len()
    }
}
