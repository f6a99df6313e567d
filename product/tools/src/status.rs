//! `flotilla status`: asks one node, then every node that it lists, and shows the whole cluster.
//!
//! Nodes answer at different times and may disagree; `view.rs` merges their replies. A node that
//! does not answer is a fact to show, and no error. A reply counts only if it comes from the
//! expected node of the same cluster, since addresses get reused. Scripts for rolling restarts rely
//! on the exit code, so 0 must mean that any one node may be stopped.
//!
//! The other tools find their cluster through this file too, with `look_at_founded`.

use std::collections::BTreeMap;
use std::fmt::{Display, Write as _};
use std::io::{IsTerminal as _, Write as _};
use std::process::ExitCode;
use std::sync::Once;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, bail};
use comfy_table::Table;
use comfy_table::presets::NOTHING;
use flotilla_cli::client::{address, is_late};
use flotilla_cli::login::{Login, NoRelay, Refused, check_client_limit, first_answer};
use flotilla_cli::progress::Progress;
use flotilla_cli::routes::Route;
use flotilla_server::{Health, MoveStatus, NodeStatus, Status as NodeSays};
use flotilla_shard::MemberState;

use crate::archive;
use crate::arguments::{Check, Status};
use crate::halted::{describe, halts};
use crate::sharding::{self, Summary};
use crate::upgrade::standing;
use crate::view::{ClusterView, NodeView, ShardView};

/// The timeout for a node's reply.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// Followers always lag slightly. They get this time to reach the commit index of the first poll.
const MOMENT: Duration = Duration::from_millis(500);
/// The polling interval while replicas catch up.
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// The polling interval of `--wait` and `--watch`.
const WAIT_EVERY: Duration = Duration::from_millis(300);

/// The advice for a shard without a majority.
pub(crate) const IF_MAJORITY_IS_LOST: &str = "if the other nodes are lost for good, stop the \
    remaining ones, run `flotilla backup --from-data DIR… --to BACKUP` on their data directories, \
    and restore that backup into a new cluster";

