//! Decides with the peers when a node's changed secret, certificate or password takes effect (P20).
//!
//! Open links hide that no new one would work. So each node tells its peers by which secret and
//! certificate it proves itself, and which ones it accepts. Both travel as short hashes, with the
//! node's options (`start_options.rs`).
//!
//! A changed file waits while it would cost the node a linked peer. The peer's own changed file
//! counts too, so a file that all nodes get at once takes effect on all of them.
//!
//! The driver reads the files, and offers them again and again until the node takes them. A peer of
//! release 0.5.0 tells nothing, and so delays no secret and no certificate.

use flotilla_access::{LinkSecrets, PasswordHash};
use flotilla_node_base::facts::Facts;
use flotilla_node_base::health::{Cause, Finding};
use flotilla_node_io::Io;
use flotilla_shard::NodeId;
use serde::{Deserialize, Serialize};

use crate::Cluster;
use crate::start_options::password_hash;

/// The hashes of the secrets or of the CAs that count on a node's links.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proofs {
    /// The hashes by which the node proves itself. A peer must accept one.
    pub shown: Vec<u32>,
    /// The hashes that the node accepts of a peer.
    pub accepted: Vec<u32>,
}

impl Proofs {
    /// The hash that stands for links without a secret, or without TLS.
    pub const NONE: u32 = 0;

    fn of_secrets(secrets: &LinkSecrets, cluster: &str) -> Self {
        let hashes = secrets.short_hashes(cluster.as_bytes()).map(|it| it.unwrap_or(Self::NONE));
        let accepted: Vec<u32> = hashes.collect();
        match accepted.first() {
            Some(first) => Self { shown: vec![*first], accepted },
            None => Self::default(),
        }
    }

    /// Whether two nodes accept each other.
    fn fit(&self, other: &Self) -> bool {
        let accepts = |one: &Self, two: &Self| two.shown.iter().any(|it| one.accepted.contains(it));
        accepts(self, other) && accepts(other, self)
    }
}

impl Default for Proofs {
    fn default() -> Self {
        Self { shown: vec![Self::NONE], accepted: vec![Self::NONE] }
    }
}

/// The proofs in force, and those of a changed file that waits.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rotation {
    /// The proofs of new links.
    pub in_force: Proofs,
    /// The proofs of the changed file.
    pub changed: Option<Proofs>,
}

impl Rotation {
    /// Whether this node can link to a peer now, and could not with its changed file.
    fn would_lose(&self, peer: &Self) -> bool {
        let Some(changed) = &self.changed else { return false };
        let is_kept = peer.changed.iter().chain([&peer.in_force]).any(|it| changed.fit(it));
        self.in_force.fit(&peer.in_force) && !is_kept
    }
}

/// A fault of a node's credentials, for the health.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trouble {
    /// The kind of fault.
    pub cause: Cause,
    /// The details, and what to do.
    pub evidence: String,
}

/// The part of a node's options that describes its credentials.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ToldCredentials {
    secret: Rotation,
    certificate: Rotation,
    pub(crate) has_changed_password: bool,
    troubles: Vec<Trouble>,
}

/// The driver's latest report on this node's files.
#[derive(Debug, Default)]
pub(crate) struct Credentials {
    changed_secrets: Option<LinkSecrets>,
    certificate: Rotation,
    pub(crate) changed_password: Option<PasswordHash>,
    troubles: Vec<Trouble>,
    /// Whether any of the above has ever differed from its default.
    pub(crate) has_news: bool,
}

impl Credentials {
    pub(crate) fn told(&self, facts: &Facts) -> ToldCredentials {
        ToldCredentials {
            secret: self.secret(facts),
            certificate: self.certificate.clone(),
            has_changed_password: self.changed_password.is_some(),
            troubles: self.troubles.clone(),
        }
    }

    fn secret(&self, facts: &Facts) -> Rotation {
        let cluster = facts.record.as_ref().map_or_default(|it| it.cluster_id().to_string());
        Rotation {
            in_force: Proofs::of_secrets(&facts.options.link_secrets, &cluster),
            changed: self.changed_secrets.as_ref().map(|it| Proofs::of_secrets(it, &cluster)),
        }
    }
}

/// Which nodes have the password that this node's file has got.
#[derive(Debug, PartialEq, Eq)]
pub enum PasswordSpread {
    /// These nodes have another password, or are out of reach and may be a majority.
    Lacking(Vec<NodeId>),
    /// The files of all nodes have just changed to that password.
    NewToAll,
    /// All nodes have that password, and some have not changed to it.
    KnownToSome,
}

impl Cluster {
    /// Puts changed secrets in force, unless that would cost this node a peer. Returns such peers.
    pub fn offer_secrets(
        &mut self,
        facts: &mut Facts,
        io: &Io,
        changed: Option<&LinkSecrets>,
    ) -> Vec<NodeId> {
        if self.credentials.changed_secrets.as_ref() != changed {
            self.credentials.changed_secrets = changed.cloned();
            self.tell_options_again();
        }
        let Some(changed) = changed else { return Vec::new() };
        let own = self.credentials.secret(facts);
        let lost = self.peers_where(io, |peer| own.would_lose(&peer.secret));
        if lost.is_empty() {
            facts.options.link_secrets = changed.clone();
            self.credentials.changed_secrets = None;
            self.tell_options_again();
        }
        lost
    }

