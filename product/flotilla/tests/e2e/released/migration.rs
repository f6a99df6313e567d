//! The migration of a cluster that is too old to roll, with a kill at each of its steps.

use std::path::Path;

use crate::support::{Network, Process, wait_for};

impl Network {
    /// Takes nodes 1 and 2 through the migration, and kills both after each step. Node 3 keeps its
    /// old level, and so is late when the caller starts all nodes.
    pub(super) fn migrate_with_kills(&mut self, data: &Path, lines: &[String; 3], port: u16) {
        self.start_nodes(data, &lines[..1]);
        self.wait_for_line("stop all older nodes");
        let reply = self.redis(port, &["GET", "absent"]);
        assert!(reply.starts_with("LOADING the data has feature level"), "{reply}");
        self.stop();
        assert!(!requires_level_5(&data.join("n1")), "a lone node closes the way back");

        for line in ["link up", " leads "] {
            self.start_nodes(data, &lines[..2]);
            self.wait_for_line(line);
            self.stop();
        }
        self.start_nodes(data, &lines[..2]);
        self.wait_for_line("link up");
        wait_for("two nodes serve", || {
            self.redis(port, &["GET", "absent"]).is_empty().then_some(())
        });
        self.stop();
        assert!(requires_level_5(&data.join("n1")) && requires_level_5(&data.join("n2")));
    }

    /// Waits until a node has logged this text.
    fn wait_for_line(&self, text: &str) {
        let has_line = |node: &Process| node.printed().contains(text);
        wait_for(text, || self.nodes.iter().any(has_line).then_some(()));
    }
}

/// Whether a node's log has a state that rejects the programs below level 5.
fn requires_level_5(directory: &Path) -> bool {
    let mut search = std::process::Command::new("grep");
    search.args(["--quiet", "--recursive", r#""least_level":5"#]).arg(directory);
    search.status().expect("there is `grep`").success()
}
