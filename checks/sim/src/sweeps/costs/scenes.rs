//! The scenes. Each makes one thing large, and names the commands that meet that thing.

use std::iter;

use flotilla_kv::command::{Family, Spec};

use super::requests::{line, numbered, series};
use crate::random::Random;
use crate::sweeps::forms::Words;

/// The key of a scene's large value. Each request works on copies of that key.
pub(super) const KEY: &str = "big";

/// The commands for any type whose time in Redis grows with the value.
const GROW_WITH_ANY_VALUE: &str = "copy del dump restore sort sort_ro";

/// A state of a node in which one thing is large.
#[derive(Debug)]
pub(super) struct Scene {
    pub(super) name: &'static str,
    /// The requests that build the scene with about this many elements.
    pub(super) build: fn(usize) -> Vec<Words>,
    /// Whether the scene has a value at [`KEY`].
    pub(super) has_value: bool,
    /// Whether the large thing is keys, values or indexes, which `FLUSHALL` deletes.
    pub(super) is_data: bool,
    /// The groups of the command table that meet the scene; `*` for all.
    groups: &'static str,
    /// Requests beyond the drawn ones. Their keys get the large value too.
    pub(super) requests: &'static [&'static str],
    /// The commands whose time grows with the scene in Redis; `*` for all. Redis documents most of
    /// these as linear. The others return the large value, or visit a stream's groups or entries.
    growing: &'static str,
}

impl Scene {
    pub(super) fn meets(&self, spec: &Spec) -> bool {
        is_listed(self.groups, spec.family.name())
            || self.has_value && spec.family == Family::Generic
    }

    pub(super) fn may_grow(&self, command: &str, request: &Words) -> bool {
        is_listed(self.growing, command)
            || has_path_to_many(command, request)
            || compares_digest(request)
            || self.has_value && is_listed(GROW_WITH_ANY_VALUE, command)
    }
}

/// Whether a JSON command has a wildcard, a filter or `..`, with which Redis takes time in
/// proportion to the document.
fn has_path_to_many(command: &str, request: &Words) -> bool {
    let selects_many = |word: &Vec<u8>| {
        word.contains(&b'*') || word.contains(&b'?') || word.windows(2).any(|pair| pair == b"..")
    };
    command.starts_with("json.") && request.iter().any(selects_many)
}

/// Whether a request has a condition on a string's digest, for which Redis hashes the string too.
fn compares_digest(request: &Words) -> bool {
    request.iter().any(|word| word == b"IFDEQ" || word == b"IFDNE")
}

/// Whether a list has a name. An item that ends with `*` stands for all names that begin so.
pub(super) fn is_listed(list: &str, name: &str) -> bool {
    list.split_whitespace()
        .any(|item| item.strip_suffix('*').map_or(item == name, |start| name.starts_with(start)))
}

const VALUE: Scene = Scene {
    name: "",
    build: |_| Vec::new(),
    has_value: true,
    is_data: true,
    groups: "",
    requests: &[],
    growing: "",
};
const KEYS: Scene = Scene { has_value: false, ..VALUE };
const NO_DATA: Scene = Scene { is_data: false, ..KEYS };

const GROW_WITH_HASH: &str = "hgetall hkeys hvals";
const GROW_WITH_STREAM: &str = "xrange xrevrange xread xreadgroup xtrim xadd xinfo|stream \
    xgroup|destroy xgroup|delconsumer xpending";
const INDEXED_WRITES: &[&str] = &["HSET k t other", "HSET k n 1", "HDEL k t", "DEL k"];

/// A vector of 64 floats between 2 and 4, whose bytes are all printable.
macro_rules! query_vector {
    () => {
        "aa0@aa9@aa3@aaz@aak@aa1@aau@aaQ@aaZ@aa7@aab@aaM@aax@aa5@aaE@aap@\
         aaw@aaB@aa2@aag@aaT@aa8@aay@aaH@aa4@aam@aaV@aac@aa6@aar@aaK@aae@\
         aaD@aas@aaX@aa0@aai@aaO@aav@aa3@aaa@aaG@aa9@aan@aaS@aaz@aa1@aaf@\
         aaq@aa5@aaL@aah@aaY@aa2@aat@aaC@aal@aa7@aaR@aad@aaJ@aao@aa4@aaW@"
    };
}

