//! The settings that `CONFIG SET` stores on a node.
//!
//! Applications and test suites also set Redis's settings for memory layout, defragmentation, the
//! sampling of eviction and dumps at their start, and restore them at the end. A node accepts and
//! stores those, within Redis's limits, but ignores them: it has one layout for all sizes, always
//! compacts, frees memory incrementally and syncs every write. Sources: `redis.conf` and the
//! replies of Redis 7.4.

mod output_limits;

use std::collections::BTreeMap;

pub(crate) use output_limits::OutputLimit;
use output_limits::OutputLimits;

use crate::limits::SETTING_BYTES_MAX;
use crate::log_line::LogLevel;
use crate::shards::max_memory::size_bytes;

const OUTPUT_LIMITS: &str = "client-output-buffer-limit";

/// The type of a setting's value.
#[derive(Clone, Copy, Debug)]
enum ValueType {
    /// `yes` or `no`.
    Flag,
    /// An integer in this inclusive range.
    Integer(i64, i64),
    /// One of these words.
    Choice(&'static [&'static str]),
    /// A number of bytes, or a percentage.
    BytesOrPercent,
    /// Any text.
    Text,
    /// Letters for classes of keyspace events.
    Events,
}

const COUNT: ValueType = ValueType::Integer(0, i64::MAX);

/// Each setting's name, default and type.
const KNOWN: &[(&str, &str, ValueType)] = &[
    ("active-defrag-cycle-max", "25", ValueType::Integer(1, 99)),
    ("active-defrag-cycle-min", "1", ValueType::Integer(1, 99)),
    ("active-defrag-ignore-bytes", "104857600", ValueType::Integer(1, i64::MAX)),
    ("active-defrag-threshold-lower", "10", ValueType::Integer(0, 1000)),
    ("active-defrag-threshold-upper", "100", ValueType::Integer(0, 1000)),
    ("active-expire-effort", "1", ValueType::Integer(1, 10)),
    ("activedefrag", "yes", ValueType::Flag),
    ("activerehashing", "yes", ValueType::Flag),
    ("aof-use-rdb-preamble", "yes", ValueType::Flag),
    ("auto-aof-rewrite-min-size", "67108864", COUNT),
    ("auto-aof-rewrite-percentage", "100", ValueType::Integer(0, i32::MAX as i64)),
    ("busy-reply-threshold", "5000", COUNT),
    ("dynamic-hz", "yes", ValueType::Flag),
    ("hash-max-listpack-entries", "128", COUNT),
    ("hash-max-listpack-value", "64", COUNT),
    ("hll-sparse-max-bytes", "3000", COUNT),
    ("hz", "10", ValueType::Integer(0, i32::MAX as i64)),
    ("latency-monitor-threshold", "0", COUNT),
    ("lazyfree-lazy-eviction", "no", ValueType::Flag),
    ("lazyfree-lazy-expire", "no", ValueType::Flag),
    ("lazyfree-lazy-server-del", "no", ValueType::Flag),
    ("lazyfree-lazy-user-del", "no", ValueType::Flag),
    ("lazyfree-lazy-user-flush", "no", ValueType::Flag),
    ("lfu-decay-time", "1", ValueType::Integer(0, i32::MAX as i64)),
    ("lfu-log-factor", "10", ValueType::Integer(0, i32::MAX as i64)),
    ("list-compress-depth", "0", ValueType::Integer(0, i32::MAX as i64)),
    ("list-max-listpack-size", "-2", ValueType::Integer(i32::MIN as i64, i32::MAX as i64)),
    (
        "loglevel",
        "notice",
        ValueType::Choice(&["debug", "verbose", "notice", "warning", "nothing"]),
    ),
    // Keyspace notifications go to all subscribers, regardless of this setting.
    ("notify-keyspace-events", "", ValueType::Events),
    ("maxmemory-clients", "0", ValueType::BytesOrPercent),
    ("maxmemory-eviction-tenacity", "10", ValueType::Integer(0, 100)),
    ("maxmemory-samples", "5", ValueType::Integer(1, 64)),
    ("rdb-save-incremental-fsync", "yes", ValueType::Flag),
    ("rdbcompression", "yes", ValueType::Flag),
    ("sanitize-dump-payload", "yes", ValueType::Choice(&["no", "yes", "clients"])),
    ("save", "", ValueType::Text),
    ("set-max-intset-entries", "512", COUNT),
    ("set-max-listpack-entries", "128", COUNT),
    ("set-max-listpack-value", "64", COUNT),
    ("slowlog-log-slower-than", "10000", ValueType::Integer(-1, i64::MAX)),
    ("slowlog-max-len", "128", COUNT),
    ("stop-writes-on-bgsave-error", "yes", ValueType::Flag),
    ("stream-node-max-bytes", "4096", COUNT),
    ("stream-node-max-entries", "100", COUNT),
    ("timeout", "0", ValueType::Integer(0, i32::MAX as i64)),
    ("tracking-table-max-keys", "1000000", COUNT),
    ("zset-max-listpack-entries", "128", COUNT),
    ("zset-max-listpack-value", "64", COUNT),
];

