//! The families of commands whose types Redis has in modules, as the workloads and sweeps draw
//! them. The command table has the syntax, and a row here has all else that a family needs.

use flotilla_kv::command::Family;

/// Placeholders of a syntax, separated by spaces, and their values.
type Choices = &'static [(&'static str, &'static [&'static str])];

/// One family. In its requests, `@` stands for the key.
pub(crate) struct ModuleFamily {
    pub(crate) family: Family,
    /// The names of the commands that create a value, separated by spaces.
    pub(crate) creators: &'static str,
    /// The requests that make a small value.
    pub(crate) small_value: &'static [&'static str],
    /// Returns the requests that make a value of about so many bytes.
    pub(crate) large_value: fn(usize) -> Vec<String>,
    /// The usual arguments. A placeholder that is not listed is filled as in any other family.
    pub(crate) arguments: Choices,
    /// The arguments with which the cost sweep asks for much.
    pub(crate) large_arguments: Choices,
}

/// Most filters grow after a few items, and some have two pieces.
const FILTER_ARGUMENTS: Choices = &[
    ("item", &["1", "1", "2", "3", "a", "b", "c", "d"]),
    ("capacity", &["4", "4", "6", "9000"]),
    ("error_rate", &["0.1", "0.001"]),
    ("iterator", &["0", "1", "2", "2"]),
];

pub(crate) const MODULE_FAMILIES: &[ModuleFamily] = &[
    ModuleFamily {
        family: Family::Bloom,
        creators: "bf.add bf.reserve",
        small_value: &["BF.ADD @ 1"],
        // An item takes 11 bits.
        large_value: |bytes| vec![format!("BF.INSERT @ CAPACITY {} ITEMS 1", bytes * 8 / 11)],
        arguments: FILTER_ARGUMENTS,
        large_arguments: &[],
    },
    ModuleFamily {
        family: Family::Cuckoo,
        creators: "cf.add cf.reserve",
        small_value: &["CF.ADD @ 1"],
        large_value: |bytes| vec![format!("CF.INSERT @ CAPACITY {} ITEMS 1", 1 << bytes.ilog2())],
        arguments: FILTER_ARGUMENTS,
        large_arguments: &[],
    },
    ModuleFamily {
        family: Family::CountMin,
        creators: "cms.initbydim",
        small_value: &["CMS.INITBYDIM @ 4 2", "CMS.INCRBY @ a 3"],
        large_value: |bytes| vec![format!("CMS.INITBYDIM @ {} 4", bytes / 16)],
        arguments: &[
            ("width", &["4", "4", "4", "4", "1100"]),
            ("depth", &["2"]),
            ("error", &["0.5"]),
            ("probability", &["0.25"]),
            ("increment weight", &["1", "2", "3", "5"]),
        ],
        large_arguments: &[("width", &["1000000", "60000000"]), ("error", &["0.0000001"])],
    },
    ModuleFamily {
        family: Family::TopK,
        creators: "topk.reserve",
        small_value: &["TOPK.RESERVE @ 2 2 2 0.9", "TOPK.ADD @ a b b"],
        large_value: |bytes| vec![format!("TOPK.RESERVE @ {} {} 4 0.9", bytes / 200, bytes / 36)],
        // The items collide in so few buckets, so random numbers decide.
        arguments: &[
            ("topk", &["1", "2", "20"]),
            ("width depth", &["1", "2"]),
            ("decay", &["0.5", "0.9"]),
            ("item", &["a", "b", "c", "d", "a-longer-item"]),
            ("increment", &["0", "1", "2", "9"]),
        ],
        large_arguments: &[("topk width", &["100000", "9000000"]), ("increment", &["100000"])],
    },
    ModuleFamily {
        family: Family::TDigest,
        creators: "tdigest.create",
        small_value: &["TDIGEST.CREATE @ COMPRESSION 1", "TDIGEST.ADD @ 2 1 3"],
        large_value: largest_digest,
        arguments: &[
            ("compression", &["1", "1", "5"]),
            ("value", &["-1", "0", "0.1", "2", "2.5", "7", "1e9"]),
            ("quantile low_cut_quantile", &["0", "0.1", "0.5"]),
            ("high_cut_quantile", &["0.9", "1"]),
        ],
        large_arguments: &[("compression", &["100000"])],
    },
    ModuleFamily {
        family: Family::Suggestion,
        creators: "ft.sugadd",
        small_value: &["FT.SUGADD @ ab 1", "FT.SUGADD @ Abc 2 PAYLOAD p"],
        large_value: |bytes| {
            let payload = "p".repeat(1_000);
            (0..bytes / 1_050).map(|it| format!("FT.SUGADD @ a{it} 1 PAYLOAD {payload}")).collect()
        },
        arguments: &[
            ("string", &["ab", "Abc", "abd", "b", "bb", "É"]),
            ("prefix", &["a", "ab", "bb", "é"]),
            ("max", &["1", "2", "9"]),
        ],
        large_arguments: &[("prefix", &["a", "a1"]), ("max", &["9000000"])],
    },
    TIME_SERIES,
];

