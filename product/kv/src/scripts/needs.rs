//! A shard's answer to a script call: the script's reply, or a request for missing input.
//!
//! A replica encodes the answer while it applies the call, and the client's node decodes it
//! (`node-clients/src/scripts/job.rs`). A script can't return a RESP3 push. So every answer other
//! than the bare reply is a push: a tag, then the tag's data.
//!
//! | tag | data | meaning |
//! |---|---|---|
//! | `TEXT` | nothing | the script is not cached: send its text |
//! | `KEYS` | database and name of each key | these keys are needed, but remote or locked |
//! | `ALL` | nothing | all keys of all shards are needed |
//! | `SAID` | the reply, then the messages | the script ran, and publishes these messages |
//! | `MORE` | as for `SAID` | the script ran, and used undeclared keys |
//! | `SENT`, `BOTH` | the reply | like `SAID` and `MORE`, from level 6 on: the shard has published |
//!
//! The first three answers mean that nothing has changed. A message is three elements: 1 for
//! `SPUBLISH` or else 0, the channel, and the payload.

use crate::keyspace::Message;
use flotilla_resp::{Value, encode, parse_value};

/// The input that a script lacks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScriptNeeds {
    /// The script's source.
    pub text: bool,
    /// All keys.
    pub all: bool,
    /// These keys, each with its database.
    pub keys: Vec<(u8, Vec<u8>)>,
}

/// The outcome of a script call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ScriptReply {
    /// The script has run.
    Done(ScriptOutput),
    /// The script lacks input and has changed nothing.
    Needs(ScriptNeeds),
}

/// The results of a script, besides the effects of its commands.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScriptOutput {
    /// The script's reply in RESP3.
    pub reply: Vec<u8>,
    /// Below level 6: the messages that the client's node must publish.
    pub to_publish: Vec<Message>,
    /// From that level on: whether the script has published a message.
    pub has_published: bool,
    /// Whether the script used undeclared keys.
    pub used_undeclared_keys: bool,
}

impl ScriptNeeds {
    /// Whether nothing is missing.
    pub fn is_empty(&self) -> bool {
        !self.text && !self.all && self.keys.is_empty()
    }

    /// Appends the request as a reply. The reply names one need: the source, or else all keys, or
    /// else the listed keys.
    pub fn write_to(&self, out: &mut Vec<u8>) {
        let word: &[u8] = match self {
            Self { text: true, .. } => b"TEXT",
            Self { all: true, .. } => b"ALL",
            _ => b"KEYS",
        };
        let has_keys = word == b"KEYS";
        encode::push_header(out, 1 + if has_keys { 2 * self.keys.len() } else { 0 });
        encode::bulk(out, word);
        if !has_keys {
            return;
        }
        for (database, key) in &self.keys {
            encode::integer(out, (*database).into());
            encode::bulk(out, key);
        }
    }
}

impl ScriptOutput {
    /// Whether the reply alone is the answer.
    fn is_bare(&self) -> bool {
        self.to_publish.is_empty() && !self.has_published && !self.used_undeclared_keys
    }
}

impl ScriptReply {
    /// The encoded answer. A bare reply is not copied.
    pub(super) fn into_bytes(self) -> Vec<u8> {
        match self {
            Self::Done(output) if output.is_bare() => output.reply,
            answer => {
                let mut bytes = Vec::new();
                answer.write_to(&mut bytes);
                bytes
            }
        }
    }

    /// Appends the encoded answer.
    pub fn write_to(&self, out: &mut Vec<u8>) {
        match self {
            Self::Needs(needs) => needs.write_to(out),
            Self::Done(output) if output.is_bare() => out.extend_from_slice(&output.reply),
            Self::Done(ScriptOutput { reply, to_publish, has_published, used_undeclared_keys }) => {
                encode::push_header(out, 2 + 3 * to_publish.len());
                let tag = match (has_published, used_undeclared_keys) {
                    (false, false) => b"SAID",
                    (false, true) => b"MORE",
                    (true, false) => b"SENT",
                    (true, true) => b"BOTH",
                };
                encode::bulk(out, tag);
                encode::bulk(out, reply);
                for Message { is_sharded, channel, message } in to_publish {
                    encode::integer(out, i64::from(*is_sharded));
                    encode::bulk(out, channel);
                    encode::bulk(out, message);
                }
            }
        }
    }

    /// Decodes an answer. Anything that is not a push is the script's own reply.
    pub fn read(reply: &[u8]) -> Self {
        let done = || Self::Done(ScriptOutput { reply: reply.to_vec(), ..ScriptOutput::default() });
        let Some(b'>') = reply.first() else { return done() };
        let Ok(Some((Value::Push(elements), _))) = parse_value(reply) else { return done() };
        let mut elements = elements.into_iter();
        // The next element. The only integers are a flag and a database, so one byte holds each.
        let mut bytes = || match elements.next()? {
            Value::Bulk(bytes) => Some(bytes),
            Value::Integer(number) => Some(vec![number as u8]),
            _ => None,
        };
        let word = bytes().unwrap_or_default();
        let mut needs = ScriptNeeds::default();
        match word.as_slice() {
            b"TEXT" => needs.text = true,
            b"ALL" => needs.all = true,
            b"SAID" | b"MORE" | b"SENT" | b"BOTH" => {
                let has_published = word == b"SENT" || word == b"BOTH";
                let used_undeclared_keys = word == b"MORE" || word == b"BOTH";
                let reply = bytes().unwrap_or_default();
                let mut to_publish = Vec::new();
                while let Some(number) = bytes() {
                    let is_sharded = number == [1];
                    let channel = bytes().unwrap_or_default();
                    let message = bytes().unwrap_or_default();
                    to_publish.push(Message { is_sharded, channel, message });
                }
                return Self::Done(ScriptOutput {
                    reply,
                    to_publish,
                    has_published,
                    used_undeclared_keys,
                });
            }
            _ => {
                // The tag is `KEYS`.
                while let Some(database) = bytes() {
                    let database = database.first().copied().unwrap_or_default();
                    needs.keys.push((database, bytes().unwrap_or_default()));
                }
            }
        }
        Self::Needs(needs)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_is_read_as_it_was_written() {
        let keys = vec![(0, b"a".to_vec()), (15, b"".to_vec())];
        let (channel, message) = (b"news".to_vec(), b"x".to_vec());
        let to_publish = vec![Message { is_sharded: true, channel, message }, Message::default()];
        let done = ScriptOutput { reply: b"*1\r\n:1\r\n".to_vec(), ..ScriptOutput::default() };
        for reply in [
            ScriptReply::Done(done.clone()),
            ScriptReply::Done(ScriptOutput { used_undeclared_keys: true, ..done.clone() }),
            ScriptReply::Done(ScriptOutput { has_published: true, ..done.clone() }),
            ScriptReply::Done(ScriptOutput { to_publish, ..done }),
            ScriptReply::Needs(ScriptNeeds { keys, ..ScriptNeeds::default() }),
            ScriptReply::Needs(ScriptNeeds { text: true, ..ScriptNeeds::default() }),
            ScriptReply::Needs(ScriptNeeds { all: true, ..ScriptNeeds::default() }),
        ] {
            let mut out = Vec::new();
            reply.write_to(&mut out);
            assert_eq!(ScriptReply::read(&out), reply);
        }
    }
}
