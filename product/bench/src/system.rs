//! The system under test: a Flotilla cluster, another server that speaks RESP, or etcd.
//!
//! Before any load, `lib.rs` asks the servers what they are, and finds their processes for the CPU
//! times. A server whose acknowledged writes may not be durable gets a caveat in the report: its
//! figures can't be compared with those of a durable one.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use flotilla_cli::client::{Client, address};
use flotilla_cli::login::Login;
use flotilla_resp::Value;
use flotilla_server::Status;

use super::processes;
use super::slot_map::SlotMap;
use super::wire::{Protocol, resolve};

/// The node that supplies the node list if no address is given.
const DEFAULT_NODE: &str = "127.0.0.1:7001";
/// The timeout for identifying a server.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// The size limit of an HTTP response.
const ANSWER_BYTES_MAX: u64 = 64 << 10;

/// A system under load.
#[derive(Clone, Debug)]
pub(crate) struct System {
    /// The product's name and version.
    pub(crate) name: String,
    pub(crate) protocol: Protocol,
    /// The addresses that clients connect to.
    pub(crate) targets: Vec<SocketAddr>,
    /// The credentials and the TLS settings of the clients.
    pub(crate) login: Login,
    /// The slot map, if each target receives only the keys that it owns.
    pub(crate) slot_map: Option<Arc<SlotMap>>,
    /// The process ids of all servers, including those without client connections; empty if
    /// unknown.
    pub(crate) pids: Vec<u32>,
    /// The reasons not to quote this system's results.
    pub(crate) caveats: Vec<String>,
    /// The values of `maxmemory` and `maxmemory-policy`, if the servers evict keys.
    pub(crate) eviction: Option<(String, String)>,
}

impl System {
    /// Identifies the servers at these addresses; `pids` are their process ids, if given. Without
    /// addresses, takes all nodes of the local cluster. With `follows_map`, fetches the slot map
    /// from the first server, and targets the owners of slots.
    pub(crate) fn look_at(
        at: &[String],
        pids: &[u32],
        login: &Login,
        follows_map: bool,
    ) -> anyhow::Result<Self> {
        if at.iter().any(|address| Protocol::of_address(address).0 == Protocol::Etcd) {
            if follows_map {
                bail!("etcd has no hash slots: --cluster works only with the Redis protocol");
            }
            return Self::look_at_etcd(at, pids);
        }
        let mut targets: Vec<SocketAddr> =
            at.iter().map(|address| resolve(address)).collect::<anyhow::Result<_>>()?;
        let first = at.first().map_or(DEFAULT_NODE, String::as_str);
        let status = flotilla_status(first, login)?;
        let nodes = status.as_ref().map(nodes).transpose()?.unwrap_or_default();
        if targets.is_empty() {
            targets.clone_from(&nodes);
        }
        if targets.is_empty() {
            bail!(
                "{first} is not a Flotilla node, or denies FLOTILLA STATUS to this user: list the \
                 servers with --at"
            );
        }
        let mut slot_map = None;
        if follows_map {
            let asked = resolve(first)?.ip();
            let map = connect(first, login);
            let map = map.and_then(|mut client| SlotMap::ask(&mut client, asked));
            let (owners, theirs) = map.with_context(|| first.to_owned())?;
            targets = owners;
            slot_map = Some(Arc::new(theirs));
        }
        // A node without connections still replicates, so its CPU time and its disk count too.
        let mut servers = nodes;
        servers.extend(&targets);
        servers.sort_unstable();
        servers.dedup();
        let pids = pids.to_vec();
        let mut system = Self {
            targets,
            login: login.clone(),
            slot_map,
            pids,
            ..Self::unknown(Protocol::Redis)
        };
        let mut said = Vec::new();
        for &server in &servers {
            said.extend(system.ask(server)?);
        }
        if system.pids.is_empty() {
            system.pids = processes::listeners(&servers, &said).unwrap_or_default();
        }
        Ok(system)
    }

