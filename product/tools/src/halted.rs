//! `flotilla retry` and `flotilla skip`: the two ways on for a shard whose replicas have all halted
//! at an entry (P13).
//!
//! A skip is safe only if no replica has applied the entry, since a client may have had its reply.
//! Each voter says so in its status. The tool then asks one halted node, which tells all others.

use std::io::Write as _;
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use flotilla_cli::login::Login;
use flotilla_node::{HaltStatus, SKIPS_LEVEL};

use crate::arguments::{Retry, Skip};
use crate::confirm::confirm;
use crate::status::{IF_MAJORITY_IS_LOST, joined, look_at_founded};
use crate::view::{ClusterView, ReplicaView, ShardView};

/// The timeout for a node's reply.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// The time limit for the nodes to store a skip, and the interval of polling them.
const STORED_WITHIN: Duration = Duration::from_secs(15);
const LOOK_EVERY: Duration = Duration::from_millis(100);

const WHAT_FOLLOWS: &str = "`flotilla status --wait` shows when the shard serves again";

/// Runs `flotilla retry`.
pub fn retry(retry: &Retry) -> anyhow::Result<ExitCode> {
    let login = retry.login.read()?;
    let view = look_at_founded(&retry.contact.at, &login)?;
    let mut out = std::io::stdout().lock();
    for shard in halted_shards(&view, retry.shard)? {
        for (replica, halt) in halts(shard) {
            change(&view, &login, replica.node, &["RETRY", &shard.id.to_string()])?;
            let node = replica.node;
            writeln!(out, "node {node} tries entry {} of shard {} again", halt.entry, shard.id)?;
        }
    }
    writeln!(out, "{WHAT_FOLLOWS}; a node that dies again halts again")?;
    Ok(ExitCode::SUCCESS)
}

/// Runs `flotilla skip`.
pub fn skip(skip: &Skip) -> anyhow::Result<ExitCode> {
    let login = skip.halted.login.read()?;
    let at = &skip.halted.contact.at;
    let view = look_at_founded(at, &login)?;
    let shards = halted_shards(&view, skip.halted.shard)?;
    let [shard] = shards[..] else {
        let ids = joined(shards.iter().map(|shard| shard.id));
        bail!("replicas of the shards {ids} have halted: choose one with --shard");
    };
    // A replica that has halted at an earlier entry has not applied the last one either.
    let last = halts(shard).max_by_key(|(_, halt)| (halt.entry, halt.request.is_some()));
    let (replica, halt) = last.context("a halted shard has a halted replica")?;
    let mut out = std::io::stdout().lock();
    let Some(request) = &halt.request else {
        bail!(
            "{}. The entry can't be skipped: it has failed outside a request, or in a decision \
             that other shards have followed. Give the nodes more memory, and run `flotilla retry`",
            describe(shard, replica, halt)
        );
    };
    // Only this reply names the request's keys.
    let reason = change(&view, &login, replica.node, &["DRYRUN", "SKIP", request])?;
    writeln!(out, "{}", describe(shard, replica, &HaltStatus { reason, ..halt.clone() }))?;
    let doubts = doubts(&view, shard, halt.entry)?;
    ensure!(
        doubts.is_empty() || skip.accept_loss,
        "nothing was changed, since a client may have had the reply to this request: {}. With \
         --accept-loss, the request is skipped all the same, and each replica that has executed \
         it is rebuilt",
        doubts.join("; ")
    );
    let way_back = if view.level < SKIPS_LEVEL {
        ". A skip closes the way back: no node will start with the previous version again"
    } else {
        ""
    };
    let consequence =
        format!("no replica will execute request {request}; all other writes stay{way_back}");
    confirm(&consequence, skip.yes)?;
    let term = shard.replicas.iter().map(|replica| replica.term).max().unwrap_or(0);
    change(&view, &login, replica.node, &["SKIP", request, &term.to_string()])?;
    await_skip(at, &login, request)?;
    writeln!(out, "skipped request {request}; {WHAT_FOLLOWS}")?;
    Ok(ExitCode::SUCCESS)
}

