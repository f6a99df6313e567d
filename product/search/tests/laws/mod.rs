//! Shards in memory, and the laws that the property tests and the fuzz target share.

use std::collections::BTreeMap;

use flotilla_search::{
    CursorUpdate, Definition, Document, Documents, Error, Fetch, Format, Gathered, Gatherer, Index,
    Inputs, Reply, Request, Verb, reply_without_index,
};

pub(crate) const HASHES: &str = "PREFIX 2 a: b: SCORE_FIELD m SCHEMA t TEXT INDEXEMPTY \
    u TEXT WEIGHT 2.5 NOSTEM PHONETIC dm:en SORTABLE g TAG INDEXMISSING INDEXEMPTY \
    s GEOSHAPE c TAG CASESENSITIVE SORTABLE \
    n NUMERIC m NUMERIC SORTABLE NOINDEX p GEO \
    v VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2";

/// About two generated documents, so that some pages need a second round and others don't.
const EAGER_BYTES: usize = 250;

#[derive(Clone, Debug)]
pub(crate) enum Stored {
    /// Names and values in turn.
    Hash(Vec<Vec<u8>>),
    Json(Vec<u8>),
}

impl Stored {
    fn pairs(&self) -> Vec<(&[u8], &[u8])> {
        let Self::Hash(words) = self else { return Vec::new() };
        words.as_chunks().0.iter().map(|[name, value]| (&name[..], &value[..])).collect()
    }

    fn document<'a>(&'a self, pairs: &'a [(&'a [u8], &'a [u8])]) -> Document<'a> {
        if let Self::Json(text) = self { Document::Json(text) } else { Document::Hash(pairs) }
    }
}

#[derive(Clone)]
pub(crate) struct Cluster {
    pub(crate) keys: BTreeMap<Vec<u8>, Stored>,
    pub(crate) shards: Vec<Index>,
}

impl Documents for Cluster {
    fn read(&self, key: &[u8], visit: &mut dyn FnMut(Document<'_>)) {
        if let Some(stored) = self.keys.get(key) {
            visit(stored.document(&stored.pairs()));
        }
    }
}

impl Cluster {
    pub(crate) fn new(definition: &Definition, shards: u64) -> Self {
        let mut shards: Vec<_> =
            (0..shards).map(|seed| Index::new(definition.clone(), seed)).collect();
        shards.iter_mut().for_each(Index::use_tiny_vector_blocks);
        Self { keys: BTreeMap::new(), shards }
    }

    pub(crate) fn put(&mut self, key: &[u8], stored: Stored) {
        self.shard(key).put(key, stored.document(&stored.pairs()));
        self.keys.insert(key.to_vec(), stored);
    }

    pub(crate) fn remove(&mut self, key: &[u8]) {
        self.shard(key).remove(key);
        self.keys.remove(key);
    }

    fn shard(&mut self, key: &[u8]) -> &mut Index {
        let shard = key.iter().map(|&byte| byte as usize).sum::<usize>() % self.shards.len();
        &mut self.shards[shard]
    }

    /// The same keys in new indexes.
    pub(crate) fn rebuilt(&self, definition: &Definition, shards: u64) -> Self {
        let mut cluster = Self::new(definition, shards);
        for (key, stored) in &self.keys {
            cluster.put(key, stored.clone());
        }
        cluster
    }

    pub(crate) fn request(&self, verb: Verb, words: &[Vec<u8>]) -> Result<Request, Error> {
        Request::parse(verb, self.shards[0].definition(), &slices(words))
    }

    /// The reply, in which a cursor with further pages has the id 1.
    pub(crate) fn reply(&self, request: &Request, is_resp3: bool) -> Result<Vec<u8>, Error> {
        let Reply { mut bytes, sequel } = self.rounds(self.gatherer(request), is_resp3)?;
        match sequel {
            None => {}
            Some(CursorUpdate::Ends) => bytes.extend(b":0\r\n"),
            Some(_) => bytes.extend(b":1\r\n"),
        }
        Ok(bytes)
    }

