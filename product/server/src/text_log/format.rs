//! Formats a record of the text log as one line: `time level message key=value`, or a JSON object.
//! `text_log.rs` writes the line.
//!
//! Any part may hold a client's text. Control characters are escaped, so that such text neither
//! forges a line nor steers a terminal.

use std::fmt::Write as _;

use flotilla_shard::NodeId;
use log::kv::{self, Key, VisitSource};
use log::{Level, Record};
use serde_json::Value;

use crate::timestamp::utc;

/// These limits keep a line within the 4,096 bytes that a writable pipe takes without blocking.
const MESSAGE_BYTES_MAX: usize = 1_500;
const FIELD_BYTES_MAX: usize = 400;

/// The fields that are numbers in JSON. A field has one type, whatever a client sends.
const NUMBERS: [&str; 12] = [
    "shard",
    "term",
    "leader",
    "peer",
    "db",
    "times",
    "lines",
    "slots",
    "id",
    "from_shard",
    "to_shard",
    "millis",
];

/// The format of the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogFormat {
    /// `time level message key=value`
    #[default]
    Text,
    /// One JSON object a line.
    Json,
}

/// A record whose texts are printable and bounded.
#[derive(Clone, Debug)]
pub(super) struct Line {
    pub(super) level: Level,
    /// The record's target without our prefix, such as `election`. Only JSON shows the topic.
    pub(super) topic: String,
    /// The node, if several nodes write to one log.
    pub(super) node: Option<NodeId>,
    pub(super) message: String,
    /// Names and values. A name comes from our code, and is written without escapes.
    pub(super) fields: Vec<(String, String)>,
}

impl Line {
    /// Creates a line without a node and without fields.
    pub(super) fn new(level: Level, topic: &str, message: &str) -> Self {
        let message = printable(message, MESSAGE_BYTES_MAX);
        Self { level, topic: topic.to_owned(), node: None, message, fields: Vec::new() }
    }

    /// Converts a record of the crate `log`, with its fields.
    pub(super) fn of(record: &Record<'_>, node: Option<NodeId>) -> Self {
        let topic = record.target().trim_start_matches("flotilla::");
        let mut line =
            Self { node, ..Self::new(record.level(), topic, &record.args().to_string()) };
        record.key_values().visit(&mut line).expect("the visitor never fails");
        line
    }

    /// The line with its newline.
    pub(super) fn text(&self, format: LogFormat, wall_ms: u64) -> String {
        let level = match self.level {
            Level::Trace | Level::Debug => "debug",
            Level::Info => "info",
            Level::Warn => "warning",
            Level::Error => "error",
        };
        match format {
            LogFormat::Text => self.plain(&utc(wall_ms), level),
            LogFormat::Json => self.json(&utc(wall_ms), level),
        }
    }

    fn plain(&self, time: &str, level: &str) -> String {
        let node = self.node.map_or_else(String::new, |node| format!(" node={node}"));
        let mut text = format!("{time} {level}{node} {}", self.message);
        for (name, value) in &self.fields {
            // A value that could pass for several fields is quoted. Writing to a `String` can't
            // fail.
            let _ = if value.is_empty() || value.contains([' ', '"', '=']) {
                write!(text, " {name}={}", Value::from(value.as_str()))
            } else {
                write!(text, " {name}={value}")
            };
        }
        text + "\n"
    }

    fn json(&self, time: &str, level: &str) -> String {
        // The object is joined by hand, so that its fields keep this order.
        let head =
            [("time", time), ("level", level), ("topic", &self.topic), ("message", &self.message)];
        let head = head.into_iter().map(|(name, text)| (name, Value::from(text)));
        let fields = self.fields.iter().map(|(name, value)| {
            let number = value.parse::<u64>().ok().filter(|_| NUMBERS.contains(&name.as_str()));
            (name.as_str(), number.map_or_else(|| value.as_str().into(), Value::from))
        });
        let pairs = head.chain(self.node.map(|node| ("node", node.0.into()))).chain(fields);
        let pairs: Vec<_> = pairs.map(|(name, value)| format!("\"{name}\":{value}")).collect();
        format!("{{{}}}\n", pairs.join(","))
    }
}

impl VisitSource<'_> for Line {
    fn visit_pair(&mut self, key: Key<'_>, value: kv::Value<'_>) -> Result<(), kv::Error> {
        self.fields.push((key.to_string(), printable(&value.to_string(), FIELD_BYTES_MAX)));
        Ok(())
    }
}

/// Escapes control characters and invisible ones, and truncates the text after about `bytes_max`.
fn printable(text: &str, bytes_max: usize) -> String {
    let mut shown = String::new();
    for letter in text.chars() {
        match letter {
            _ if shown.len() >= bytes_max => return shown + "...",
            ' '..='~' => shown.push(letter),
            _ => shown.extend(letter.escape_debug()),
        }
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(format: LogFormat, user: &str) -> String {
        let fields = [("user", user), ("shard", "3")];
        let mut record = Record::builder();
        record.level(Level::Warn).target("flotilla::access").args(format_args!("login failed"));
        Line::of(&record.key_values(&fields).build(), Some(NodeId(2))).text(format, 0)
    }

    #[test]
    fn fields_follow_the_message() {
        let expected =
            "1970-01-01T00:00:00.000Z warning node=2 login failed user=\"a b=\\\"\" shard=3\n";
        assert_eq!(text(LogFormat::Text, "a b=\""), expected);
        let json: Value = serde_json::from_str(&text(LogFormat::Json, "7")).expect("valid JSON");
        assert_eq!((&json["user"], &json["shard"]), (&"7".into(), &3.into()));
        assert_eq!((&json["topic"], &json["node"]), (&"access".into(), &2.into()));
    }

    #[test]
    fn hostile_text_stays_in_one_short_printable_line() {
        for format in [LogFormat::Text, LogFormat::Json] {
            let line = text(format, &"\r\n\x1b[2J\u{9b}\u{2028}\u{202e}\x7f\0".repeat(1_000));
            assert!(line.trim_end().bytes().all(|byte| (b' '..=b'~').contains(&byte)), "{line}");
            assert!(line.len() < 1_000);
        }
    }
}
