//! Opens the fixtures that a cluster of one node has written: its directory `n1`, and its copies.

use std::path::Path;

use super::unpack;
use crate::backup::{from_data, restore, succeeded};
use crate::sharding::verb;
use crate::support::{Cluster, Network, Process, connect, flotilla, wait_for};

/// A fixture with two shards.
pub(super) struct OneNode {
    pub(super) file: &'static str,
    /// The port to which the node is bound.
    pub(super) port: u16,
    /// Checks the cluster at a port.
    pub(super) assert_contents: fn(u16),
}

impl OneNode {
    /// Starts the node in a network namespace with this name.
    pub(super) fn open(&self, name: &str) {
        let data = unpack(self.file);
        let network = Network::new(name);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                network.enter();
                let address = format!("127.0.0.1:{}", self.port);
                let mut command = flotilla();
                command.args(["serve", "--seeds", &address, "--advertise", &address]);
                command.args(["--insecure", "--replicas=1", "--data"]).arg(data.path().join("n1"));
                let _node = Process::start(command, &data.path().join("n1.log"));
                let keys = || redis::cmd("DBSIZE").query::<usize>(&mut connect(self.port)?).ok();
                wait_for("the node serves", keys);
                (self.assert_contents)(self.port);
                assert!(verb(self.port, "set").starts_with("shards: 2\n"));
            });
        });
    }

    /// Restores the backup or archive in this folder of the fixture.
    pub(super) fn restore(&self, folder: &str) {
        self.restore_from(&unpack(self.file).path().join(folder));
    }

    /// Makes a backup from the node's directory, and restores it.
    pub(super) fn restore_from_data(&self) {
        let data = unpack(self.file);
        let backup = data.path().join("from-data");
        succeeded(from_data(&[data.path().join("n1")], &backup));
        self.restore_from(&backup);
    }

    fn restore_from(&self, backup: &Path) {
        let target = Cluster::of_one(&[]).start();
        succeeded(restore(target.port(1), backup, &[]));
        (self.assert_contents)(target.port(1));
    }
}
