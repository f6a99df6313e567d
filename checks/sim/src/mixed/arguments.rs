//! Fills the placeholders of a command's syntax, from pools so small that commands meet.
//!
//! The model's clock stands still, so no reply may depend on the exact time. A time to live is
//! either *short*, and can end during the run, or *long*: a multiple of four years that no recent
//! command has used. Two long times then compare alike on every clock, also on one that is a year
//! ahead.

use std::sync::LazyLock;

use flotilla_kv::ArgsBuf;
use flotilla_kv::command::syntax::is_keyword;
use flotilla_kv::command::{Family, Flag, Spec, resolve};
use flotilla_kv::limits::SMALL_VALUE_BYTES_MAX;

use super::model::Model;
use super::modules::{MODULE_FAMILIES, module_family};
use super::vocabulary::{Entry, is_among, is_excluded_option};
use super::{ALL_KEYS, KEYS, KeySet, Keys, PREFIX, Step, is_of_keyspace};
use crate::features::{Feature, Features, VALUE_BYTES_MAX};
use crate::random::Random;

/// The longest short time to live, milliseconds.
pub(crate) const SHORT_LIFE_MAX_MS: u64 = 1_000;
/// The unit of long times to live, milliseconds.
pub(super) const LONG_LIFE_MS: u64 = 4 * 365 * 24 * 3_600_000;
/// The shortest time for which a stream remembers an idempotent id, milliseconds.
pub(super) const IDEMPOTENCE_MS: u64 = 100_000;
/// So many elements make a collection a tree.
pub(crate) const TREE_ELEMENTS: u64 = 140;
/// The timeouts of blocking commands, milliseconds.
const TIMEOUTS_MS: [u64; 6] = [1, 10, 40, 40, 150, 600];
/// The letters complete the names of keys, for the patterns of `SORT`.
const MEMBERS: [&str; 5] = ["1", "2", "a", "c", "d"];
/// Most of these paths match values of several types, so that any JSON command finds one.
const JSON_PATHS: [&str; 10] =
    ["$.*", "$.*", "$..*", ".*", "$..a", "$..n", ".a", "o.new", "$.a[-1]", "$.a[?(@>1)]"];
/// With a shrunk limit, a shard postpones writes after one reply with a value of this size.
const LONG_VALUE_BYTES: usize = 260;

/// Serialized values for `RESTORE`, each with its group in the command table.
static PAYLOADS: LazyLock<Vec<(&str, Vec<u8>)>> = LazyLock::new(|| {
    let lines = [
        "SET k 7",
        "HSET k 1 2",
        "RPUSH k 1 2",
        "SADD k 1",
        "ZADD k 1 2",
        "XADD k 1 f v",
        "JSON.SET k $ [1]",
    ];
    let of_modules = MODULE_FAMILIES.iter().map(|it| it.small_value[0].replace('@', "k"));
    let payload = |line: String| {
        let step = Step::new(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>());
        (step.spec.family.name(), Model::last_reply(&[&step.words(), &[b"DUMP", b"k"]]))
    };
    lines.into_iter().map(String::from).chain(of_modules).map(payload).collect()
});

/// Draws the arguments of commands.
#[derive(Debug)]
pub(crate) struct Arguments {
    pub(super) random: Random,
    features: Features,
    /// The most bytes that pad a value.
    filler: usize,
    /// Makes values, messages and versions unique.
    last_number: u64,
    /// Makes long times unique within a generation.
    last_long_life: u64,
    /// The last stream id that was drawn for a new entry.
    last_id: u64,
    /// Whether the run is short, so that keys must expire within a few calls.
    pub(super) is_short: bool,
    /// Whether values are unique, and the keys of a command differ.
    pub(super) is_racing: bool,
    /// Whether most values are so long that their replies cause back pressure.
    pub(super) has_long_values: bool,
}

/// The keys and values that a command is drawn for.
pub(super) struct Target<'a> {
    pub(super) keys: &'a Keys,
    /// The positions of the keys that the command mostly uses.
    pub(super) preferred: &'a [usize],
    /// The type of value that these keys usually have.
    pub(super) group: &'a str,
    /// The chance of large values and members, percent.
    pub(super) large_percent: u64,
}