    /// Fails if a slot map is used and a server owns none of the benchmark's keys.
    pub(crate) fn check_slot_map(&self, keys: u64) -> anyhow::Result<()> {
        let Some(slot_map) = &self.slot_map else { return Ok(()) };
        for (number, server) in self.targets.iter().enumerate() {
            if !(0..keys).any(|key| slot_map.has(number, key)) {
                bail!("{server} owns none of the {keys} keys: increase --keys");
            }
        }
        Ok(())
    }

    /// A system of which only the protocol is known.
    pub(crate) fn unknown(protocol: Protocol) -> Self {
        Self {
            name: String::new(),
            protocol,
            targets: Vec::new(),
            login: Login::default(),
            slot_map: None,
            pids: Vec::new(),
            caveats: Vec::new(),
            eviction: None,
        }
    }

    /// Asks etcd for its version. Its writes are durable unless configured otherwise, which etcd
    /// does not report.
    fn look_at_etcd(at: &[String], pids: &[u32]) -> anyhow::Result<Self> {
        let mut system = Self { pids: pids.to_vec(), ..Self::unknown(Protocol::Etcd) };
        for address in at {
            if Protocol::of_address(address).0 != Protocol::Etcd {
                bail!("{address} lacks etcd://: one list can't mix etcd and Redis servers");
            }
            let server = resolve(address)?;
            let version = etcd_version(server).with_context(|| address.clone())?;
            system.name = format!("etcd {version}");
            system.targets.push(server);
        }
        if system.pids.is_empty() {
            system.pids = processes::listeners(&system.targets, &[]).unwrap_or_default();
        }
        Ok(system)
    }

    /// Asks one server for its version and whether its acknowledged writes are durable, and adds a
    /// caveat if they may not be. Returns the process id that the server reports, if any.
    fn ask(&mut self, server: SocketAddr) -> anyhow::Result<Option<u32>> {
        let mut client = match connect(&server.to_string(), &self.login) {
            Ok(client) => client,
            // A cluster can serve the load without a node that is no target.
            Err(_) if !self.targets.contains(&server) => {
                self.caveats.push(format!("the node at {server} does not answer"));
                return Ok(None);
            }
            Err(error) => return Err(error),
        };
        let info = client.command(&[b"INFO"]).with_context(|| server.to_string())?;
        let refusal = info.as_error().map(str::to_owned);
        let info = String::from_utf8_lossy(info.as_bytes().unwrap_or_default()).into_owned();
        let info = fields(&info);
        let is_flotilla = info.contains_key("flotilla_version");
        // The first server speaks for the system.
        if self.name.is_empty() {
            self.name = name(&info);
            let field = |name| info.get(name).map(ToString::to_string);
            let policy = field("maxmemory_policy").filter(|policy| policy != "noeviction");
            self.eviction = field("maxmemory").zip(policy);
        }
        let caveat = if let Some(refusal) = refusal {
            Some(format!("refuses INFO, so its version and durability are unknown: {refusal}"))
        } else if is_flotilla {
            (info.get("durable") != Some(&"yes"))
                .then(|| "says durable:no: its data directory is in memory".to_owned())
        } else if info.get("aof_enabled") == Some(&"1") {
            let policy = appendfsync(&mut client).with_context(|| server.to_string())?;
            (policy.as_deref() != Some("always")).then(|| {
                let policy = policy.unwrap_or_else(|| "unknown".to_owned());
                format!("acknowledges writes before syncing them: appendfsync is {policy}")
            })
        } else {
            Some("does not log the writes that it acknowledges".to_owned())
        };
        self.caveats.extend(caveat.map(|caveat| format!("{server} {caveat}")));
        Ok(info.get("process_id").and_then(|id| id.parse().ok()))
    }
}

/// Appends addresses to the names of two equally named systems, and a number if those match too.
pub(crate) fn tell_apart(systems: &mut [System]) {
    let [ours, theirs] = systems else { return };
    if ours.name == theirs.name {
        for system in [&mut *ours, &mut *theirs] {
            let first = system.targets.first().map_or_default(ToString::to_string);
            system.name = format!("{} at {first}", system.name);
        }
        if ours.name == theirs.name {
            theirs.name.push_str(" (2)");
        }
    }
}

/// Connects and logs in.
fn connect(address: &str, login: &Login) -> anyhow::Result<Client> {
    let mut client = Client::over(login.reach(address, ANSWER_TIMEOUT)?);
    login.log_in_to_any_server(&mut client).with_context(|| address.to_owned())?;
    Ok(client)
}

