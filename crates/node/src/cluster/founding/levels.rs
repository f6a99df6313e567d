//! What a disk remembers of feature levels (P12): the least that it takes, and the cluster map.
//!
//! Before the level of a cluster rises, each disk has durably said that it takes no program below
//! the next one. From then on the node is linked with no such program either, whatever disk that
//! has: so nobody who does not know what is written from now on can get it.

use flotilla_shard::ClusterMap;

use super::{Founding, Peer};
use crate::transport::codec::{Hello, Levels};

impl Founding {
    /// What this node says of levels in its hellos: what is durable.
    pub(crate) fn levels(&self) -> Levels {
        let least = self.durable.as_ref().map_or(0, |state| state.least_level);
        Levels { known: self.known_level, least }
    }

    /// The least level that the disk takes, durable or not yet.
    pub(crate) fn least_level(&self) -> u8 {
        self.state.least_level
    }

    /// The disk takes no program from now on that knows less than this level.
    pub(crate) fn take_no_less_than(&mut self, level: u8) {
        self.state.take_no_less_than(level);
        self.log();
    }

    /// The newest cluster map that the disk knows, once there is a record.
    pub(crate) fn cluster_map(&self) -> Option<ClusterMap> {
        self.state.cluster_map()
    }

    /// Stores a newer one.
    pub(crate) fn store_map(&mut self, map: ClusterMap) {
        self.state.take_no_less_than(map.level);
        self.state.map = Some(map);
        self.log();
    }

    /// The newest version of the users that the disk knows of.
    pub(crate) fn users(&self) -> u64 {
        self.state.users
    }

    /// There is a newer one.
    pub(crate) fn note_users(&mut self, version: u64) {
        self.state.users = version;
        self.log();
    }

    /// Whether the disk came after the founding, and may not know what the others knew by then.
    pub(crate) fn has_other_disk(&self) -> bool {
        self.state.disk > 0 || self.layout.address(self.state.me).is_none()
    }

    /// Whether the programs at both ends of a link can be of one cluster. An error says which one
    /// can't, and what to do.
    pub(crate) fn check_levels(&self, hello: &Hello) -> Result<(), String> {
        let (own, least) = (self.known_level, self.state.least_level);
        let Levels { known, least: their_least } = hello.levels;
        let node = hello.from;
        let too_old = |who: &str, knows: u8, level: u8| {
            format!(
                "this cluster is at feature level {level} and the program of {who} knows {knows}: \
                 install a later one there"
            )
        };
        if known < least {
            return Err(too_old(&format!("node {node}"), known, least));
        }
        if own < their_least {
            return Err(too_old("this node", own, their_least));
        }
        if known.abs_diff(own) > 1 {
            return Err(format!(
                "the program of node {node} knows feature level {known} and that of this node \
                 {own}: install versions that are at most one level apart"
            ));
        }
        Ok(())
    }

    /// The level of a record that is built now: the highest that all programs know, or the one that
    /// others have agreed to already.
    pub(super) fn founding_level(&self) -> u8 {
        let proposed = self.peers.values().find_map(Peer::proposal).map(|record| record.level);
        let known = self.peers.values().map(|peer| peer.known_level);
        proposed.unwrap_or_else(|| known.fold(self.known_level, u8::min))
    }
}
