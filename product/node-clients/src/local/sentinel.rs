//! `SENTINEL`: the queries with which clients find their master and the other sentinels.
//!
//! Each node is a sentinel, on a port of its own. Every node serves every key, so the master is
//! only the node that is recommended to this client; `node-clients/sentinel` chooses it. There is
//! one master name, and no replicas. A node that is cut off names no master, and its errors make a
//! client ask another sentinel.
//!
//! The fields are those of Redis's replies that client libraries read.

use flotilla_node_base::event::PortKind;
use flotilla_resp::encode;
use flotilla_shard::MemberState;

use super::{View, error_about};
use crate::connection::Client;
use crate::status::{NodeStatus, Status};

const WRONG_PORT: &str = "ERR SENTINEL works only on the node's Sentinel port";
const NO_MASTER: &str = "ERR No such master with that name: this node is cut off from the others; \
    ask another sentinel";

/// An error repeats at most this many bytes of an unknown subcommand.
const SHOWN_BYTES_MAX: usize = 128;

/// `SENTINEL subcommand [name]`.
pub(super) fn reply(client: &Client, view: &dyn View, out: &mut Vec<u8>) {
    if client.port_kind() != PortKind::Sentinel {
        return encode::error(out, WRONG_PORT);
    }
    let args = client.args();
    let status = view.status();
    let word = args.get(1).unwrap_or_default();
    let master = master_of(client, view, &status);
    let name = view.sentinel_name();
    let is_known = args.get(2) == Some(name.as_bytes());
    match (word.to_ascii_lowercase().as_slice(), args.len()) {
        (b"myid", 2) => encode::bulk(out, own_node(&status).map_or("", |node| &node.name)),
        (b"masters", 2) => {
            encode::array_header(out, master.iter().len());
            master.inspect(|master| describe_master(client, &status, (name, master), out));
        }
        (b"get-master-addr-by-name", 3) if !is_known => encode::null(out),
        (b"get-master-addr-by-name", 3) => match master {
            Some(master) => {
                encode::array_header(out, 2);
                encode::bulk(out, client.reachable_ip(&master.ip));
                encode::bulk(out, master.port.to_string());
            }
            // After a null, Lettuce and Redisson would ask no other sentinel.
            None => encode::error(out, NO_MASTER),
        },
        (b"master" | b"sentinels" | b"replicas" | b"slaves" | b"ckquorum", 3) if !is_known => {
            let text = format!("ERR No such master with that name: use {name}");
            encode::error(out, text);
        }
        (b"master", 3) => match master {
            Some(master) => describe_master(client, &status, (name, master), out),
            None => encode::error(out, NO_MASTER),
        },
        (b"ckquorum", 3) => check_quorum(&status, master.is_some(), out),
        (b"sentinels", 3) => list_sentinels(client, &status, out),
        // Every node has the role of a master, which clients reject in a replica.
        (b"replicas" | b"slaves", 3) => encode::array_header(out, 0),
        _ => {
            let before = "ERR unknown subcommand or wrong number of arguments for '";
            let after = "'. Try MASTERS, MYID, or one of these with a name: \
                         CKQUORUM, GET-MASTER-ADDR-BY-NAME, MASTER, REPLICAS, SENTINELS.";
            encode::error(
                out,
                error_about(before, word.get(..SHOWN_BYTES_MAX).unwrap_or(word), after),
            );
        }
    }
}

/// `SENTINEL CKQUORUM`, in Redis's words. A node names a master exactly while it has a quorum.
fn check_quorum(status: &Status, has_master: bool, out: &mut Vec<u8>) {
    let usable = format!("{} usable Sentinels", 1 + others(status).filter(|it| it.linked).count());
    if has_master {
        let verdict = "Quorum and failover authorization can be reached";
        return encode::simple(out, format!("OK {usable}. {verdict}"));
    }
    let verdict = "Not enough available Sentinels to reach the majority and authorize a failover";
    encode::error(out, format!("NOQUORUM {usable}. {verdict}"));
}

/// `ROLE` on the Sentinel port.
pub(super) fn role(view: &dyn View, out: &mut Vec<u8>) {
    encode::array_header(out, 2);
    encode::bulk(out, "sentinel");
    encode::array_header(out, 1);
    encode::bulk(out, view.sentinel_name());
}

/// The master's line in `INFO sentinel`; `None` if the node names no master.
pub(super) fn summary(client: &Client, view: &dyn View, status: &Status) -> Option<String> {
    let master = master_of(client, view, status)?;
    let ip = client.reachable_ip(&master.ip);
    let sentinels = others(status).count() + 1;
    Some(format!(
        "name={},status=ok,address={ip}:{},slaves=0,sentinels={sentinels}",
        view.sentinel_name(),
        master.port
    ))
}

/// Writes the map of `SENTINEL MASTER`, for the master with this name.
fn describe_master(
    client: &Client,
    status: &Status,
    (name, master): (&str, &NodeStatus),
    out: &mut Vec<u8>,
) {
    let fields = [
        ("name", name),
        ("ip", client.reachable_ip(&master.ip)),
        ("port", &master.port.to_string()),
        ("runid", &master.name),
        ("flags", "master"),
        ("role-reported", "master"),
        ("num-slaves", "0"),
        ("num-other-sentinels", &others(status).count().to_string()),
        ("quorum", "1"),
    ];
    write_fields(&fields, out);
}

/// Lists the other nodes. Their Sentinel ports are as far from their plain ports as this node's.
fn list_sentinels(client: &Client, status: &Status, out: &mut Vec<u8>) {
    let own = own_node(status).map_or(0, |node| node.port);
    let distance = client.local_port().wrapping_sub(own);
    encode::array_header(out, others(status).count());
    for node in others(status) {
        // Predis reads the first three fields by position.
        let fields = [
            ("name", node.name.as_str()),
            ("ip", client.reachable_ip(&node.ip)),
            ("port", &node.port.wrapping_add(distance).to_string()),
            ("runid", &node.name),
            ("flags", if node.linked { "sentinel" } else { "s_down,sentinel,disconnected" }),
        ];
        write_fields(&fields, out);
    }
}

/// The node that is recommended to a client; `None` if this node is cut off.
fn master_of<'a>(client: &Client, view: &dyn View, status: &'a Status) -> Option<&'a NodeStatus> {
    let id = view.sentinel_master(client)?;
    status.nodes.iter().find(|node| node.id == id)
}

fn own_node(status: &Status) -> Option<&NodeStatus> {
    status.nodes.iter().find(|node| node.id == status.me)
}

/// The other nodes that are still members.
fn others(status: &Status) -> impl Iterator<Item = &NodeStatus> {
    status.nodes.iter().filter(|node| node.id != status.me && node.state != MemberState::Left)
}

fn write_fields(fields: &[(&str, &str)], out: &mut Vec<u8>) {
    encode::map_header(out, fields.len());
    for (name, value) in fields {
        encode::bulk(out, name);
        encode::bulk(out, value);
    }
}