/// A server's product name and version. Checks for Redis last, because most other servers also
/// report a Redis version.
fn name(info: &BTreeMap<&str, &str>) -> String {
    ["flotilla", "valkey", "dragonfly", "keydb", "kvrocks", "garnet", "redis"]
        .into_iter()
        .find_map(|kind| {
            let version = info.get(&*format!("{kind}_version"))?;
            Some(format!("{kind} {version}"))
        })
        .unwrap_or_else(|| "unknown".to_owned())
}

/// Fetches etcd's version from `/version`.
fn etcd_version(server: SocketAddr) -> anyhow::Result<String> {
    let mut stream = flotilla_cli::client::connect(&server.to_string(), ANSWER_TIMEOUT)?;
    stream.write_all(b"GET /version HTTP/1.0\r\nHost: localhost\r\n\r\n")?;
    let mut answer = Vec::new();
    stream.take(ANSWER_BYTES_MAX).read_to_end(&mut answer)?;
    let answer = String::from_utf8_lossy(&answer);
    let body = answer.split_once("\r\n\r\n").map_or("", |(_, body)| body);
    let version = serde_json::from_str::<serde_json::Value>(body).ok();
    let version = version.and_then(|said| said["etcdserver"].as_str().map(str::to_owned));
    version.context("not an etcd server: invalid reply to GET /version")
}

/// Fetches a node's status; `None` if the server is not Flotilla, or refuses the command.
fn flotilla_status(address: &str, login: &Login) -> anyhow::Result<Option<Status>> {
    let mut client = connect(address, login)?;
    let reply = client.command(&[b"FLOTILLA", b"STATUS"]).with_context(|| address.to_owned())?;
    flotilla_cli::login::check_client_limit(address, reply.as_error().unwrap_or_default())?;
    match reply.as_bytes() {
        Some(json) => serde_json::from_slice(json)
            .map(Some)
            .with_context(|| format!("invalid reply to FLOTILLA STATUS from {address}")),
        None => Ok(None),
    }
}

fn nodes(status: &Status) -> anyhow::Result<Vec<SocketAddr>> {
    status.nodes.iter().map(|node| resolve(&address(node))).collect()
}

/// The value of Redis's `appendfsync`; `None` if the server does not tell.
fn appendfsync(client: &mut Client) -> anyhow::Result<Option<String>> {
    let text =
        |value: &Value| value.as_bytes().map(|bytes| String::from_utf8_lossy(bytes).into_owned());
    Ok(match client.command(&[b"CONFIG", b"GET", b"appendfsync"])? {
        Value::Array(pair) => pair.get(1).and_then(text),
        _ => None,
    })
}

/// Parses the `name:value` lines of INFO.
fn fields(info: &str) -> BTreeMap<&str, &str> {
    info.lines().filter_map(|line| line.split_once(':')).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_are_called_by_their_own_name() {
        let named = |info: &str| name(&fields(info));
        assert_eq!(named("redis_version:7.2.4\r\nvalkey_version:8.0.1\r\n"), "valkey 8.0.1");
        assert_eq!(named("# Server\r\nredis_version:7.0.15\r\n"), "redis 7.0.15");
        assert_eq!(named(""), "unknown");
    }

    #[test]
    fn two_of_one_name_are_told_apart() {
        let system = |port| System {
            name: "redis 7".to_owned(),
            targets: vec![SocketAddr::from(([127, 0, 0, 1], port))],
            ..System::unknown(Protocol::Redis)
        };
        let mut systems = [system(1), system(2)];
        tell_apart(&mut systems);
        let names = systems.each_ref().map(|system| system.name.as_str());
        assert_eq!(names, ["redis 7 at 127.0.0.1:1", "redis 7 at 127.0.0.1:2"]);
        systems[0].name = "flotilla".to_owned();
        tell_apart(&mut systems);
        assert_eq!(systems[0].name, "flotilla");
        let mut same = [system(1), system(1)];
        tell_apart(&mut same);
        assert_eq!(same[1].name, "redis 7 at 127.0.0.1:1 (2)");
    }
}
