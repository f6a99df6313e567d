//! Repeats a request to a bucket that fails, and *hedges* one that gets no reply: a second attempt
//! starts beside the first, and the first success counts.
//!
//! Every request of a [`Store`] passes here. A request ends with a success, with an error that only
//! an operator can mend, or after three minutes; a large one gets more time. A directory gets one
//! attempt. An abandoned attempt may still reach the store later.

use std::error::Error as _;
use std::time::Duration;

use anyhow::{anyhow, bail};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use object_store::Error;

use super::{Kind, Store};
use crate::archive::host::Failures;
use crate::restore::lock;

/// Transient errors are retried for this long.
const RETRIED_FOR: Duration = Duration::from_mins(3);
/// The pause after a failure doubles between these limits.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// A second attempt starts beside one that has had no reply for this long.
const HEDGE_AFTER: Duration = Duration::from_secs(3);
/// A large request gets more time: by the first rate before a hedge, and by the second in all.
const USUAL_BYTES_PER_SECOND: u64 = 1 << 20;
const LEAST_BYTES_PER_SECOND: u64 = 64 << 10;
/// A waiting request looks at its deadlines this often.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// The state that all requests to a store share.
#[derive(Default)]
pub(super) struct Retries {
    failures: Failures,
    /// The time at which all requests give up, once the process is ending.
    ends_at: Option<Duration>,
}

impl Store {
    /// Makes all requests give up after this time, also those under way.
    pub(crate) fn end_within(&self, time: Duration) {
        lock(&self.retries).ends_at.get_or_insert(self.host.now() + time);
    }

    /// Whether `end_within` was called. The archiver's threads stop then.
    pub(crate) fn is_ending(&self) -> bool {
        lock(&self.retries).ends_at.is_some()
    }

    /// Makes attempts until one succeeds. Each must be safe to repeat, and to arrive late. `verb`
    /// and `name` are for messages, and `bytes` lengthens the time limits.
    pub(super) async fn request<T>(
        &self,
        verb: &str,
        name: &str,
        bytes: u64,
        attempt: impl AsyncFn() -> Result<T, Error>,
    ) -> anyhow::Result<T> {
        let failure = |cause: &str| anyhow!("can't {verb} {}: {cause}", self.display_name(name));
        if matches!(self.kind, Kind::Directory(_)) {
            return attempt().await.map_err(|error| failure(&text_of(&error)));
        }
        let mut next_at = self.host.now();
        let until = next_at + RETRIED_FOR + Duration::from_secs(bytes / LEAST_BYTES_PER_SECOND);
        let hedge_after = HEDGE_AFTER + Duration::from_secs(bytes / USUAL_BYTES_PER_SECOND);
        let mut backoff = BACKOFF_MIN;
        let mut cause = "no answer".to_owned();
        let mut attempts = FuturesUnordered::new();
        loop {
            let now = self.host.now();
            if now >= lock(&self.retries).ends_at.unwrap_or(until) {
                bail!("the store is unreachable now, so try again later: {}", failure(&cause));
            }
            if now >= next_at {
                // One slow reply is common, and no reason for a warning. So the warning needs a
                // failed attempt, which has raised `backoff`, or two open ones.
                if backoff > BACKOFF_MIN || attempts.len() > 1 {
                    lock(&self.retries).failures.warn(&*self.host, &failure(&cause));
                }
                // Each open attempt doubles the wait, so that a slow store gets few of them.
                next_at = now + hedge_after * (1 << attempts.len());
                attempts.push(attempt());
            }
            let outcome = tokio::select! {
                biased;
                Some(outcome) = attempts.next() => outcome,
                () = self.host.timer(LOOK_EVERY) => continue,
            };
            match outcome {
                Ok(value) => return Ok(value),
                Err(error) if is_permanent(&error) => return Err(failure(&text_of(&error))),
                Err(error) => cause = text_of(&error),
            }
            next_at = self.host.now() + backoff;
            backoff = BACKOFF_MAX.min(2 * backoff);
        }
    }
}

/// Whether the store has answered that the condition of a write is false.
pub(super) fn is_failed_condition(error: &Error) -> bool {
    matches!(error, Error::Precondition { .. }) || status_in(&text_of(error)) == Some(412)
}

/// Whether the store lacks a feature that the request has used.
pub(super) fn is_unsupported(error: &Error) -> bool {
    let text = text_of(error);
    matches!(error, Error::NotImplemented { .. } | Error::NotSupported { .. })
        || status_in(&text) == Some(501)
        || ["NotImplemented", "InvalidArgument"].iter().any(|code| text.contains(code))
}

/// Whether only an operator can help: with credentials, permissions, a certificate, a name, or
/// space.
fn is_permanent(error: &Error) -> bool {
    let text = text_of(error);
    match status_in(&text) {
        // A timeout, a conflict with another request, or throttling.
        Some(408 | 409 | 429) => false,
        // 501 is a missing feature, and 507 a full store. S3 reports a slow upload as 400.
        Some(300..=499 | 501 | 507) => !text.contains("RequestTimeout"),
        Some(_) => false,
        // Failures of the network arrive as `Generic`.
        None => {
            !matches!(error, Error::Generic { .. }) || text.contains("invalid peer certificate")
        }
    }
}

/// The HTTP status in an error's text. `object_store` tells most statuses only there.
fn status_in(text: &str) -> Option<u16> {
    text.split_once("status code: ")?.1.get(..3)?.parse().ok()
}

/// An error in one line, with those of its causes that it does not quote.
fn text_of(error: &Error) -> String {
    let mut text = error.to_string();
    for cause in std::iter::successors(error.source(), |cause| (*cause).source()) {
        if !text.contains(&cause.to_string()) {
            text = format!("{text}: {cause}");
        }
    }
    text.replace('\n', " ")
}
