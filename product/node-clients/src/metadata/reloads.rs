//! Answers the load of a script or library that the cluster already has, without a change.
//!
//! Applications load the same scripts on each connection, and a change takes a write and several
//! round trips to all nodes. Here one read of the metadata's version, from the meta shard's leader,
//! shows that the node's copy is the newest. That read serves all commands that the client has sent
//! until then. `dispatch.rs` tries this before each change of functions or scripts.
//!
//! The reply must promise as much as that of a real load. So the node answers only if:
//! - its replica has the very text;
//! - every node has that replica's version, so that a call finds the script anywhere;
//! - a read that began after the command's arrival has found no newer version, such as a flush.

use flotilla_kv::command::{Role, Spec};
use flotilla_kv::functions::{library_code, loaded_script};
use flotilla_kv::{Args, Metadata};
use flotilla_lua::{library_name, sha1_hex};
use flotilla_node_base::event::ConnId;
use flotilla_node_base::facts::Facts;
use flotilla_node_requests::{Requests, VersionRead};
use flotilla_node_shards::Shards;
use flotilla_resp::encode;

use super::{MetadataState, read_version, stored_metadata, stored_version};
use crate::connection::{Caller, Connections, VersionCheck};

/// The outcome of a command that may load nothing new.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reload {
    /// The client has its reply.
    Answered,
    /// The client waits for the meta shard's version.
    Waits,
    /// The command must go through the meta shard's log.
    Changes,
}

impl MetadataState {
    /// Answers a client's `SCRIPT LOAD` or `FUNCTION LOAD REPLACE` if that would change nothing.
    pub(crate) fn try_reload(
        &mut self,
        facts: &Facts,
        shards: &Shards,
        requests: &mut Requests,
        caller: &mut Caller,
        spec: &Spec,
    ) -> Reload {
        let Some(metadata) = stored_metadata(shards) else { return Reload::Changes };
        let client = &mut caller.client;
        let own = stored_version(shards);
        let Some(name) = name_if_loaded(metadata, spec, client.args()) else {
            return Reload::Changes;
        };
        // Another node may still serve without this text.
        if own > self.acknowledged(facts) {
            return Reload::Changes;
        }
        let received_bytes = client.received_bytes();
        let decoded_bytes = received_bytes - client.unread() as u64;
        // A finished read counts only for the commands that had arrived when it began. A read in
        // flight is awaited either way, so that a client has only one.
        let check = caller
            .version_check
            .filter(|check| decoded_bytes <= check.received_bytes || check.version.is_none());
        match check.map(|check| check.version) {
            Some(Some(version)) if version <= own => {
                let mut reply = Vec::new();
                encode::bulk(&mut reply, name);
                // This client has asked for the load, so no later command may claim it
                // (`unclaimed.rs`).
                self.claim_libraries(facts, client.args());
                client.reply(&reply);
                Reload::Answered
            }
            // The leader has a newer version, or the read has failed.
            Some(Some(_)) => Reload::Changes,
            // The read is in flight.
            Some(None) => Reload::Waits,
            None => {
                caller.version_check = Some(VersionCheck { received_bytes, version: None });
                let number = read_version(facts, requests, VersionRead::Reload);
                self.version_checks.insert(number, ConnId(client.id()));
                Reload::Waits
            }
        }
    }

    /// Passes the leader's version to the client that waits for it. After a failed read, the
    /// client's command goes through the log. Returns `None` for an unknown request.
    pub(super) fn on_reload_version(
        &mut self,
        connections: &mut Connections,
        number: u64,
        version: Option<u64>,
    ) -> Option<()> {
        let conn = self.version_checks.remove(&number)?;
        if let Some(check) = connections.get_mut(conn).and_then(|it| it.version_check.as_mut()) {
            // No replica has this version, so `try_reload` then takes the command for a change.
            check.version = Some(version.unwrap_or(u64::MAX));
            connections.wake(conn);
        }
        Some(())
    }
}

/// The name of the script or library that a command loads, if the metadata has that very text.
fn name_if_loaded(metadata: &Metadata, spec: &Spec, args: Args<'_>) -> Option<String> {
    let text = args.get(args.len() - 1)?;
    match spec.role {
        Role::LoadScript => {
            Some(sha1_hex(text)).filter(|it| loaded_script(metadata, it) == Some(text))
        }
        // Without `REPLACE`, the load of an existing library is an error, which the shard gives.
        Role::LoadLibrary if args.len() == 4 && args.get(2)?.eq_ignore_ascii_case(b"replace") => {
            library_name(text).ok().filter(|name| library_code(metadata, name) == Some(text))
        }
        _ => None,
    }
}
