//! Exchanges the options that should be the same on all nodes, and warns of differences: the
//! password, and the timeouts.
//!
//! These options are not replicated. A node with credentials or an operator's timeouts sends its
//! options on each new link, and again when its credentials change (`credentials.rs`). The receiver
//! answers the first ones with its own, so that both nodes warn.
//!
//! The options also say whether a node prefers TLS on links. Two such nodes get a plain link if one
//! dials while the other is starting, and so fails the handshake. The dialling node then closes the
//! link, or their cluster's switch to TLS would never end.

use flotilla_access::{LinkSecrets, PasswordHash};
use flotilla_node_base::facts::Facts;
use flotilla_node_base::log_line::{LogLine, LogTopic};
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::{LinkError, PacketKind};
use flotilla_shard::NodeId;
use serde::{Deserialize, Serialize};

use crate::Cluster;
use crate::credentials::{Credentials, ToldCredentials};

const OTHER_PASSWORD: &str = "another node was started with a different password, which counts \
    there until the user 'default' is changed: give all nodes the same --password-file";
const OTHER_TIMEOUTS: &str = "the timeouts of another node differ: give all nodes the same \
    --election-timeout and --request-timeout";

const BOTH_HAVE_TLS: &str = "both nodes have TLS now, so this node dials again";

/// The most plain links that a node closes for each boot of a peer. With a wrong certificate every
/// handshake fails, and the plain link must stay.
const TLS_ATTEMPTS_MAX: u8 = 3;

/// The plain links to one boot of a peer that this node has closed.
#[derive(Clone, Copy, Debug)]
pub(super) struct TlsAttempts {
    nonce: u64,
    count: u8,
}

/// The body of a packet, as JSON. A receiver ignores the fields that it does not know.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct StartOptions {
    /// The [`password_hash`] of the node's file, also if that password still waits.
    pub(crate) password: Option<[u8; 2]>,
    election_timeout_ms: u64,
    request_timeout_ms: u64,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    prefers_tls_links: bool,
    /// `None` from release 0.5.0.
    #[serde(default)]
    pub(crate) credentials: Option<ToldCredentials>,
}

impl StartOptions {
    fn of(facts: &Facts, credentials: &Credentials) -> Self {
        let options = &facts.options;
        let password = credentials.changed_password.or(options.password);
        Self {
            password: password.and_then(|password| password_hash(facts, password)),
            election_timeout_ms: options.election_timeout_ms,
            request_timeout_ms: options.request_timeout_ms,
            prefers_tls_links: options.prefers_tls_links,
            credentials: Some(credentials.told(facts)),
        }
    }

    /// Whether the node's password waits, so that another one is in force.
    pub(crate) fn has_changed_password(&self) -> bool {
        self.credentials.as_ref().is_some_and(|it| it.has_changed_password)
    }

    fn warn_of_differences(&self, theirs: &Self, io: &mut Io, node: NodeId) {
        let is_changing = self.has_changed_password() || theirs.has_changed_password();
        if theirs.password != self.password && !is_changing {
            io.log(LogLine::warning(LogTopic::Access, OTHER_PASSWORD).with("peer", node));
        }
        let timeouts = |it: &Self| (it.election_timeout_ms, it.request_timeout_ms);
        if timeouts(theirs) != timeouts(self) {
            io.log(LogLine::warning(LogTopic::Node, OTHER_TIMEOUTS).with("peer", node));
        }
    }
}

/// The start of a hash of a password and the cluster's id; too short to identify a password.
pub(crate) fn password_hash(facts: &Facts, password: PasswordHash) -> Option<[u8; 2]> {
    // Mixing in the cluster's id makes the two bytes differ between clusters.
    let cluster = facts.record.as_ref()?.cluster_id().to_string();
    let proof = LinkSecrets::new([password.hex().as_bytes()]).prove(&[cluster.as_bytes()])?;
    proof.first_chunk().copied()
}

impl Cluster {
    /// Begins the comparison with a peer that has shown that it takes this node for a member.
    pub fn compare_options(&mut self, facts: &Facts, io: &mut Io, node: NodeId) {
        // `lease_tick_ms` is set only together with an operator's timeouts. A node with the
        // defaults sends nothing first, and only answers.
        let are_given = facts.options.password.is_some()
            || facts.options.lease_tick_ms.is_some()
            || facts.options.prefers_tls_links
            || self.credentials.has_news;
        if are_given && facts.is_founded() {
            self.tell_options(facts, io, node);
        }
    }

    /// Compares a peer's options with this node's. An error is the reason to close the link.
    pub fn on_options(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        node: NodeId,
        body: &[u8],
    ) -> Result<(), String> {
        let theirs: StartOptions = serde_json::from_slice(body)
            .map_err(|_| LinkError::Value { field: "options" }.to_string())?;
        let own = StartOptions::of(facts, &self.credentials);
        if self.options_of_peers(io).all(|(peer, _)| peer != node) {
            own.warn_of_differences(&theirs, io, node);
        }
        if own.prefers_tls_links && theirs.prefers_tls_links && self.tries_tls_again(io, node) {
            return Err(BOTH_HAVE_TLS.to_owned());
        }
        if let Some(link) = io.peers.link(node) {
            self.heard_options.insert(node, (link, theirs));
        }
        self.tell_options(facts, io, node);
        Ok(())
    }

    /// Has this node tell all peers its options, each with the next message of the metadata lease.
    pub(crate) fn tell_options_again(&mut self) {
        self.credentials.has_news = true;
        self.told_options.clear();
    }

    /// The options of the peers that have told them on their present link.
    pub(crate) fn options_of_peers(
        &self,
        io: &Io,
    ) -> impl Iterator<Item = (NodeId, &StartOptions)> {
        let all = self.heard_options.iter();
        let current = all.filter(move |(node, (link, _))| io.peers.link(**node) == Some(*link));
        current.map(|(node, (_, options))| (*node, options))
    }

    /// Decides whether this node gives up a plain link that it has dialled, and counts the attempt.
    fn tries_tls_again(&mut self, io: &Io, node: NodeId) -> bool {
        let link = io.peers.link(node).and_then(|conn| io.links.get(conn));
        let plain = link.filter(|link| link.dialed && !link.has_tls);
        let Some(hello) = plain.and_then(|link| link.hello.as_ref()) else { return false };
        let former = self.tls_attempts.get(&node).filter(|it| it.nonce == hello.nonce);
        let count = former.map_or(0, |it| it.count);
        if count == TLS_ATTEMPTS_MAX {
            return false;
        }
        self.tls_attempts.insert(node, TlsAttempts { nonce: hello.nonce, count: count + 1 });
        true
    }

    /// Sends this node's options, once for each link. The limit also ends the exchange of answers.
    fn tell_options(&mut self, facts: &Facts, io: &mut Io, node: NodeId) {
        let link = io.peers.link(node).filter(|link| self.told_options.get(&node) != Some(link));
        let Some(link) = link else { return };
        self.told_options.insert(node, link);
        let options = StartOptions::of(facts, &self.credentials);
        let body = serde_json::to_vec(&options).expect("the options are numbers and texts");
        if let Some(outbox) = io.peers.outbox(node) {
            outbox.first.push((PacketKind::Options, body));
        }
    }
}
