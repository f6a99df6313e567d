//! Repeats a request to a bucket that fails, and *hedges* one that gets no reply: a second attempt
//! starts beside the first, and the first success counts.
//!
//! Every request of a [`Store`] passes here. A request ends with a success, with an error that only
//! an operator can mend, or after three minutes; a large one gets more time. A directory gets one
//! attempt. An abandoned attempt may still reach the store later.
//!
//! If the files with the credentials or certificates have changed, an attempt tries them, and the
//! next one returns to the former ones if the store refuses (`flotilla_server::Reloading`).

use std::error::Error as _;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{anyhow, bail};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use object_store::Error;

use super::{Client, Store};
use crate::archive::host::Failures;
use crate::restore::lock;

/// Transient errors are retried for this long.
const RETRIED_FOR: Duration = Duration::from_mins(3);
/// An error that may be a wrong setting is retried for this long, unless the store has answered.
const SETTINGS_RETRIED_FOR: Duration = Duration::from_secs(5);
/// A request without an answer warns once it has failed for this long. A connection that the store
/// has closed while it was idle fails at once, and a new one then works.
const WARN_AFTER: Duration = Duration::from_secs(1);
/// The interval between checks of the files with the credentials and certificates.
const CHECK_FILES_EVERY: Duration = Duration::from_secs(1);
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

/// The start of the error for S3's answer to a request in another region than the bucket's.
const BARE_REDIRECT: &str = "Received redirect without LOCATION";

/// The state that all requests to a store share.
#[derive(Default)]
pub(super) struct Retries {
    failures: Failures,
    /// The time at which all requests give up, once the process is ending.
    ends_at: Option<Duration>,
    /// The time of the next check of the files.
    check_files_at: Duration,
    /// Whether any request has succeeded.
    has_succeeded: bool,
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
        attempt: impl AsyncFn(&Client) -> Result<T, Error>,
    ) -> anyhow::Result<T> {
        let failure = |cause: &str| anyhow!("can't {verb} {}: {cause}", self.display_name(name));
        if self.directory.is_some() {
            return attempt(&self.client.in_force())
                .await
                .map_err(|error| failure(&text_of(&error)));
        }
        let attempt = async |client: Arc<Client>| (attempt(&client).await, client);
        let began = self.host.now();
        let mut next_at = began;
        let until = began + RETRIED_FOR + Duration::from_secs(bytes / LEAST_BYTES_PER_SECOND);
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
                let is_notable = status_in(&cause).is_some() || now >= began + WARN_AFTER;
                if (backoff > BACKOFF_MIN && is_notable) || attempts.len() > 1 {
                    lock(&self.retries).failures.warn(&*self.host, &failure(&cause));
                }
                // Each open attempt doubles the wait, so that a slow store gets few of them.
                next_at = now + hedge_after * (1 << attempts.len());
                attempts.push(attempt(self.next_client(backoff == BACKOFF_MIN)));
            }
            let (outcome, client) = tokio::select! {
                biased;
                Some(outcome) = attempts.next() => outcome,
                () = self.host.timer(LOOK_EVERY) => continue,
            };
            let error = match outcome {
                Ok(value) => {
                    self.client.adopt(&client);
                    lock(&self.retries).has_succeeded = true;
                    return Ok(value);
                }
                Err(error) => error,
            };
            cause = text_of(&error);
            if !self.has_better_client(&client, &error)? && self.is_hopeless(&error, began) {
                let advice = advice(&cause).map_or_default(|advice| format!("; {advice}"));
                return Err(failure(&format!("{cause}{advice}")));
            }
            next_at = self.host.now() + backoff;
            backoff = BACKOFF_MAX.min(2 * backoff);
        }
    }

    /// The client for an attempt: now and then that of changed files, and else the one in force.
    /// A request that has failed gets that client only if the store has not refused it.
    fn next_client(&self, is_first_attempt: bool) -> Arc<Client> {
        let now = self.host.now();
        if now < lock(&self.retries).check_files_at {
            return self.client.in_force();
        }
        lock(&self.retries).check_files_at = now + CHECK_FILES_EVERY;
        self.client.check(Duration::ZERO);
        let may_try = is_first_attempt || self.client.refusal().is_none();
        self.client.candidate().filter(|_| may_try).unwrap_or_else(|| self.client.in_force())
    }

    /// Whether the next attempt will use a client that may not get this error.
    fn has_better_client(&self, failed: &Arc<Client>, error: &Error) -> anyhow::Result<bool> {
        if asks_for_checksum(error) && !self.needs_checksums.swap(true, Ordering::Relaxed) {
            self.client.read_again().map_err(anyhow::Error::msg)?;
        }
        if Arc::ptr_eq(failed, &self.client.in_force()) {
            return Ok(false);
        }
        if self.client.candidate().is_some_and(|changed| Arc::ptr_eq(failed, &changed)) {
            // An error's text has an id for each request, which would be logged again and again.
            let text = text_of(error);
            let cause =
                status_in(&text).map_or("no answer".to_owned(), |it| format!("status {it}"));
            self.client.refuse(format!("with the changed files, a request has failed: {cause}"));
        }
        Ok(true)
    }

    /// Whether only an operator can help a request that `began` at this time.
    fn is_hopeless(&self, error: &Error, began: Duration) -> bool {
        let is_overdue =
            !lock(&self.retries).has_succeeded && self.host.now() >= began + SETTINGS_RETRIED_FOR;
        is_permanent(error) || (is_overdue && advice(&text_of(error)).is_some())
    }
}

/// Whether the store has answered that the condition of a write is false.
pub(super) fn is_failed_condition(error: &Error) -> bool {
    matches!(error, Error::Precondition { .. }) || status_in(&text_of(error)) == Some(412)
}

/// Whether the store lacks a feature that the request has used.
pub(super) fn is_unsupported(error: &Error) -> bool {
    if asks_for_checksum(error) {
        return false;
    }
    let text = text_of(error);
    matches!(error, Error::NotImplemented { .. } | Error::NotSupported { .. })
        || status_in(&text) == Some(501)
        || ["NotImplemented", "InvalidArgument"].iter().any(|code| text.contains(code))
}

/// Whether the store has refused an upload for want of a checksum, as under Object Lock.
fn asks_for_checksum(error: &Error) -> bool {
    let text = text_of(error).to_ascii_lowercase();
    status_in(&text) == Some(400) && ["content-md5", "checksum"].iter().any(|it| text.contains(it))
}

/// The cure for an error that a wrong setting causes.
fn advice(text: &str) -> Option<&'static str> {
    let has = |signs: &[&str]| signs.iter().any(|sign| text.contains(sign));
    if has(&[BARE_REDIRECT, "AuthorizationHeaderMalformed", "IllegalLocationConstraint"]) {
        Some("set AWS_REGION to the region of the bucket")
    } else if has(&["/latest/api/token"]) {
        Some(
            "there are no credentials, and this machine has no role: set AWS_ACCESS_KEY_ID and \
             AWS_SECRET_ACCESS_KEY, or write ~/.aws/credentials",
        )
    } else if has(&["dns error", "error following redirect", "corrupt message", "builder error"]) {
        Some("check AWS_ENDPOINT_URL and AWS_REGION")
    } else {
        None
    }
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
            !matches!(error, Error::Generic { .. })
                || ["invalid peer certificate", BARE_REDIRECT]
                    .iter()
                    .any(|sign| text.contains(sign))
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