/// Names from before Redis 7, each with its current name.
const OLD_NAMES: [(&str, &str); 6] = [
    ("hash-max-ziplist-entries", "hash-max-listpack-entries"),
    ("hash-max-ziplist-value", "hash-max-listpack-value"),
    ("list-max-ziplist-size", "list-max-listpack-size"),
    ("lua-time-limit", "busy-reply-threshold"),
    ("zset-max-ziplist-entries", "zset-max-listpack-entries"),
    ("zset-max-ziplist-value", "zset-max-listpack-value"),
];

/// The settings that clients have changed on this node.
#[derive(Clone, Debug, Default)]
pub(crate) struct Settings {
    changed: BTreeMap<&'static str, String>,
    output_limits: OutputLimits,
}

/// A setting's name and new value.
pub(crate) type Changed = (&'static str, String);

impl Settings {
    /// The settings of a node that starts with this log level.
    pub(crate) fn new(log_level: LogLevel) -> Self {
        Self { changed: [("loglevel", log_level.setting().to_owned())].into(), ..Self::default() }
    }

    /// The setting `loglevel`.
    pub(crate) fn log_level(&self) -> LogLevel {
        LogLevel::parse(self.text("loglevel")).expect("every choice names a level")
    }

    /// All settings and their values, some under two names.
    pub(crate) fn all(&self) -> impl Iterator<Item = Changed> {
        let value =
            |name, first: &str| self.changed.get(name).cloned().unwrap_or_else(|| first.to_owned());
        let known = KNOWN.iter().flat_map(move |(name, first, _)| {
            let old = OLD_NAMES.iter().find(|(_, current)| current == name);
            let old = old.map(|(old, _)| (*old, value(name, first)));
            [Some((*name, value(name, first))), old].into_iter().flatten()
        });
        known.chain([(OUTPUT_LIMITS, self.output_limits.to_string())])
    }

    /// The value of a setting.
    pub(crate) fn text(&self, name: &str) -> &str {
        let first = || KNOWN.iter().find(|(known, ..)| *known == name).map(|(_, first, _)| *first);
        self.changed.get(name).map(String::as_str).or_else(first).expect("a known setting")
    }

    /// The value of an integer setting.
    pub(crate) fn number(&self, name: &str) -> i64 {
        self.text(name).parse().expect("an integer setting")
    }

    /// The setting `stream-node-max-entries`, unless that is the default or sets no limit.
    pub(crate) fn stream_block_entries(&self) -> Option<u64> {
        let entries = self.number("stream-node-max-entries").unsigned_abs();
        (!matches!(entries, 0 | 100)).then_some(entries)
    }

    /// The setting `maxmemory-clients` in bytes, unless it is 0.
    pub(crate) fn clients_memory(&self, max_memory: u64) -> Option<u64> {
        let text = self.text("maxmemory-clients");
        let bytes = match text.strip_suffix('%') {
            Some(percent) => max_memory / 100 * percent.parse::<u64>().ok()?,
            None => text.parse().ok()?,
        };
        (bytes > 0).then_some(bytes)
    }

    /// The limits on the unsent bytes of a subscriber, or of any other client.
    pub(crate) fn output_limit(&self, is_subscriber: bool) -> OutputLimit {
        self.output_limits.of(is_subscriber)
    }

    /// The most bytes that a shard keeps for a Redis replica.
    pub(crate) fn replica_bytes_max(&self) -> u64 {
        Some(self.output_limits.of_replicas().hard_bytes).filter(|it| *it > 0).unwrap_or(u64::MAX)
    }

    /// Parses and validates a new value. Returns `None` if there is no such setting.
    pub(crate) fn read(&self, name: &str, value: &[u8]) -> Option<Result<Changed, String>> {
        if name == OUTPUT_LIMITS {
            let limits = self.output_limits.with(&String::from_utf8_lossy(value));
            return Some(limits.map(|it| (OUTPUT_LIMITS, it.to_string())).map_err(str::to_owned));
        }
        let old = OLD_NAMES.iter().find(|(old, _)| *old == name);
        let name = old.map_or(name, |(_, current)| current);
        let (name, _, value_type) = KNOWN.iter().find(|(known, ..)| *known == name)?;
        Some(value_type.read(value).map(|value| (*name, value)))
    }

    /// Stores new values.
    pub(crate) fn change(&mut self, changed: Vec<Changed>) {
        self.changed.extend(changed);
        if let Some(text) = self.changed.remove(OUTPUT_LIMITS) {
            self.output_limits = self.output_limits.with(&text).expect("the text was checked");
        }
    }
}

/// Normalizes event class letters to Redis's order, with `A` for the usual set. Returns `None` for
/// an unknown letter.
fn events(letters: &str) -> Option<String> {
    const MOST: &str = "g$lshzxedt";
    let has =
        |letter: char| letters.contains(letter) || (letters.contains('A') && MOST.contains(letter));
    let known = |letter: char| "AKEmn".contains(letter) || MOST.contains(letter);
    let most = if MOST.chars().all(has) {
        "A".to_owned()
    } else {
        MOST.chars().filter(|it| has(*it)).collect()
    };
    let rest: String = "KEmn".chars().filter(|it| has(*it)).collect();
    letters.chars().all(known).then(|| most + &rest)
}

impl ValueType {
    fn read(self, value: &[u8]) -> Result<String, String> {
        let text = String::from_utf8_lossy(value);
        match self {
            Self::Flag => {
                let lower = text.to_ascii_lowercase();
                let known = matches!(lower.as_str(), "yes" | "no");
                if known { Ok(lower) } else { Err("argument must be 'yes' or 'no'".to_owned()) }
            }
            Self::Integer(least, most) => {
                let number: i64 = text
                    .parse()
                    .map_err(|_| "argument couldn't be parsed into an integer".to_owned())?;
                if (least..=most).contains(&number) {
                    return Ok(number.to_string());
                }
                Err(format!("argument must be between {least} and {most} inclusive"))
            }
            Self::Choice(words) => {
                let word = words.iter().find(|word| word.eq_ignore_ascii_case(&text));
                let error =
                    || format!("argument(s) must be one of the following: {}", words.join(", "));
                word.map(|word| (*word).to_owned()).ok_or_else(error)
            }
            Self::BytesOrPercent => match text.strip_suffix('%').map(str::parse::<u64>) {
                Some(Ok(percent @ ..=100)) => Ok(format!("{percent}%")),
                Some(Ok(_)) => Err("percentage argument must be less or equal to 100".to_owned()),
                _ => size_bytes(&text).map(|bytes| bytes.to_string()),
            },
            Self::Text if text.len() > SETTING_BYTES_MAX => {
                Err(format!("argument has more than {SETTING_BYTES_MAX} bytes"))
            }
            Self::Text => Ok(text.into_owned()),
            Self::Events => events(&text)
                .ok_or_else(|| "Invalid event class character. Use 'Ag$lshzxeKEtmdn'.".to_owned()),
        }
    }
}