/// Runs the subcommand. Exits with 0 only if any one node may be stopped. Exits with 1 if a node is
/// unreachable, not ready or out of space, a shard has no leader, or a replica has not caught up.
/// With `--check`, only that check counts.
pub fn run(status: &Status) -> anyhow::Result<ExitCode> {
    let until = Instant::now() + Duration::from_secs(status.wait.unwrap_or(0).into());
    let login = status.login.read()?;
    if status.watch {
        return watch(status, &login);
    }
    let archive_failure =
        |view: &ClusterView| archive::health::failure(&view.readers, status.max_age);
    let passes = |view: &ClusterView| match status.check {
        Some(Check::Archive) => archive_failure(view).is_none(),
        None => view.is_well(),
    };
    let mut view = loop {
        let looked = look_for_a_moment(&status.contact.at, &login);
        if looked.as_ref().is_ok_and(passes) || Instant::now() >= until {
            break looked?;
        }
        thread::sleep(WAIT_EVERY);
    };
    add_sharding(&mut view, &login);
    show(&view, status.json)?;
    if let (Some(Check::Archive), Some(failure)) = (status.check, archive_failure(&view)) {
        bail!(failure);
    }
    Ok(if passes(&view) { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Adds the placement of keys if a node tells it. Returns whether the user may ask for it.
fn add_sharding(view: &mut ClusterView, login: &Login) -> bool {
    let report = sharding::report(view, login);
    view.sharding = report.as_ref().ok().map(|report| Summary::of(&report.sharding));
    !report.is_err_and(|error| error.is::<Refused>())
}

fn show(view: &ClusterView, json: bool) -> anyhow::Result<()> {
    let text = if json { serde_json::to_string_pretty(view)? + "\n" } else { tables(view) };
    Ok(std::io::stdout().write_all(text.as_bytes())?)
}

/// Shows the cluster again whenever its nodes, moves or health change. Later polls ask any member,
/// so that watching continues without the original node.
fn watch(status: &Status, login: &Login) -> anyhow::Result<ExitCode> {
    let mut view = look_for_a_moment(&status.contact.at, login)?;
    let mut shown = None;
    // After one denial, the user's permission is not tried at every poll.
    let mut may_ask = true;
    loop {
        may_ask = may_ask && add_sharding(&mut view, login);
        let keys = (view.epoch, view.sharding.clone());
        let states = view.nodes.iter().map(|it| (it.id, it.state, it.up, it.ready, it.leads.len()));
        // Indexes and counts of keys change all the time, and cause no new output.
        let news = Some((states.collect::<Vec<_>>(), progress(&view), keys, view.health.summary()));
        if news != shown {
            if std::io::stdout().is_terminal() && !status.json {
                // Clears the screen.
                write!(std::io::stdout(), "\x1b[H\x1b[2J")?;
            }
            show(&view, status.json)?;
            shown = news;
        }
        thread::sleep(WAIT_EVERY);
        let members = view.nodes.iter().filter(|node| view.is_active(node.id));
        let at: Vec<&str> =
            members.map(|it| it.address.as_str()).chain([&*status.contact.at]).collect();
        view = look_for_a_moment(&at.join(","), login).unwrap_or(view);
    }
}

/// The moves and the builds that are under way, and the planner's notes, a line each.
pub(crate) fn progress(view: &ClusterView) -> Vec<String> {
    let line = |change: &MoveStatus| {
        let shard = view.shards.iter().find(|shard| shard.id == change.shard);
        let target =
            shard.and_then(|it| it.replicas.iter().find(|it| change.to.contains(&it.node)));
        let step = match (change.copied_percent, target) {
            _ if shard.is_none_or(|shard| shard.leader.is_none()) => {
                "waits for a leader".to_owned()
            }
            (Some(percent), _) => format!("copying, {percent} %"),
            (None, Some(target)) if target.applied == 0 => "waits for its turn".to_owned(),
            (None, Some(target)) if !target.index_builds.is_empty() => {
                "building its indexes".to_owned()
            }
            (None, Some(_)) => "catching up".to_owned(),
            (None, None) => "changing the voters".to_owned(),
        };
        let nodes = |word, nodes: &[u32]| match nodes {
            [] => String::new(),
            nodes => format!(" {word} node {}", joined(nodes.iter())),
        };
        let from = nodes("from", &change.from);
        let to = nodes("to", &change.to);
        let reason = format!("{:?}", change.reason).to_lowercase();
        format!("shard {}{from}{to} ({reason}): {step}", change.shard)
    };
    let moves = view.moves.iter().map(line);
    moves.chain(builds(view)).chain(view.planner_notes.iter().cloned()).collect()
}

/// The progress of the builds of search indexes, a line for each index and node.
fn builds(view: &ClusterView) -> Vec<String> {
    let mut steps: BTreeMap<(&str, u32), Vec<String>> = BTreeMap::new();
    for shard in &view.shards {
        for replica in &shard.replicas {
            for build in &replica.index_builds {
                let pause = if build.is_paused { " (waits for memory)" } else { "" };
                let step = format!("shard {} at {} %{pause}", shard.id, build.percent);
                steps.entry((&build.name, replica.node)).or_default().push(step);
            }
        }
    }
    let lines = steps.iter().map(|((name, node), steps)| {
        format!("node {node} builds the index {}: {}", name.escape_debug(), steps.join(", "))
    });
    lines.collect()
}

/// The sick nodes, the failures that the cluster would survive, and the health, a line each.
fn health(view: &ClusterView) -> String {
    let mut lines: Vec<String> = view.health.findings.iter().map(|it| it.text.clone()).collect();
    for shard in &view.shards {
        lines.extend(halts(shard).map(|(replica, halt)| describe(shard, replica, halt)));
    }
    lines.extend(archive::health::lines(&view.readers));
    let has_halted = |id| view.shards.iter().any(|it| it.id == id && halts(it).next().is_some());
    match view.tolerance() {
        None => lines.push(Health::UNKNOWN_TOLERANCE.to_owned()),
        Some(tolerance) if tolerance.stopped_shards.is_empty() => lines.extend(tolerance.lines),
        Some(tolerance) if tolerance.stopped_shards.iter().all(|id| has_halted(*id)) => {
            lines.push(format!(
                "{}: see `flotilla retry` and `flotilla skip`",
                tolerance.lines.concat()
            ));
        }
        Some(tolerance) => lines.push(format!(
            "{}: start the missing nodes;\n{IF_MAJORITY_IS_LOST}",
            tolerance.lines.concat()
        )),
    }
    format!("{}\nhealth: {}", lines.join("\n"), view.health.summary())
}

/// Polls until each replica has the entries committed at the first poll, or until `MOMENT` passes.
fn look_for_a_moment(first: &str, login: &Login) -> anyhow::Result<ClusterView> {
    look_until_caught_up(|| look(first, login))
}

fn look_until_caught_up(
    mut look: impl FnMut() -> anyhow::Result<ClusterView>,
) -> anyhow::Result<ClusterView> {
    let mut view = look()?;
    // Nodes answer at different times, so under load the first poll always finds one behind. The
    // grace period starts after that poll, however long the poll took.
    let committed = view.committed();
    let until = Instant::now() + MOMENT;
    loop {
        view.compare_with(&committed);
        // The nodes' reports follow the facts by a moment. So wait until the health assessment
        // counts on all nodes that answer, and no node still hears one that does not.
        let is_agreed = if view.nodes.iter().all(|node| node.up) {
            view.counts_on_all()
        } else {
            view.nodes.iter().all(|node| node.up || !node.heard)
        };
        if (view.has_caught_up() && is_agreed) || Instant::now() >= until {
            return Ok(view);
        }
        thread::sleep(LOOK_EVERY);
        view = look()?;
    }
}

/// Asks the node at `first`, or the first of several that answers, and then all others at once.
/// Also notes in the login which nodes need a relay.
fn look(first: &str, login: &Login) -> anyhow::Result<ClusterView> {
    login.routes.enter_at(first);
    let (at, status) = first_answer(first.split(',').map(|it| Ok((it, ask(it, login)?))))?;
    let mut asked = Vec::new();
    for node in &status.nodes {
        let is_first = node.id == status.me;
        let is_heard = is_first || node.linked;
        if is_heard {
            login.routes.add(&http_address(node), Route::Direct);
        }
        // The first node may have answered at another address than its own.
        if !is_first || address(node) != at {
            let login = login.clone();
            let node = node.clone();
            let cluster = status.cluster.clone();
            asked.push((node.id, thread::spawn(move || find(&node, &cluster, is_heard, &login))));
        }
    }
    let cluster = &status.cluster.clone();
    // The replies by node, and for each other node the reason why it has none.
    let mut said = BTreeMap::from([(status.me, status)]);
    let mut silent = BTreeMap::new();
    for (id, answer) in asked {
        match answer.join() {
            Ok(Ok(answer)) if answer.me == id && is_same(&answer.cluster, cluster) => {
                said.insert(id, answer);
            }
            Ok(Ok(answer)) if answer.cluster == *cluster && !cluster.is_empty() => {
                silent.insert(id, format!("node {} answers at its address now", answer.me));
            }
            Ok(Ok(answer)) if answer.cluster.is_empty() => {
                silent.insert(id, "a node with an empty data directory answers there".to_owned());
            }
            Ok(Ok(_)) => {
                silent.insert(id, "a node of another cluster answers there".to_owned());
            }
            Ok(Err(error)) => {
                silent.insert(id, why(&error));
            }
            // The thread has panicked, so the node is silent without a reason.
            Err(_) => {}
        }
    }
    let mut view = ClusterView::merge(&said);
    for node in view.nodes.iter_mut().filter(|node| !node.up) {
        node.silence = silent.remove(&node.id).unwrap_or_default();
    }
    Ok(view)
}

/// Asks a node at its own address. Behind a forwarded port, that address may lead nowhere from this
/// machine, or to another server. If the first node has a link to the node (`is_heard`), the first
/// node then relays the question, and all later connections of this login.
fn find(
    node: &NodeStatus,
    cluster: &str,
    is_heard: bool,
    login: &Login,
) -> anyhow::Result<NodeSays> {
    static WARNING: Once = Once::new();
    let is_right = |answer: &NodeSays| answer.me == node.id && is_same(&answer.cluster, cluster);
    let address = address(node);
    let mut trial = login.clone();
    let direct = ask(&address, login);
    // After a refusal or a timeout, the address has a server, and a relay would not help.
    let is_final =
        |error: &anyhow::Error| error.is::<Refused>() || error.is::<Hung>() || is_late(error);
    // The direct outcome stands if no relay is possible, if the right node has answered, or if the
    // error is final.
    if !is_heard || direct.as_ref().map_or_else(is_final, is_right) {
        return direct;
    }
    trial.routes = login.routes.trying(&address);
    match ask(&address, &trial) {
        Ok(answer) if is_right(&answer) => {
            login.routes.add(&address, Route::Relayed);
            login.routes.add(&http_address(node), Route::Relayed);
            return Ok(answer);
        }
        Err(error) if error.is::<NoRelay>() => WARNING.call_once(|| {
            Progress::new().say(&format!("warning: {address} can't be reached; {error}"));
        }),
        _ => {}
    }
    direct
}

/// `ip:port` of a node's HTTP port.
fn http_address(node: &NodeStatus) -> String {
    address(&NodeStatus { port: node.http_port, ..node.clone() })
}

/// The node at this address has not replied.
#[derive(Debug, thiserror::Error)]
#[error(
    "{0} accepted the connection but did not reply within a second: its process is hung, \
     suspended, or has just started loading its log"
)]
struct Hung(String);

/// Explains why a node did not answer; empty if the connection was simply refused.
fn why(error: &anyhow::Error) -> String {
    let cause = error.root_cause().downcast_ref::<std::io::Error>();
    if cause.is_some_and(|cause| cause.kind() == std::io::ErrorKind::ConnectionRefused) {
        return String::new();
    }
    format!("{error:#}")
}

/// Whether two cluster ids may belong to the same cluster. An unfounded cluster's id is empty.
fn is_same(one: &str, other: &str) -> bool {
    one == other || one.is_empty() || other.is_empty()
}

/// Like `look`, but fails if the cluster is not founded yet, or needs a migration.
pub(crate) fn look_at_founded(first: &str, login: &Login) -> anyhow::Result<ClusterView> {
    let view = look(first, login)?;
    if view.cluster.is_empty() {
        bail!("the cluster at {first} is not founded yet; `flotilla status` shows why");
    }
    if view.level < flotilla_shard::OLDEST_SERVED_LEVEL {
        bail!(
            "the cluster at {first} is at feature level {}, which this version does not serve: use \
             the cluster's own version, or stop all its nodes and start them with this one",
            view.level
        );
    }
    Ok(view)
}

/// Fetches the status of the node at `address`.
pub fn ask(address: &str, login: &Login) -> anyhow::Result<NodeSays> {
    let mut client = login.connect(address, ANSWER_TIMEOUT)?;
    let reply = client.command(&[b"FLOTILLA", b"STATUS"]).map_err(|error| {
        if !is_late(&error) {
            return error.context(format!("no reply from {address}"));
        }
        anyhow!(Hung(address.to_owned()))
    })?;
    let Some(json) = reply.as_bytes() else {
        let text = reply.as_error().unwrap_or("an unexpected reply type");
        if let Some(refused) = Refused::in_reply(address, text) {
            return Err(refused.into());
        }
        if text.starts_with("NOPERM") {
            let text = format!("{address} denied FLOTILLA STATUS: {text}; try another --user");
            return Err(Refused(text).into());
        }
        check_client_limit(address, text)?;
        // Any other error, as that of protected mode, may well come from a node.
        if reply.as_error().is_some() && !text.starts_with("ERR unknown") {
            bail!("{address} refused FLOTILLA STATUS: {text}");
        }
        bail!("{address} is not a Flotilla node: it answered FLOTILLA STATUS with '{text}'");
    };
    serde_json::from_slice(json)
        .with_context(|| format!("invalid reply to FLOTILLA STATUS from {address}"))
}

/// The whole output for a terminal.
fn tables(view: &ClusterView) -> String {
    let mut out = if view.cluster.is_empty() {
        "cluster not founded yet\n".to_owned()
    } else {
        format!("cluster {}, epoch {}\n", view.cluster, view.epoch)
    };
    if let Some(sharding) = &view.sharding {
        let _ = writeln!(out, "{}", sharding.line());
    }
    let is_upgrading = view.nodes.iter().any(|node| node.up && node.known_level > view.level);
    if is_upgrading && !view.cluster.is_empty() {
        let _ = writeln!(out, "{}", standing(view));
    }
    let _ = write!(out, "\n{}\n\n{}\n", nodes(view), shards(view));
    for line in progress(view) {
        let _ = writeln!(out, "{line}");
    }
    for node in view.nodes.iter().filter(|node| !node.silence.is_empty()) {
        let _ = write!(out, "\nnode {}: {}\n", node.id, node.silence);
    }
    for node in view.nodes.iter().filter(|node| !node.waiting_for.is_empty()) {
        let reasons = node.waiting_for.join("; ");
        let _ = write!(out, "\nnode {} waits for: {reasons}\n", node.id);
    }
    // For the nodes that it covers, the health assessment names the shortages itself.
    for node in view.nodes.iter().filter(|it| !view.health.nodes.iter().any(|of| of.id == it.id)) {
        for shortage in &node.shortages {
            let _ = write!(out, "\nnode {}: {shortage}\n", node.id);
        }
    }
    if !view.cluster.is_empty() {
        let _ = write!(out, "\n{}\n", health(view));
    }
    out
}

fn nodes(view: &ClusterView) -> Table {
    let mut table = table([
        "node",
        "address",
        "cluster port",
        "http port",
        "state",
        "leads",
        "clients",
        "starts",
        "process",
        "links",
    ]);
    for node in &view.nodes {
        let finding = view.health.findings_of(node.id).next();
        let cause = finding.map(|finding| finding.cause.name().replace('_', " "));
        let state = match (node.up, node.ready) {
            (false, _) if node.heard => "up, by its peers",
            (false, _) => "no answer",
            (true, _) if node.state == MemberState::Leaving => "leaving",
            (true, _) if node.state == MemberState::Left => "left",
            (true, false) => "not ready",
            (true, true) if node.disk_full => "disk full",
            (true, true) if node.memory_full => "memory full",
            (true, true) => cause.as_deref().unwrap_or("up"),
        };
        table.add_row([
            node.id.to_string(),
            if node.zone.is_empty() {
                node.address.clone()
            } else {
                format!("{} ({})", node.address, node.zone)
            },
            port(node.cluster_port),
            port(node.http_port),
            state.to_owned(),
            joined(node.leads.iter().map(|&shard| shard_name(shard))),
            known(node.up, node.clients),
            starts(node),
            known(node.up, node.process.into()),
            links(node),
        ]);
    }
    table
}

/// The encryption of a node's links. Names the other nodes only if the links differ.
fn links(node: &NodeView) -> String {
    let to = |tls| joined(node.links.iter().filter(|it| it.tls == tls).map(|it| it.node));
    let with_tls = node.links.iter().filter(|link| link.tls).count();
    match (with_tls, node.links.len() - with_tls) {
        _ if !node.up => "?".to_owned(),
        (0, 0) => "-".to_owned(),
        (_, 0) => "TLS".to_owned(),
        (0, _) => "plain".to_owned(),
        _ => format!("TLS to {}; plain to {}", to(true), to(false)),
    }
}

fn shards(view: &ClusterView) -> Table {
    let mut table = table(["shard", "slots", "keys", "leader", "term", "commit", "replicas (lag)"]);
    for shard in &view.shards {
        let is_surplus = view.sharding.as_ref().is_some_and(|it| shard.id > it.shards);
        let state = match (is_surplus, shard.slots, shard.keys) {
            (false, ..) => "",
            (true, 0, 0) => " (spare)",
            (true, ..) => " (emptying)",
        };
        table.add_row([
            shard_name(shard.id),
            format!("{}{state}", shard.slots),
            shard.keys.to_string(),
            shard.leader.map_or_else(|| "none".to_owned(), |node| format!("node {node}")),
            shard.term.to_string(),
            shard.commit.to_string(),
            replicas(shard),
        ]);
    }
    table
}

fn replicas(shard: &ShardView) -> String {
    joined(shard.replicas.iter().map(|replica| {
        let lag = replica.lag.map_or_else(|| "?".to_owned(), |lag| lag.to_string());
        let note = match replica.role.as_str() {
            "leader" | "follower" | "learner" if replica.caught_up => "",
            "leader" | "follower" | "learner" => "catches up",
            role => role,
        };
        let kind = if replica.voter { "" } else { "learner " };
        format!("{kind}{} ({lag}){}{note}", replica.node, if note.is_empty() { "" } else { " " })
    }))
}

/// A table without borders.
pub fn table<const N: usize>(header: [&str; N]) -> Table {
    let mut table = Table::new();
    table.load_style(NOTHING).set_header(header);
    table
}

/// Joins items with commas; returns `-` if there are none.
pub(crate) fn joined(items: impl Iterator<Item = impl Display>) -> String {
    let items: Vec<_> = items.map(|item| item.to_string()).collect();
    if items.is_empty() { "-".to_owned() } else { items.join(", ") }
}

fn shard_name(shard: u32) -> String {
    if shard == 0 { "meta".to_owned() } else { shard.to_string() }
}

fn port(port: u16) -> String {
    if port == 0 { "off".to_owned() } else { port.to_string() }
}

/// The number of times a node was started, and its disk number if the disk was replaced.
fn starts(node: &NodeView) -> String {
    match node.disk {
        0 => known(node.up, node.starts),
        disk => format!("{}, disk {disk}", node.starts),
    }
}

/// A number from a node's reply, or `?` if the node has not answered.
fn known(up: bool, number: u64) -> String {
    if up { number.to_string() } else { "?".to_owned() }
}

#[cfg(test)]
mod tests {
    use flotilla_server::{ReplicaStatus, ShardStatus};

    use super::*;

    /// One node whose replica of the meta shard has applied all but the latest committed entry.
    fn busy(commit: u64) -> ClusterView {
        let (role, applied) = ("leader".to_owned(), commit - 1);
        let replica =
            ReplicaStatus { role, commit, applied, durable: commit, ..Default::default() };
        let status = NodeSays {
            me: 1,
            nodes: vec![NodeStatus { id: 1, ..NodeStatus::default() }],
            shards: vec![ShardStatus { voters: vec![1], ..ShardStatus::default() }],
            replicas: vec![replica],
            ..NodeSays::default()
        };
        ClusterView::merge(&BTreeMap::from([(1, status)]))
    }

    #[test]
    fn a_slow_first_look_at_a_busy_cluster_is_followed_by_another() {
        let mut commit = 0;
        let view = look_until_caught_up(|| {
            thread::sleep(if commit == 0 { MOMENT } else { Duration::ZERO });
            commit += 10;
            Ok(busy(commit))
        });
        assert!(view.expect("the node answers").has_caught_up());
    }

    #[test]
    fn progress_shows_each_build() {
        let mut view = busy(1);
        let build =
            flotilla_node::IndexBuildStatus { name: "i".into(), percent: 40, is_paused: true };
        view.shards[0].replicas[0].index_builds.push(build);
        let line = "node 1 builds the index i: shard 0 at 40 % (waits for memory)";
        assert_eq!(progress(&view), [line]);
    }

    #[test]
    fn a_node_of_another_cluster_is_not_counted() {
        assert!(is_same("one", "one") && is_same("one", "") && is_same("", "one"));
        assert!(!is_same("one", "other"));
    }
}
