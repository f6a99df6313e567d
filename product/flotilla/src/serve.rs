//! `flotilla serve`: a node that creates or joins a cluster through seed nodes.
//!
//! Every machine runs the same command. The *seeds* are the addresses in `--seeds`. A process whose
//! own address is a seed may found the cluster together with the other seeds; any other process can
//! only join. This file finds that address, and builds the configurations. The node decides by its
//! disk and its peers whether it resumes, founds or joins (`node-cluster`).
//!
//! With `--lanes`, a process runs several nodes on consecutive ports, and `lane` numbers them
//! from 0. `redis_server` uses [`configs`] too.

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::path::PathBuf;
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, bail, ensure};
use flotilla_server::{Config, is_local, resolve};
use flotilla_shard::sharding::ShardCount;
use flotilla_shard::{Layout, MAX_NODES, partitions};
use flotilla_tools::address::host_and_port;

use crate::arguments::{NodeFlags, Serve};
use crate::node::{has_files, port_of_lane, start};
use crate::settings::items;

const DEFAULT_SHARDS: u16 = 1;
const DEFAULT_REPLICAS: u8 = 3;
/// The default of `--stop-wait`.
const STOP_WAIT_SECONDS: u32 = 20;
/// Seeds without data found a cluster after this time without contact from an earlier cluster.
const FOUNDING_DELAY_MS: u64 = 5_000;
/// The time to wait for the seeds' names to resolve, since any of them may be this node's name.
const NAMES_PATIENCE: Duration = Duration::from_secs(10);
/// The time between two lookups of these names.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// Runs the subcommand until the process is told to stop.
pub(crate) fn run(serve: &Serve) -> anyhow::Result<ExitCode> {
    check_links(&serve.node)?;
    start(configs(serve)?)
}

/// Fails unless the flags say how nodes trust each other.
pub(crate) fn check_links(flags: &NodeFlags) -> anyhow::Result<()> {
    ensure!(
        flags.authenticates_links() || flags.insecure,
        "nodes must authenticate each other: give all nodes the same --secret-file, or \
         certificates with --tls-ca; on a trusted network, --insecure skips authentication"
    );
    Ok(())
}

/// Configures the nodes of this process.
pub(crate) fn configs(serve: &Serve) -> anyhow::Result<Vec<Config>> {
    let flags = &serve.node;
    let seeds = seeds_in(&serve.seeds)?;
    let own = match &serve.advertise {
        Some(address) => address_of(address, "--advertise")?,
        None => own_address(&seeds, serve.port)?,
    };
    let is_seed = seeds.contains(&own);
    // A process that only joins needs a layout too, and gets one with its own nodes alone.
    let founders = if is_seed { seeds.clone() } else { vec![own.clone()] };
    let layout = layout_of(&founders, serve)?;
    let (host, first_port) = host_and_port(&own);
    if let Some(port) = serve.port.filter(|port| *port != first_port) {
        flotilla_server::warn(format_args!(
            "--port {port} has no effect: a node listens on the port of --advertise, {first_port}"
        ));
    }
    let data = PathBuf::from(format!("flotilla-data/serve-{first_port}"));
    let node = |lane| -> anyhow::Result<Config> {
        let address = format!("{host}:{}", port_of_lane(first_port, lane)?);
        let mut config: Config = flags.config(&layout, &address, lane, &data)?;
        // An advertised address that this machine lacks, as behind NAT, can't be bound.
        let is_foreign = address.parse().is_ok_and(|it: SocketAddr| !is_local(it.ip()));
        config.bind = flags.bind.or(is_foreign.then(|| IpAddr::from([0, 0, 0, 0])));
        config.stop_wait = Duration::from_secs(flags.stop_wait.unwrap_or(STOP_WAIT_SECONDS).into());
        config.options.serve = Some(flotilla_server::Serve {
            seeds: seeds.clone(),
            may_found: is_seed,
            founding_delay_ms: serve.founding_delay_ms.unwrap_or(FOUNDING_DELAY_MS),
            replicas: Some(serve.replicas.unwrap_or(DEFAULT_REPLICAS)),
        });
        config.options.first_shards =
            Some(serve.shards.map_or(ShardCount::Auto, |it| ShardCount::Fixed(it.into())));
        if lane == 0 {
            config.options.asked_shards = serve.shards.map(usize::from);
            config.options.asked_replicas = serve.replicas;
        }
        Ok(config)
    };
    // A cluster that an earlier release has founded with more nodes must still start.
    if layout.nodes.len() > MAX_NODES && !has_files(&node(flags.lanes - 1)?.data) {
        bail!(too_many_nodes(founders.len(), flags.lanes));
    }
    (0..flags.lanes).map(node).collect()
}

