//! Compares a reply with the model's. Replies must be equal, with these exceptions:
//!
//! | commands | rule |
//! |---|---|
//! | all errors | the same code |
//! | `SPOP`, `XADD *` | the model repeats the cluster's choice, which must be possible |
//! | `XADD IDMP` | a duplicate is recognized, unless its record may have expired |
//! | `XREADGROUP CLAIM` | equal in any order, and without idle times |
//! | `SRANDMEMBER`, `HSCAN` and the like | every element is in the value |
//! | `KEYS`, `SCAN`, `RANDOMKEY`, `DBSIZE` | right about the generation's keys |
//! | `FT.SEARCH` | has the right rows of the generation's keys, and no row twice |
//! | `TTL` and the like | equal, or both are times of the same magnitude |
//! | `DUMP` | restores an equal value |
//! | `XINFO`, `XPENDING` | equal without times and consumers |
//! | coordinates | the same numbers, whatever their digits |
//! | tip `nondeterministic_output_order` | equal in any order |
//! | others with the tip `nondeterministic_output`, and sizes | both are null, or neither is |

use flotilla_kv::command::{Family, with_args_replaced};
use flotilla_resp::{Value, downgrade, parse_value};

use super::arguments::{IDEMPOTENCE_MS, LONG_LIFE_MS};
use super::model::Model;
use super::vocabulary::is_among;
use super::{KeySet, Step, members};

/// Fields of `XINFO` that depend on time, on empty attempts of blocked clients, on the value's
/// layout, or on the feature level.
const MASKED_FIELDS: [&str; 7] = [
    "consumers",
    "radix-tree-keys",
    "radix-tree-nodes",
    "lag",
    "entries-read",
    "pids-tracked",
    "iids-tracked",
];
/// Fields of `XINFO STREAM` that are absent below level 6 while they have these values.
const UNUSED_FIELDS: [(&str, i64); 7] = [
    ("idmp-duration", 100),
    ("idmp-maxsize", 100),
    ("pids-tracked", 0),
    ("iids-tracked", 0),
    ("iids-added", 0),
    ("iids-duplicates", 0),
    ("nacked-count", 0),
];
/// The database in which the model restores a reply of `DUMP`, or tries a command.
const SCRATCH: u8 = 2;

/// A reply of either protocol, as a RESP2 client sees it.
pub(crate) fn canonical(reply: &[u8]) -> Value {
    let mut resp2 = Vec::new();
    let bytes = if downgrade(reply, &mut resp2).is_ok() { &resp2 } else { reply };
    parse_value(bytes).ok().flatten().expect("the bytes are one whole reply").0
}

/// The first word of an error.
pub(crate) fn code(error: &str) -> &str {
    error.split(' ').next().unwrap_or_default()
}

impl Model {
    /// Executes a command that got `reply` from the shard with the keys `view`.
    ///
    /// # Errors
    /// The model's reply, if the two do not match.
    pub(crate) fn check(&mut self, step: &Step, reply: &Value, view: KeySet) -> Result<(), Value> {
        let spec = step.spec;
        if step.has_random_effect() && matches!(reply, Value::Bulk(_) | Value::Array(_)) {
            return self.repeat_choice(step, reply);
        }
        if step.is_search() {
            return self.check_search(step, reply, view);
        }
        let expected = self.execute(&step.args);
        let has_tip = |tip: &str| spec.tips.contains(&tip);
        let is_alike = (*reply == Value::Null) == (expected == Value::Null);
        let is_right = match (spec.name, reply.as_error(), expected.as_error()) {
            ("object|freq" | "object|idletime", ..) => is_alike,
            (_, Some(error), Some(other)) => code(error) == code(other),
            (_, Some(_), _) | (_, _, Some(_)) => false,
            _ if step.is_of_keyspace() && !spec.is_write() => self.is_listing(step, reply, view),
            ("srandmember" | "hrandfield" | "zrandmember", ..) => {
                leaves(reply).len() == leaves(&expected).len() && self.has_all(step, reply)
            }
            ("sscan" | "hscan" | "zscan", ..) => match (page(reply), page(&expected)) {
                (Some((true, found)), Some((true, all))) => is_permutation(found, all, 1),
                (found, _) => found.is_some_and(|(_, found)| self.has_all(step, found)),
            },
            ("dump", ..) => is_alike && self.is_dump(step, reply),
            ("xreadgroup", ..) if step.has_word("CLAIM") => claimed(reply) == claimed(&expected),
            ("xinfo|consumers", ..) => true,
            ("xinfo|groups" | "xinfo|stream" | "xpending", ..) => {
                without_times(reply) == without_times(&expected)
            }
            (name, ..) if name.ends_with("ttl") || name.ends_with("expiretime") => {
                let is_in_ms = name.ends_with("pttl") || name.ends_with("pexpiretime");
                is_same_time(
                    reply,
                    &expected,
                    if is_in_ms { 1 } else { 1_000 },
                    self.has_clock_jumps,
                )
            }
            (name, ..) if has_tip("nondeterministic_output_order") => {
                is_permutation(reply, &expected, if name == "hgetall" { 2 } else { 1 })
            }
            _ if spec.family == Family::Geo => {
                with_shortest_digits(reply) == with_shortest_digits(&expected)
            }
            _ if has_tip("nondeterministic_output") && !spec.is_write() => is_alike,
            _ if is_among(spec, "memory|usage flotilla|digest") => is_alike,
            _ => *reply == expected,
        };
        if is_right { Ok(()) } else { Err(expected) }
    }

