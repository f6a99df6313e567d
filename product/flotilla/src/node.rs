//! `flotilla run`, the nodes of `flotilla up`, and the part of a node's configuration that `serve`
//! shares with `run`.
//!
//! Each function here builds a [`Config`] for the crate `server`, which runs the nodes. `run` takes
//! the cluster's layout (`cluster_file.rs`) from the partitions in its argument.
//!
//! With `--lanes`, a process runs several nodes, and `lane` numbers them from 0. Such a node adds
//! `lane` to each port of the first node, and has a data directory beside the first node's.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use flotilla_server::{
    Config, ConfigFiles, CredentialFiles, LinkSecrets, Listening, NodeOptions, PortSetting,
    StorageOptions, read_secrets,
};
use flotilla_shard::sharding::ShardCount;
use flotilla_shard::{Layout, MAX_NODES, NodeId, Site, partitions};
use flotilla_tools::address::host_and_port;

use crate::arguments::{NodeFlags, NodeOfUp, Run, Sizes};
use crate::cluster_file::ClusterFile;
use crate::settings::rewrite::TomlFile;
use crate::tls::TestCertificates;

/// Runs one node of a list of partitions, or several, until the process is told to stop.
pub(crate) fn run_listed(run: &Run) -> anyhow::Result<ExitCode> {
    let lists = partitions::parse(&run.partitions).context("<partitions>")?;
    let layout = Layout::from_lists(&lists)?;
    let node = |lane| {
        let port = port_of_lane(run.port, lane)?;
        // This call only checks that the lists name this node. The partition index applies only to
        // the first node.
        partitions::place(
            &lists,
            &run.ip_address,
            port,
            run.partition_index.filter(|_| lane == 0),
        )?;
        let address = partitions::join(&run.ip_address, port)?;
        // Without `--data`, each node's directory is named after its own address.
        let mut config = run.node.config(&layout, &address, lane, Path::new(""))?;
        if run.node.data.is_none() {
            config.data = default_directory(&address);
        }
        Ok(config)
    };
    let nodes: Vec<Config> = (0..run.node.lanes).map(node).collect::<anyhow::Result<_>>()?;
    // A cluster that an earlier release has founded with more nodes must still start.
    ensure!(
        layout.nodes.len() <= MAX_NODES || has_files(&nodes[0].data),
        "the partitions name {} nodes, and a cluster has at most {MAX_NODES}: name fewer",
        layout.nodes.len()
    );
    for shard in layout.shard_ids() {
        let replicas = layout.replicas(shard);
        let here = nodes.iter().filter(|node| replicas.contains(&node.me)).count();
        if here > 1 && 2 * here >= replicas.len() {
            let all = replicas.len();
            flotilla_server::warn(format_args!(
                "{here} of {all} replicas of shard {shard} are in this process: if it stops, the \
                 shard loses its majority"
            ));
        }
    }
    start(nodes)
}

impl NodeFlags {
    /// Whether nodes authenticate each other.
    pub(crate) fn authenticates_links(&self) -> bool {
        self.secret_file.is_some() || self.tls.covers_links()
    }

    /// Configures the node at `address`, which is `lane` ports after this process's first node.
    /// `data` is the default for `--data`.
    pub(crate) fn config(
        &self,
        layout: &Layout,
        address: &str,
        lane: u16,
        data: &Path,
    ) -> anyhow::Result<Config> {
        let me = layout
            .node_at(address)
            .with_context(|| format!("{address} is not in any partition"))?;
        let (host, port) = host_and_port(address);
        let data = self.data.as_deref().unwrap_or(data);
        let zone = self.zone.clone().unwrap_or_default();
        let secrets = self.secret_file.as_deref().map(read_secrets).transpose();
        let secrets = secrets.map_err(anyhow::Error::msg)?.map(Arc::new);
        let password = self.password.read()?;
        let mut startup = self.startup.clone();
        let max_memory = self.limits.max_memory;
        startup.settings.extend(max_memory.map(|it| ("maxmemory".to_owned(), it.to_string())));
        let file = |path: &String| Arc::new(TomlFile(path.into())) as Arc<dyn ConfigFiles>;
        Ok(Config {
            files: startup.config_file.as_ref().map(file),
            layout: layout.clone(),
            me,
            bind: self.bind,
            stop_wait: Duration::from_secs(self.stop_wait.unwrap_or(0).into()),
            cluster_port: port_setting(self.cluster_port, lane)?,
            sentinel_port: port_setting(self.sentinel_port, lane)?,
            http_port: port_setting(self.http_port, lane)?,
            tls: self.tls.config(lane)?,
            data: if lane == 0 { data.to_owned() } else { beside(data, port) },
            options: NodeOptions {
                link_secrets: secrets
                    .as_ref()
                    .map_or_default(|it| LinkSecrets::clone(&it.in_force())),
                accepts_remote_joins: self.authenticates_links() || self.insecure,
                site: Site { zone, ..site_of(&format!("{host}:{}", port - lane)) },
                startup,
                ..with_sizes(self.operation.options(password.as_deref())?, self.sizes)
            },
            credentials: CredentialFiles { secrets, password },
            storage: storage_options(self.sizes),
            max_memory,
            io_threads: self.operation.io_threads(),
            parent: None,
            listening: Listening::default(),
            started: None,
        })
    }
}

