//! The notes of a script for its client's node: questions, denials, and its commands.
//!
//! A script runs in a shard, but only its client's node can answer a command such as `INFO`, write
//! the `ACL LOG`, or show a command to monitors. Notes wrap a shard's [answer](super::needs) in a
//! RESP3 push: `NOTE`, the answer, and then a tag and a text for each note.
//!
//! | tag | text |
//! |---|---|
//! | `Q` | a node-local command whose reply the script lacks; nothing has changed |
//! | `C`, `K`, `H` | the command, key or channel that the user was denied |
//! | others | see [`ScriptCalls`] |

use flotilla_resp::encode;

use super::ScriptCalls;
use super::ScriptReply;
use crate::args::{Args, ArgsBuf};
use crate::execute::compound::next_bulk;
use crate::permissions::Denied;

/// One run keeps at most this many questions, and as many denials.
const NOTES_MAX: usize = 128;

/// The first element of an answer with notes.
const MARK: &[u8] = b"$4\r\nNOTE\r\n";

const DENIALS: [(Denied, &[u8]); 3] =
    [(Denied::Command, b"C"), (Denied::Key(0), b"K"), (Denied::Channel(0), b"H")];

/// The notes of one run of a script.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ScriptNotes {
    /// The node-local commands whose replies the script lacks. With any, the run does not count.
    pub questions: Vec<ArgsBuf>,
    /// The denied commands, keys and channels. Argument positions are not kept.
    pub denials: Vec<(Denied, Vec<u8>)>,
    /// The script's commands, if the call's setting asks for them.
    pub calls: ScriptCalls,
}

impl ScriptNotes {
    /// Splits a shard's answer into the notes and the rest; `None` if the answer has no notes.
    pub fn read(answer: &[u8]) -> Option<(Self, Vec<u8>)> {
        Self::split(answer).map(|(notes, inner)| (notes, inner.to_vec()))
    }

    /// Like `read`, without a copy. Malformed notes give `None` too.
    fn split(answer: &[u8]) -> Option<(Self, &[u8])> {
        let push = answer.strip_prefix(b">")?;
        let header_len = push.iter().position(|byte| *byte == b'$')?;
        let mut rest = push[header_len..].strip_prefix(MARK)?;
        let inner = next_bulk(&mut rest)?;
        let mut notes = Self::default();
        while let Some(tag) = next_bulk(&mut rest)
            && let Some(text) = next_bulk(&mut rest)
        {
            match DENIALS.iter().find(|(_, known)| *known == tag) {
                Some((denied, _)) => notes.denials.push((*denied, text.to_vec())),
                None if tag == b"Q" => notes.questions.push(Args::parse(text).ok()?.into()),
                None => notes.calls.read(tag, text)?,
            }
        }
        Some((notes, inner))
    }

    /// The notes and the script's own reply, if the script has run and the answer has nothing else.
    #[inline]
    pub fn with_bare_reply(answer: &[u8]) -> Option<(Self, &[u8])> {
        let (notes, reply) = Self::split(answer).unwrap_or_else(|| (Self::default(), answer));
        (notes.questions.is_empty() && !reply.starts_with(b">")).then_some((notes, reply))
    }

    /// Adds the notes in a shard's answer to these, and decodes the rest of the answer.
    pub fn take_from(&mut self, answer: &[u8]) -> ScriptReply {
        let Some((notes, rest)) = Self::split(answer) else { return ScriptReply::read(answer) };
        if self.count() == 0 {
            *self = notes;
        } else {
            self.extend(notes);
        }
        ScriptReply::read(rest)
    }

    /// Adds the notes of another run.
    pub fn extend(&mut self, other: Self) {
        self.calls.extend(other.calls);
        other.questions.into_iter().for_each(|question| self.ask(question));
        other.denials.iter().for_each(|(denied, object)| self.deny(*denied, object));
    }

    /// Adds a question. One beyond the limit is left for a later run.
    pub(super) fn ask(&mut self, question: ArgsBuf) {
        if self.questions.len() < NOTES_MAX && !self.questions.contains(&question) {
            self.questions.push(question);
        }
    }

    pub(super) fn deny(&mut self, denied: Denied, object: &[u8]) {
        if self.denials.len() < NOTES_MAX {
            self.denials.push((denied, object.to_vec()));
        }
    }

    fn count(&self) -> usize {
        self.questions.len() + self.denials.len() + self.calls.note_count()
    }

    /// Appends an answer, with the notes if there are any.
    pub(crate) fn write_around(&self, answer: &[u8], out: &mut Vec<u8>) {
        let count = self.count();
        if count == 0 {
            return out.extend_from_slice(answer);
        }
        encode::push_header(out, 2 + 2 * count);
        out.extend_from_slice(MARK);
        encode::bulk(out, answer);
        let mut put = |words: [&[u8]; 2]| words.into_iter().for_each(|it| encode::bulk(out, it));
        self.calls.write(&mut put);
        self.questions.iter().for_each(|question| put([b"Q", question.as_args().bytes()]));
        for (denied, object) in &self.denials {
            let kind = std::mem::discriminant(denied);
            let tag = DENIALS.iter().find(|(known, _)| std::mem::discriminant(known) == kind);
            put([tag.map_or(b"C", |(_, tag)| tag), object]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notes_are_read_as_they_were_written() {
        let written = |notes: &ScriptNotes| {
            let mut out = Vec::new();
            notes.write_around(MARK, &mut out);
            out
        };
        let mut notes = ScriptNotes::default();
        assert_eq!(ScriptNotes::read(&written(&notes)), None, "the script's own reply");
        (0..2).for_each(|_| notes.ask(ArgsBuf::from_slices(&[b"INFO"])));
        for (denied, tag) in &DENIALS {
            notes.deny(*denied, tag);
        }
        assert_eq!(notes.questions.len(), 1);
        assert_eq!(ScriptNotes::read(&written(&notes)), Some((notes, b"$4\r\nNOTE\r\n".to_vec())));
    }
}