/// The command whose placeholders are being filled.
struct Draft<'a> {
    spec: &'static Spec,
    words: &'a [&'static str],
    keys: &'a Keys,
    /// The type of value that the command's keys usually have.
    group: &'a str,
    /// The length of the command's lists.
    width: u64,
    /// Whether the command's values and members are large.
    is_large: bool,
    lives_ms: Option<u64>,
}

impl Draft<'_> {
    fn has(&self, keyword: &str) -> bool {
        self.words.contains(&keyword)
    }
}

impl Arguments {
    pub(crate) fn new(random: Random, features: Features, filler: usize) -> Self {
        Self {
            random,
            features,
            filler,
            last_number: 0,
            last_long_life: 0,
            last_id: 0,
            is_short: false,
            is_racing: false,
            has_long_values: false,
        }
    }

    /// Draws one form of a command. Returns `None` if the form is excluded or a node would reject
    /// it unread.
    pub(super) fn fill(&mut self, entry: &Entry, target: &Target<'_>) -> Option<Step> {
        let Target { keys, preferred, group, large_percent } = *target;
        let spec = entry.spec;
        let width = match spec.name {
            _ if self.is_racing && spec.has_one_key() => 1,
            _ if self.is_racing && spec.is_write() => self.random.between(2, 3),
            _ if self.is_racing => preferred.len() as u64,
            "hset" | "rpush" | "sadd" | "zadd" if self.random.chance(3) => TREE_ELEMENTS,
            // `UNSUBSCRIBE` replies once per channel.
            _ if spec.family == Family::PubSub => 1,
            _ => *self.random.pick(&[1, 1, 2, 2, 3]),
        };
        let words = entry.syntax.expand(width, &mut self.random);
        let has_other_database = words.contains(&"DB") && !self.features.has(Feature::Databases);
        if has_other_database || words.iter().any(|word| is_excluded_option(spec, word)) {
            return None;
        }
        // The model's clock stands still, so an increment must name its time.
        if is_among(spec, "ts.incrby ts.decrby") && !words.contains(&"TIMESTAMP") {
            return None;
        }
        let has_key_patterns = is_among(spec, "sort sort_ro") && words.contains(&"pattern");
        let is_large = width < TREE_ELEMENTS && self.random.chance(large_percent);
        let mut draft = Draft { spec, words: &words, keys, group, width, is_large, lives_ms: None };
        let mut filled: Vec<Vec<u8>> = spec.name.split('|').map(Vec::from).collect();
        filled.extend((0..words.len()).map(|at| self.argument(&mut draft, at)));
        let without_keys = encode(&filled);
        resolve(without_keys.as_args()).ok()?;
        let has_partners = spec.may_use_partners(without_keys.as_args());
        let mut used =
            if is_of_keyspace(spec) || has_key_patterns || has_partners { ALL_KEYS } else { 0 };
        if spec.has_keys() {
            for (at, _) in spec.keys(without_keys.as_args()).ok()? {
                let key = self.key(preferred, used);
                filled[at].clone_from(&keys.names[key]);
                used |= 1 << key;
            }
        }
        let is_valid = used != 0 || !spec.has_keys();
        let lives_ms = draft.lives_ms;
        is_valid.then(|| Step { spec, args: encode(&filled), keys: used, lives_ms, selected: None })
    }