pub(super) static SCENES: [Scene; 24] = [
    Scene {
        name: "keys",
        build: |size| numbered("SET key:# value EX 9999999", size),
        groups: "*",
        growing: "keys flushall flushdb ft.create",
        ..KEYS
    },
    Scene {
        name: "slot",
        build: |size| numbered("SET {tag}key:# value", size),
        groups: "generic cluster",
        growing: "keys",
        ..KEYS
    },
    Scene {
        name: "string",
        build: |size| vec![line(&format!("SET big {}", "x".repeat(size * 50)))],
        groups: "string bitmap",
        growing: "get getdel getex getrange getset substr mget lcs digest delex bitcount \
            bitop bitpos",
        ..VALUE
    },
    Scene {
        name: "hash",
        build: |size| numbered("HSET big # #", size),
        groups: "hash",
        growing: GROW_WITH_HASH,
        ..VALUE
    },
    Scene {
        name: "expiring-hash",
        build: |size| numbered("HSETEX big EX 9999# FIELDS 1 # #", size),
        groups: "hash",
        growing: GROW_WITH_HASH,
        ..VALUE
    },
    Scene {
        name: "list",
        build: |size| numbered("LPUSH big #", size),
        groups: "list",
        growing: "lindex linsert lpos lrange lrem lset ltrim",
        ..VALUE
    },
    Scene {
        name: "set",
        build: |size| numbered("SADD big #", size),
        groups: "set",
        growing: "smembers sdiff* sinter* sunion*",
        ..VALUE
    },
    Scene {
        name: "sorted-set",
        build: |size| numbered("ZADD big # #", size),
        groups: "sorted-set",
        growing: "zdiff* zinter* zunion* zrange* zrevrange* zremrange*",
        ..VALUE
    },
    Scene {
        name: "geo",
        build: |size| numbered("GEOADD big 10.# 10.5# #", size),
        groups: "geo",
        growing: "georadius* geosearch*",
        ..VALUE
    },
    Scene {
        name: "stream",
        build: |size| {
            let read = ["XGROUP CREATE big g 0", "XREADGROUP GROUP g c STREAMS big >"].map(line);
            [numbered("XADD big 0-* f #", size), read.to_vec()].concat()
        },
        groups: "stream",
        requests: &["XADD k * f v"],
        growing: GROW_WITH_STREAM,
        ..VALUE
    },
    Scene {
        name: "groups",
        build: |size| {
            let first = ["XADD big 0-1 f v", "XGROUP CREATE big g 0"].map(line).to_vec();
            let consumers = numbered("XGROUP CREATECONSUMER big g c#", size / 10);
            [first, consumers, numbered("XGROUP CREATE big g# 0", size / 10)].concat()
        },
        groups: "stream",
        growing: "xinfo* xackdel xdelex xtrim xgroup|destroy xpending",
        ..VALUE
    },
    Scene {
        name: "json",
        build: |size| {
            let items = series(r#"{"id":#,"t":"é#"}"#, size / 4, ",");
            let rest = r#""n":1,"s":"x","b":true,"o":{}"#;
            vec![line(&format!(r#"JSON.SET big $ {{"a":[{items}],{rest}}}"#))]
        },
        groups: "json",
        requests: &[
            "JSON.NUMINCRBY k $.n 1",
            "JSON.ARRAPPEND k $.a 1",
            "JSON.GET k $.n",
            "JSON.SET k $.a[9].id 1",
            r#"JSON.MERGE k $ {"n":2}"#,
            r#"JSON.GET k $.a[?(@.t≈"(?i)\\w{9}x")]"#,
            r#"JSON.DEL k $.a[?(@.t≈"\\bx")]"#,
        ],
        growing: "json.arrindex json.resp",
        ..VALUE
    },
    Scene {
        name: "words",
        build: |size| {
            let text = series("w#", size / 4, "~");
            vec![line("FT.CREATE i SCHEMA t TEXT"), line(&format!("HSET big t {text}"))]
        },
        requests: &[
            "HSET k n 1",
            "HDEL k t",
            "FT.SEARCH i w1* NOCONTENT",
            "FT.SEARCH i w1~w2",
            "FT.SEARCH i w1* HIGHLIGHT",
            "FT.SEARCH i w1* SUMMARIZE",
            "FT.AGGREGATE i * APPLY split(@t,'~') AS w GROUPBY 1 @w LIMIT 0 10",
            "FT.AGGREGATE i * FILTER parsetime(@t,@t)==timefmt(0,@t)",
            "FT.AGGREGATE i w1* APPLY matched_terms() AS terms",
        ],
        growing: "*",
        ..VALUE
    },
    Scene {
        name: "documents",
        build: |size| {
            let index = line("FT.CREATE i SCHEMA t TEXT g TAG n NUMERIC SORTABLE");
            [vec![index], numbered("HSET d:# t common~words~w# g g# n #", size / 2)].concat()
        },
        requests: &[
            "HSET k t common g g1 n 1",
            "FT.INFO i",
            "FT.SEARCH i w77",
            "FT.SEARCH i @g:{g77}",
            "FT.SEARCH i common~words",
            "FT.SEARCH i w1*",
            "FT.SEARCH i common|w77 SCORER DISMAX",
            "FT.SEARCH i @n:[0~+inf] SORTBY n DESC",
            "FT.AGGREGATE i * GROUPBY 1 @g REDUCE COUNT 0 LIMIT 0 10",
            "FT.AGGREGATE i * GROUPBY 0 REDUCE STDDEV 1 @n REDUCE COUNT_DISTINCT 1 @n",
            "FT.AGGREGATE i * APPLY month(@n) AS m GROUPBY 1 @m REDUCE RANDOM_SAMPLE 2 @n 9",
            "FT.AGGREGATE i * FILTER parsetime(timefmt(@n,'%c'),'%c')==7",
            "FT.AGGREGATE i * APPLY format('%s:%s',@g,@n) AS f SORTBY 1 @f MAX 10",
            "FT.SEARCH i * SORTBY n LIMIT 4000 10",
            "FT.AGGREGATE i * LOAD * SORTBY 1 @n LIMIT 4000 10",
            "FT.AGGREGATE i * LOAD * WITHCURSOR COUNT 10 MAXIDLE 1",
            "FT.AGGREGATE i * LOAD * SORTBY 1 @n MAX 4000 WITHCURSOR COUNT 10 MAXIDLE 1",
            "FT.TAGVALS i g",
            "FT.ALTER i SCHEMA ADD u TEXT",
            "FT.CREATE j SCHEMA t TEXT",
            "FT.DROPINDEX i DD",
        ],
        growing: "ft.search ft.aggregate ft.tagvals ft.alter ft.create ft.dropindex",
        ..KEYS
    },
    Scene {
        name: "shapes",
        build: |size| {
            let index = line("FT.CREATE i SCHEMA s GEOSHAPE FLAT t TEXT PHONETIC dm:en");
            [vec![index], numbered("HSET d:# s POLYGON((#~0,#~1,#.5~1)) t john#", size / 10)]
                .concat()
        },
        requests: &[
            "HSET k s POINT(7~0) t jon",
            "FT.SEARCH i @s:[CONTAINS~$p] PARAMS 2 p POINT(7.1~0.9) DIALECT 2",
            "FT.SEARCH i @s:[WITHIN~$p] PARAMS 2 p POLYGON((0~0,0~2,1e9~2,1e9~0)) DIALECT 2",
            "FT.SEARCH i jon",
        ],
        growing: "ft.search",
        ..NO_DATA
    },
    Scene {
        name: "synonyms",
        build: |size| {
            let words = series("w#", definitions(size), " ");
            vec![line("FT.CREATE i SCHEMA t TEXT"), line(&format!("FT.SYNUPDATE i g {words}"))]
        },
        requests: &["HSET k t w2", "FT.SEARCH i w1", "FT.SYNUPDATE i g w", "FT.SYNDUMP i"],
        growing: "ft.search ft.synupdate ft.syndump",
        ..NO_DATA
    },
    Scene {
        name: "vectors",
        build: |size| {
            let schema = "v VECTOR FLAT 6 TYPE FLOAT32 DIM 64 DISTANCE_METRIC COSINE g TAG";
            let hash = |number| line(&format!("HSET d:{number} g g{number} v {}", vector(number)));
            let index = line(&format!("FT.CREATE i SCHEMA {schema}"));
            iter::once(index).chain((0..size / 2).map(hash)).collect()
        },
        requests: &[
            concat!("HSET k v ", query_vector!()),
            concat!("FT.SEARCH i *=>[KNN~10~@v~$v] DIALECT 2 PARAMS 2 v ", query_vector!()),
            concat!("FT.SEARCH i @g:{g77}=>[KNN~1~@v~$v] DIALECT 2 PARAMS 2 v ", query_vector!()),
            concat!("FT.SEARCH i @v:[VECTOR_RANGE~0~$v] DIALECT 2 PARAMS 2 v ", query_vector!()),
            concat!("FT.HYBRID i SEARCH @g:{g77} VSIM @v $v PARAMS 2 v ", query_vector!()),
        ],
        growing: "ft.search ft.hybrid",
        ..KEYS
    },
    Scene {
        name: "fields",
        build: |size| {
            let fields = series("t AS t# TEXT", definitions(size), " ");
            vec![line(&format!("FT.CREATE i SCHEMA {fields}")), indexed_text()]
        },
        requests: INDEXED_WRITES,
        growing: "*",
        ..VALUE
    },
    Scene {
        name: "indexes",
        build: |size| {
            let indexes = numbered("FT.CREATE i# SCHEMA t TEXT", definitions(size));
            [indexes, vec![indexed_text()]].concat()
        },
        requests: INDEXED_WRITES,
        growing: "*",
        ..VALUE
    },
    Scene {
        name: "aliases",
        build: |size| {
            [vec![line("FT.CREATE i SCHEMA t TEXT")], numbered("FT.ALIASADD a# i", size / 10)]
                .concat()
        },
        requests: &["HSET k t word", "FT.SEARCH a1 word", "FT.ALIASUPDATE a1 i", "FT.ALIASLIST i"],
        growing: "ft.aliaslist",
        ..NO_DATA
    },
    Scene {
        name: "channels",
        build: |size| {
            [numbered("SUBSCRIBE c#", size), numbered("PSUBSCRIBE p#*", size / 10)].concat()
        },
        groups: "pubsub",
        requests: &["SET k v", "INFO", "CLIENT LIST"],
        growing: "publish pubsub|channels",
        ..NO_DATA
    },
    Scene {
        name: "watches",
        build: |size| numbered("WATCH w#", size / 10),
        groups: "transactions string",
        ..NO_DATA
    },
    Scene {
        name: "users",
        build: |size| numbered("ACL SETUSER u# on >password +@read", size / 100),
        requests: &["SET k v", "AUTH u1 password", "ACL SETUSER u1 +get", "ACL LIST", "INFO"],
        growing: "acl|list",
        ..NO_DATA
    },
    Scene {
        name: "scripts",
        build: |size| numbered("SCRIPT LOAD return~#", size / 10),
        groups: "scripting",
        growing: "script|flush",
        ..NO_DATA
    },
];

/// The number of fields or indexes. The largest size comes close to their limit.
fn definitions(size: usize) -> usize {
    size / 200
}

/// A random vector in the form of [`query_vector`].
fn vector(seed: usize) -> String {
    let mut random = Random::new(seed as u64);
    let mut letter = || char::from(random.between(b'0'.into(), b'z'.into()) as u8);
    (0..64).flat_map(|_| ['a', 'a', letter(), '@']).collect()
}

fn indexed_text() -> Words {
    line(&format!("HSET big t {}", series("w#", 100, "~")))
}
