//! The output of a [dialogue](super::dialogues): what the shards execute, and what clients get.
//!
//! | line | meaning |
//! |---|---|
//! | `s2 logs A, B` | shard 2 applies an entry with these commands |
//! | `s2 reads A => 9 B` | its leader answers a read with so many bytes |
//! | `s2 leases A` | a replica answers a read by its lease |
//! | `c7 gets …`, `c7 is closed` | the bytes for client 7; the end of its connection |
//! | `20 ms: …` | the time since the start of a `wait` |
//!
//! Internal commands appear without `FLOTILLA` and without their transaction's id. `<9 B>` stands
//! for a long or binary word, and `@1` for a database.

use std::cell::RefCell;
use std::collections::BTreeMap;

use flotilla_kv::Args;
use flotilla_kv::entry::EntryView;
use flotilla_node_base::log_line::LogLevel;
use flotilla_node_base::probe::{self, ReadId, Step};
use flotilla_node_shards::replica::payload_of;
use flotilla_shard::ShardId;

use super::Host;
use super::dialogues::FIRST_CONN;

/// The internal commands whose first three arguments are an id.
const WITH_ID: &str = "HOLD RUN RESOLVE FINISH deliver CLOSE WATCH UNWATCH read_locked compute";
/// The reads by which a node keeps its users and functions current.
const ROUTINE: &str = "VERSIONS DOCUMENTS";
const WORD_BYTES_MAX: usize = 16;
const WORDS_MAX: usize = 9;
const COMMANDS_MAX: usize = 7;
const REPLY_LETTERS_MAX: usize = 240;

thread_local! {
    /// The steps of the shards since the last [`Transcript::record`].
    static STEPS: RefCell<Vec<(ShardId, Seen)>> = const { RefCell::new(Vec::new()) };
}

enum Seen {
    Entry { index: u64 },
    Read { text: String, reply_bytes: usize },
    Leased { text: String },
}

/// The lines of the running command.
#[derive(Default)]
pub(super) struct Transcript {
    /// The arguments of the last `show`.
    selection: Vec<String>,
    lines: Vec<String>,
    /// For `show counts`: the number of requests and their bytes, by verb.
    counts: BTreeMap<String, (usize, usize)>,
    /// The words of the last simple reply that had several.
    last_words: Vec<String>,
}

impl Transcript {
    /// Shows all that follows.
    pub(super) fn begin(host: &mut Host) -> Self {
        probe::install(Some(on_step));
        STEPS.take();
        host.log_lines.clear();
        Self { selection: vec!["all".to_owned()], ..Self::default() }
    }

    pub(super) fn select(&mut self, words: &[String]) {
        self.selection = words.to_vec();
    }

    /// Replaces `$2` with that word of an earlier reply.
    pub(super) fn resolve<'a>(&'a self, word: &'a str) -> &'a str {
        let position = word.strip_prefix('$').and_then(|digits| digits.parse::<usize>().ok());
        position.map_or(word, |position| &self.last_words[position - 1])
    }

    /// Adds the lines of the last turns.
    pub(super) fn record(&mut self, host: &mut Host, elapsed_ms: u64) {
        let mut lines = Vec::new();
        for (shard, seen) in STEPS.take() {
            lines
                .extend(self.line_of(host, shard, seen).map(|line| format!("s{} {line}", shard.0)));
        }
        lines.extend(self.lines_of_clients(host));
        lines.extend(host.warnings.drain(..).map(|text| format!("warning: {text}")));
        let warnings = host.log_lines.drain(..).filter(|line| line.level == LogLevel::Warning);
        lines.extend(warnings.map(|line| format!("warning: {}", line.message)));
        let time = if elapsed_ms > 0 { format!("{elapsed_ms} ms: ") } else { String::new() };
        self.lines.extend(folded(&lines).into_iter().map(|line| format!("{time}{line}")));
    }

    /// Removes and returns the lines so far.
    pub(super) fn take(&mut self) -> String {
        let mut lines = std::mem::take(&mut self.lines);
        let counts = std::mem::take(&mut self.counts).into_iter();
        // The lengths of ids and times must not count.
        let counts = counts.map(|(verb, (count, bytes))| match bytes / 1_000 {
            0 => format!("{count} {verb}"),
            kilobytes => format!("{count} {verb} ({kilobytes} kB)"),
        });
        let counts: Vec<String> = counts.collect();
        if self.shows("counts") && !counts.is_empty() {
            lines.insert(0, counts.join(", "));
        }
        if self.shows("nothing") { String::new() } else { lines.join("\n") }
    }

    fn line_of(&mut self, host: &Host, shard: ShardId, seen: Seen) -> Option<String> {
        match seen {
            Seen::Leased { text } => self.count(&text, 0).then(|| format!("leases {text}")),
            Seen::Read { text, reply_bytes } => {
                self.count(&text, reply_bytes).then(|| format!("reads {text} => {reply_bytes} B"))
            }
            Seen::Entry { index } => {
                let stored = &host.disk[&shard];
                let mut entries = stored.compacted.iter().chain(&stored.entries);
                let entry = entries.rfind(|it| it.index.0 == index)?;
                let mut commands = commands_in(payload_of(entry));
                commands.retain(|(text, bytes)| self.count(text, *bytes));
                let texts: Vec<String> = commands.into_iter().map(|(text, _)| text).collect();
                let texts = cut(folded(&texts), COMMANDS_MAX);
                (!texts.is_empty()).then(|| format!("logs {}", texts.join(", ")))
            }
        }
    }

