//! The commands of a script that concern a node and not a shard, such as `TIME`, `PUBLISH` and
//! `INFO`. Their replies must be equal on all replicas, so they come from the shard's state or from
//! the call's [setting](super::setting).
//!
//! A *question* is a command that only the client's node can answer. If the call lacks that reply,
//! the run is rolled back, and the node calls again with the reply. A script's messages join the
//! entry's [publications](crate::publications).

use flotilla_lua::Command;
use flotilla_resp::{Value, parse_value};

use super::Message;
use super::run::Runner;
use crate::args::ArgsBuf;
use crate::command::{Flag, Local, Route, Spec, SubscriptionKind};
use crate::keyspace::DATABASES;
use crate::level::Gate;
use crate::parse::parse_i64;
use crate::publications::Publication;

const NOT_POSSIBLE: &str =
    "ERR This command is not possible in a script: it is about a node or a connection";

impl Runner<'_, '_> {
    /// Answers a node-local command, whose number of arguments is checked.
    pub(super) fn answer(
        &mut self,
        spec: &Spec,
        command: &Command<'_>,
    ) -> Result<Value, &'static str> {
        let words = command.args;
        Ok(match spec.route {
            Route::Local(Local::Time) => self.time(),
            Route::Local(Local::Ping) if words.len() == 1 => Value::Simple("PONG".to_owned()),
            Route::Local(Local::Ping | Local::Echo) => Value::Bulk(words[1].to_vec()),
            Route::Local(Local::Select) => {
                let index =
                    parse_i64(words[1]).ok_or("ERR value is not an integer or out of range")?;
                let database = u8::try_from(index).ok().filter(|database| *database < DATABASES);
                self.host.database = database.ok_or("ERR DB index is out of range")?;
                Value::Simple("OK".to_owned())
            }
            Route::Publish(kind) => self.publish(words, kind == SubscriptionKind::ShardChannel),
            _ if !Gate::ScriptSettings.is_open(self.host.level) || !is_question(spec) => {
                return Err(NOT_POSSIBLE);
            }
            _ => self.ask(ArgsBuf::from_slices(words)).ok_or("ERR this needs the node's reply")?,
        })
    }

    /// The time stands still during a script. From level 2 on each script sees a later time.
    fn time(&mut self) -> Value {
        let state = &mut *self.host.state;
        let now_ms = self.host.now_ms;
        let micros = match self.host.level {
            ..2 => now_ms * 1_000,
            2.. => *self.time_micros.get_or_insert_with(|| state.scripts.next_micros(now_ms)),
        };
        // `TIME` gives the time of day, and the shard's clock may be ahead of that.
        let micros = micros.saturating_sub(state.keyspace.ahead_ms * 1_000);
        let parts = [micros / 1_000_000, micros % 1_000_000];
        Value::Array(parts.map(|it| Value::Bulk(it.to_string().into())).into())
    }

    /// Publishes a message, and replies with its receivers.
    fn publish(&mut self, words: &[&[u8]], is_sharded: bool) -> Value {
        let channel = words[1].to_vec();
        let message = words[2].to_vec();
        let message = Message { is_sharded, channel, message };
        if Gate::LoggedMessages.is_open(self.host.level) {
            self.host.state.keyspace.publish(Publication::Message(message));
            self.run.has_published = true;
        } else {
            self.run.to_publish.push(message);
        }
        let bytes = words[1].len() + words[2].len() + size_of::<Message>();
        self.published_bytes += bytes;
        self.host.state.context.meter.add_reply(bytes);
        if let Some(receivers) = self.setting.receivers(words[1], is_sharded) {
            return Value::Integer(receivers as i64);
        }
        // Each question costs another run, so the node may forbid further ones. The reply is then
        // 0.
        let question = receivers_question(words[1], is_sharded);
        let may_ask = self.setting.may_ask_for_receivers
            || self.setting.answer_to(question.as_args()).is_some();
        let receivers = if may_ask { self.ask(question) } else { None };
        receivers.unwrap_or(Value::Integer(0))
    }

    /// The node's reply to a command. If the call lacks that reply, the run does not count.
    fn ask(&mut self, question: ArgsBuf) -> Option<Value> {
        let Some(reply) = self.setting.answer_to(question.as_args()) else {
            self.run.notes.ask(question);
            return None;
        };
        Some(parse_value(reply).ok()??.0)
    }
}

/// Whether a script that calls this command needs the reply of its client's node.
pub fn is_question(spec: &Spec) -> bool {
    let is_own = matches!(
        spec.route,
        Route::Local(Local::Time | Local::Ping | Local::Echo | Local::Select) | Route::Publish(_)
    );
    spec.is_of_node()
        && !is_own
        && !spec.has(Flag::Admin)
        && is_allowed(spec, Gate::ScriptSettings.level())
}

/// Whether scripts may call a command. Redis allows `WAIT` and `WAITAOF` since version 7.2.
pub(super) fn is_allowed(spec: &Spec, level: u8) -> bool {
    !spec.has(Flag::NoScript)
        || (Gate::ScriptSettings.is_open(level)
            && matches!(spec.route, Route::Local(Local::Wait | Local::WaitAof)))
}

/// The question for the receivers of a message: its command without the message.
pub fn receivers_question(channel: &[u8], is_sharded: bool) -> ArgsBuf {
    ArgsBuf::from_slices(&[if is_sharded { b"SPUBLISH" } else { b"PUBLISH" }, channel])
}