/// The shards with a replica that an entry has halted, or only the `chosen` one; at least one.
fn halted_shards(view: &ClusterView, chosen: Option<u32>) -> anyhow::Result<Vec<&ShardView>> {
    let shards = view.shards.iter().filter(|shard| chosen.is_none_or(|id| id == shard.id));
    let halted: Vec<_> = shards.filter(|shard| halts(shard).next().is_some()).collect();
    let of_shard = chosen.map_or_default(|id| format!(" of shard {id}"));
    ensure!(!halted.is_empty(), "no entry has halted a replica{of_shard}; see `flotilla status`");
    Ok(halted)
}

/// The replicas of a shard that an entry has halted.
pub(crate) fn halts(shard: &ShardView) -> impl Iterator<Item = (&ReplicaView, &HaltStatus)> {
    shard.replicas.iter().filter_map(|replica| Some((replica, replica.halt.as_ref()?)))
}

/// One line about a halted replica.
pub(crate) fn describe(shard: &ShardView, replica: &ReplicaView, halt: &HaltStatus) -> String {
    let id = halt.request.as_ref().map_or_default(|id| format!(" (request {id})"));
    format!("shard {} has halted on node {}: {}{id}", shard.id, replica.node, halt.reason)
}

/// The reasons to think that a replica has applied an entry. Fails if the shard needs no skip, or
/// can't take one.
fn doubts(view: &ClusterView, shard: &ShardView, entry: u64) -> anyhow::Result<Vec<String>> {
    if let Some(old) = view.nodes.iter().find(|node| node.up && node.known_level < SKIPS_LEVEL) {
        bail!("node {} runs a version without skips: install this version there first", old.id);
    }
    let mut doubts = Vec::new();
    for replica in &shard.replicas {
        let node = replica.node;
        match (&replica.halt, replica.role.as_str()) {
            (Some(halt), _) if halt.applied_before >= entry => doubts.push(format!(
                "node {node} has applied the entry before, so more memory and `flotilla retry` \
                 may help"
            )),
            (Some(_), _) => {}
            (None, "unknown" | "halted") if !replica.voter => {}
            (None, "unknown") => doubts.push(format!("node {node} does not answer, so start it")),
            (None, "halted") => doubts.push(format!("node {node} has halted for another reason")),
            (None, _) if replica.applied >= entry => bail!(
                "node {node} has applied entry {entry}, so nothing needs a skip: the halted \
                 replicas take its snapshot"
            ),
            // A learner gets no entry without a leader, and takes the skip with its first one.
            (None, _) if !replica.voter => {}
            (None, _) => bail!(
                "node {node} has not tried entry {entry} yet: wait until it has applied the entry \
                 or has halted too"
            ),
        }
    }
    let voters = || shard.replicas.iter().filter(|replica| replica.voter);
    // An absent majority may be serving clients.
    ensure!(
        2 * voters().filter(|replica| replica.halt.is_some()).count() > voters().count(),
        "a skip needs a majority of the voters of shard {}: start the missing nodes; \
         {IF_MAJORITY_IS_LOST}",
        shard.id
    );
    Ok(doubts)
}

/// Sends a node `FLOTILLA CHANGE` with these words, and returns the reply.
fn change(view: &ClusterView, login: &Login, node: u32, words: &[&str]) -> anyhow::Result<String> {
    let words = ["FLOTILLA", "CHANGE"].iter().chain(words);
    let words: Vec<&[u8]> = words.map(|word| word.as_bytes()).collect();
    let reply = login.connect(&view.address(node), ANSWER_TIMEOUT)?.command(&words)?;
    match reply.as_error() {
        Some(error) => bail!("node {node} has refused: {error}"),
        None => Ok(String::from_utf8_lossy(reply.as_bytes().unwrap_or_default()).into_owned()),
    }
}

/// Waits until the request halts no replica any more, which shows that its skip is durable.
fn await_skip(at: &str, login: &Login, request: &str) -> anyhow::Result<()> {
    let until = Instant::now() + STORED_WITHIN;
    let is_over = |view: ClusterView| {
        view.shards.iter().flat_map(halts).all(|(_, it)| it.request.as_deref() != Some(request))
    };
    // The next request of the log may end all nodes for a moment.
    while !look_at_founded(at, login).is_ok_and(is_over) {
        ensure!(
            Instant::now() < until,
            "the nodes have not confirmed the skip: check `flotilla status`, and run this again"
        );
        thread::sleep(LOOK_EVERY);
    }
    Ok(())
}
