//! Encodes calls for their shard, and remembers which texts they have carried.

use flotilla_access::User;
use flotilla_kv::scripts::{CallWords, Named};
use flotilla_kv::{Args, ArgsBuf};
use flotilla_node_requests::ReplyKind;
use flotilla_node_sharding::Sampled;
use flotilla_raft::Time;
use flotilla_shard::ShardId;
use smallvec::SmallVec;

use super::catalog::Script;
use super::environment::{CallEnvironment, NodeView};
use super::history::{History, Sending};

/// The texts of one run in a shard.
#[derive(Debug, Default)]
pub(super) struct Sent {
    /// The SHA-1 of each script and of the user's permissions, and how each was sent.
    texts: SmallVec<([u8; 20], Sending), 2>,
    at: Time,
}

/// The way in which the calls of a run travel.
#[derive(Clone, Copy, Debug)]
pub(super) enum Manner<'a> {
    /// The client goes on with its next commands, so the call can't restart.
    Pipelined,
    /// The client waits.
    Awaited {
        /// This node's replies to the node-local commands of earlier runs.
        node_replies: &'a [(ArgsBuf, Vec<u8>)],
        /// Whether the run may ask for a channel's receivers, which costs a restart.
        may_ask_for_receivers: bool,
        /// Whether the calls are several that are no transaction.
        is_batch: bool,
    },
}

/// Encodes the calls of one run.
pub(super) struct Encoder<'a> {
    pub(super) view: &'a NodeView<'a>,
    pub(super) history: &'a mut History,
    pub(super) user: &'a User,
    pub(super) shard: ShardId,
    pub(super) manner: Manner<'a>,
    /// Whether the client may cache a reply, so that the node must learn the scripts' keys (P28).
    pub(super) tracks_reads: bool,
    pub(super) sent: &'a mut Sent,
}

impl Sent {
    /// The SHA-1 of each text.
    pub(super) fn names(&self) -> impl Iterator<Item = [u8; 20]> {
        self.texts.iter().map(|(name, _)| *name)
    }

    /// Records a run that needs no restart. Returns false if its first `reply` shows that it may
    /// not have reached the shard, and so proves nothing about the shard's cache.
    pub(super) fn record_run(&self, history: &mut History, shard: ShardId, reply: &[u8]) -> bool {
        let has_run = !matches!(ReplyKind::of(reply), ReplyKind::Refused | ReplyKind::Uncertain);
        if has_run {
            for &(name, sending) in &self.texts {
                history.record_run(name, shard, self.at, sending);
            }
        }
        has_run
    }
}

impl Encoder<'_> {
    /// Encodes a call, without the texts that the shard has cached.
    pub(super) fn encode(&mut self, script: &Script, command: Args<'_>) -> ArgsBuf {
        self.sent.at = self.view.facts.last_now.time;
        let mut words = CallWords::new();
        let mut call = script.call(command, &mut words);
        let habits = self.history.habits(&call);
        // With one shard, undeclared keys can't cause a restart.
        if self.view.facts.data_shards.len() > 1 {
            self.history.record_text(&call);
        }
        // A replica with a read lease goes on reading beside an unapplied call that may not write.
        if self.view.facts.cluster_settings.has_read_leases == Some(true) && !call.is_read_only {
            call.is_read_only =
                script.flags.is_some_and(|flags| flags.no_writes) || self.history.only_reads(&call);
        }
        let mut environment =
            CallEnvironment::new(self.view, &call, habits, script.flags, &[self.shard]);
        // Only the first call of a run is sampled.
        if self.sent.texts.is_empty() {
            environment.sample(Sampled::Scripts);
        }
        if self.tracks_reads {
            environment.report_commands();
        }
        let mut setting = match self.manner {
            Manner::Pipelined => environment.setting(self.user, &[]),
            Manner::Awaited { node_replies, may_ask_for_receivers, is_batch } => {
                let mut setting = environment.setting(self.user, node_replies);
                setting.may_ask_for_receivers = may_ask_for_receivers;
                // A long script in a batch makes the shard undo the batch, and the calls run one by
                // one.
                if is_batch {
                    setting.forbid_trial();
                }
                setting
            }
        };
        if !self.sends_text(Named { sha1: call.sha1, text: call.text }) {
            call.text = None;
        }
        if let Some(permissions) = setting.permissions.as_mut().filter(|it| !self.sends_text(**it))
        {
            permissions.text = None;
        }
        self.history.record_habits(call.sha1, habits);
        call.to_args_with(&setting).with_context_of(command)
    }

    /// Decides whether the run carries a text or only its name, and records the decision.
    fn sends_text(&mut self, named: Named<'_>) -> bool {
        let sending = if matches!(self.manner, Manner::Pipelined) {
            self.history.pipelined_sending(named, self.shard, self.sent.at)
        } else {
            self.history.sending(named, self.shard, self.sent.at)
        };
        self.sent.texts.push((named.sha1, sending));
        sending == Sending::Text
    }
}
