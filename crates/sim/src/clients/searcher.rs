//! The client that creates search indexes, and searches at any node (P39).
//!
//! Three indexes cover the keys of the other clients, with all their transactions, scripts, expiry
//! and flushes. `check/reads.rs` compares each shard's reply with a search without the index. The
//! sessions search these indexes too.
//!
//! Another index covers documents that only this client writes, one command at a time. So the
//! client knows each reply, byte for byte and on any number of shards. After a write with an
//! unknown outcome, the client moves on to a new *generation* of keys with a new index.

use std::collections::BTreeMap;

use flotilla_node::PortKind;
use flotilla_resp::{Value, parse_value};
use flotilla_search::{Definition, Document, Request, Verb, reply_without_index};

use super::poller::{Poller, Received};
use crate::clock::{MILLI, Micros};
use crate::cluster::Cluster;
use crate::features::Feature;
use crate::mixed::PREFIX;
use crate::mixed::searches::{INDEXES, slices, words_of};
use crate::network::{Party, Piece};
use crate::random::Random;

/// The usual time between two commands.
const PACE: Micros = 25 * MILLI;
/// The documents of a generation.
const DOCUMENTS: u64 = 8;
const WORDS: [&str; 5] = ["red", "green", "boat", "boats", "sail"];
const SCHEMA: &str =
    "SCHEMA t TAG n NUMERIC w TEXT v VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2";

/// In all commands here, `+` stands for a space within a word.
const SHARED_SEARCHES: [&str; 6] = [
    "FT.SEARCH hashes * NOCONTENT LIMIT 0 50",
    "FT.SEARCH hashes @a:{1|2|a|c|d}|@c:{1|2|a|c|d}|@one:{1|2|a|c|d} NOCONTENT DIALECT 2",
    "FT.SEARCH hashes -@two:[0+9] RETURN 2 a one",
    "FT.AGGREGATE hashes * GROUPBY 1 @c REDUCE COUNT 0",
    "FT.TAGVALS hashes a",
    "FT.SEARCH texts -@n:[1+1]|@s:{a|c} NOCONTENT SORTBY s DIALECT 2",
];
const RARE_COMMANDS: [&str; 13] = [
    "FT.SYNUPDATE hashes colors red green",
    "FT.SYNDUMP hashes",
    "FT.ALTER hashes SCHEMA ADD m4 TEXT PHONETIC dm:en m5 GEOSHAPE",
    "FT.ALTER hashes SCHEMA ADD m3 TAG",
    "FT.ALIASADD other hashes",
    "FT.ALIASUPDATE other texts",
    "FT.ALIASDEL other",
    "FT.ALIASLIST hashes",
    "FT.INFO other",
    "FT.DROPINDEX hashes",
    "FT.DROP texts KEEPDOCS",
    "FT._LIST",
    "FT.CONFIG GET *",
];
/// The errors that faults, the operator and the other clients cause.
const EXCUSES: [&str; 8] =
    ["BUSY", "CLUSTERDOWN", "LOADING", "MISCONF", "NOAUTH", "OOM", "UNAVAILABLE", "UNCERTAIN"];

/// The client.
#[derive(Debug)]
pub(super) struct Searcher {
    pub(super) poller: Poller<Purpose>,
    generation: u64,
    /// The fields of the generation's documents, by key.
    documents: BTreeMap<String, BTreeMap<&'static str, String>>,
    /// Whether the cluster has acknowledged the generation's index and all its writes.
    is_certain: bool,
    /// Whether the shared indexes existed at the last look.
    has_shared_indexes: bool,
    /// The time of the last pipeline.
    sent: Micros,
}

/// The meaning of a reply.
#[derive(Debug)]
pub(super) enum Purpose {
    /// A change of the generation's index or documents.
    Write,
    /// This search of the generation's index must have this reply.
    Search(String, Value),
    /// A search of the other clients' keys.
    SharedSearch,
    Shared,
}

impl Searcher {
    pub(super) fn start(cluster: &mut Cluster) -> Self {
        let poller = Poller::new(Party::Searcher);
        if cluster.config.features.has(Feature::Search) {
            poller.wake_after(cluster, PACE);
        }
        let documents = BTreeMap::new();
        Self {
            poller,
            generation: 0,
            documents,
            is_certain: false,
            has_shared_indexes: false,
            sent: 0,
        }
    }

    /// One of the documents, for the operator who moves keys.
    pub(super) fn movable_key(&self) -> Option<Vec<u8>> {
        self.documents.keys().next().map(|key| key.clone().into_bytes())
    }

    pub(super) fn poll(&mut self, cluster: &mut Cluster) {
        if !cluster.is_in_fault_phase() {
            return self.poller.hang_up(cluster);
        }
        self.poller.wake_after(cluster, PACE);
        let machine = cluster.random.position(cluster.machines.len());
        if !self.poller.connect(cluster, machine, PortKind::Plain) {
            return;
        }
        // The flushes of the sessions would delete the documents at unknown times.
        let has_documents = !cluster.config.has_flushes();
        let random = &mut cluster.random;
        let shared = |line: &str| (line.to_owned(), Purpose::Shared);
        let commands = match random.below(100) {
            _ if !self.has_shared_indexes => {
                INDEXES.map(|(name, it)| shared(&format!("FT.CREATE {name} {it}"))).into()
            }
            0..6 => return self.poller.hang_up(cluster),
            6..10 => vec![shared(random.pick::<&str>(&RARE_COMMANDS))],
            10..65 if has_documents => self.own_commands(random),
            _ => vec![((*random.pick(&SHARED_SEARCHES)).to_owned(), Purpose::SharedSearch)],
        };
        self.has_shared_indexes = true;
        self.sent = cluster.now;
        let commands = commands.into_iter().map(|(line, purpose)| (words_of(&line), purpose));
        self.poller.send_words(cluster, commands);
    }

