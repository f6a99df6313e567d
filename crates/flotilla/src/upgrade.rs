//! `flotilla upgrade`: at which feature level a cluster is, and how it gets to the next.
//!
//! Nodes are replaced by those of a later version one by one, and the cluster stays at its level,
//! so that each can be replaced by the former version again. `--finish` ends that: the cluster goes
//! to the next level, with what that brings, and no node can go back.

use std::io::Write as _;
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use flotilla_cli::login::Login;

use crate::arguments::Upgrade;
use crate::status::{joined, look_at_founded};
use crate::view::{ClusterView, NodeView};

/// The nodes agree within this time, unless something hinders them.
const AGREED_WITHIN: Duration = Duration::from_secs(15);
/// How often they are asked to, and how far they are.
const ASK_EVERY: Duration = Duration::from_millis(100);
/// How long a node may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs the verb.
pub(crate) fn run(upgrade: &Upgrade) -> anyhow::Result<ExitCode> {
    let login = upgrade.login.read()?;
    let view = look_at_founded(&upgrade.at, &login)?;
    let view = if upgrade.finish { finish(&upgrade.at, &login, view)? } else { view };
    writeln!(std::io::stdout().lock(), "{}", standing(&view))?;
    Ok(ExitCode::SUCCESS)
}

/// Has the cluster go to the highest level that all its nodes know.
fn finish(at: &str, login: &Login, mut view: ClusterView) -> anyhow::Result<ClusterView> {
    let until = Instant::now() + AGREED_WITHIN;
    let mut hindrance = String::new();
    loop {
        if let Some(node) = view.nodes.iter().find(|node| !node.up) {
            bail!(
                "{} is down: start it and try again; finishing an upgrade needs all nodes",
                name(node)
            );
        }
        let known = view.nodes.iter().map(|node| node.known_level);
        let (least, most) = (known.clone().min().unwrap_or(0), known.max().unwrap_or(0));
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

/// Where the cluster stands, in a sentence.
pub(crate) fn standing(view: &ClusterView) -> String {
    let (level, count) = (view.level, view.nodes.len());
    let next = level + 1;
    let (later, others): (Vec<_>, Vec<_>) =
        view.nodes.iter().partition(|node| node.up && node.known_level > level);
    match (later.len(), others.is_empty()) {
        (0, _) => format!("feature level {level}, the highest that its nodes know"),
        (_, true) => format!(
            "feature level {level}; all {count} nodes know {next}; the way back is open until \
             \"flotilla upgrade --finish\""
        ),
        (some, false) => format!(
            "feature level {level}; {some} of {count} nodes know {next}; to be upgraded or \
             started: {}",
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

    /// Three nodes at level 0 that know these levels.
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
        assert_eq!(knowing([0, 0, 0]), "feature level 0, the highest that its nodes know");
        assert_eq!(
            knowing([1, 0, 1]),
            "feature level 0; 2 of 3 nodes know 1; to be upgraded or started: node 2 \
             (10.0.0.1:7002)"
        );
        assert_eq!(
            knowing([1, 1, 1]),
            "feature level 0; all 3 nodes know 1; the way back is open until \"flotilla upgrade \
             --finish\""
        );
    }
}
