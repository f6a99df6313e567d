//! Logs in the clients that know nothing of passwords. In a run with a password, such a client gets
//! its connection only after `AUTH` has succeeded.

use std::collections::BTreeMap;

use flotilla_resp::{Value, encode_command, parse_value};

use super::World;
use crate::features::{Feature, PASSWORD};
use crate::mixed::replies::code;
use crate::network::{Party, Piece};

/// By connection: the client, its number of the dial, and the reply's bytes so far.
pub(super) type Logins = BTreeMap<u64, (Party, u64, Vec<u8>)>;

impl World {
    /// Sends `AUTH` on a new connection, if its client needs that. Returns whether so.
    pub(super) fn begin_login(&mut self, party: Party, dials: u64, id: u64) -> bool {
        let is_needed = self.config.features.has(Feature::Password)
            && matches!(party, Party::Client { .. } | Party::Worker { .. });
        if is_needed {
            self.logins.insert(id, (party, dials, Vec::new()));
            let mut bytes = Vec::new();
            encode_command(&[b"AUTH", b"default", PASSWORD.as_bytes()], &mut bytes);
            self.send(id, 0, bytes);
        }
        is_needed
    }

    /// Handles what arrives for a client that is logging in.
    pub(super) fn continue_login(&mut self, id: u64, piece: Piece) {
        let Some((party, dials, mut unread)) = self.logins.remove(&id) else { return };
        let Piece::Bytes(bytes) = piece else { return self.connected(party, dials, None) };
        unread.extend(bytes);
        match parse_value(&unread) {
            Ok(None) => drop(self.logins.insert(id, (party, dials, unread))),
            Ok(Some((Value::Simple(_), _))) => self.connected(party, dials, Some(id)),
            Ok(Some((Value::Error(error), _)))
                if matches!(code(&error), "LOADING" | "CLUSTERDOWN" | "UNAVAILABLE") =>
            {
                self.send_piece(id, 0, Piece::End);
                self.network.leave(id, 0);
                self.connected(party, dials, None);
            }
            reply => self.fail(format!("the right password gets {reply:?}")),
        }
    }
}