const TIME_SERIES: ModuleFamily = ModuleFamily {
    family: Family::TimeSeries,
    creators: "ts.add ts.add ts.createrule",
    small_value: &["TS.ADD @ 5 1 LABELS room 1"],
    large_value: |bytes| {
        // Such a sample takes about 8 bytes. Each takes time to build, so there are at most
        // 300,000.
        let samples = |request: usize| {
            let times = 100 * request..100 * (request + 1);
            times.map(|time| format!("@ {time} 0.{}", time * 7_919 + 1)).collect::<Vec<_>>()
        };
        let adds = (0..(bytes / 800).min(3_000))
            .map(|request| format!("TS.MADD {}", samples(request).join(" ")));
        ["TS.CREATE @ LABELS room 1".to_owned()].into_iter().chain(adds).collect()
    },
    arguments: &[
        ("timestamp", &["1", "5", "8", "12", "19", "23", "31", "44"]),
        ("fromTimestamp", &["-", "-", "5", "20"]),
        ("toTimestamp", &["+", "+", "12", "30"]),
        ("value", &["1", "2", "-3", "0.5"]),
        ("retention", &["0", "20"]),
        ("encoding", &["COMPRESSED", "UNCOMPRESSED"]),
        ("size", &["128"]),
        ("policy", &["LAST", "SUM", "MIN", "BLOCK"]),
        ("label", &["room"]),
        ("filter", &["room=1", "room=(1,2)"]),
        ("aggregator", &["sum", "avg", "last", "twa"]),
        ("reducer", &["sum", "max"]),
        ("bucketDuration", &["10", "4"]),
        ("bt", &["+", "~"]),
    ],
    large_arguments: &[
        ("fromTimestamp", &["-"]),
        ("toTimestamp", &["+"]),
        ("count", &["100", "9000000"]),
        ("bucketDuration", &["1", "1000", "9000000"]),
    ],
};

/// The requests for a t-digest with the highest compression, which holds 600,000 observations.
fn largest_digest(bytes: usize) -> Vec<String> {
    const BATCH: usize = 1_000;
    let batches = (bytes / size_of::<f64>()).min(600_000) / BATCH;
    let additions = (0..batches).map(|batch| {
        let values: Vec<_> = (0..BATCH).map(|it| (it * batches + batch).to_string()).collect();
        format!("TDIGEST.ADD @ {}", values.join(" "))
    });
    ["TDIGEST.CREATE @ COMPRESSION 100000".to_owned()].into_iter().chain(additions).collect()
}

/// The row of the family with this name, if the family is a module's.
pub(crate) fn module_family(name: &str) -> Option<&'static ModuleFamily> {
    MODULE_FAMILIES.iter().find(|it| it.family.name() == name)
}

impl ModuleFamily {
    /// The usual values of a placeholder, if the family has its own.
    pub(crate) fn choices(&self, placeholder: &str) -> Option<&'static [&'static str]> {
        find(self.arguments, placeholder)
    }

    /// The values of a placeholder that ask for much, if there are any.
    pub(crate) fn large_choices(&self, placeholder: &str) -> Option<&'static [&'static str]> {
        find(self.large_arguments, placeholder)
    }
}

fn find(choices: Choices, placeholder: &str) -> Option<&'static [&'static str]> {
    let found = choices.iter().find(|(names, _)| names.split(' ').any(|it| it == placeholder));
    found.map(|(_, values)| *values)
}
