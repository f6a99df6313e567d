//! Warns of options that should be the same on all nodes, and are not: the first password, and the
//! timeouts.
//!
//! These options are not replicated, and a difference only causes a line in the operator's log.
//! A node with a password or an operator's timeouts sends its options once
//! on each link. The receiver answers with its own, so that both nodes warn.
//!
//! The options also say whether a node prefers TLS on links. Two such nodes get a plain link if one
//! dials while the other is starting, and so fails the handshake. The dialling node then closes the
//! link, or their cluster's switch to TLS would never end.

use flotilla_access::LinkSecrets;
use flotilla_node_base::facts::Facts;
use flotilla_node_base::log_line::{LogLine, LogTopic};
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::{LinkError, PacketKind};
use flotilla_shard::NodeId;
use serde::{Deserialize, Serialize};

use crate::Cluster;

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
struct StartOptions {
    /// The start of a hash of the password and the cluster's id; too short to identify a password.
    password: Option<[u8; 2]>,
    election_timeout_ms: u64,
    request_timeout_ms: u64,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    prefers_tls_links: bool,
}

impl StartOptions {
    fn of(facts: &Facts) -> Self {
        // Mixing in the cluster's id makes the two bytes differ between clusters.
        let password = facts.options.password.and_then(|hash| {
            let cluster = facts.record.as_ref()?.cluster_id().to_string();
            let proof = LinkSecrets::new([hash.hex().as_bytes()]).prove(&[cluster.as_bytes()])?;
            proof.first_chunk().copied()
        });
        let options = &facts.options;
        Self {
            password,
            election_timeout_ms: options.election_timeout_ms,
            request_timeout_ms: options.request_timeout_ms,
            prefers_tls_links: options.prefers_tls_links,
        }
    }
}

impl Cluster {
    /// Begins the comparison with a peer that has shown that it takes this node for a member.
    pub fn compare_options(&mut self, facts: &Facts, io: &mut Io, node: NodeId) {
        // `lease_tick_ms` is set only together with an operator's timeouts. A node with the
        // defaults sends nothing first, and only answers.
        let are_given = facts.options.password.is_some()
            || facts.options.lease_tick_ms.is_some()
            || facts.options.prefers_tls_links;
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
        let own = StartOptions::of(facts);
        let timeouts = |it: &StartOptions| (it.election_timeout_ms, it.request_timeout_ms);
        if theirs.password != own.password {
            io.log(LogLine::warning(LogTopic::Access, OTHER_PASSWORD).with("peer", node));
        }
        if timeouts(&theirs) != timeouts(&own) {
            io.log(LogLine::warning(LogTopic::Node, OTHER_TIMEOUTS).with("peer", node));
        }
        if own.prefers_tls_links && theirs.prefers_tls_links && self.tries_tls_again(io, node) {
            return Err(BOTH_HAVE_TLS.to_owned());
        }
        self.tell_options(facts, io, node);
        Ok(())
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
        let body = serde_json::to_vec(&StartOptions::of(facts)).expect("the options are numbers");
        if let Some(outbox) = io.peers.outbox(node) {
            outbox.first.push((PacketKind::Options, body));
        }
    }
}
