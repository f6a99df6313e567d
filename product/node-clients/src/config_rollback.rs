//! Restores a node's settings after a `CONFIG SET` whose write to the meta shard has failed, or
//! whose TLS files are refused.
//!
//! As in Redis, a `CONFIG SET` changes all of its settings or none. The meta shard stores the
//! password and the eviction policy, and may refuse that write. The node's own settings of the same
//! command can't wait for the outcome, since a new policy must not evict keys under the old
//! `maxmemory`. So they change first, and the node keeps their former values until the reply.
//!
//! A `CONFIG SET` runs alone, so its client's next reply is that of the write. After `UNCERTAIN`,
//! or if the client has gone, the write may have been applied, and the new values stay.

use flotilla_node_base::event::ConnId;
use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;
use flotilla_node_requests::shard_reply::{is_error, is_uncertain};
use flotilla_node_shards::Shards;

use crate::Clients;
use crate::local::Reconfigured;
use crate::settings::table::MAX_MEMORY;

/// The settings that a waiting `CONFIG SET` has changed on this node.
#[derive(Debug)]
pub struct ConfigRollback {
    replaced: Vec<Replaced>,
}

/// A setting's values before and after the command.
#[derive(Debug)]
struct Replaced {
    name: &'static str,
    old: String,
    /// Whether the start or a client had set `old`. Otherwise `old` is the default.
    was_set: bool,
    new: String,
}

impl Clients {
    /// Changes the node's settings for a `CONFIG SET` that is about to write to the meta shard.
    pub fn reconfigure_until_reply(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &mut Shards,
        conn: ConnId,
        changes: Reconfigured,
    ) {
        let max_memory = changes.max_memory.map(|bytes| (MAX_MEMORY, bytes.to_string()));
        let mut replaced = Vec::new();
        for (name, new) in changes.settings.iter().cloned().chain(max_memory) {
            let old = self.settings.text(name).to_owned();
            let was_set = self.settings.is_set(name);
            replaced.push(Replaced { name, old, was_set, new });
        }
        self.config_rollbacks.insert(conn, ConfigRollback { replaced });
        let now = facts.last_now;
        self.reconfigure(facts, io, shards, changes, now);
    }

    /// Restores the settings if the client's write has not started: the node has refused the write,
    /// or the whole command waits and runs again.
    pub(super) fn roll_back_config_if_unsent(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &mut Shards,
        conn: ConnId,
    ) {
        if self.connections.get(conn).is_some_and(|caller| caller.client.pending() == 0) {
            self.roll_back_config(facts, io, shards, conn);
        }
    }

    /// Keeps or restores the settings of a client's waiting `CONFIG SET`, if there is one.
    #[cold]
    pub fn on_config_reply(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &mut Shards,
        conn: ConnId,
        reply: &[u8],
    ) {
        if is_error(reply) && !is_uncertain(reply) {
            self.roll_back_config(facts, io, shards, conn);
        } else {
            self.config_rollbacks.remove(&conn);
        }
    }

    /// Restores the former values, except where another client has set a new value meanwhile.
    fn roll_back_config(&mut self, facts: &Facts, io: &mut Io, shards: &mut Shards, conn: ConnId) {
        let Some(rollback) = self.config_rollbacks.remove(&conn) else { return };
        let mut former = Reconfigured::default();
        let mut defaults = Vec::new();
        for Replaced { name, old, was_set, new } in rollback.replaced {
            if self.settings.text(name) != new {
                continue;
            }
            if name == MAX_MEMORY {
                former.max_memory = old.parse().ok();
            } else {
                former.settings.push((name, old));
            }
            if !was_set {
                defaults.push(name);
            }
        }
        let now = facts.last_now;
        self.reconfigure(facts, io, shards, former, now);
        for name in defaults {
            self.settings.unset(name);
        }
    }
}
