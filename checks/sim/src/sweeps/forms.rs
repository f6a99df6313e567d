//! Makes a command's requests from the syntax in its row.
//!
//! The syntax also tells which arguments are keys, independently of the row's key columns.

use flotilla_kv::ArgsBuf;
use flotilla_kv::command::syntax::is_keyword;
use flotilla_kv::command::{Family, Spec, resolve};
use flotilla_kv::scripts::key_in_other_database;

use crate::features::Features;
use crate::mixed::arguments::Arguments;
use crate::mixed::modules::module_family;
use crate::mixed::syntax::Syntax;
use crate::random::Random;
use crate::trace::digest_of;

/// The placeholders that stand for keys.
const KEY_PLACEHOLDERS: [&str; 10] = [
    "key",
    "key1",
    "key2",
    "newkey",
    "source",
    "sourcekey",
    "src",
    "destination",
    "destkey",
    "dst",
];

/// Arguments at which parsers and arithmetic fail.
const ODD_ARGUMENTS: [&[u8]; 10] = [
    b"",
    b"0",
    b"-1",
    b"2147483648",
    b"9223372036854775807",
    b"-9223372036854775808",
    b"18446744073709551615",
    b"inf",
    b"nan",
    b"\xff\r\n\0{\xc3\xa9",
];

/// The syntax of the commands whose rows leave their arguments open.
const OPEN_SYNTAXES: [(&str, &str); 3] = [
    (
        "sentinel",
        "<MASTERS | MYID | MASTER|REPLICAS|SENTINELS|CKQUORUM|GET-MASTER-ADDR-BY-NAME master>",
    ),
    ("replconf", "<LISTENING-PORT port | CAPA EOF | ACK offset | RDB-ONLY bit | DROP name>"),
    (
        "flotilla|change",
        "DRYRUN <LEAVE|STAY node | SET SHARDS|REPLICAS count | GROUP ADD name KEY key>",
    ),
];

const SCRIPT: &str = "return(redis.call('TYPE',KEYS[1]or'k'))";
const SCRIPT_SHA1: &str = "d3041548f37654cadcb86369ab6cf631d4136024";
const LIBRARY: &str = "#!lua name=swept\nredis.register_function{function_name='swept',\
    flags={'no-writes'},callback=function(keys) return redis.call('TYPE',keys[1] or 'k') end}";

/// A command's name and arguments.
pub(super) type Words = Vec<Vec<u8>>;
/// A database and a key.
pub(super) type Key = (u8, Vec<u8>);

/// One request of a command.
#[derive(Clone, Debug)]
pub(super) struct Form {
    pub(super) spec: &'static Spec,
    pub(super) words: Words,
    /// For each word, the keyword or placeholder in the syntax; empty for the command's name.
    meanings: Vec<&'static str>,
}

impl Form {
    /// Draws so many requests, with options in any order and repeated, and drops the duplicates.
    pub(super) fn draw(spec: &'static Spec, count: usize) -> Vec<Self> {
        let syntax = Syntax::parse(syntax_of(spec));
        let mut random = Random::new(digest_of(spec.name.as_bytes()));
        let mut arguments = Arguments::new(random.fork(), Features::NONE, 0);
        let mut forms: Vec<Self> = Vec::new();
        for _ in 0..count {
            let width = random.between(1, 3);
            let drawn = syntax.expand_in_any_order(width, &mut random);
            let mut words: Words = spec.name.split('|').map(Vec::from).collect();
            let meanings = [&vec![""; words.len()][..], &drawn].concat();
            words.extend(arguments.fill_placeholders(spec, &drawn, width));
            let form = Self { spec, words, meanings }.with_known_names().with_keys("{tag}");
            if forms.iter().all(|known| known.words != form.words) {
                forms.push(form);
            }
        }
        forms
    }

