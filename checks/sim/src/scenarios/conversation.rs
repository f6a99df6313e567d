//! A scenario's connection to a node, and keys for it in chosen shards.

use flotilla_node::PortKind;
use flotilla_resp::Value;
use flotilla_shard::{ShardId, slot_of};

use crate::clock::{MILLI, Micros, SECOND};
use crate::world::World;

/// A node answers within this time, if only with the error of a timeout.
const ANSWERED_WITHIN: Micros = 10 * SECOND;

/// The connection of a scripted client.
#[derive(Clone, Copy, Debug)]
pub(super) struct Conversation(usize);

impl Conversation {
    /// Connects to a machine's plain port.
    pub(super) fn open(world: &mut World, machine: usize) -> Result<Self, String> {
        Self::open_port(world, machine, PortKind::Plain)
    }

    pub(super) fn open_port(
        world: &mut World,
        machine: usize,
        port: PortKind,
    ) -> Result<Self, String> {
        let conversation = Self(world.clients.scripted.dial(&mut world.cluster, machine, port));
        conversation.replies(world).map(|_| conversation)
    }

    /// Sends a pipeline. No time passes.
    pub(super) fn send(self, world: &mut World, commands: &[&[&str]]) {
        world.clients.scripted.send(&mut world.cluster, self.0, commands);
    }

    /// Waits for the replies to all commands so far.
    pub(super) fn replies(self, world: &mut World) -> Result<Vec<Value>, String> {
        let until = world.now() + ANSWERED_WITHIN;
        while !world.clients.scripted.is_ready(self.0) {
            if world.now() >= until {
                return Err(format!("scripted client {} has no answer", self.0));
            }
            world.run_for(MILLI)?;
        }
        Ok(world.clients.scripted.take_replies(self.0))
    }

    /// Closes the connection, whatever it waits for. No time passes.
    pub(super) fn hang_up(self, world: &mut World) {
        world.clients.scripted.hang_up(&mut world.cluster, self.0);
    }

    /// Whether the connection is open, and no reply is missing.
    pub(super) fn is_open(self, world: &World) -> bool {
        world.clients.scripted.is_ready(self.0)
    }

    /// Returns the replies and pushes that have arrived. No time passes.
    pub(super) fn received(self, world: &mut World) -> Vec<Value> {
        world.clients.scripted.take_replies(self.0)
    }

    /// Sends a pipeline and waits for its replies. An error among them fails the run.
    pub(super) fn ask(self, world: &mut World, commands: &[&[&str]]) -> Result<Vec<Value>, String> {
        self.send(world, commands);
        self.await_success(world, commands[0][0])
    }

    /// Like [`Self::ask`] for one command, but ends the cut if the reply is late: another client's
    /// transaction may have locked the shard, and wait behind the cut.
    pub(super) fn ask_during_cut(
        self,
        world: &mut World,
        command: &[&str],
    ) -> Result<Vec<Value>, String> {
        self.send(world, &[command]);
        let until = world.now() + SECOND / 2;
        while !world.clients.scripted.is_ready(self.0) {
            if world.now() >= until {
                world.cluster.set_cut([]);
                break;
            }
            world.run_for(MILLI)?;
        }
        self.await_success(world, command[0])
    }

    fn await_success(self, world: &mut World, name: &str) -> Result<Vec<Value>, String> {
        let replies = self.replies(world)?;
        match replies.iter().find_map(Value::as_error) {
            Some(error) => Err(format!("a scenario's {name} got {error}")),
            None => Ok(replies),
        }
    }
}

/// A key in `shard` that begins with `name`.
pub(super) fn key_in(world: &World, shard: ShardId, name: &str) -> String {
    key_within(&world.cluster.checkers.shard_clocks.owned()[&shard], name)
}

/// A key in one of these ranges of slots that begins with `name`.
pub(super) fn key_within(ranges: &[(u16, u16)], name: &str) -> String {
    let owns = |slot| ranges.iter().any(|(first, last)| (*first..=*last).contains(&slot));
    let mut keys = (0..1_000).map(|number| format!("{name}{number}"));
    keys.find(|key| owns(slot_of(key.as_bytes()).0)).expect("every shard has one of so many keys")
}
