//! Logs in the clients that know nothing of passwords. In a run with a password, such a client gets
//! its connection only after `AUTH` has succeeded.

use std::collections::BTreeMap;

use flotilla_resp::{Value, encode_command, parse_value};

use crate::cluster::Cluster;
use crate::features::{Feature, PASSWORD};
use crate::mixed::replies::code;
use crate::network::{Party, Piece};

/// The connections that await their reply to `AUTH`.
#[derive(Debug, Default)]
pub(super) struct Logins {
    /// By connection: the client's number of the dial, and the reply's bytes so far.
    pending: BTreeMap<u64, (u64, Vec<u8>)>,
}

/// The result of a login.
pub(super) struct Login {
    /// The client's number of the dial.
    pub(super) dials: u64,
    /// The connection, if the login has succeeded.
    pub(super) connection: Option<u64>,
}

impl Logins {
    /// Sends `AUTH` on a new connection, if its client needs that. Returns whether so.
    pub(super) fn begin(
        &mut self,
        cluster: &mut Cluster,
        party: Party,
        dials: u64,
        id: u64,
    ) -> bool {
        let is_needed = cluster.config.features.has(Feature::Password)
            && !matches!(party, Party::Session { .. });
        if is_needed {
            self.pending.insert(id, (dials, Vec::new()));
            let mut bytes = Vec::new();
            encode_command(&[b"AUTH", b"default", PASSWORD.as_bytes()], &mut bytes);
            cluster.send(id, 0, bytes);
        }
        is_needed
    }

    /// Handles bytes for a client that is logging in. Returns the result once it is known.
    pub(super) fn receive(
        &mut self,
        cluster: &mut Cluster,
        id: u64,
        piece: Piece,
    ) -> Option<Login> {
        let (dials, mut unread) = self.pending.remove(&id)?;
        let Piece::Bytes(bytes) = piece else { return Some(Login { dials, connection: None }) };
        unread.extend(bytes);
        match parse_value(&unread) {
            Ok(None) => drop(self.pending.insert(id, (dials, unread))),
            Ok(Some((Value::Simple(_), _))) => {
                let machine = cluster.network.connection(id).and_then(|it| it.parties[1].machine());
                // A node without a password accepts any.
                if let Some(at) = machine.filter(|_| cluster.config.node.password.is_some()) {
                    cluster.record_now_on_machine(Feature::Password, at);
                }
                return Some(Login { dials, connection: Some(id) });
            }
            Ok(Some((Value::Error(error), _)))
                if matches!(code(&error), "LOADING" | "CLUSTERDOWN" | "UNAVAILABLE") =>
            {
                cluster.send_piece(id, 0, Piece::End);
                cluster.network.leave(id, 0);
                return Some(Login { dials, connection: None });
            }
            reply => cluster.fail(format!("the right password gets {reply:?}")),
        }
        None
    }

    pub(super) fn is_pending(&self, id: u64) -> bool {
        self.pending.contains_key(&id)
    }
}
