//! The messages of the commands that control the clients of all nodes, such as `CLIENT KILL` (P19).
//! `node-clients/client_control.rs` has the protocol. The rules for JSON in `control.rs` apply.

use flotilla_shard::NodeId;
use serde::{Deserialize, Serialize};

use super::{NodeReport, Rates};

/// One message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClientsMessage {
    /// The receiver runs this command, which changes nothing and so needs no log.
    Run(ControlRequest),
    /// The sender's answer to a request of the receiver.
    Answer(ControlId, ControlAnswer),
    /// The cluster's pause, as the sender knows it.
    Pause(PauseReport),
    /// Commands of the sender's clients, for the receiver's monitors.
    Lines(MonitorLines),
    /// The sender has no monitor left of those that have registered up to this position.
    NoMonitors(u64),
    /// The traffic of the sender's clients, for the graphs of the status page.
    Rates(Rates),
}

/// Names one request for ever.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ControlId {
    /// The node of the client that has sent the command.
    pub node: NodeId,
    /// The number of that node's start.
    pub incarnation: u64,
    /// The number of the request since that start.
    pub number: u64,
}

/// A client's command for all nodes. The meta shard stores these as JSON too.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ControlRequest {
    /// The id that the answers repeat.
    pub id: ControlId,
    /// The client that has sent the command, as in `CLIENT ID`. The request leaves that client out.
    pub caller: u64,
    /// The command's name and arguments.
    pub words: Vec<Vec<u8>>,
}

/// A node's answer to a [`ControlRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ControlAnswer {
    /// The node has run the command on these clients.
    Done(FoundClients),
    /// The node is paused, but earlier commands still run. `Done` follows.
    Draining,
    /// The listing is too long for a message.
    TooLong,
}

/// The clients that a command has found.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FoundClients {
    /// The number of clients that were closed or unblocked.
    pub count: u64,
    /// The id and the line of each listed client.
    pub lines: Vec<(u64, String)>,
    /// The nodes' reports of their load.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reports: Vec<NodeReport>,
}

/// A node's view of `CLIENT PAUSE` for the whole cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PauseReport {
    /// The position of the last `CLIENT PAUSE` or `UNPAUSE` that the node knows.
    pub position: u64,
    /// The rest of the pause by the node's clock, microseconds; 0 if the pause has ended.
    pub remaining_micros: u64,
    /// Whether all commands wait, and not only the writes.
    pub is_of_all: bool,
}

/// Lines of `MONITOR`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MonitorLines {
    /// The position of the receiver's last `MONITOR` that the sender knows.
    pub position: u64,
    /// The lines, as simple strings of RESP; `None` if the sender has had to drop some.
    pub text: Option<String>,
}
