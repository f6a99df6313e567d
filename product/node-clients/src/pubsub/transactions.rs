//! Keeps the messages of a transaction until the transaction has committed.
//!
//! A `PUBLISH` inside `MULTI` goes to no shard. But its subscribers must find the transaction's
//! writes, and must hear nothing of a transaction that aborts. So `multi.rs` leaves the messages
//! here when `EXEC` starts, and the reply to that `EXEC` decides: an array means a commit. Null or
//! an error drops the messages, also if the outcome is unknown. A transaction that starts again
//! after a move of keys adds its messages again.

use std::collections::BTreeMap;

use flotilla_kv::scripts::Message;
use flotilla_node_base::event::ConnId;
use flotilla_node_requests::ReplyKind;

use super::PubSub;

/// The messages that transactions have queued.
#[derive(Debug, Default)]
pub(super) struct TransactionMessages {
    /// The messages of open transactions, by connection and reply slot. They outlast the
    /// connection, as the transaction does.
    uncommitted: BTreeMap<(ConnId, u64), Vec<Message>>,
    /// The messages of transactions that have just committed.
    committed: Vec<Message>,
}

impl TransactionMessages {
    /// Takes the messages that are to be published, if any.
    #[inline]
    pub(super) fn take_committed(&mut self) -> Option<Vec<Message>> {
        (!self.committed.is_empty()).then(|| std::mem::take(&mut self.committed))
    }
}

impl PubSub {
    /// Keeps a transaction's messages until the reply to its `EXEC`, which has this reply slot.
    pub(crate) fn publish_on_commit(&mut self, conn: ConnId, place: u64, messages: Vec<Message>) {
        self.transactions.uncommitted.insert((conn, place), messages);
    }

    /// Releases the messages of the transaction with this reply if the transaction has committed,
    /// and drops them otherwise.
    #[inline]
    pub(crate) fn on_final_reply(&mut self, conn: ConnId, place: u64, reply: &[u8]) {
        if let Some(mut messages) = self.transactions.uncommitted.remove(&(conn, place))
            && ReplyKind::of(reply) == ReplyKind::Array
        {
            self.transactions.committed.append(&mut messages);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_committed_transaction_publishes() {
        let replies = [("*1\r\n:0\r\n", true), ("_\r\n", false), ("-UNCERTAIN x\r\n", false)];
        for (reply, publishes) in replies {
            let (mut pubsub, conn) = (PubSub::default(), ConnId(1));
            pubsub.publish_on_commit(conn, 7, vec![Message::default()]);
            pubsub.on_final_reply(conn, 6, b"*0\r\n");
            assert_eq!(pubsub.transactions.take_committed(), None, "another command's reply");
            pubsub.on_final_reply(conn, 7, reply.as_bytes());
            assert_eq!(pubsub.transactions.take_committed().is_some(), publishes, "{reply}");
            assert!(pubsub.transactions.uncommitted.is_empty());
        }
    }
}