    /// Fills the placeholders for scripts and the like, which the mixed workload never draws.
    fn with_known_names(mut self) -> Self {
        let keys = self.key_positions().count().to_string();
        for (word, meaning) in self.words.iter_mut().zip(&self.meanings) {
            *word = match *meaning {
                "numkeys" if self.spec.family == Family::Scripting => keys.as_str(),
                "script" => SCRIPT,
                "sha1" => SCRIPT_SHA1,
                "code" => LIBRARY,
                "function" | "library-name" => "swept",
                "master" => flotilla_node::SENTINEL_MASTER_NAME,
                "category" => "read",
                "rule" => "on",
                _ => continue,
            }
            .into();
        }
        self
    }

    /// The same request with different keys that begin with `prefix`.
    pub(super) fn with_keys(&self, prefix: &str) -> Self {
        let mut form = self.clone();
        for at in self.key_positions() {
            form.words[at] = format!("{prefix}{at}").into();
        }
        form
    }

    /// The same request with arguments that ask for much. Each key is either `large`, or begins a
    /// new value whose name ends with `new`.
    pub(super) fn enlarged(&self, large: &str, new: &str, random: &mut Random) -> Words {
        let mut words = self.words.clone();
        for (at, meaning) in self.meanings.iter().enumerate().skip(1) {
            // This count must match the list that follows.
            if self.meanings[at - 1] == "FIELDS" {
                continue;
            }
            let is_key = KEY_PLACEHOLDERS.contains(meaning);
            let is_target = ["newkey", "destination", "destkey", "dst"].contains(meaning);
            let new_key = format!("{at}{new}");
            let choices: &[&str] = match *meaning {
                _ if is_target => &[&new_key],
                _ if is_key && self.meanings.contains(&"offset") => &[large, &new_key],
                _ if is_key => &[large],
                _ if let Some(module) = module_family(self.spec.family.name()) => {
                    let Some(choices) = module.large_choices(meaning) else { continue };
                    choices
                }
                "count" => &["100", "3000", "9000000", "9000000", "-9000000"],
                "offset" if self.spec.is_write() && !self.meanings.contains(&"LIMIT") => {
                    &["7000000", "100000000", "4000000000"]
                }
                "start" | "offset" if self.spec.family != Family::Stream => &["0"],
                "start" => &["-"],
                "stop" | "end" if self.spec.family != Family::Stream => &["-1"],
                "radius" | "width" | "height" => &["9000000"],
                "path" if random.chance(50) => &["$", "$.a", "$.a[*]"],
                _ => continue,
            };
            words[at] = (*random.pick(choices)).into();
        }
        words
    }

    /// The same request with `keyword` as the name of its patterns and of its last keys.
    pub(super) fn named_like(&self, keyword: &str, keys: usize) -> Self {
        let mut form = self.clone();
        let patterns = (0..self.words.len()).filter(|at| self.meanings[*at] == "pattern");
        for at in self.key_positions().rev().take(keys).chain(patterns) {
            form.words[at] = keyword.into();
        }
        form
    }

    /// The request cut off after each word, and with each odd argument for each placeholder.
    pub(super) fn distortions(&self) -> Vec<Self> {
        let mut forms = Vec::new();
        for (at, meaning) in self.meanings.iter().enumerate().skip(1) {
            let words = self.words[..at].to_vec();
            forms.push(Self { spec: self.spec, words, meanings: self.meanings[..at].to_vec() });
            if is_keyword(meaning) {
                continue;
            }
            for odd in ODD_ARGUMENTS {
                let mut form = self.clone();
                form.words[at] = odd.to_vec();
                forms.push(form);
            }
        }
        forms
    }

    /// The commands that create the request's scripts.
    pub(super) fn script_setup(&self) -> Vec<Words> {
        let load = |meaning: &&str| match *meaning {
            "sha1" => Some(words(&["SCRIPT", "LOAD", SCRIPT])),
            "function" | "library-name" => Some(words(&["FUNCTION", "LOAD", "REPLACE", LIBRARY])),
            _ => None,
        };
        self.meanings.iter().filter_map(load).collect()
    }

