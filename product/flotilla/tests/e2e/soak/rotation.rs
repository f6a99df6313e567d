//! Replaces the cluster's secret, the nodes' certificate and their CA, in the three steps of
//! `docs/rotate.md`. Other faults strike between the steps.

use std::fs;

use flotilla_server::Authority;

use crate::support::{Cluster, wait_for};

/// The lines that each node logs after a step.
const LOADED: [&str; 2] = ["loaded the changed secret", "loaded the changed TLS files"];

/// The progress of a rotation.
#[derive(Default)]
pub(super) enum Rotation {
    /// The nodes know one secret and one CA.
    #[default]
    Idle,
    /// The nodes also accept this new secret, and the certificates of this new CA.
    Accepted(String, Box<Authority>),
    /// The nodes use this new secret and a new certificate, and still accept the old ones.
    Used(String),
}

impl Rotation {
    /// Takes the next step, and waits until all running nodes have loaded its files.
    pub(super) fn step(&mut self, nodes: &mut Cluster, number: u64) {
        let running = nodes.running();
        let before: Vec<_> = running.iter().map(|place| loads(nodes, *place)).collect();
        *self = std::mem::take(self).change_files(nodes, number).expect("there is room");
        for place in &running {
            let file = nodes.file(&format!("secrets-{place}"));
            fs::write(file, nodes.secrets).expect("there is room");
        }
        for (place, before) in running.into_iter().zip(before) {
            wait_for(&format!("node {place} loads its changed files"), || {
                loads(nodes, place).iter().zip(before).all(|(now, then)| *now > then).then_some(())
            });
        }
    }

    fn change_files(self, nodes: &mut Cluster, number: u64) -> std::io::Result<Self> {
        let [authorities, new_authority] = ["ca.pem", "new-ca.pem"].map(|name| nodes.file(name));
        let old_secret = nodes.secrets.lines().next().expect("the nodes have a secret");
        Ok(match self {
            Self::Idle => {
                let secret = format!("secret {number}");
                nodes.secrets = format!("{old_secret}\n{secret}\n").leak();
                let authority = Authority::create(&new_authority)?;
                let both = [fs::read(&authorities)?, fs::read(&new_authority)?].concat();
                fs::write(&authorities, both)?;
                Self::Accepted(secret, Box::new(authority))
            }
            Self::Accepted(secret, authority) => {
                nodes.secrets = format!("{secret}\n{old_secret}\n").leak();
                authority.issue(&nodes.file("node.pem"), &nodes.file("key.pem"))?;
                Self::Used(secret)
            }
            Self::Used(secret) => {
                nodes.secrets = secret.leak();
                fs::rename(&new_authority, &authorities)?;
                Self::Idle
            }
        })
    }
}

/// The number of times that a node has logged each line of [`LOADED`].
fn loads(nodes: &mut Cluster, place: usize) -> [usize; 2] {
    let log = nodes.process(place).printed();
    LOADED.map(|line| log.matches(line).count())
}
