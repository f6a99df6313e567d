//! Ends a running cluster's switch to TLS: once a node with `--allow-plain-links` has a TLS link
//! to every other member, the node makes and accepts no more links without TLS.
//!
//! The flag stays in a node's command line until somebody removes it. So a file in the data
//! directory records the end of the switch, and a restart allows no plain links either. A start
//! that is meant to use such links removes the file.

use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::Arc;

use flotilla_node::Node;

use crate::config::Config;
use crate::network::Network;
use crate::text_log::{Level, log_line};
use crate::tls::{PlainLinks, Tls};

/// This file exists from the end of the switch on.
const SWITCHED: &str = "all-links-use-tls";

/// A switch to TLS that has not ended.
#[derive(Debug)]
pub(crate) struct TlsSwitch {
    tls: Arc<Tls>,
    marker: PathBuf,
}

impl TlsSwitch {
    /// Returns the switch that the node's flags ask for, unless an earlier start has ended it.
    pub(crate) fn begin(config: &Config, tls: Option<&Arc<Tls>>) -> Option<Self> {
        let marker = config.data.join(SWITCHED);
        let Some(tls) = tls.filter(|tls| tls.plain_links() != PlainLinks::Always) else {
            if let Err(error) = std::fs::remove_file(&marker)
                && error.kind() != ErrorKind::NotFound
            {
                let file = marker.display();
                log_line(Level::Warning, format_args!("can't remove {file}: {error}"));
            }
            return None;
        };
        if tls.plain_links() == PlainLinks::Never {
            return None;
        }
        if marker.exists() {
            tls.end_switch();
            return None;
        }
        let text = "links without TLS are accepted until all nodes have TLS";
        log_line(Level::Warning, text);
        Some(Self { tls: Arc::clone(tls), marker })
    }

    /// Ends the switch if all links use TLS. Returns whether the switch has ended.
    pub(crate) fn advance(&self, node: &Node, network: &mut Network) -> bool {
        if !node.has_tls_links_to_all() {
            return false;
        }
        self.tls.end_switch();
        network.close_plain_links();
        // No sync: without the file, the next start only ends the switch again.
        if let Err(error) = std::fs::write(&self.marker, "") {
            let file = self.marker.display();
            log_line(Level::Warning, format_args!("can't write {file}: {error}"));
        }
        log_line(Level::Info, "all nodes have TLS: links without TLS are refused from now on");
        true
    }
}
