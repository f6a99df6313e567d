//! The parts of the node's persistent state that follow the feature level (P12): the minimum level
//! of binaries, the cluster map, the skips, and two numbers that a start needs before it has loaded
//! any shard.
//!
//! Before the feature level rises, each disk durably records that it accepts no binary below the
//! next level. From then on the node also refuses links with such binaries, whatever their disk. So
//! no binary receives data in a format that it does not know. `feature_level.rs` drives these
//! steps.

use flotilla_node_base::skips::{LoggedRequest, Skip};
use flotilla_node_io::transport::codec::{Hello, Levels};
use flotilla_shard::{ClusterMap, FoundingRecord, OLDEST_SERVED_LEVEL};

use super::{Founding, Peer};

impl Founding {
    /// Returns the levels for this node's hellos. The minimum is the durable one, since the meta
    /// shard's leader takes it as a promise.
    pub(crate) fn levels(&self) -> Levels {
        let least = self.durable.as_ref().map_or(0, |state| state.least_level);
        Levels { known: self.known_level, least }
    }

    /// Returns the disk's minimum level, which may not be durable yet.
    pub(crate) fn least_level(&self) -> u8 {
        self.state.least_level
    }

    /// Makes the disk reject binaries below `level` from now on. This binary must know `level`, or
    /// it could not start again.
    pub(crate) fn require_level(&mut self, level: u8) {
        self.state.require_level(level);
        self.log();
    }

    /// Returns the newest cluster map on the disk, once there is a record.
    pub fn cluster_map(&self) -> Option<ClusterMap> {
        self.state.cluster_map()
    }

    /// Whether the disk's cluster is below the oldest level that this binary serves.
    pub(crate) fn has_older_level(&self) -> bool {
        self.cluster_map().is_some_and(|map| map.level < OLDEST_SERVED_LEVEL)
    }

    /// Stores a newer cluster map. The caller has checked that the map is committed and newer, and
    /// that this binary knows its level.
    pub(crate) fn store_map(&mut self, map: ClusterMap) {
        self.state.require_level(map.level);
        self.state.note_displaced(&map);
        self.state.map = Some(map);
        self.log();
    }

    /// Returns the newest version of the users that the disk has recorded. After a start, the node
    /// serves no client until it has that version again.
    pub fn users(&self) -> u64 {
        self.state.users
    }

    /// Records a newer version of the users.
    pub fn note_users(&mut self, version: u64) {
        self.state.users = version;
        self.log();
    }

    /// Returns the stored size of the node's search indexes, bytes.
    pub fn index_bytes(&self) -> u64 {
        self.state.index_bytes
    }

    /// Records the size of the search indexes.
    pub fn note_index_bytes(&mut self, bytes: u64) {
        if bytes != self.state.index_bytes {
            self.state.index_bytes = bytes;
            self.log();
        }
    }

    /// Returns the stored skips, which may not be durable yet.
    pub(crate) fn skips(&self) -> &[Skip] {
        &self.state.skips
    }

    /// Returns the skips that the disk has.
    pub(crate) fn durable_skips(&self) -> &[Skip] {
        self.durable.as_ref().map_or(&[], |state| &state.skips)
    }

    /// Whether a request's skip is stored.
    pub(crate) fn has_skip(&self, request: LoggedRequest) -> bool {
        self.skips().iter().any(|skip| skip.request == request)
    }

    /// Stores a skip. The caller has made the disk reject the binaries that know none.
    pub(crate) fn store_skip(&mut self, skip: Skip) {
        self.state.skips.push(skip);
        self.log();
    }

    /// Checks that the binaries at both ends of a link can be in one cluster. An error names the
    /// incompatible binary and the remedy.
    pub(crate) fn check_levels(&self, hello: &Hello) -> Result<(), String> {
        let own = self.known_level;
        let least = self.state.least_level;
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
        // This binary speaks no lower level. The previous release does, while its disk allows that.
        let may_speak_lower = self.has_older_level()
            && known == OLDEST_SERVED_LEVEL
            && their_least < OLDEST_SERVED_LEVEL;
        if known < OLDEST_SERVED_LEVEL || may_speak_lower {
            return Err(format!(
                "node {node} runs an older program below feature level {OLDEST_SERVED_LEVEL}, from \
                 which no upgrade rolls: stop all nodes, and start them with this version"
            ));
        }
        Ok(())
    }

    /// Returns the level for a new record: the level that other nodes have already proposed, or
    /// else the highest that all binaries support. A proposal is final, so it counts even if a
    /// binary has been upgraded since.
    pub(super) fn founding_level(&self) -> u8 {
        let proposed = self.peers.values().find_map(Peer::proposal).map(FoundingRecord::level);
        let known = self.peers.values().map(|peer| peer.known_level);
        proposed.unwrap_or_else(|| known.fold(self.known_level, u8::min))
    }
}