    /// The commands that give a key a value on which the request works.
    pub(super) fn key_setup(&self, key: &[u8]) -> Vec<Words> {
        let lines: &[&str] = match self.spec.family.name() {
            "string" | "bitmap" => &["SET @ 1"],
            "hash" => &["HSET @ 1 1 2 2 a 3"],
            "set" => &["SADD @ 1 2 a"],
            "sorted-set" => &["ZADD @ 1 1 2 2 3 a"],
            "geo" => &["GEOADD @ 10 10 1 10.5 10.5 2 11 11 a 10 11 c 11 10 d"],
            "json" => &[r#"JSON.SET @ $ {"a":[1,2],"n":1,"s":"x","b":true,"o":{}}"#],
            "hyperloglog" => &["PFADD @ 1"],
            "stream" => {
                &["XADD @ 0-1 f v", "XGROUP CREATE @ g 0", "XREADGROUP GROUP g c STREAMS @ >"]
            }
            name if let Some(module) = module_family(name) => module.small_value,
            _ => &["RPUSH @ 2 1 3"],
        };
        let fill = |word: &str| if word == "@" { key.to_vec() } else { word.into() };
        lines.iter().map(|line| line.split(' ').map(fill).collect()).collect()
    }

    /// The keys that the command table declares for the request.
    pub(super) fn declared_keys(&self) -> Vec<Key> {
        declared_keys(&self.words)
    }

    /// The request for a failure's message.
    pub(super) fn text(&self) -> String {
        let words = self.words.iter().map(|word| format!("\"{}\"", word.escape_ascii()));
        words.collect::<Vec<_>>().join(" ")
    }

    /// The positions of the keys according to the syntax.
    pub(super) fn key_positions(&self) -> impl DoubleEndedIterator<Item = usize> {
        (0..self.words.len()).filter(|at| KEY_PLACEHOLDERS.contains(&self.meanings[*at]))
    }
}

/// Valid and malformed requests of one command, for the tests of real processes. The requests that
/// create a form's keys and scripts come before that form.
pub fn sample_requests(spec: &'static Spec) -> Vec<Vec<Vec<u8>>> {
    const FORMS: usize = 4;
    let mut forms = Form::draw(spec, FORMS);
    forms.sort_by_key(|form| form.words.len());
    let mut requests = Vec::new();
    for (number, form) in forms.iter().enumerate() {
        requests.extend(form.script_setup());
        for at in form.key_positions() {
            let key = &form.words[at];
            requests.push(vec![b"DEL".to_vec(), key.clone()]);
            requests.extend(form.key_setup(key));
        }
        requests.push(form.words.clone());
        let is_longest = number + 1 == forms.len();
        if is_longest {
            requests.extend(form.distortions().into_iter().map(|distorted| distorted.words));
        }
    }
    requests
}

/// The keys that the command table declares for a request.
pub(super) fn declared_keys(words: &Words) -> Vec<Key> {
    let args = encoded(words);
    let Ok(spec) = resolve(args.as_args()) else { return Vec::new() };
    let named = spec.keys(args.as_args()).into_iter().flatten().map(|(_, key)| (0, key));
    let all = named.chain(key_in_other_database(args.as_args()));
    all.map(|(database, key)| (database, key.to_vec())).collect()
}

/// The keywords in a command's syntax.
pub(super) fn keywords(spec: &Spec) -> Vec<&'static str> {
    let words = syntax_of(spec).split([' ', '[', ']', '<', '>', '|', '.']);
    let mut keywords: Vec<_> = words.filter(|word| !word.is_empty() && is_keyword(word)).collect();
    keywords.sort_unstable();
    keywords.dedup();
    keywords
}

fn syntax_of(spec: &Spec) -> &'static str {
    OPEN_SYNTAXES.iter().find(|(name, _)| *name == spec.name).map_or(spec.syntax, |(_, it)| it)
}

/// All rows of the command table: commands, containers and subcommands.
pub(super) fn rows() -> impl Iterator<Item = &'static Spec> {
    flotilla_kv::command::all().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands))
}

pub(super) fn words(texts: &[&str]) -> Words {
    texts.iter().map(|text| Vec::from(*text)).collect()
}

pub(super) fn encoded(words: &Words) -> ArgsBuf {
    ArgsBuf::from_slices(&words.iter().map(Vec::as_slice).collect::<Vec<_>>())
}