/// The error for seeds and lanes that make more nodes than a cluster may have.
fn too_many_nodes(machines: usize, lanes: u16) -> String {
    let nodes = machines * usize::from(lanes);
    let advice = match MAX_NODES / machines {
        0 => "name fewer seeds".to_owned(),
        most => format!("use --lanes {most} at most, and fewer if more machines are to join"),
    };
    format!(
        "--seeds and --lanes {lanes} make {nodes} nodes, and a cluster has at most {MAX_NODES}: \
         {advice}"
    )
}

/// Parses the addresses of `--seeds`.
fn seeds_in(text: &str) -> anyhow::Result<Vec<String>> {
    let mut seeds = Vec::new();
    for word in items(text) {
        let seed = address_of(word, "--seeds")?;
        ensure!(!seeds.contains(&seed), "--seeds: {seed} is named twice");
        seeds.push(seed);
    }
    ensure!(!seeds.is_empty(), "--seeds is empty: use a list such as a:7000,b:7000,c:7000");
    Ok(seeds)
}

/// Parses `host:port` into the one spelling by which addresses are compared. `flag` is for the
/// error.
fn address_of(text: &str, flag: &str) -> anyhow::Result<String> {
    partitions::address(text)
        .map_err(|why| anyhow!("{flag}: '{text}' {why}; an address is host:port, like a:7000"))
}

/// The layout of a cluster founded by these processes: its nodes, and the replicas of its shards.
/// Each seed must compute the same layout.
fn layout_of(processes: &[String], serve: &Serve) -> anyhow::Result<Layout> {
    let mut nodes = Vec::new();
    for lane in 0..serve.node.lanes {
        for (host, port) in processes.iter().map(|address| host_and_port(address)) {
            nodes.push(format!("{host}:{}", port_of_lane(port, lane)?));
        }
    }
    // Two replicas of a shard in one process would fail together.
    let replicas = usize::from(serve.replicas.unwrap_or(DEFAULT_REPLICAS)).min(processes.len());
    let shards = serve.shards.unwrap_or(DEFAULT_SHARDS);
    Ok(Layout::in_processes(&nodes, serve.node.lanes.into(), shards.into(), replicas)?)
}

