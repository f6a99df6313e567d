//! Limits the rate of each kind of line, so that a flood of one kind hides no other.
//!
//! Lines are of one kind if they have the same node, level and topic, and their messages begin with
//! the same words, apart from numbers and addresses. Errors have no limit.
//!
//! The first line of a kind opens a time window, in which a fixed number of such lines pass. When
//! `text_log.rs` ends the window, one line reports how many were suppressed.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use flotilla_shard::NodeId;
use log::Level;

use super::format::Line;

/// The time in which the lines of a kind are counted.
const WINDOW: Duration = Duration::from_secs(10);
/// The lines of one kind in a window; a node may win this many elections at once.
const LINES_MAX: u64 = 100;
/// The warnings of one kind in a window. Fewer, since strangers can cause warnings.
const WARNINGS_MAX: u64 = 20;
/// Only this many characters of a message tell kinds apart.
const KIND_LETTERS: usize = 32;
/// Beyond this many open windows, new kinds share one window for each topic.
const KINDS_MAX: usize = 512;

/// The lines that share a window.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Kind {
    node: Option<NodeId>,
    level: Level,
    topic: String,
    /// The start of the message, without the words that have a digit.
    letters: String,
}

/// The open windows.
#[derive(Debug, Default)]
pub(super) struct RateLimit {
    windows: BTreeMap<Kind, Window>,
}

#[derive(Debug)]
struct Window {
    ends_at: Instant,
    /// All lines in this window, including the suppressed ones.
    lines: u64,
    last_suppressed: Option<Line>,
}

impl RateLimit {
    /// Counts a line, and returns whether the line may be written.
    pub(super) fn admits(&mut self, line: &Line, now: Instant) -> bool {
        let words = line.message.split(' ').filter(|word| !word.contains(char::is_numeric));
        let letters = words.flat_map(str::chars).take(KIND_LETTERS);
        let mut kind = Kind {
            node: line.node,
            level: line.level,
            topic: line.topic.clone(),
            letters: letters.collect(),
        };
        // Messages may hold a client's text, so the number of kinds needs a bound.
        if self.windows.len() >= KINDS_MAX && !self.windows.contains_key(&kind) {
            kind.letters.clear();
        }
        let new = Window { ends_at: now + WINDOW, lines: 0, last_suppressed: None };
        let window = self.windows.entry(kind).or_insert(new);
        window.lines += 1;
        window.last_suppressed = (window.lines > lines_max(line.level)).then(|| line.clone());
        window.last_suppressed.is_none()
    }

    /// Ends the windows that are over. Returns a summary of each window with suppressed lines.
    pub(super) fn end_windows(&mut self, now: Instant) -> Vec<Line> {
        let summary = |(_, window): (Kind, Window)| {
            let mut line = window.last_suppressed?;
            line.message = format!("suppressed similar lines; the last was: {}", line.message);
            let suppressed = window.lines - lines_max(line.level);
            line.fields.push(("lines".to_owned(), suppressed.to_string()));
            Some(line)
        };
        self.windows.extract_if(.., |_, window| window.ends_at <= now).filter_map(summary).collect()
    }
}

fn lines_max(level: Level) -> u64 {
    match level {
        Level::Error => u64::MAX,
        Level::Warn => WARNINGS_MAX,
        Level::Info | Level::Debug | Level::Trace => LINES_MAX,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flood_is_counted_and_hides_no_other_kind() {
        let (mut limit, now) = (RateLimit::default(), Instant::now());
        let line = |message: &str| Line::new(Level::Warn, "access", message);
        let written = (0..1_000).filter(|it| limit.admits(&line(&format!("login {it}")), now));
        assert_eq!(written.count(), 20);
        assert!(limit.admits(&line("permission denied"), now));
        assert!(limit.end_windows(now + WINDOW / 2).is_empty());
        let [summary] = &limit.end_windows(now + WINDOW)[..] else { panic!("one kind flooded") };
        assert_eq!(summary.fields, [("lines".to_owned(), "980".to_owned())]);
        assert!(limit.admits(&line("login 1"), now + WINDOW));
    }
}
