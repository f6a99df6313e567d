//! `flotilla leave` and `stay`: an operator removes nodes from the cluster, or takes that back.
//!
//! The planner in the meta shard's leader then moves the replicas (P22), and these commands only
//! watch. `Cluster` is also how `set`, `groups` and a restore send their `FLOTILLA CHANGE`
//! requests.
//!
//! The meta shard's leader validates a request immediately. The subcommand repeats the request
//! until the cluster map reflects it, so that a leader change can't lose the request.

use std::io::Write as _;
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use flotilla_cli::login::Login;

use crate::address::host_and_port;
use crate::arguments::{Leave, Nodes};
use crate::status::{ANSWER_TIMEOUT, IF_MAJORITY_IS_LOST, joined, look_at_founded, progress};
use crate::view::ClusterView;

/// The time limit for retrying a request while the meta shard has no leader that can validate it.
pub(crate) const PATIENCE: Duration = Duration::from_secs(20);
/// The planner learns of a shard's new leader, or of a restarted node, within this time.
const REPORTED_WITHIN: Duration = Duration::from_secs(2);
/// The interval for polling the cluster's status.
const LOOK_EVERY: Duration = Duration::from_millis(200);

/// Drains nodes, and shows the progress until they have left.
pub fn leave(leave: &Leave) -> anyhow::Result<ExitCode> {
    let mut cluster = Cluster::at(&leave.nodes)?;
    let mut out = std::io::stdout();
    let nodes = cluster.numbers(&leave.nodes.names)?;
    let words: Vec<String> =
        ["LEAVE".into()].into_iter().chain(nodes.iter().map(u32::to_string)).collect();
    if leave.dry_run {
        let moves = cluster.request(&[&["DRYRUN".into()], &words[..]].concat())?;
        writeln!(out, "{}", if moves.is_empty() { "no data would move" } else { &moves })?;
        return Ok(ExitCode::SUCCESS);
    }
    // The view loses a node once that node has left.
    let farewells: Vec<String> =
        nodes.iter().map(|it| farewell(&cluster.view, *it, &nodes)).collect();
    let is_active = |view: &ClusterView| nodes.iter().any(|node| view.is_active(*node));
    let moves = cluster.request_until(&words, |view| !is_active(view))?;
    for node in &nodes {
        writeln!(out, "node {node} leaves")?;
    }
    writeln!(out, "{} shards are changing; Ctrl-C only stops watching", moves.lines().count())?;
    let mut told = Vec::new();
    while cluster.view.nodes.iter().any(|node| nodes.contains(&node.id)) {
        if is_active(&cluster.view) {
            bail!("the removal was cancelled by `flotilla stay`");
        }
        let lines = progress(&cluster.view);
        for line in lines.iter().filter(|line| !told.contains(*line)) {
            writeln!(out, "{line}")?;
        }
        told = lines;
        cluster.look();
    }
    writeln!(out, "{}", farewells.join("\n"))?;
    Ok(ExitCode::SUCCESS)
}

/// The message for a node that has left. Its process may run other nodes (`--lanes`) that stay.
fn farewell(view: &ClusterView, node: u32, leaving: &[u32]) -> String {
    let process = |node: u32| {
        let known = view.nodes.iter().find(|it| it.id == node && it.up)?;
        Some((host_and_port(&known.address).0, known.process))
    };
    let others = view.nodes.iter().map(|it| it.id).filter(|it| !leaving.contains(it));
    let staying: Vec<String> = others
        .filter(|other| process(node).is_some() && process(*other) == process(node))
        .map(|other| other.to_string())
        .collect();
    if staying.is_empty() {
        return format!("node {node} has left and can be switched off");
    }
    format!(
        "node {node} has left, but its process still runs node {}: keep the process running, or \
         first `flotilla leave {}`",
        staying.join(" and node "),
        staying.join(" ")
    )
}

