//! The side effects of node-local commands, which the node applies after the command.
//!
//! A node-local command only reads the node, so that it can borrow all of it. The command describes
//! its effects as a [`Change`], and `local_commands.rs` applies them: first the `action`, and then
//! either one of the changes that take time (`policy`, `users`, `file`, `save`), or the effect on
//! the client's own connection.
//!
//! A change that takes time brings the client's reply, and is refused inside `MULTI`. The `action`
//! of the same command has taken place by then, whatever becomes of that change.

use flotilla_kv::cache_settings::Policy;
use flotilla_kv::command::ScriptVerb;
use flotilla_node_base::event::{ConnId, FileTask};
use flotilla_raft::Time;

use super::{HotKeysCommand, Reconfigured, SaveReply, Shutdown};
use crate::connection::{ClientChange, Paused, Session, TrackingMode};
use crate::users::UserChange;

/// The side effects of a node-local command.
#[derive(Debug, Default)]
pub(crate) struct Change {
    /// The effect on the command's own connection.
    pub(crate) client: ClientChange,
    /// Whether to cancel the client's watches.
    pub(crate) ends_watch: bool,
    /// The effect on the rest of the node.
    pub(crate) action: Option<NodeAction>,
    /// A change of users. The reply comes when that change completes.
    pub(crate) users: Option<UserChange>,
    /// A new eviction policy. The reply comes when that change completes.
    pub(crate) policy: Option<Policy>,
    /// A file for the driver to write. The reply comes when the file is written.
    pub(crate) file: Option<Box<FileTask>>,
    /// A dump for the driver to write.
    pub(crate) save: Option<SaveReply>,
}

impl Change {
    /// Whether the command has no side effect.
    pub(crate) fn is_empty(&self) -> bool {
        // The pattern names every field, so that a new one can't be forgotten.
        matches!(
            self,
            Self {
                client: ClientChange {
                    session: None,
                    begins_transaction: false,
                    ends_transaction: false,
                    closes: false,
                    skips_reply: false,
                    ends_skipping: false,
                    wrong_password: None,
                },
                ends_watch: false,
                action: None,
                users: None,
                policy: None,
                file: None,
                save: None,
            }
        )
    }

    /// Discards the queued commands and cancels the watches.
    pub(super) fn end_of_transaction() -> Self {
        let client = ClientChange { ends_transaction: true, ..ClientChange::default() };
        Self { client, ends_watch: true, ..Self::default() }
    }
}

impl From<ClientChange> for Change {
    fn from(client: ClientChange) -> Self {
        Self { client, ..Self::default() }
    }
}

impl From<Option<Session>> for Change {
    fn from(session: Option<Session>) -> Self {
        ClientChange { session, ..ClientChange::default() }.into()
    }
}

impl From<NodeAction> for Change {
    fn from(action: NodeAction) -> Self {
        Self { action: Some(action), ..Self::default() }
    }
}

/// An action that a command requests from the node.
#[derive(Debug)]
pub(crate) enum NodeAction {
    /// `SLOWLOG RESET`.
    ResetSlowLog,
    /// `LATENCY RESET`, of these events.
    ResetSpikes(Vec<&'static str>),
    /// `CLIENT KILL` of these connections.
    Close(Vec<ConnId>),
    /// `CLIENT PAUSE`.
    Pause {
        /// The end of the pause.
        until: Time,
        /// The commands that wait.
        paused: Paused,
    },
    /// `CLIENT UNPAUSE`.
    EndPause,
    /// `MEMORY PURGE`.
    PurgeMemory,
    /// `CONFIG RESETSTAT`.
    ResetStats,
    /// `MONITOR`.
    Monitor,
    /// `HOTKEYS START`, `STOP` or `RESET`.
    HotKeys(HotKeysCommand),
    /// `ACL LOG RESET`.
    ResetAclLog,
    /// `CLIENT TRACKING`: the new mode, or `None` for `OFF`.
    Track(Option<TrackingMode>),
    /// `CLIENT CACHING`.
    ChooseCaching,
    /// `RESET`: ends the client's subscriptions, its tracking and its `MONITOR` mode.
    StopListening,
    /// `CLIENT UNBLOCK`.
    Unblock {
        /// The blocked client, as in `CLIENT ID`.
        id: u64,
        /// Whether that client gets an error in place of its timeout reply.
        is_error: bool,
    },
    /// `CONFIG SET`.
    Reconfigure(Reconfigured),
    /// `SHUTDOWN`.
    Stop(Shutdown),
    /// `FLOTILLA RELAY` to this address.
    Relay(String),
    /// `FLOTILLA UPGRADE`.
    RequestNextLevel,
    /// `FLOTILLA CHANGE`. The cluster's planner produces the reply.
    ChangeCluster,
    /// Reply with the placement of keys.
    DescribeSharding,
    /// `SCRIPT EXISTS` and `SCRIPT KILL`. The scripts' part produces the reply.
    DescribeScripts(ScriptVerb),
}

impl NodeAction {
    /// Whether the node's log gets an audit line that names who has asked for the action.
    pub(crate) fn is_administrative(&self) -> bool {
        matches!(
            self,
            Self::ChangeCluster
                | Self::RequestNextLevel
                | Self::Reconfigure(_)
                | Self::Stop(_)
                | Self::Close(_)
                | Self::Pause { .. }
                | Self::EndPause
                | Self::Monitor
                | Self::ResetAclLog
                | Self::ResetSlowLog
                | Self::ResetStats
        )
    }
}
