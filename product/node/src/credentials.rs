//! The calls by which a driver offers a node its changed secret, certificate and password.
//!
//! The driver repeats all calls a few times a second, also while no file has changed.
//! `node-cluster/credentials.rs` compares the files with those of the peers, and
//! `node-clients/users/changed_password.rs` gives a password to the user `default`.

use flotilla_access::{LinkSecrets, PasswordHash};
use flotilla_node_base::health::Cause;
use flotilla_node_cluster::credentials::{PasswordSpread, Rotation, Trouble};
use flotilla_shard::NodeId;

use crate::node::Node;

impl Node {
    /// Puts the secrets of a changed file in force, or returns why they must wait.
    pub fn offer_secrets(&mut self, changed: Option<&LinkSecrets>) -> Result<(), String> {
        let lost = self.cluster.offer_secrets(&mut self.facts, &self.io, changed);
        let advice = "give all nodes the same file, or add the new secret as a second line first";
        keeps_all(&lost, "secret file", advice)
    }

    /// Returns why changed TLS files must wait. Otherwise the driver must put them in force.
    pub fn offer_certificate(&mut self, own: Rotation) -> Result<(), String> {
        let lost = self.cluster.offer_certificate(&self.io, own);
        let advice = "each node's --tls-ca needs the CAs of all nodes' certificates";
        keeps_all(&lost, "TLS files", advice)
    }

    /// Takes the password of a changed file. Returns whether that password counts as this node's
    /// from now on.
    pub fn offer_password(&mut self, changed: Option<PasswordHash>) -> bool {
        let settled = self.clients.take_settled_password();
        let is_taken =
            changed.is_some() && [self.facts.options.password, settled].contains(&changed);
        if is_taken {
            self.facts.options.password = changed;
        }
        self.cluster.set_changed_password(changed.filter(|_| !is_taken));
        is_taken
    }

    /// Records the faults that the driver has found in the files, for the health of the cluster.
    pub fn note_credential_troubles(&mut self, mut troubles: Vec<Trouble>) {
        let evidence = self.password_trouble();
        troubles
            .extend(evidence.map(|evidence| Trouble { cause: Cause::PasswordDiffers, evidence }));
        self.cluster.set_troubles(troubles);
    }

    fn password_trouble(&self) -> Option<String> {
        let users = self.clients.users();
        let Some(changed) = self.cluster.changed_password() else {
            // Until the cluster stores the user `default`, each node has its own password.
            let others = self.cluster.peers_with_another_password(&self.facts, &self.io);
            let differs = users.has_built_in_default() && !others.is_empty();
            return differs.then(|| {
                format!("{} would refuse it; give all nodes the same password", named(&others))
            });
        };
        if users.default_user().has_password(&changed) {
            return None;
        }
        match self.cluster.spread_of(&self.facts, &self.io, changed) {
            PasswordSpread::Lacking(nodes) => Some(format!(
                "its new password waits for {}; all nodes accept the former one until then",
                named(&nodes)
            )),
            PasswordSpread::NewToAll | PasswordSpread::KnownToSome => None,
        }
    }
}

fn keeps_all(lost: &[NodeId], files: &str, advice: &str) -> Result<(), String> {
    if lost.is_empty() {
        return Ok(());
    }
    Err(format!("with the changed {files}, no new link to {} would work: {advice}", named(lost)))
}

/// Names nodes, as in "nodes 2, 3".
fn named(nodes: &[NodeId]) -> String {
    let numbers: Vec<String> = nodes.iter().map(NodeId::to_string).collect();
    format!("node{} {}", if nodes.len() == 1 { "" } else { "s" }, numbers.join(", "))
}