/// Cancels the removal of nodes.
pub fn stay(stay: &Nodes) -> anyhow::Result<ExitCode> {
    let mut cluster = Cluster::at(stay)?;
    let nodes = cluster.numbers(&stay.names)?;
    let words: Vec<String> =
        ["STAY".into()].into_iter().chain(nodes.iter().map(u32::to_string)).collect();
    cluster.request_until(&words, |view| nodes.iter().all(|node| view.is_active(*node)))?;
    for node in nodes {
        // The meta shard is on every node, and does not count.
        let shards = cluster.view.shards.iter().skip(1);
        let there = shards.filter(|shard| shard.replicas.iter().any(|it| it.node == node)).count();
        writeln!(std::io::stdout(), "node {node} stays: {there} replicas are still there")?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Turns an error reply into a message, without its `ERR`.
pub(crate) fn refusal(text: String) -> anyhow::Error {
    anyhow::anyhow!("{}", text.strip_prefix("ERR ").unwrap_or(&text))
}

/// A cluster's last known state, and the login for it.
pub(crate) struct Cluster {
    pub(crate) view: ClusterView,
    pub(crate) login: Login,
}

impl Cluster {
    fn at(nodes: &Nodes) -> anyhow::Result<Self> {
        Self::new(&nodes.contact.at, nodes.login.read()?)
    }

    pub(crate) fn new(at: &str, login: Login) -> anyhow::Result<Self> {
        Ok(Self { view: look_at_founded(at, &login)?, login })
    }

    /// Waits briefly and refreshes the view. Asks any node, since the original one may have left.
    /// If none answers, the old view stays.
    pub(crate) fn look(&mut self) {
        thread::sleep(LOOK_EVERY);
        let mut nodes: Vec<_> = self.view.nodes.iter().collect();
        nodes.sort_by_key(|node| (!node.up, !self.view.is_active(node.id)));
        let at: Vec<&str> = nodes.iter().map(|node| node.address.as_str()).collect();
        if let Ok(view) = look_at_founded(&at.join(","), &self.login) {
            self.view = view;
        }
    }

    /// Resolves node numbers or addresses to node numbers.
    fn numbers(&self, names: &[String]) -> anyhow::Result<Vec<u32>> {
        let nodes: Vec<_> = self.view.nodes.iter().map(|it| (it.id, it.address.as_str())).collect();
        names.iter().map(|name| number_of(name, &nodes)).collect()
    }

    /// Repeats a request until the cluster map reflects it. Returns the resulting moves.
    pub(crate) fn request_until(
        &mut self,
        words: &[String],
        is_done: impl Fn(&ClusterView) -> bool,
    ) -> anyhow::Result<String> {
        let moves = self.request(words)?;
        let until = Instant::now() + PATIENCE;
        loop {
            self.look();
            if is_done(&self.view) {
                return Ok(moves);
            }
            if Instant::now() >= until {
                bail!("the cluster has not applied the change in time; check `flotilla status`");
            }
            self.request(words)?;
        }
    }

    /// Submits a request to the meta shard's leader, and retries while there is none or the refusal
    /// may pass. Returns the resulting moves, one per line. A success does not mean that the change
    /// is committed.
    pub(crate) fn request(&mut self, words: &[impl AsRef<[u8]>]) -> anyhow::Result<String> {
        let mut command = vec![&b"FLOTILLA"[..], b"CHANGE"];
        command.extend(words.iter().map(AsRef::as_ref));
        let began = Instant::now();
        let no_leader =
            || format!("shard 0 has no leader: start more nodes; {IF_MAJORITY_IS_LOST}");
        // A node "can't leave now" by the planner's present knowledge, which may be a moment old.
        // So that refusal counts only once it has lasted.
        let may_pass = |text: &str| {
            text.starts_with("TRYAGAIN")
                || (text.contains("can't leave now") && began.elapsed() < REPORTED_WITHIN)
        };
        loop {
            let leader = self.view.meta_leader();
            let reply = leader.with_context(no_leader).and_then(|node| {
                self.login.connect(&self.view.address(node), 5 * ANSWER_TIMEOUT)?.command(&command)
            });
            let hindrance = match reply {
                Ok(reply) => match reply.as_error() {
                    None => {
                        return Ok(
                            String::from_utf8_lossy(reply.as_bytes().unwrap_or_default()).into()
                        );
                    }
                    Some(text) if may_pass(text) => refusal(text.to_owned()),
                    Some(text) => return Err(refusal(text.to_owned())),
                },
                Err(error) => error,
            };
            if began.elapsed() >= PATIENCE {
                return Err(hindrance);
            }
            self.look();
        }
    }
}

/// Whether `name` is this address, its host, or the first label of its host, as a pod's name is.
fn is_name_of(name: &str, address: &str) -> bool {
    let (host, _) = host_and_port(address);
    let first_label = host.split('.').next();
    // The first number of an IP address would hide a node's number.
    let is_number = name.parse::<u32>().is_ok();
    name == address || (!is_number && (name == host || Some(name) == first_label))
}

/// Resolves a node's number, address or host name to its number. Nodes may share a host, and a node
/// that has lost its disk shares its address with its successor for a while.
fn number_of(name: &str, nodes: &[(u32, &str)]) -> anyhow::Result<u32> {
    let there: Vec<u32> =
        nodes.iter().filter(|node| is_name_of(name, node.1)).map(|node| node.0).collect();
    match there[..] {
        [] => name.parse().ok().with_context(|| {
            format!("unknown node '{name}': `flotilla status` lists node numbers and addresses")
        }),
        [node] => Ok(node),
        _ => bail!(
            "nodes {} have the address {name}: use the node number instead; `flotilla status` \
             shows which node is running",
            joined(there.iter())
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::number_of;

    #[test]
    fn a_host_name_or_its_first_label_names_a_node() {
        let nodes =
            [(6, "db-4.db-nodes.shop:7000"), (5, "db-5.db-nodes.shop:7000"), (7, "5.0.0.1:1")];
        let number = |name| number_of(name, &nodes).ok();
        assert_eq!(number("db-4"), Some(6));
        assert_eq!(number("db-4.db-nodes.shop"), Some(6));
        assert_eq!(number("5"), Some(5));
        assert_eq!(number("db"), None);
    }

    #[test]
    fn an_address_of_two_nodes_names_neither() {
        let nodes = [(1, "a:1"), (4, "b:1"), (5, "b:1")];
        let number = |name| number_of(name, &nodes).map_err(|error| error.to_string());
        assert_eq!([number("a:1"), number("4")], [Ok(1), Ok(4)]);
        assert!(number("b:1").is_err_and(|text| text.starts_with("nodes 4, 5 have the address")));
    }
}
