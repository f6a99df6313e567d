//! Commands about all keys: `KEYS` lists what is there, through every node, and after `FLUSHALL`
//! nothing is.

use std::collections::BTreeSet;

use flotilla_resp::Value;

use crate::client::{Ask, Client};
use crate::mixed::PREFIX;
use crate::queue::Micros;
use crate::run::last_state;
use crate::workload::{Command, Shape, keys_of};
use crate::world::World;

impl World {
    /// Once nothing changes any more: lists all keys, removes them, and lists what is left.
    pub(crate) fn list_and_remove_keys(&mut self, until: Micros) -> Result<(), String> {
        let there =
            self.history().keys().filter(|(_, operations)| last_state(operations).is_some());
        self.listing = there.flat_map(|(name, _)| keys_of(name)).collect();
        let out = self.outcasts();
        let nodes: Vec<usize> = (0..self.machines.len()).filter(|at| !out.contains(at)).collect();
        for removes in [true, false] {
            for &at in &nodes {
                self.ask_strictly(at, &[b"KEYS", b"*"], Shape::Keys);
            }
            self.await_answers(0, until)?;
            if removes {
                let at = nodes[self.random.position(nodes.len())];
                self.ask_strictly(at, &[b"FLUSHALL"], Shape::Ok);
                self.await_answers(0, until)?;
                self.listing.clear();
            }
        }
        Ok(())
    }

    /// Adds a client that sends one command, which must not fail. Returns the client's position.
    pub(crate) fn ask_strictly(&mut self, at: usize, words: &[&[u8]], shape: Shape) -> usize {
        let mut auditor = Client::auditor(at);
        auditor.script.push_back(Ask { command: Command::unrecorded(words, shape), again: None });
        self.add_client(auditor)
    }

    /// Whether an answer to `KEYS` is what there is.
    pub(crate) fn check_listing(&self, reply: &Value) -> Result<(), String> {
        let Value::Array(keys) = reply else { return Err(format!("{reply:?} lists nothing")) };
        let listed: Option<BTreeSet<&[u8]>> = keys.iter().map(Value::as_bytes).collect();
        let there: BTreeSet<&[u8]> = self.listing.iter().map(Vec::as_slice).collect();
        let listed = listed.filter(|listed| listed.len() == keys.len());
        let mut listed = listed.ok_or_else(|| format!("{reply:?} lists a key twice, or none"))?;
        // The model checks the keys of sessions.
        listed.retain(|key| !key.starts_with(PREFIX.as_bytes()));
        match listed.symmetric_difference(&there).next() {
            None => Ok(()),
            Some(key) => {
                let name = key.escape_ascii();
                let is = if listed.contains(key) { "listed, and not there" } else { "not listed" };
                Err(format!("key {name} is {is}"))
            }
        }
    }
}