    fn repeat_choice(&mut self, step: &Step, reply: &Value) -> Result<(), Value> {
        let (args, words, chosen) = (step.args.as_args(), step.words(), leaves(reply));
        if let Some(at) = words.iter().position(|word| word.starts_with(b"IDMP")) {
            return self.repeat_idempotent(step, at + 1, reply);
        }
        if step.spec.name == "xadd" {
            let at = words.iter().position(|word| *word == b"*").expect("the id is automatic");
            let id = reply.as_bytes().unwrap_or_default();
            let expected = self.execute(&with_args_replaced(args, &[(at, id)]));
            return if expected == *reply { Ok(()) } else { Err(expected) };
        }
        let sample = self.execute(&with_args_replaced(args, &[(0, b"SRANDMEMBER")]));
        let mut removal = vec![&b"SREM"[..], words[1]];
        removal.extend(chosen.iter().filter_map(|it| it.as_bytes()));
        let is_right = sample.as_error().is_none()
            && sample != Value::Null
            && leaves(&sample).len() == chosen.len()
            && (chosen.is_empty()
                || self.ask(args.database(), &removal) == Value::Integer(chosen.len() as i64));
        if is_right { Ok(()) } else { Err(sample) }
    }

    /// Repeats an `XADD` whose producer is the argument `at`. No record expires in the model, so
    /// the model takes another name for the producer where the cluster may have lost a record.
    fn repeat_idempotent(&mut self, step: &Step, at: usize, reply: &Value) -> Result<(), Value> {
        let (database, words) = (step.args.as_args().database(), step.words());
        let (key, mut producer) = (words[1], words[at].to_vec());
        let last = id_in(&self.ask(database, &[b"FLOTILLA", b"LASTID", key]));
        let id = id_in(reply).ok_or(Value::Null)?;
        loop {
            let mut words = words.clone();
            words[at] = &producer;
            self.ask(SCRATCH, &[b"DEL", key]);
            self.ask(database, &[b"COPY", key, key, b"DB", SCRATCH.to_string().as_bytes()]);
            let duplicates = |model: &mut Self| {
                let about = model.ask(SCRATCH, &[b"XINFO", b"STREAM", key]);
                let mut fields = leaves(&about).into_iter().cloned();
                fields.find(|it| it.as_bytes() == Some(b"iids-duplicates"));
                fields.next().unwrap_or(Value::Integer(0))
            };
            let (before, tried) = (duplicates(self), self.ask(SCRATCH, &words));
            let is_duplicate = duplicates(self) != before;
            match id_in(&tried) {
                Some(known) if is_duplicate && known == id => {}
                Some(known)
                    if is_duplicate && (known >> 64) + u128::from(IDEMPOTENCE_MS) <= id >> 64 =>
                {
                    producer.push(b'+');
                    continue;
                }
                Some(_) if !is_duplicate && last < Some(id) => {
                    // The model's clock is behind, so the next id follows the last one.
                    let previous = format!("{}-{}", (id - 1) >> 64, (id - 1) as u64);
                    self.ask(database, &[b"XGROUP", b"CREATE", key, b"", b"0", b"MKSTREAM"]);
                    self.ask(database, &[b"XGROUP", b"DESTROY", key, b""]);
                    self.ask(database, &[b"XSETID", key, previous.as_bytes()]);
                }
                _ => return Err(tried),
            }
            let expected = self.ask(database, &words);
            return if expected == *reply { Ok(()) } else { Err(expected) };
        }
    }