    /// Counts a request, and returns whether it gets a line.
    fn count(&mut self, text: &str, bytes: usize) -> bool {
        let verb = text.split(' ').next().unwrap_or_default();
        if is_among(verb, ROUTINE) {
            return false;
        }
        let (count, sum) = self.counts.entry(verb.to_owned()).or_default();
        *count += 1;
        *sum += bytes;
        self.shows("all") || self.shows(verb)
    }

    /// Clients in a row that get the same bytes share a line.
    fn lines_of_clients(&mut self, host: &mut Host) -> Vec<String> {
        let answered = host.answers.iter_mut().filter(|(_, answer)| !answer.is_empty());
        let answers: Vec<(u64, String)> =
            answered.map(|(conn, answer)| (conn.0 - FIRST_CONN, std::mem::take(answer))).collect();
        let mut lines = Vec::new();
        for same in answers.chunk_by(|one, next| one.0 + 1 == next.0 && one.1 == next.1) {
            let (first, answer) = &same[0];
            if let Some(line) = answer.lines().find(|it| it.starts_with('+') && it.contains(' ')) {
                self.last_words = line.split(' ').map(str::to_owned).collect();
            }
            let clients = match same {
                [_, .., (last, _)] => format!("c{first}..{last} get"),
                _ => format!("c{first} gets"),
            };
            if !self.shows("mute") {
                lines.push(format!("{clients} {}", self.text_of_reply(answer)));
            }
        }
        lines.extend(host.closed.drain(..).map(|it| format!("c{} is closed", it.0 - FIRST_CONN)));
        lines
    }

    /// The words of replies, without lengths and binary bytes. `show ~TEXT` selects some lines.
    fn text_of_reply(&self, answer: &str) -> String {
        let wanted: Vec<_> = self.selection.iter().filter_map(|it| it.strip_prefix('~')).collect();
        let is_shown = |line: &&str| {
            let is_length = line.get(1..).is_some_and(|rest| rest.parse::<u64>().is_ok())
                && line.starts_with(['$', '*']);
            !is_length && (wanted.is_empty() || wanted.iter().any(|text| line.contains(text)))
        };
        let lines = answer.lines().filter(is_shown);
        let words = lines.flat_map(|line| line.split(|letter: char| !letter.is_ascii_graphic()));
        let words: Vec<String> = words.filter(|it| !it.is_empty()).map(str::to_owned).collect();
        let text = folded(&words).join(" ");
        match text.len() {
            1..=REPLY_LETTERS_MAX => text,
            _ => format!("{text:.40}<{} B>", answer.len()),
        }
    }

    fn shows(&self, word: &str) -> bool {
        self.selection.iter().any(|selected| selected == word)
    }
}

fn on_step(shard: ShardId, step: Step<'_>) {
    let seen = match step {
        Step::Applied(table, _) => Seen::Entry { index: table.applied_index() },
        Step::Replied(it) if it.read == ReadId::Leased => Seen::Leased { text: text_of(it.args) },
        Step::Replied(it) | Step::RepliedAtCut(it) => {
            Seen::Read { text: text_of(it.args), reply_bytes: it.bytes.len() }
        }
        _ => return,
    };
    STEPS.with_borrow_mut(|steps| steps.push((shard, seen)));
}

/// The text and the length of each command in an entry.
fn commands_in(payload: &[u8]) -> Vec<(String, usize)> {
    // A verdict has format 4, and its outcome in byte 11.
    if payload.first() == Some(&4) {
        return vec![(["verdict fail", "verdict run"][usize::from(payload[11])].to_owned(), 0)];
    }
    let Ok(entry) = EntryView::parse(payload) else { return Vec::new() };
    let commands = entry.chunks().flat_map(|chunk| chunk.commands());
    commands.map(|command| (text_of(command.args), command.args.bytes().len())).collect()
}

fn text_of(args: Args<'_>) -> String {
    let mut words: Vec<String> = args.iter().map(text_of_word).collect();
    if words[0] == "FLOTILLA" {
        words.remove(0);
        if is_among(&words[0], WITH_ID) {
            words.drain(1..4);
        } else if words[0] == "EVAL" {
            words.truncate(1);
        }
    }
    words.retain(|word| !word.is_empty());
    let mut words = cut(words, WORDS_MAX);
    words.extend((args.database() > 0).then(|| format!("@{}", args.database())));
    words.join(" ")
}

fn text_of_word(word: &[u8]) -> String {
    if word.len() <= WORD_BYTES_MAX && word.iter().all(u8::is_ascii_graphic) {
        return String::from_utf8_lossy(word).into_owned();
    }
    match Args::parse(word) {
        Ok(inner) if inner.name().is_some() => format!("({})", text_of(inner)),
        _ => format!("<{} B>", word.len()),
    }
}

/// Writes equal neighbours once, with their number.
fn folded(texts: &[String]) -> Vec<String> {
    let fold = |same: &[String]| match same {
        [only] => only.clone(),
        _ => format!("{} ×{}", same[0], same.len()),
    };
    texts.chunk_by(String::eq).map(fold).collect()
}

fn cut(mut texts: Vec<String>, most: usize) -> Vec<String> {
    if texts.len() > most {
        let more = texts.split_off(most - 1).len();
        texts.push(format!("and {more} more"));
    }
    texts
}

fn is_among(word: &str, words: &str) -> bool {
    words.split(' ').any(|known| known == word)
}
