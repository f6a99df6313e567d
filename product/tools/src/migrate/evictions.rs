//! Notices that a cluster evicts keys while it gets an import: each write then succeeds, and keys
//! are missing all the same.
//!
//! The import compares each node's `evicted_keys` before and after its writes. A node that does not
//! answer, or denies `INFO`, is left out, so the check can miss evictions.

use std::time::Duration;

use anyhow::ensure;
use flotilla_cli::login::Login;

use super::live::{field, info};
use crate::selection::Selection;
use crate::status;
use crate::view::ClusterView;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// Eviction begins within this time after the write that exceeds a budget.
const EVICTION_DELAY: Duration = Duration::from_millis(250);

/// The evicted keys of each node before an import.
pub(super) struct Evictions {
    login: Login,
    /// Each node's address and count.
    before: Vec<(String, u64)>,
}

impl Evictions {
    /// Notes the present counts; `None` if the cluster evicts only keys of other databases.
    pub(super) fn watch(view: &ClusterView, login: &Login, selection: &Selection) -> Option<Self> {
        let addresses = view.nodes.iter().filter(|node| node.up).map(|node| &node.address);
        if let Some(database) = selection.database()
            && let Some(says) = addresses.clone().find_map(|it| status::ask(it, login).ok())
            && says.cache.policy.is_none()
            && says.cache.databases.iter().all(|cache| cache.database != database)
        {
            return None;
        }
        let before = addresses.filter_map(|it| Some((it.clone(), evicted(login, it)?))).collect();
        Some(Self { login: login.clone(), before })
    }

    /// Fails if a node has evicted keys since.
    pub(super) fn check(&self) -> anyhow::Result<()> {
        let since = |(address, before): &(String, u64)| {
            // A lower count is of a node that has restarted, and counts from there.
            evicted(&self.login, address).map(|now| now.checked_sub(*before).unwrap_or(now))
        };
        std::thread::sleep(EVICTION_DELAY);
        let count: u64 = self.before.iter().filter_map(since).sum();
        ensure!(
            count == 0,
            "the cluster has evicted {count} keys meanwhile: raise its memory limit or the cache's \
             budget"
        );
        Ok(())
    }
}

/// The keys that a node has evicted since its start; `None` if the node does not tell.
fn evicted(login: &Login, address: &str) -> Option<u64> {
    let stats = info(&mut login.connect(address, ANSWER_TIMEOUT).ok()?, b"stats").ok()?;
    field(&stats, "evicted_keys").parse().ok()
}