    /// Whether a reply about all keys is right about the keys in `view`.
    fn is_listing(&self, step: &Step, reply: &Value, view: KeySet) -> bool {
        let database = step.args.as_args().database();
        let present = members(view).filter(|key| self.has(database, *key));
        let present = present.fold(0, |all: KeySet, key| all | 1 << key);
        let named = |reply: &Value| {
            let keys =
                leaves(reply).into_iter().filter_map(|it| self.keys.position(it.as_bytes()?));
            keys.fold(0, |all: KeySet, key| all | 1 << key) & view
        };
        match (step.spec.name, reply, page(reply)) {
            ("dbsize", Value::Integer(count), _) => *count >= present.count_ones().into(),
            ("keys", ..) => named(reply) == present,
            ("scan", _, Some((true, keys))) if !step.has_word("TYPE") => named(keys) == present,
            ("randomkey", Value::Null, _) => present == 0,
            _ => named(reply) & !present == 0,
        }
    }

    /// Whether the value of a command's key has all elements of a reply.
    fn has_all(&mut self, step: &Step, reply: &Value) -> bool {
        let contents = self.contents(step.args.as_args().database(), step.words()[1]);
        let all = leaves(&contents);
        leaves(reply).iter().all(|leaf| **leaf == Value::Null || all.contains(leaf))
    }

    fn is_dump(&mut self, step: &Step, reply: &Value) -> bool {
        let Some(payload) = reply.as_bytes() else { return true };
        let key = step.words()[1];
        self.ask(SCRATCH, &[b"DEL", key]);
        self.ask(SCRATCH, &[b"RESTORE", key, b"0", payload]);
        self.contents(SCRATCH, key) == self.contents(step.args.as_args().database(), key)
    }