    pub(crate) fn gatherer(&self, request: &Request) -> Gatherer {
        Gatherer::new(request.clone(), self.shards.len(), EAGER_BYTES)
    }

    /// Runs the remaining rounds. Without writes, those are at most statistics, hits and rows.
    pub(crate) fn rounds(&self, mut gatherer: Gatherer, is_resp3: bool) -> Result<Reply, Error> {
        for _ in 0..3 {
            let format = Format { is_resp3, elapsed_micros: 0 };
            match gatherer.gather(&slices(&self.parts(&gatherer)?), format, u64::MAX)? {
                Gathered::Reply(reply) => return Ok(reply),
                Gathered::Again(next) => gatherer = *next,
            }
        }
        panic!("the round of rows has missed the page");
    }

    /// The parts of the next round.
    pub(crate) fn parts(&self, gatherer: &Gatherer) -> Result<Vec<Vec<u8>>, Error> {
        let part = |(position, shard): (usize, &Index)| {
            let fetch = Fetch::decode(&gatherer.fetch(position).encode())?;
            let statistics = gatherer.statistics();
            let inputs = Inputs { fetch: Some(&fetch), statistics, ..Inputs::default() };
            Ok(shard.search(gatherer.request(), self, inputs)?.bytes)
        };
        self.shards.iter().enumerate().filter(|_| gatherer.needs_shards()).map(part).collect()
    }

    pub(crate) fn expected(&self, request: &Request, resp3: bool) -> Result<Vec<u8>, Error> {
        let pairs: Vec<_> = self.keys.values().map(Stored::pairs).collect();
        let all = self.keys.iter().zip(&pairs);
        let all: Vec<_> = all.map(|((key, it), pairs)| (&key[..], it.document(pairs))).collect();
        let mut out = Vec::new();
        reply_without_index(request, &all, resp3, &mut out).map(|()| out)
    }
}

/// Takes each line of `bytes` as an argument of a definition, of a hash and of a search.
/// Nothing panics, and a reply equals the matcher's.
pub(crate) fn arguments(bytes: &[u8]) {
    let lines: Vec<_> = bytes.split(|&byte| byte == b'\n').map(<[u8]>::to_vec).collect();
    let definition = Definition::parse(&slices(&lines)).unwrap_or_else(|_| definition(HASHES));
    assert_eq!(Definition::parse(&slices(&definition.words())).as_ref(), Ok(&definition));
    let mut cluster = Cluster::new(&definition, 2);
    cluster.put(b"a:1", Stored::Hash(words("t cats,run g x,Y n 1 p 1,1 v V:1,2")));
    cluster.put(b"a:2", Stored::Json(br#"{"t":["cat"],"g":true,"n":2,"v":[[0,1]]}"#.to_vec()));
    cluster.put(b"a:4", Stored::Hash(lines.clone()));
    for verb in [Verb::Search, Verb::Aggregate, Verb::Hybrid, Verb::TagValues] {
        let Ok(request) = cluster.request(verb, &lines) else { continue };
        cluster.shards[0].estimate(&request);
        // The matcher puts all rows of a cursor on one page.
        if let Ok(reply) = cluster.reply(&request, true)
            && !reply.ends_with(b":1\r\n")
        {
            assert_eq!(cluster.expected(&request, true), Ok(reply), "{}", bytes.escape_ascii());
        }
    }
}

pub(crate) fn definition(text: &str) -> Definition {
    Definition::parse(&slices(&words(text))).expect("the definition is valid")
}

pub(crate) fn words(text: &str) -> Vec<Vec<u8>> {
    text.split_whitespace().map(word).collect()
}

/// The bytes of a word, in which `V:1,2` stands for a vector of `FLOAT32`.
pub(crate) fn word(text: &str) -> Vec<u8> {
    let Some(numbers) = text.strip_prefix("V:") else { return text.into() };
    numbers.split(',').flat_map(|it| it.parse::<f32>().expect("a number").to_le_bytes()).collect()
}

pub(crate) fn slices(words: &[Vec<u8>]) -> Vec<&[u8]> {
    words.iter().map(Vec::as_slice).collect()
}