    /// Fills an expanded syntax whose lists have this `width`. The caller names the keys.
    pub(crate) fn fill_placeholders(
        &mut self,
        spec: &'static Spec,
        words: &[&'static str],
        width: u64,
    ) -> Vec<Vec<u8>> {
        let keys = &Keys::new(0, false);
        let mut draft = Draft {
            spec,
            words,
            keys,
            group: spec.family.name(),
            width,
            is_large: false,
            lives_ms: None,
        };
        (0..words.len()).map(|at| self.argument(&mut draft, at)).collect()
    }

    /// The position of a command's next key, behind the keys `used`.
    fn key(&mut self, preferred: &[usize], used: KeySet) -> usize {
        let any = self.random.position(KEYS);
        let key = if self.random.chance(95) { *self.random.pick(preferred) } else { any };
        let is_unused = |key: &usize| used >> key & 1 == 0;
        if !self.is_racing || is_unused(&key) {
            return key;
        }
        preferred.iter().copied().find(is_unused).unwrap_or(key)
    }

    fn argument(&mut self, draft: &mut Draft<'_>, at: usize) -> Vec<u8> {
        let (word, before) = (draft.words[at], draft.words[at.saturating_sub(1)]);
        let module = module_family(draft.spec.family.name());
        let text = match word {
            _ if is_keyword(word) => word.to_owned(),
            _ if draft.spec.family == Family::Json => self.of_json(draft, word),
            _ if let Some(choices) = module.and_then(|it| it.choices(word)) => self.pick(choices),
            "serialized-value" => {
                let fitting = PAYLOADS.iter().find(|(group, _)| *group == draft.group);
                return fitting.unwrap_or(&PAYLOADS[0]).1.clone();
            }
            "milliseconds" if before == "BLOCK" => self.random.pick(&TIMEOUTS_MS).to_string(),
            "timeout" if draft.spec.has(Flag::Blocking) => {
                format!("0.{:03}", self.random.pick(&TIMEOUTS_MS))
            }
            "seconds" if before == "IDLETIME" => "1".to_owned(),
            "seconds" | "milliseconds" | "ttl" | "unix-seconds" | "unix-milliseconds" => {
                self.time(draft, word).to_string()
            }
            "numkeys" | "numids" => draft.width.to_string(),
            "count" if before == "FIELDS" => draft.width.to_string(),
            "member" | "field" | "element" if draft.width == TREE_ELEMENTS => format!("m{at}"),
            "value" if draft.spec.family == Family::Bitmap => self.pick(&["0", "1"]),
            "value" | "element" if draft.width == TREE_ELEMENTS => self.pick(&MEMBERS),
            "value" | "element" | "member" if draft.is_large => {
                self.pick(&MEMBERS) + &"x".repeat(SMALL_VALUE_BYTES_MAX as usize)
            }
            "value" | "element" => self.value(),
            "message" => format!("m{}", self.unique()),
            "channel" | "shardchannel" => format!("{PREFIX}news"),
            "pattern" if !draft.spec.has_keys() => format!("{}*", draft.keys.prefix),
            "pattern" if is_among(draft.spec, "sort sort_ro") => {
                format!("{}{}", draft.keys.prefix, self.random.pick(&["*", "*", "*->1"]))
            }
            _ if draft.spec.family == Family::Stream => self.of_stream(draft, word),
            _ => self.pick(choices(draft, word)),
        };
        text.into_bytes()
    }

    fn time(&mut self, draft: &mut Draft<'_>, word: &str) -> u64 {
        let unit_ms = if word.ends_with("milliseconds") || word == "ttl" { 1 } else { 1_000 };
        let is_absolute = word.starts_with("unix") || draft.has("ABSTTL");
        if self.random.chance(8) {
            // A time that has passed.
            return u64::from(is_absolute);
        }
        let is_compared = draft.has("GT") || draft.has("LT");
        let may_be_short = self.features.has(Feature::Expiry) && !is_absolute && !is_compared;
        if may_be_short && self.random.chance(75) {
            let longest = *self.random.pick(if self.is_short {
                &[8, 25, 80]
            } else {
                &[30, 200, SHORT_LIFE_MAX_MS]
            });
            let units = self.random.between(1, longest).div_ceil(unit_ms);
            draft.lives_ms = Some(units * unit_ms);
            return units;
        }
        // In the future also as a time of day, and within the limit for a hash's fields.
        self.last_long_life = (self.last_long_life + 28) % 499;
        (20 + self.last_long_life) * LONG_LIFE_MS / unit_ms
    }

    fn value(&mut self) -> String {
        let padding = match self.random.below(100) {
            20.. if self.has_long_values && self.random.chance(70) => LONG_VALUE_BYTES,
            0..50 if !self.is_racing => return self.pick(&MEMBERS),
            50 if self.features.has(Feature::Limits) => VALUE_BYTES_MAX,
            51..60 => self.random.position(self.filler.max(100)),
            _ => 0,
        };
        format!("v{}{}", self.unique(), "x".repeat(padding))
    }

    fn of_json(&mut self, draft: &Draft<'_>, word: &str) -> String {
        let sets = is_among(draft.spec, "json.set json.mset json.merge");
        match word {
            "path" if sets && self.random.chance(70) => "$".to_owned(),
            "path" => self.pick(&JSON_PATHS),
            "value" if sets && self.random.chance(85) => {
                let padding = if draft.is_large { SMALL_VALUE_BYTES_MAX as usize } else { 0 };
                let text = self.value() + &"x".repeat(padding);
                format!(r#"{{"a":[1,2],"n":1,"s":"{text}","b":true,"o":{{"a":[],"n":0.5}}}}"#)
            }
            "value" if self.random.chance(50) => self.pick(&["1", "2", r#"{"o":null}"#, "["]),
            "value" | "string" => format!("\"{}\"", self.value()),
            _ => self.pick(choices(draft, word)),
        }
    }

    fn of_stream(&mut self, draft: &Draft<'_>, word: &str) -> String {
        match (word, draft.spec.name) {
            ("id", "xadd") => {
                self.last_id += 1;
                format!("{}-{}", self.last_id, self.random.pick(&["0", "0", "*"]))
            }
            ("id", "xidmprecord") => format!("{}-0", self.last_id),
            ("id", "xreadgroup") => self.pick(&[">", ">", ">", "0"]),
            ("id", "xread" | "xgroup|create") if self.random.chance(50) => "0".to_owned(),
            ("start", _) if self.random.chance(70) => "-".to_owned(),
            ("end", _) => "+".to_owned(),
            ("threshold", _) if draft.has("MAXLEN") => self.pick(&["0", "1", "2", "4"]),
            ("id" | "start" | "threshold" | "lastid" | "last-id" | "max-deleted-id", _) => {
                format!("{}-0", self.last_id.saturating_sub(self.random.below(6)))
            }
            ("min-idle-time", _) => self.pick(&["0", "0", "0", "99999999999999"]),
            // The order in which `CLAIM` takes entries depends on their delivery times.
            ("count", _) if draft.has("CLAIM") => "1000".to_owned(),
            ("producer-id", "xidmprecord") => "recorder".to_owned(),
            ("duration", _) => (self.random.between(1, 2) * IDEMPOTENCE_MS / 1_000).to_string(),
            ("maxsize", _) => self.pick(&["100", "1000"]),
            ("unix-time-milliseconds", _) => "1".to_owned(),
            ("group", _) => self.pick(&["g", "g", "g", "g", "h"]),
            // An attempt that finds nothing creates this consumer, so no other command names it.
            ("consumer", _) if draft.has("BLOCK") => "blocked".to_owned(),
            ("consumer", _) => self.pick(&["c", "d"]),
            _ => self.pick(choices(draft, word)),
        }
    }

    fn pick(&mut self, choices: &[&str]) -> String {
        (*self.random.pick(choices)).to_owned()
    }

    pub(super) fn unique(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }
}

/// The values of a placeholder. A placeholder that is not known here gets a small number.
fn choices(draft: &Draft<'_>, word: &str) -> &'static [&'static str] {
    let is_lexical = draft.spec.name.contains("lex") || draft.has("BYLEX");
    match word {
        "member" | "member1" | "member2" | "field" | "pivot" => &MEMBERS,
        "min" | "start" if is_lexical => &["-", "[2", "(a"],
        "max" | "stop" if is_lexical => &["+", "[c", "(d"],
        "min" => &["-inf", "0", "1", "(2"],
        "max" => &["+inf", "2", "4", "(3"],
        "start" | "index" => &["0", "0", "1", "-2"],
        "stop" | "end" => &["-1", "-1", "0", "2"],
        "count" => &["1", "1", "2", "2", "3", "1000", "0", "-2"],
        "score" | "weight" | "increment" | "decrement" => &["1", "2", "3", "5", "-1", "1.5"],
        "db" | "destination-db" | "index1" | "index2" | "bit" => &["0", "1"],
        "lowerbound" => &["0", "2", "-5"],
        "upperbound" => &["1", "4", "100"],
        "offset" => &["0", "0", "1", "9"],
        "cursor" => &["0"],
        "pattern" => &["*", "[a-c]*"],
        "type" => &["string", "list", "hash", "zset", "ReJSON-RL"],
        "encoding" => &["u4", "i8", "u16"],
        "digest" => &["0123456789abcdef"],
        "longitude" | "latitude" => &["10", "10.5", "11"],
        "radius" | "width" | "height" => &["1", "90", "900000"],
        "section" => &["everything", "keyspace", "raft"],
        "command" | "command-name" => &["get", "eval"],
        "username" => &["ann", "default"],
        "parameter" => &["*", "maxmemory"],
        _ => &["1", "2", "3"],
    }
}

fn encode(words: &[Vec<u8>]) -> ArgsBuf {
    let mut args = ArgsBuf::new();
    args.set(words.iter().map(Vec::as_slice));
    args
}
