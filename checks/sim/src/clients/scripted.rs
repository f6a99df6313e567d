//! Scripted clients: a scenario decides what they send and when, and judges their replies.

use flotilla_node::PortKind;
use flotilla_resp::{Value, encode_command, parse_value};

use crate::cluster::Cluster;
use crate::network::{Link, Party, Piece};

/// All scripted clients.
#[derive(Debug, Default)]
pub(crate) struct ScriptedClients(Vec<Client>);

#[derive(Debug)]
struct Client {
    link: Link,
    /// The bytes of an incomplete reply.
    unread: Vec<u8>,
    /// The replies and pushes that the scenario has not taken yet.
    replies: Vec<Value>,
    /// The number of commands without a reply.
    missing: usize,
    /// Whether all received bytes stay in `unread`.
    is_raw: bool,
}

impl ScriptedClients {
    /// Adds a client that dials a machine's port once. Returns the client's index.
    pub(crate) fn dial(&mut self, cluster: &mut Cluster, machine: usize, port: PortKind) -> usize {
        let at = self.0.len();
        let (unread, replies) = (Vec::new(), Vec::new());
        self.0.push(Client { link: Link::Dialing, unread, replies, missing: 0, is_raw: false });
        cluster.dial(Party::Scripted { at }, 0, machine, port);
        at
    }

    /// Sends commands as one pipeline.
    pub(crate) fn send(
        &mut self,
        cluster: &mut Cluster,
        at: usize,
        commands: &[&[impl AsRef<[u8]>]],
    ) {
        let (client, mut bytes) = (&mut self.0[at], Vec::new());
        let Link::Up(id) = client.link else {
            return cluster.fail(format!("scripted client {at} has no connection"));
        };
        for command in commands {
            let words: Vec<&[u8]> = command.iter().map(AsRef::as_ref).collect();
            encode_command(&words, &mut bytes);
        }
        client.missing += commands.len();
        cluster.send(id, 0, bytes);
    }

    /// Sends bytes that may get any number of replies, in any format.
    pub(crate) fn send_raw(&mut self, cluster: &mut Cluster, at: usize, bytes: Vec<u8>) {
        self.0[at].is_raw = true;
        if let Link::Up(id) = self.0[at].link {
            cluster.send(id, 0, bytes);
        }
    }

    /// All bytes that a client has received since `send_raw`.
    pub(crate) fn raw_bytes(&self, at: usize) -> &[u8] {
        &self.0[at].unread
    }

    /// Closes a client's connection.
    pub(crate) fn hang_up(&mut self, cluster: &mut Cluster, at: usize) {
        if let Link::Up(id) = std::mem::replace(&mut self.0[at].link, Link::None) {
            cluster.send_piece(id, 0, Piece::End);
            cluster.network.leave(id, 0);
        }
    }

    /// Removes and returns a client's replies so far.
    pub(crate) fn take_replies(&mut self, at: usize) -> Vec<Value> {
        std::mem::take(&mut self.0[at].replies)
    }

    /// Whether a client is connected and has a reply to each command.
    pub(crate) fn is_ready(&self, at: usize) -> bool {
        matches!(self.0[at].link, Link::Up(_)) && self.0[at].missing == 0
    }

    pub(super) fn on_dialed(&mut self, at: usize, id: Option<u64>) {
        self.0[at].link = id.map_or(Link::None, Link::Up);
    }

    pub(super) fn receive(&mut self, at: usize, piece: Piece) {
        let client = &mut self.0[at];
        let Piece::Bytes(bytes) = piece else { return client.link = Link::None };
        client.unread.extend(bytes);
        if client.is_raw {
            return;
        }
        while let Some((reply, length)) = parse_value(&client.unread).expect("a node sends RESP") {
            client.unread.drain(..length);
            let confirms = |kind: &Value| kind.as_bytes().is_some_and(|it| it.ends_with(b"scribe"));
            if !matches!(&reply, Value::Push(parts) if !confirms(&parts[0])) {
                client.missing = client.missing.checked_sub(1).expect("a reply has a command");
            }
            client.replies.push(reply);
        }
    }
}