/// Whether a node has used this data directory.
pub(crate) fn has_files(directory: &Path) -> bool {
    directory.read_dir().into_iter().flatten().flatten().any(|entry| entry.path().is_file())
}

/// The machine and process of the nodes in the process whose first node has this address. The
/// cluster spreads a shard's replicas by these names.
fn site_of(first: &str) -> Site {
    Site {
        zone: String::new(),
        machine: host_and_port(first).0.to_owned(),
        process: first.to_owned(),
    }
}

/// The port that is `lane` ports after the first.
pub(crate) fn port_of_lane(first: u16, lane: u16) -> anyhow::Result<u16> {
    first.checked_add(lane).context("--lanes needs ports above 65535: use a lower port")
}

/// Runs nodes of `up` until the process is told to stop or `up` ends.
pub(crate) fn run_of_up(run: &NodeOfUp) -> anyhow::Result<ExitCode> {
    let file = ClusterFile::read(&run.cluster)?
        .with_context(|| format!("there is no {}", run.cluster.display()))?;
    let first = run.node.first().and_then(|node| file.layout.address(NodeId(*node)));
    let site = site_of(first.unwrap_or_default());
    let first_shards = file.numbers.auto_shards.then_some(ShardCount::Auto);
    let nodes = run.node.iter().zip(&run.data).map(|(&node, data)| {
        let password = run.password.read()?;
        let options = with_sizes(run.operation.options(password.as_deref())?, run.sizes);
        Ok(Config {
            layout: file.layout.clone(),
            me: NodeId(node),
            bind: None,
            stop_wait: Duration::ZERO,
            cluster_port: PortSetting::Default,
            sentinel_port: PortSetting::Default,
            http_port: PortSetting::Default,
            tls: run.trial_tls.as_deref().map(TestCertificates::config),
            data: data.clone(),
            options: NodeOptions { site: site.clone(), first_shards, ..options },
            credentials: CredentialFiles { secrets: None, password },
            storage: storage_options(run.sizes),
            max_memory: run.limits.max_memory,
            io_threads: run.operation.io_threads(),
            parent: Some(run.parent),
            listening: Listening::default(),
            files: None,
            started: None,
        })
    });
    start(nodes.collect::<anyhow::Result<_>>()?)
}

/// Runs nodes until the process is told to stop.
pub(crate) fn start(nodes: Vec<Config>) -> anyhow::Result<ExitCode> {
    flotilla_server::run(nodes)?;
    Ok(ExitCode::SUCCESS)
}

/// The setting of an optional port for the node that is `lane` ports after this process's first
/// node. `asked` is the flag's value, of which 0 closes the port.
fn port_setting(asked: Option<u16>, lane: u16) -> anyhow::Result<PortSetting> {
    Ok(match asked {
        None => PortSetting::Default,
        Some(0) => PortSetting::Off,
        Some(port) => PortSetting::Fixed(port_of_lane(port, lane)?),
    })
}

/// Applies the hidden flags with which tests make a node small or old.
fn with_sizes(mut options: NodeOptions, sizes: Sizes) -> NodeOptions {
    options.snapshot_log_bytes = sizes.snapshot_log_bytes.unwrap_or(options.snapshot_log_bytes);
    options.known_level = sizes.known_level.unwrap_or(options.known_level);
    options
}

fn storage_options(sizes: Sizes) -> StorageOptions {
    let mut options = StorageOptions::default();
    options.segment_bytes = sizes.segment_bytes.unwrap_or(options.segment_bytes);
    options
}

/// The default data directory, which is the same for every spelling of an address. Replaces the
/// colons of an IPv6 address.
fn default_directory(address: &str) -> PathBuf {
    let (host, port) = host_and_port(address);
    let host = host.trim_matches(['[', ']']).replace(':', "_");
    PathBuf::from("flotilla-data").join(format!("{host}-{port}"))
}

/// The data directory of an additional node of this process.
fn beside(data: &Path, port: u16) -> PathBuf {
    let mut name = data.file_name().unwrap_or_default().to_owned();
    name.push(format!("-{port}"));
    data.with_file_name(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_has_one_directory() {
        let directory =
            |ip: &str| default_directory(&partitions::join(ip, 7001).expect("an address"));
        assert_eq!(directory("::1"), Path::new("flotilla-data/__1-7001"));
        assert_eq!(directory("0:0:0:0:0:0:0:1"), directory("::1"));
    }

    #[test]
    fn nodes_of_one_process_have_directories_and_ports_of_their_own() {
        for (first, other) in [("/data/one", "/data/one-7002"), ("one/", "one-7002")] {
            assert_eq!(beside(Path::new(first), 7002), Path::new(other));
        }
        assert_eq!(port_setting(Some(9_000), 2).expect("in range"), PortSetting::Fixed(9_002));
        assert_eq!(port_setting(Some(0), 2).expect("in range"), PortSetting::Off);
        assert!(port_setting(Some(u16::MAX), 1).is_err());
    }
}