    /// The type and the whole value of a key, in a form that does not depend on its history.
    fn contents(&mut self, database: u8, key: &[u8]) -> Value {
        let kind = self.ask(database, &[b"TYPE", key]);
        let mut ask = |words: &[&[u8]]| self.ask(database, words);
        let value = match kind.as_bytes().unwrap_or_default() {
            b"hash" => sorted(&ask(&[b"HGETALL", key]), 2),
            b"list" => ask(&[b"LRANGE", key, b"0", b"-1"]),
            b"set" => sorted(&ask(&[b"SMEMBERS", key]), 1),
            b"zset" => ask(&[b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"]),
            b"stream" => without_times(&ask(&[b"XINFO", b"STREAM", key, b"FULL", b"COUNT", b"0"])),
            b"ReJSON-RL" => ask(&[b"JSON.GET", key]),
            b"string" | b"none" => ask(&[b"GET", key]),
            name if flotilla_kv::MODULE_TYPES.iter().any(|it| it.name.as_bytes() == name) => {
                ask(&[b"FLOTILLA", b"DIGEST", key])
            }
            _ => panic!("the model can't read a value of the type {kind:?}"),
        };
        Value::Array(vec![kind, value])
    }
}

/// The stream id in a reply, with its time in the high half.
fn id_in(reply: &Value) -> Option<u128> {
    let (ms, seq) = str::from_utf8(reply.as_bytes()?).ok()?.split_once('-')?;
    Some(ms.parse::<u128>().ok()? << 64 | seq.parse::<u128>().ok()?)
}

/// A reply of `XREADGROUP` with `CLAIM`, without idle times, and with the entries sorted by id.
fn claimed(reply: &Value) -> Value {
    let Value::Array(parts) = reply else { return reply.clone() };
    if let [id, fields, Value::Integer(_), count] = &parts[..] {
        return Value::Array(vec![id.clone(), fields.clone(), count.clone()]);
    }
    let mut parts: Vec<Value> = parts.iter().map(claimed).collect();
    let id_of = |part: &Value| match part {
        Value::Array(entry) if matches!(entry[..], [_, _, Value::Integer(_)]) => id_in(&entry[0]),
        _ => None,
    };
    parts.sort_by_key(id_of);
    Value::Array(parts)
}

/// Whether a reply of `SCAN` is the last page, and its elements.
fn page(reply: &Value) -> Option<(bool, &Value)> {
    let Value::Array(parts) = reply else { return None };
    let [cursor, elements] = parts.as_slice() else { return None };
    Some((cursor.as_bytes()? == b"0", elements))
}

fn leaves(reply: &Value) -> Vec<&Value> {
    match reply {
        Value::Array(parts) => parts.iter().flat_map(leaves).collect(),
        leaf => vec![leaf],
    }
}

/// The elements of a reply, sorted in rows of `width`.
fn sorted(reply: &Value, width: usize) -> Value {
    let leaves = leaves(reply);
    let mut rows: Vec<&[&Value]> = leaves.chunks(width).collect();
    rows.sort_by_key(|row| row[0].as_bytes());
    Value::Array(rows.concat().into_iter().cloned().collect())
}

fn is_permutation(reply: &Value, expected: &Value, width: usize) -> bool {
    sorted(reply, width) == sorted(expected, width)
}

fn with_shortest_digits(reply: &Value) -> Value {
    let number = reply.as_bytes().and_then(|it| str::from_utf8(it).ok()?.parse::<f64>().ok());
    match reply {
        Value::Array(parts) => Value::Array(parts.iter().map(with_shortest_digits).collect()),
        _ => number.map_or_else(|| reply.clone(), Value::Double),
    }
}

/// The model's clock stands an hour before the run, and no run takes another hour.
const TIME_ERROR_MS: u64 = 2 * 3_600_000;

fn is_same_time(reply: &Value, expected: &Value, unit_ms: u64, has_clock_jumps: bool) -> bool {
    let (times, expected) = (leaves(reply), leaves(expected));
    // Wall clocks that are a year ahead make a time later by that year at most, but each new leader
    // may take the year from a time to live again (P9). So the window is half a year early.
    let (lead_ms, error_ms) =
        if has_clock_jumps { (LONG_LIFE_MS / 8, LONG_LIFE_MS / 2) } else { (0, TIME_ERROR_MS) };
    let lead = (lead_ms / unit_ms) as i64;
    let is_same = |pair: (&&Value, &&Value)| match pair {
        (Value::Integer(time @ 0..), Value::Integer(other @ 0..)) => {
            time.saturating_add(lead).abs_diff(*other) < error_ms / unit_ms
        }
        (time, other) => time == other,
    };
    times.len() == expected.len() && times.iter().zip(&expected).all(is_same)
}

/// A reply about a stream, without [`MASKED_FIELDS`] and the times of pending entries.
fn without_times(reply: &Value) -> Value {
    let Value::Array(parts) = reply else { return reply.clone() };
    let is_pending_entry =
        matches!(parts[..], [Value::Bulk(_), Value::Bulk(_), Value::Integer(_), Value::Integer(_)]);
    let is_masked = |at: usize| {
        let name = at.checked_sub(1).and_then(|before| parts[before].as_bytes());
        (is_pending_entry && at == 2) || MASKED_FIELDS.iter().any(|it| Some(it.as_bytes()) == name)
    };
    let is_unused = |at: usize| {
        let [Value::Bulk(name), Value::Integer(number), ..] = &parts[at..] else { return false };
        UNUSED_FIELDS.iter().any(|(known, unused)| {
            known.as_bytes() == name && (number == unused || MASKED_FIELDS.contains(known))
        })
    };
    let is_dropped = |at: usize| is_masked(at) || is_unused(at) || is_unused(at.saturating_sub(1));
    let kept = (0..parts.len()).filter(|at| !is_dropped(*at));
    Value::Array(kept.map(|at| without_times(&parts[at])).collect())
}
