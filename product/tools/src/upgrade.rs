//! `flotilla upgrade`: shows or raises a cluster's feature level.
//!
//! During a rolling upgrade the cluster keeps its feature level, so each node can be rolled back to
//! the previous version. `--finish` raises the level, which enables the new features and makes
//! rollback impossible.
//!
//! The tool only asks: the meta shard's leader commits the new level, and only if all nodes support
//! it.

use std::io::Write as _;
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use flotilla_cli::login::Login;

use crate::arguments::Upgrade;
use crate::status::{joined, look_at_founded};
use crate::view::{ClusterView, NodeView};

/// The time limit for all nodes to agree on the new level.
const AGREED_WITHIN: Duration = Duration::from_secs(15);
/// The interval for repeating the request and polling the nodes.
const ASK_EVERY: Duration = Duration::from_millis(100);
/// The timeout for a node's reply.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs the subcommand.
pub fn run(upgrade: &Upgrade) -> anyhow::Result<ExitCode> {
    let login = upgrade.login.read()?;
    let view = look_at_founded(&upgrade.contact.at, &login)?;
    let view = if upgrade.finish { finish(&upgrade.contact.at, &login, view)? } else { view };
    writeln!(std::io::stdout().lock(), "{}", standing(&view))?;
    Ok(ExitCode::SUCCESS)
}

/// Raises the cluster to the highest level that all its nodes support, and returns the view
/// afterwards. Fails if a node is down, or supports less than another one.
fn finish(at: &str, login: &Login, mut view: ClusterView) -> anyhow::Result<ClusterView> {
    let until = Instant::now() + AGREED_WITHIN;
    // The node's last word on why the level has not risen yet.
    let mut hindrance = String::new();
    loop {
        if let Some(node) = view.nodes.iter().find(|node| !node.up) {
            bail!(
                "{} is down: start it and try again; finishing an upgrade needs all nodes",
                name(node)
            );
        }
        let known = view.nodes.iter().map(|node| node.known_level);
        let least = known.clone().min().unwrap_or(0);
        let most = known.max().unwrap_or(0);
        // `view.level` is the highest that any node reports, and the others may not have heard yet.
        let everywhere = view.nodes.iter().all(|node| node.level == view.level);
        if view.level >= most && everywhere {
            return Ok(view);
        }
        if view.level >= least && everywhere {
            let old = view.nodes.iter().filter(|node| node.known_level < most);
            bail!("install this version on {} too, and run this again", joined(old.map(name)));
        }
        if Instant::now() >= until {
            let because = if hindrance.is_empty() { "shard 0 has no leader" } else { &hindrance };
            bail!("the cluster stays at feature level {}: {because}", view.level);
        }
        let first = view.nodes.first().context("a cluster has nodes")?;
        let mut client = login.connect(&first.address, ANSWER_TIMEOUT)?;
        let said = client.command(&[b"FLOTILLA", b"UPGRADE"])?;
        if let Some(error) = said.as_error() {
            bail!("{} rejected the upgrade: {error}", name(first));
        }
        hindrance = String::from_utf8_lossy(said.as_bytes().unwrap_or_default()).into_owned();
        thread::sleep(ASK_EVERY);
        view = look_at_founded(at, login)?;
    }
}

/// Describes the state of the upgrade in one sentence.
pub(crate) fn standing(view: &ClusterView) -> String {
    let level = view.level;
    let count = view.nodes.len();
    let next = level + 1;
    let (later, others): (Vec<_>, Vec<_>) =
        view.nodes.iter().partition(|node| node.up && node.known_level > level);
    match (later.len(), others.is_empty()) {
        (0, _) => format!("feature level {level}, the highest that its nodes support"),
        (_, true) => format!(
            "feature level {level}; all {count} nodes support {next}; rollback is possible until \
             \"flotilla upgrade --finish\""
        ),
        (some, false) => format!(
            "feature level {level}; {some} of {count} nodes support {next}; upgrade or \
             start: {}",
            joined(others.into_iter().map(name))
        ),
    }
}

fn name(node: &NodeView) -> String {
    format!("node {} ({})", node.id, node.address)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use flotilla_server::{NodeStatus, Status};

    use super::*;

    /// The summary for three nodes at level 0 that support these levels.
    fn knowing(levels: [u8; 3]) -> String {
        let node = |id: u32| NodeStatus {
            id,
            ip: "10.0.0.1".into(),
            port: 7000 + id as u16,
            ..NodeStatus::default()
        };
        let said = (1..).zip(levels).map(|(me, known_level)| {
            (
                me,
                Status { me, known_level, nodes: (1..=3).map(node).collect(), ..Status::default() },
            )
        });
        standing(&ClusterView::merge(&said.collect::<BTreeMap<_, _>>()))
    }

    #[test]
    fn it_says_what_is_next() {
        assert_eq!(knowing([0, 0, 0]), "feature level 0, the highest that its nodes support");
        assert_eq!(
            knowing([1, 0, 1]),
            "feature level 0; 2 of 3 nodes support 1; upgrade or start: node 2 \
             (10.0.0.1:7002)"
        );
        assert_eq!(
            knowing([1, 1, 1]),
            "feature level 0; all 3 nodes support 1; rollback is possible until \"flotilla upgrade \
             --finish\""
        );
    }
}
