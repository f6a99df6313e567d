//! Answers the load of a script or library that the cluster already has, without a change.
//!
//! Applications load the same scripts on each connection, and a change takes a write and several
//! round trips to all nodes. Here one read of meta's version shows that the node's copy is the
//! newest. That read serves all commands that the client has sent until then.

use flotilla_kv::command::Spec;
use flotilla_kv::functions::{library_code, loaded_script};
use flotilla_kv::{Args, Documents};
use flotilla_lua::{library_name, sha1_hex};
use flotilla_resp::encode;

use super::{documents, version_in, version_of};
use crate::clients::Clients;
use crate::context::Context;
use crate::event::ConnId;
use crate::shards::Shards;

/// A read of meta's version for one client.
#[derive(Clone, Copy, Debug)]
pub(crate) struct VersionCheck {
    /// The commands within this many bytes of the client's input arrived before the read.
    received_bytes: u64,
    /// The version; `None` until the reply. A failed read gives a version that no node has.
    version: Option<u64>,
}

/// The outcome of a command that may load nothing new.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reload {
    /// The client has its reply.
    Answered,
    /// The client waits for meta's version.
    Waits,
    /// The command must go through meta's log.
    Changes,
}

impl Clients {
    /// Answers a client's `SCRIPT LOAD` or `FUNCTION LOAD REPLACE` if that would change nothing.
    pub(crate) fn try_reload(
        &mut self,
        cx: &Context,
        shards: &Shards,
        conn: ConnId,
        spec: &Spec,
    ) -> Reload {
        let (Some(caller), Some(documents)) = (self.connections.get_mut(conn), documents(shards))
        else {
            return Reload::Changes;
        };
        let (client, own) = (&mut caller.client, version_of(documents));
        let name = name_if_loaded(documents, spec, client.args());
        let Some(name) = name.filter(|_| own <= self.documents.acknowledged(cx)) else {
            return Reload::Changes;
        };
        let received_bytes = client.received_bytes();
        let decoded_bytes = received_bytes - client.unread() as u64;
        let check = caller
            .version_check
            .filter(|check| decoded_bytes <= check.received_bytes || check.version.is_none());
        match check.map(|check| check.version) {
            Some(Some(version)) if version <= own => {
                let mut reply = Vec::new();
                encode::bulk(&mut reply, name);
                client.reply(&reply);
                self.record_local_latency(conn);
                Reload::Answered
            }
            Some(Some(_)) => Reload::Changes,
            Some(None) => Reload::Waits,
            None => {
                caller.version_check = Some(VersionCheck { received_bytes, version: None });
                let number = self.read_version(cx);
                self.documents.version_checks.insert(number, conn);
                Reload::Waits
            }
        }
    }

    /// Handles meta's reply to a client's check. Returns false for any other reply.
    pub(super) fn on_check_reply(&mut self, number: u64, reply: &[u8]) -> bool {
        let Some(conn) = self.documents.version_checks.remove(&number) else { return false };
        if let Some(check) = self.connections.get_mut(conn).and_then(|it| it.version_check.as_mut())
        {
            check.version = Some(version_in(reply).unwrap_or(u64::MAX));
            self.connections.wake(conn);
        }
        true
    }
}

/// The name of the script or library that a command loads, if the documents have that very text.
fn name_if_loaded(documents: &Documents, spec: &Spec, args: Args<'_>) -> Option<String> {
    let text = args.get(args.len() - 1)?;
    match spec.name {
        "script|load" => {
            Some(sha1_hex(text)).filter(|it| loaded_script(documents, it) == Some(text))
        }
        "function|load" if args.len() == 4 && args.get(2)?.eq_ignore_ascii_case(b"replace") => {
            library_name(text).ok().filter(|name| library_code(documents, name) == Some(text))
        }
        _ => None,
    }
}
