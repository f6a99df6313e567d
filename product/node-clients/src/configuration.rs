//! Puts the settings of a node's start in force, and has the driver read or write its files.
//!
//! Redis takes all settings from its configuration at each start. Here most settings are local too,
//! and count at once. But the eviction policy and `notify-keyspace-events` hold for the whole
//! cluster, so the node shares them once it has its metadata lease, and so knows the stored values.
//! A failed attempt is repeated.
//!
//! The node does no IO. For `CONFIG REWRITE`, `ACL SAVE`, `ACL LOAD` and new TLS files it passes a
//! task to the driver, which reports the outcomes in the order of the tasks.

use flotilla_access::{Users, line};
use flotilla_kv::command::Spec;
use flotilla_kv::internal::set_eviction_policy;
use flotilla_node_base::event::{ConnId, FileOutcome, FileTask, Notice, Now};
use flotilla_node_base::facts::Facts;
use flotilla_node_base::log_line::{LogLine, LogTopic};
use flotilla_node_base::options::FirstUsers;
use flotilla_node_io::Io;
use flotilla_node_requests::shard_reply::is_error;
use flotilla_node_requests::{ReplyTo, RequestKind, Requests, ShardReply};
use flotilla_node_shards::Shards;
use flotilla_raft::Time;
use flotilla_resp::encode;

use crate::local::Reconfigured;
use crate::settings::table::{EVENTS, POLICY};
use crate::users::audit;
use crate::{Backend, Clients};

/// The pause after a failed attempt, microseconds.
const RETRY_MICROS: u64 = 500_000;

/// The progress of the settings of this start that count for the whole cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FirstSettings {
    /// The settings are shared at this time, or as soon afterwards as the metadata is current.
    DueAt(Time),
    /// The request with this number stores the eviction policy.
    Storing(u64),
    Done,
}

impl Clients {
    /// Applies the settings of the start to this node. Fails if a value is invalid.
    pub fn apply_first_settings(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &mut Shards,
        now: Now,
    ) -> Result<(), String> {
        let read = facts.options.startup.settings.iter().filter_map(|(name, value)| {
            Some(self.settings.read(name, value.as_bytes())?.map_err(|it| format!("{name}: {it}")))
        });
        let settings = read.collect::<Result<_, _>>()?;
        // The driver knows the memory limit of the start.
        self.reconfigure(facts, io, shards, Reconfigured { max_memory: None, settings }, now);
        Ok(())
    }

    /// Gives the cluster those settings of the start that all nodes share, if that is due. The
    /// metadata must be current, since the stored policy is compared with the start's.
    pub(super) fn share_first_settings(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &Shards,
        queues: &mut Requests,
    ) {
        if !matches!(self.first_settings, FirstSettings::DueAt(at) if at <= facts.last_now.time) {
            return;
        }
        self.first_settings = FirstSettings::Done;
        if let Some(letters) = facts.options.startup.setting(EVENTS) {
            // A peer may have sent the cluster's former value by now.
            self.settings.change(vec![(EVENTS, letters.to_owned())]);
            self.pubsub.share_event_classes(facts, io, &self.settings);
        }
        let stored = shards.cache.settings().policy.name();
        if facts.options.startup.is_exhaustive {
            self.warn_of_stored_users(facts, io);
            warn_of_stored_policy(facts, io, stored);
        }
        let Some(policy) = facts.options.startup.setting(POLICY).filter(|it| *it != stored) else {
            return;
        };
        let args = set_eviction_policy(policy);
        let number = queues.next_number();
        // The reply goes to all writers of metadata, and the number picks `on_first_policy_reply`.
        queues.submit_to_meta(facts, RequestKind::Write, args, ReplyTo::Users { number });
        self.first_settings = FirstSettings::Storing(number);
    }

    /// Names the stored users that the start neither defines nor replaces.
    fn warn_of_stored_users(&self, facts: &Facts, io: &mut Io) {
        if matches!(facts.options.startup.users, Some(FirstUsers::All(_))) {
            return;
        }
        let configured = line(Users::new(facts.options.password).default_user());
        let others = self.acl.users().iter().filter(|user| line(user) != configured);
        let names: Vec<_> = others.map(|user| String::from_utf8_lossy(user.name())).collect();
        if !names.is_empty() {
            let text = format!(
                "the configuration does not define these stored users, whose rules stay in force: \
                 {}. Change them with ACL SETUSER or ACL DELUSER",
                names.join(", ")
            );
            io.log(LogLine::warning(LogTopic::Node, text));
        }
    }

    /// Handles a reply of the meta shard, if it answers the request that stores the policy.
    pub(super) fn on_first_policy_reply(
        &mut self,
        facts: &Facts,
        number: u64,
        reply: ShardReply<'_>,
    ) {
        if self.first_settings == FirstSettings::Storing(number) {
            self.first_settings = if is_error(reply.bytes) {
                FirstSettings::DueAt(facts.last_now.time + RETRY_MICROS)
            } else {
                FirstSettings::Done
            };
        }
    }

    /// Whether the cluster has the settings and the users of this start.
    pub fn is_configured(&self) -> bool {
        self.first_settings == FirstSettings::Done && self.acl.has_stored_first_users()
    }

    /// Passes a client's task to the driver. The client waits.
    pub(super) fn start_file_task(
        &mut self,
        io: &mut Io,
        conn: ConnId,
        spec: &Spec,
        task: Box<FileTask>,
    ) {
        let Some(caller) = self.connections.get_mut(conn) else { return };
        io.log(audit::local(&caller.client, spec, None));
        let place = caller.client.defer_with_command();
        let changes_users = matches!(*task, FileTask::LoadUsers { .. });
        if changes_users {
            // Later commands must see the new users.
            caller.begin_metadata_change();
        }
        self.file_writers.push_back(caller.client.wait_for(conn, vec![place], changes_users));
        io.notice(Notice::WriteFile(task));
    }

    /// Answers the client of the oldest file task.
    pub fn finish_file_task(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        outcome: Result<FileOutcome, String>,
    ) {
        let Some(client) = self.file_writers.pop_front() else { return };
        let mut reply = Vec::new();
        match outcome {
            Ok(FileOutcome::Written) => encode::ok(&mut reply),
            Ok(FileOutcome::Settings(changed)) => {
                self.settings.change(changed);
                encode::ok(&mut reply);
            }
            Ok(FileOutcome::Users(users)) => {
                return self.replace_users(facts, io, backend, client, users);
            }
            Err(reason) => encode::error(&mut reply, format!("ERR {reason}")),
        }
        self.answer_waiting(facts, io, backend, &client, &[reply]);
    }
}

/// Names a stored eviction policy that the start does not set.
fn warn_of_stored_policy(facts: &Facts, io: &mut Io, stored: &str) {
    if stored != "noeviction" && facts.options.startup.setting(POLICY).is_none() {
        let text = format!(
            "the configuration has no {POLICY}, and the stored {stored} stays in force: set it to \
             noeviction to keep all keys"
        );
        io.log(LogLine::warning(LogTopic::Node, text));
    }
}
