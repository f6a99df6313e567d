//! `CONFIG`: reads, changes and saves the values of the table of settings (`settings/table.rs`).
//!
//! Most settings belong to this node, and change at once. Three belong to the cluster. The meta
//! shard stores `requirepass`, as a change of the user `default`, and `maxmemory-policy`; the reply
//! to a change of these waits for that shard. The nodes tell each other `notify-keyspace-events`.
//!
//! Nothing changes here: each function returns a [`Change`], which the node applies.

use flotilla_access::DEFAULT;
use flotilla_kv::cache_settings::Policy;
use flotilla_kv::execute::Glob;
use flotilla_node_base::event::{FileTask, PortKind};
use flotilla_node_base::limits::CONFIG_PATTERNS_MAX;
use flotilla_node_shards::cache::tiny_sizes::refusal_of_limit;
use flotilla_node_shards::max_memory::size_bytes;
use flotilla_resp::encode;

use super::{Change, NodeAction, View, error_about, ok};
use crate::connection::Client;
use crate::settings::Changed;
use crate::settings::table::{MAX_MEMORY, PASSWORD, POLICY, Setting, TLS_FILES};
use crate::users::UserChange;

/// `CONFIG GET pattern [pattern …]`: a map of the parameters that match one of the patterns.
pub(super) fn get(client: &Client, view: &dyn View, out: &mut Vec<u8>) {
    // Each pattern is matched against every name, on the event loop.
    if client.args().len() > 2 + CONFIG_PATTERNS_MAX {
        return encode::error(
            out,
            format!("ERR more than {CONFIG_PATTERNS_MAX} patterns: split the call"),
        );
    }
    let table = parameters(client.port_kind(), view);
    let longest = table.iter().map(|(name, _)| name.len()).max().unwrap_or_default();
    let mut wanted = vec![false; table.len()];
    for pattern in client.args().iter().skip(2) {
        // A pattern that is too long for any name matches nothing.
        let Some(glob) = Glob::new(&pattern.to_ascii_lowercase(), longest) else { continue };
        for (wanted, (name, _)) in wanted.iter_mut().zip(&table) {
            *wanted |= glob.matches(name.as_bytes());
        }
    }
    let found: Vec<_> =
        table.iter().zip(wanted).filter(|(_, wanted)| *wanted).map(|(one, _)| one).collect();
    encode::map_header(out, found.len());
    for (name, value) in found {
        // Echo the client's spelling, which clients look for in the reply.
        let same = |requested: &&[u8]| requested.eq_ignore_ascii_case(name.as_bytes());
        encode::bulk(out, client.args().iter().skip(2).find(same).unwrap_or(name.as_bytes()));
        encode::bulk(out, value);
    }
}

/// The changes that `CONFIG SET` makes to a node.
#[derive(Debug, Default)]
pub struct Reconfigured {
    /// The new memory limit of the process, bytes; 0 restores the initial limit.
    pub max_memory: Option<u64>,
    /// The new values of stored settings.
    pub settings: Vec<Changed>,
}