    pub(super) fn receive(&mut self, cluster: &mut Cluster, id: u64, piece: Piece) {
        self.poller.receive(id, piece);
        while let Some(Received::Reply(purpose, reply)) = self.poller.take() {
            let error = reply.as_error().unwrap_or_default();
            if EXCUSES.iter().any(|it| error.starts_with(it)) || error.contains("feature level") {
                return self.poller.hang_up(cluster);
            }
            match purpose {
                Purpose::SharedSearch if error.is_empty() => {
                    cluster.record_search(PREFIX.to_owned(), self.poller.machine, self.sent);
                }
                Purpose::Shared | Purpose::SharedSearch => {
                    self.has_shared_indexes &= !error.ends_with("no such index");
                }
                Purpose::Write if error.is_empty() => self.is_certain = true,
                Purpose::Write => cluster.fail(format!("the searcher's write fails: {error}")),
                Purpose::Search(_, expected) if reply == expected => {
                    cluster.counters.searches_checked += 1;
                    cluster.record_search(self.prefix(), self.poller.machine, self.sent);
                }
                Purpose::Search(line, expected) => {
                    cluster.fail(format!("{line} has the reply {reply:?}, not {expected:?}"));
                }
            }
        }
    }

    fn own_commands(&mut self, random: &mut Random) -> Vec<(String, Purpose)> {
        if !self.is_certain || random.chance(1) {
            return self.begin_generation();
        }
        let mut commands = Vec::new();
        if random.chance(60) {
            commands.push((self.write(random), Purpose::Write));
        }
        if commands.is_empty() || random.chance(50) {
            commands.push(self.search(random));
        }
        commands
    }

    fn begin_generation(&mut self) -> Vec<(String, Purpose)> {
        let drop = format!("FT.DROPINDEX own{} DD", self.generation);
        self.generation += 1;
        self.documents.clear();
        self.is_certain = false;
        let create = format!("FT.CREATE own{} {}", self.generation, self.definition());
        vec![(drop, Purpose::Shared), (create, Purpose::Write)]
    }

    /// Draws a write, and applies the write to the client's own copy.
    fn write(&mut self, random: &mut Random) -> String {
        self.is_certain = false;
        let [key, other] = [(); 2].map(|()| self.prefix() + &random.below(DOCUMENTS).to_string());
        if random.chance(10) {
            self.documents.retain(|name, _| *name != key && *name != other);
            return format!("DEL {key} {other}");
        }
        if random.chance(25)
            && let Some(fields) = self.documents.remove(&key)
        {
            self.documents.insert(other.clone(), fields);
            return format!("RENAME {key} {other}");
        }
        let fields = [
            ("t", (*random.pick(&WORDS)).to_owned()),
            ("n", random.below(5).to_string()),
            ("w", format!("{},{}", random.pick(&WORDS), random.pick(&WORDS))),
            ("v", vector(random)),
        ];
        let pairs = fields.each_ref().map(|(name, text)| format!("{name} {text}"));
        self.documents.insert(key.clone(), fields.into());
        format!("HSET {key} {}", pairs.join(" "))
    }

    fn search(&self, random: &mut Random) -> (String, Purpose) {
        let word = *random.pick(&WORDS);
        let options = match random.below(4) {
            0 => "* RETURN 2 t n".to_owned(),
            1 => format!("-@t:{{{word}}} NOCONTENT SORTBY n LIMIT 1 3"),
            2 if random.chance(30) => {
                format!("{word}|sail SCORER DISMAX WITHSCORES RETURN 1 w HIGHLIGHT")
            }
            2 => format!("{word}|sail WITHSCORES NOCONTENT"),
            _ => {
                let query = "@n:[1+4]=>[KNN+3+@v+$v+AS+far]";
                format!("{query} RETURN 1 far PARAMS 2 v {} DIALECT 2", vector(random))
            }
        };
        let arguments = format!("own{} {options}", self.generation);
        let line = format!("FT.SEARCH {arguments}");
        (line.clone(), Purpose::Search(line, self.expected(&arguments)))
    }

    /// The reply to a search with these arguments, from the client's own copy.
    fn expected(&self, arguments: &str) -> Value {
        let definition = Definition::parse(&slices(&words_of(&self.definition())));
        let definition = definition.expect("the definition is valid");
        let request = Request::parse(Verb::Search, &definition, &slices(&words_of(arguments)));
        let request = request.expect("the query is valid");
        let mut hashes = Vec::new();
        for (key, fields) in &self.documents {
            let pairs = fields.iter().map(|(name, text)| (name.as_bytes(), text.as_bytes()));
            hashes.push((key.as_bytes(), pairs.collect::<Vec<_>>()));
        }
        let documents: Vec<_> = hashes.iter().map(|(key, it)| (*key, Document::Hash(it))).collect();
        let mut reply = Vec::new();
        reply_without_index(&request, &documents, false, &mut reply).expect("the search is small");
        parse_value(&reply).ok().flatten().expect("the reply is whole").0
    }

    fn definition(&self) -> String {
        format!("PREFIX 1 {} {SCHEMA}", self.prefix())
    }

    fn prefix(&self) -> String {
        format!("{PREFIX}doc:{}:", self.generation)
    }
}

/// Two floats near 1 and 4, whose bytes are letters and signs.
fn vector(random: &mut Random) -> String {
    let [first, second] = [(); 2].map(|()| char::from(b'a' + random.below(26) as u8));
    format!("aa{first}?aa{second}@")
}