/// Finds the seed address on this machine, or else the local address that routes to the seeds.
/// `port` is the value of `--port`.
fn own_address(seeds: &[String], port: Option<u16>) -> anyhow::Result<String> {
    let system = rustix::system::uname();
    let host_name = system.nodename().to_string_lossy().to_lowercase();
    let until = Instant::now() + NAMES_PATIENCE;
    let found = loop {
        let found: Vec<Vec<SocketAddr>> = seeds.iter().map(|seed| resolve(seed)).collect();
        let is_own = |(seed, addresses): &(&String, &Vec<SocketAddr>)| {
            let (host, its_port) = host_and_port(seed);
            // A container's own name may not resolve yet, so the host name counts too.
            let is_named = host == host_name || host.split('.').next() == Some(&host_name);
            port.is_none_or(|port| port == its_port)
                && (addresses.iter().any(|it| is_local(it.ip()))
                    || (addresses.is_empty() && is_named))
        };
        match seeds.iter().zip(&found).filter(is_own).collect::<Vec<_>>()[..] {
            [(seed, _)] => return Ok(seed.clone()),
            // No seed is this machine, and no name is left that could still turn out to be.
            [] if found.iter().all(|it| !it.is_empty()) || Instant::now() >= until => break found,
            [] => thread::sleep(LOOK_EVERY),
            _ => bail!("several seeds are on this machine: use --port to say which one this is"),
        }
    };
    // Connecting a UDP socket sends nothing; the kernel only chooses the route.
    let source = |seed: &SocketAddr| {
        let any = if seed.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
        let socket = UdpSocket::bind(any).ok()?;
        socket.connect(seed).and_then(|()| socket.local_addr()).ok()
    };
    let ip = found.iter().flatten().find_map(source).map(|source| source.ip());
    let ip = ip.context("can't determine this node's address: set --advertise HOST:PORT")?;
    let port = port.unwrap_or(host_and_port(&seeds[0]).1);
    // A name is preferred if it leads to that address, since a name survives a change of address.
    let named = format!("{host_name}:{port}");
    let is_reached_so = !ip.is_loopback() && resolve(&named).iter().any(|it| it.ip() == ip);
    Ok(if is_reached_so { named } else { SocketAddr::new(ip, port).to_string() })
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use flotilla_server::Setting;
    use flotilla_sim::{START_FLAGS, numeric_ends};

    use super::*;
    use crate::arguments::Verb;

    /// Configures the first of three seeds with one further flag.
    fn configure(data: &Path, flag: &str) -> anyhow::Result<Vec<Config>> {
        let line = "flotilla serve --seeds a:7000,b:7000,c:7000 --advertise a:7000 --data";
        let words = line.split(' ').map(Into::into).chain([data.into(), flag.into()]);
        match crate::settings::arguments(words, |_| None)?.verb {
            Verb::Serve(serve) => configs(&serve),
            other => bail!("{other:?}"),
        }
    }

    #[test]
    fn seeds_with_too_many_lanes_found_no_cluster_but_restart_one() -> anyhow::Result<()> {
        let directory = tempfile::tempdir()?;
        let data = directory.path().join("data");
        let refusal = configure(&data, "--lanes=22").err().context("66 nodes are too many")?;
        assert!(refusal.to_string().contains("use --lanes 21 at most"), "{refusal}");
        let of_last_lane = directory.path().join("data-7021");
        std::fs::create_dir(&of_last_lane)?;
        std::fs::write(of_last_lane.join("segment"), "")?;
        assert_eq!(configure(&data, "--lanes=22")?.len(), 22);
        Ok(())
    }

    #[test]
    fn simulator_sweeps_every_flag_with_a_range_to_its_ends() -> anyhow::Result<()> {
        let directory = tempfile::tempdir()?;
        let command = crate::settings::command();
        let serve = command.find_subcommand("serve").context("a verb")?;
        let mut swept = 0;
        for arg in serve.get_arguments().filter(|it| !it.is_hide_set()) {
            let name = arg.get_long().context("serve has only flags")?;
            // The table's rows have a sweep of their own.
            let needs_processes =
                name.ends_with("port") || ["stop-wait", "io-threads"].contains(&name);
            if Setting::find(name).is_some() || needs_processes {
                continue;
            }
            let mut parser = clap::Command::new("serve").arg(
                clap::Arg::new("flag").long("flag").value_parser(arg.get_value_parser().clone()),
            );
            let mut parses = |value: &str| {
                parser.try_get_matches_from_mut(["serve", &format!("--flag={value}")]).is_ok()
            };
            if parses("anything") {
                continue;
            }
            let ends = ["", "ms"].into_iter().find_map(|unit| {
                numeric_ends(|number| {
                    let value = format!("{number}{unit}");
                    parses(&value)
                        && configure(directory.path(), &format!("--{name}={value}")).is_ok()
                })
            });
            let listed = START_FLAGS.iter().find(|flag| flag.name == name);
            assert_eq!(
                listed.map(|flag| flag.ends.map(i128::from)),
                ends,
                "--{name} in START_FLAGS"
            );
            swept += usize::from(listed.is_some());
        }
        assert_eq!(swept, START_FLAGS.len());
        Ok(())
    }

    #[test]
    fn seeds_are_read_from_flags_and_from_lists_of_a_file() {
        let read = |text| seeds_in(text).map_err(|error| error.to_string());
        let both = Ok(vec!["a:7000".to_owned(), "[::1]:7001".to_owned()]);
        assert_eq!(read("A:7000, [::1]:7001,"), both);
        assert_eq!(read(r#"["a:7000","[::1]:7001"]"#), both);
        assert!(read("a").is_err_and(|text| text.contains("'a' has no port")));
        assert!(read("a:1,a:1").is_err_and(|text| text.contains("named twice")));
    }

    #[test]
    fn a_node_finds_itself_among_the_seeds_or_is_no_seed() {
        let seeds = ["127.0.0.1:7001", "127.0.0.1:7002"].map(str::to_owned);
        let own = |port| own_address(&seeds, port).map_err(|error| error.to_string());
        assert_eq!(own(Some(7002)), Ok(seeds[1].clone()));
        assert_eq!(own(Some(7009)), Ok("127.0.0.1:7009".to_owned()));
        assert!(own(None).is_err_and(|text| text.contains("--port")));
    }
}