/// `CONFIG SET parameter value [parameter value …]`. If any value is invalid, sets none. An
/// immutable parameter may be set to its current value.
///
/// With a password or a policy, the reply of the meta shard replaces the `OK` from here, and with
/// TLS files that of the driver. After a failure, the node restores its own settings
/// (`config_rollback.rs`).
pub(super) fn set(client: &Client, view: &dyn View, out: &mut Vec<u8>) -> Change {
    let words: Vec<&[u8]> = client.args().iter().skip(2).collect();
    let (pairs, rest) = words.as_chunks::<2>();
    if !rest.is_empty() {
        encode::error(out, b"ERR wrong number of arguments for 'config|set' command");
        return Change::default();
    }
    let table = parameters(client.port_kind(), view);
    let mut changes = Reconfigured::default();
    let mut users = None;
    let mut policy = None;
    let mut tls_files = Vec::new();
    for (position, [name, value]) in pairs.iter().enumerate() {
        let known = table.iter().find(|(known, _)| name.eq_ignore_ascii_case(known.as_bytes()));
        let Some((known, present)) = known else {
            let before = "ERR Unknown option or number of arguments for CONFIG SET - '";
            encode::error(out, error_about(before, name, "'"));
            return Change::default();
        };
        let is_duplicate =
            pairs.iter().take(position).any(|[other, _]| other.eq_ignore_ascii_case(name));
        let outcome = if is_duplicate {
            Err("duplicate parameter".to_owned())
        } else if *known == MAX_MEMORY {
            size_bytes(&String::from_utf8_lossy(value))
                .map(|bytes| changes.max_memory = Some(bytes))
        } else if *known == POLICY {
            new_policy(value, present).map(|new| policy = new)
        } else if *known == PASSWORD {
            let rule = if value.is_empty() { b"nopass".to_vec() } else { [b">", *value].concat() };
            let rules = vec![b"resetpass".to_vec(), rule];
            users = Some(UserChange::Set { name: DEFAULT.to_vec(), rules });
            Ok(())
        } else if let Some(file) = Setting::find(known).filter(|it| TLS_FILES.contains(&it.name)) {
            file.read(&String::from_utf8_lossy(value)).map(|path| tls_files.push((file.name, path)))
        } else if let Some(read) = view.settings().read(known, value) {
            read.map(|changed| changes.settings.push(changed))
        } else if value.eq_ignore_ascii_case(present.as_bytes()) {
            Ok(())
        } else if *known == "port" {
            Err("Unable to listen on this port: restart the node with another --advertise"
                .to_owned())
        } else {
            Err(format!("can't set immutable config: its value is '{present}'"))
        };
        if let Err(reason) = outcome {
            let about = format!("possibly related to argument '{known}'");
            encode::error(out, format!("ERR CONFIG SET failed ({about}) - {reason}"));
            return Change::default();
        }
    }
    // With eviction, too low a limit would remove all keys.
    if let Some(max_memory) = changes.max_memory
        && evicts(view, policy)
        && let Some(reason) = refusal_of_limit(max_memory)
    {
        let about = "possibly related to argument 'maxmemory'";
        encode::error(out, format!("ERR CONFIG SET failed ({about}) - {reason}"));
        return Change::default();
    }
    let file = (!tls_files.is_empty()).then(|| Box::new(FileTask::Tls(tls_files)));
    // Each has a reply of its own, and the client can wait for only one.
    let awaited =
        [(users.is_some(), PASSWORD), (policy.is_some(), POLICY), (file.is_some(), "TLS files")];
    let awaited: Vec<&str> = awaited.iter().filter(|(is_set, _)| *is_set).map(|it| it.1).collect();
    if awaited.len() > 1 {
        let names = awaited.join(" and ");
        encode::error(out, format!("ERR CONFIG SET failed - set {names} one by one"));
        return Change::default();
    }
    ok(out);
    Change { users, policy, file, ..NodeAction::Reconfigure(changes).into() }
}

/// `CONFIG REWRITE`. The reply comes when the driver has written the file.
pub(super) fn rewrite(view: &dyn View, out: &mut Vec<u8>) -> Change {
    if view.options().startup.config_file.is_none() {
        encode::error(out, "ERR The server is running without a config file");
        return Change::default();
    }
    let mut settings = view.settings().to_keep(view.options());
    // The meta shard stores the policy, but a value in the file would replace it at the next start.
    let policy = view.status().cache.policy().to_owned();
    if settings.contains_key(POLICY) || policy != Policy::default().name() {
        settings.insert(POLICY, policy);
    }
    let task = FileTask::Settings { settings, users: view.users().to_text() };
    Change { file: Some(Box::new(task)), ..Change::default() }
}

/// Whether keys may be evicted now, or under a new policy.
fn evicts(view: &dyn View, new_policy: Option<Policy>) -> bool {
    let cache = view.status().cache;
    new_policy.is_some()
        || cache.policy() != Policy::default().name()
        || !cache.databases.is_empty()
}

/// Parses a value of `maxmemory-policy`. Returns `None` if the cluster has that policy already.
fn new_policy(value: &[u8], present: &str) -> Result<Option<Policy>, String> {
    Ok(Some(Policy::parse(value)?).filter(|policy| policy.name() != present))
}

/// Every parameter and its value for a client of this port, sorted by name.
fn parameters(port_kind: PortKind, view: &dyn View) -> Vec<(&str, String)> {
    let mut table = view.settings().all(view.options());
    let status = view.status();
    let me = status.nodes.iter().find(|node| node.id == status.me);
    let port =
        me.map_or(0, |me| if port_kind == PortKind::Cluster { me.cluster_port } else { me.port });
    if port_kind == PortKind::Cluster {
        table.extend([("cluster-enabled", "yes".to_owned()), ("databases", "1".to_owned())]);
    }
    // A `port` of 0 in the configuration means that only TLS or a Unix socket is open, and stays.
    if table.get("port").is_none_or(|given| given != "0") {
        table.insert("port", port.to_string());
    }
    // The node keeps only a hash of the password.
    let needs_none = view.users().default_user().needs_no_password();
    table.insert(PASSWORD, if needs_none { "" } else { "(redacted)" }.to_owned());
    table.insert(POLICY, status.cache.policy().to_owned());
    if let clients_max @ 1.. = view.process().clients_max {
        table.insert("maxclients", clients_max.to_string());
    }
    table.insert(MAX_MEMORY, status.max_memory.to_string());
    table.into_iter().collect()
}