    /// Returns the peers that changed TLS files would cost this node. If there are none, the driver
    /// must put those files in force.
    pub fn offer_certificate(&mut self, io: &Io, mut own: Rotation) -> Vec<NodeId> {
        let lost = self.peers_where(io, |peer| own.would_lose(&peer.certificate));
        if lost.is_empty()
            && let Some(changed) = own.changed.take()
        {
            own.in_force = changed;
        }
        if self.credentials.certificate != own {
            self.credentials.certificate = own;
            self.tell_options_again();
        }
        lost
    }

    /// Records the password of the node's file, if that differs from the one in force.
    pub fn set_changed_password(&mut self, changed: Option<PasswordHash>) {
        if self.credentials.changed_password != changed {
            self.credentials.changed_password = changed;
            self.tell_options_again();
        }
    }

    /// Records the present faults of this node's credentials.
    pub fn set_troubles(&mut self, troubles: Vec<Trouble>) {
        if self.credentials.troubles != troubles {
            self.credentials.troubles = troubles;
            self.tell_options_again();
        }
    }

    /// The password of the node's file, if that differs from the one in force.
    pub fn changed_password(&self) -> Option<PasswordHash> {
        self.credentials.changed_password
    }

    /// Compares the changed password of this node with the passwords of its peers.
    pub fn spread_of(&self, facts: &Facts, io: &Io, changed: PasswordHash) -> PasswordSpread {
        let own = password_hash(facts, changed);
        let mut agreeing = vec![facts.me];
        let mut differing = Vec::new();
        let mut is_new_to_all = true;
        for (node, options) in self.options_of_peers(io) {
            if options.password == own { &mut agreeing } else { &mut differing }.push(node);
            is_new_to_all &= options.has_changed_password();
        }
        if !differing.is_empty() {
            return PasswordSpread::Lacking(differing);
        }
        // A node that has just started has not heard all its peers yet.
        if 2 * agreeing.len() <= facts.members.node_ids().count() {
            let unheard = facts.members.node_ids().filter(|node| !agreeing.contains(node));
            return PasswordSpread::Lacking(unheard.collect());
        }
        if is_new_to_all { PasswordSpread::NewToAll } else { PasswordSpread::KnownToSome }
    }

    /// The peers whose password in force differs from this node's.
    pub fn peers_with_another_password(&self, facts: &Facts, io: &Io) -> Vec<NodeId> {
        let own = facts.options.password.and_then(|password| password_hash(facts, password));
        let differing = self
            .options_of_peers(io)
            .filter(|(_, options)| options.password != own && !options.has_changed_password());
        differing.map(|(node, _)| node).collect()
    }

    /// The findings about the credentials of this node and of its linked peers.
    pub fn credential_findings(&self, facts: &Facts, io: &Io) -> Vec<Finding> {
        let of_peers = self.credentials_of_peers(io).map(|(node, told)| (node, &told.troubles));
        let mut findings = Vec::new();
        for (node, troubles) in of_peers.chain([(facts.me, &self.credentials.troubles)]) {
            findings.extend(troubles.iter().map(|it| Finding::new(node, it.cause, &it.evidence)));
        }
        findings
    }

    fn peers_where(&self, io: &Io, holds: impl Fn(&ToldCredentials) -> bool) -> Vec<NodeId> {
        let chosen = self.credentials_of_peers(io).filter(|(_, told)| holds(told));
        chosen.map(|(node, _)| node).collect()
    }

    fn credentials_of_peers(&self, io: &Io) -> impl Iterator<Item = (NodeId, &ToldCredentials)> {
        let options = self.options_of_peers(io);
        options.filter_map(|(node, options)| Some((node, options.credentials.as_ref()?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The lines of the secret file in force, and after a slash those of a changed one.
    fn rotation(files: &str) -> Rotation {
        let mut files = files.split(" / ").map(|lines| {
            Proofs::of_secrets(&LinkSecrets::new(lines.split(' ').map(str::as_bytes)), "cluster")
        });
        Rotation { in_force: files.next().expect("there is a file"), changed: files.next() }
    }

    #[test]
    fn changed_secret_waits_only_while_it_would_lose_a_peer() {
        for (own, peer, waits) in [
            ("old / old new", "old", false),
            ("old new / new old", "old new", false),
            ("new old / new", "new old", false),
            ("old / new", "old", true),
            ("old new / new old", "old", true),
            ("new old / new", "old new", true),
            ("old / new", "old / new", false),
            ("old / new", "old / other", true),
            ("old / new", "new", false),
            ("(none) new / new (none)", "(none) new", false),
            ("new (none) / new", "(none) new", true),
        ] {
            assert_eq!(rotation(own).would_lose(&rotation(peer)), waits, "{own} beside {peer}");
        }
    }
}
