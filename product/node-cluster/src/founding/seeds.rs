//! Keeps a cluster apart from its clones, which run on copies of its disks (P21).
//!
//! A clone has the original's cluster id, disk ids and stored addresses, and often its secret. Only
//! the seeds differ; under `flotilla run`, they are the list of all nodes. So each disk stores its
//! seeds with a *seed epoch*, and each hello has both. Two nodes of one cluster link only if their
//! epochs are equal, or their seeds are *alike*.
//!
//! | a node | its epoch |
//! |---|---|
//! | founds a cluster | is 0 |
//! | joins a cluster | is that of the member which has admitted the node |
//! | starts with seeds like its former ones | stays |
//! | starts with other seeds | is new, and higher: the time of day |
//! | meets a node with seeds like its own and a lower epoch | becomes that epoch |
//! | has new seeds, dials one, and finds a lower epoch there | becomes that epoch |
//!
//! So a node with new seeds belongs to the nodes that run at these seeds. The nodes of a clone, or
//! of a cluster that has moved as a whole, find only each other there. Seeds are *new* until each
//! has answered with the same list. After that, a node of the original that gets the address of a
//! clone's seed can't pull the clone back.
//!
//! Below [`Gate::StoredSeeds`] a disk stores none of this. Each start then compares its seeds with
//! the addresses at which the members have joined.

use flotilla_node_base::gate::Gate;
use flotilla_node_io::transport::codec::{COMMON_ADDRESSES_MIN, Hello, Seeds};

use super::{Founding, NodeState, describe};

impl NodeState {
    /// Notes the seeds of this boot, and begins a new epoch if they are not like the former ones.
    pub fn start_with_seeds(&mut self, addresses: &[String], wall_ms: u64) {
        if self.founded && !self.knows_seeds(addresses) {
            self.seeds.epoch = wall_ms.max(self.seeds.epoch.saturating_add(1));
            self.has_new_seeds = true;
        }
        self.seeds.addresses = addresses.to_vec();
    }

    fn knows_seeds(&self, addresses: &[String]) -> bool {
        if !self.seeds.is_unknown() {
            return self.seeds.is_like(addresses);
        }
        let members = self.members().unwrap_or_default().nodes;
        let is_member = |address: &&String| members.iter().any(|it| it.address == **address);
        addresses.iter().filter(is_member).count() >= COMMON_ADDRESSES_MIN.min(addresses.len())
    }
}

impl Founding {
    /// Returns the seeds of this boot, and their epoch.
    pub fn seeds(&self) -> &Seeds {
        &self.state.seeds
    }

    /// Whether the seeds have changed, and not all have answered with the new list since.
    pub(crate) fn has_new_seeds(&self) -> bool {
        self.state.has_new_seeds
    }

    /// Judges the seeds in a hello of this node's cluster, and adopts its epoch where the module's
    /// table says so. `is_seed` says that this node has dialled the sender at one of its seeds. An
    /// error says why the link must be closed.
    pub(crate) fn check_seeds(&mut self, hello: &Hello, is_seed: bool) -> Result<(), String> {
        let state = &mut self.state;
        let is_trusted =
            state.seeds.is_like(&hello.seeds.addresses) || (is_seed && state.has_new_seeds);
        if is_trusted {
            state.seeds.epoch = state.seeds.epoch.min(hello.seeds.epoch);
        }
        if !state.seeds.admits(&hello.seeds) {
            return Err(describe::other_seeds(&state.seeds, hello));
        }
        if hello.seeds.addresses == state.seeds.addresses {
            self.start.unheard_seeds.remove(&hello.address);
        }
        // At a lower level, a seed may go back to a release that knows only epoch 0.
        if self.start.unheard_seeds.is_empty() && Gate::StoredSeeds.is_open(state.least_level) {
            state.has_new_seeds = false;
        }
        self.log();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use flotilla_shard::{FEATURE_LEVEL, FoundingRecord, Layout, NodeId, StorageId};

    use super::*;

    fn list(hosts: &str) -> Vec<String> {
        hosts.chars().map(|host| format!("{host}:7000")).collect()
    }

    /// Returns the stored state of node `a`, which has founded a cluster with `b` and `c`.
    fn founder(level: u8) -> Vec<u8> {
        let layout = Layout::local(&list("abc"), 1, 3).expect("valid");
        let ids = [1, 2, 3].map(|byte| StorageId([byte; 16]));
        let mut state = NodeState::new(ids[0], NodeId(1), "a:7000".to_owned());
        state.start_with_seeds(&layout.nodes, 1);
        state.agree_to(FoundingRecord::build(layout, ids.to_vec()).at_level(level));
        state.founded = true;
        state.encode()
    }

    fn restart(stored: &[u8], seeds: &str, wall_ms: u64) -> NodeState {
        let mut state = NodeState::decode(stored, FEATURE_LEVEL).expect("a state");
        state.start_with_seeds(&list(seeds), wall_ms);
        state
    }

    #[test]
    fn only_other_seeds_begin_an_epoch() {
        for level in [5, 6] {
            let epochs = ["abc", "cba", "abx", "axy", "xyz", "x"]
                .map(|seeds| restart(&founder(level), seeds, 9).seeds.epoch);
            assert_eq!(epochs, [0, 0, 0, 9, 9, 9], "level {level}");
        }
    }

    #[test]
    fn epoch_is_stored_from_level_6_on_and_is_never_0_again() {
        let clone = restart(&founder(6), "x", 9).encode();
        let stored = r#""seeds":{"addresses":["x:7000"],"epoch":9},"has_new_seeds":true}"#;
        assert!(clone.ends_with(stored.as_bytes()));
        assert_eq!(restart(&clone, "x", 20).seeds.epoch, 9);
        assert_eq!(restart(&clone, "y", 0).seeds.epoch, 10);

        let clone = restart(&founder(5), "x", 9).encode();
        assert_eq!(clone, founder(5), "the former release can read the state");
        assert_eq!(restart(&clone, "x", 20).seeds.epoch, 20);
    }
}
