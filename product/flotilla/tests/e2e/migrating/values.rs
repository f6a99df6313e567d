//! Every kind of value, small and large, goes through every way in and out, and reads the same.

use std::collections::BTreeMap;

use flotilla_kv::{MODULE_TYPES, VALUE_KINDS};
use flotilla_resp::Value;

use super::{Scene, ask, encoded, words};
use crate::sharding::verb;
use crate::support::Wire;

/// The numbers of elements: in a packed string, and in a tree that takes several commands.
const SIZES: [usize; 2] = [5, 1_100];

/// The commands for a kind. `key` stands for the key, `#` for an element's number, and `wide` for a
/// text by which a large stream exceeds one `RESTORE`.
struct Sample {
    start: &'static str,
    element: &'static str,
    finish: &'static str,
    /// Shows all that a client can see. The elements of the first reply are sorted, in tuples of
    /// `unordered` elements, if that is above 0.
    reads: &'static str,
    unordered: usize,
}

/// For each type of a module: its name, and `start`, `element`, `finish` and `reads`.
const MODULES: &[(&str, [&str; 4])] = &[
    (
        "MBbloom--",
        [
            // The second table of the large filter takes several commands.
            "BF.RESERVE key 0.0001 1000 EXPANSION 2000",
            "BF.ADD key #",
            "",
            "BF.DEBUG key;BF.MEXISTS key 1001 1005 2100 3000;FLOTILLA DIGEST key",
        ],
    ),
    (
        "MBbloomCF",
        [
            "CF.RESERVE key 1024 EXPANSION 8192",
            "CF.ADD key #",
            "CF.DEL key 1002",
            "CF.DEBUG key;CF.MEXISTS key 1001 1002 2100 3000;FLOTILLA DIGEST key",
        ],
    ),
    (
        "CMSk-TYPE",
        [
            "CMS.INITBYDIM key 900 3",
            "CMS.INCRBY key m# #",
            "",
            "CMS.QUERY key m1002 m2100;CMS.INFO key",
        ],
    ),
    (
        "TopK-TYPE",
        [
            "TOPK.RESERVE key 20 300 4 0.9",
            "TOPK.INCRBY key m# #",
            "",
            "TOPK.LIST key WITHCOUNT;TOPK.COUNT key m1002 m2100;TOPK.INFO key",
        ],
    ),
    (
        "TDIS-TYPE",
        [
            "TDIGEST.CREATE key",
            "TDIGEST.ADD key #.5",
            "",
            "TDIGEST.QUANTILE key 0 0.3 0.99;TDIGEST.REVRANK key 1003;TDIGEST.MAX key",
        ],
    ),
    (
        "trietype0",
        [
            "FT.SUGADD key École 0.1",
            "FT.SUGADD key m# # PAYLOAD wide",
            "FT.SUGDEL key m1002",
            "FT.SUGGET key m100 WITHSCORES WITHPAYLOADS;FT.SUGGET key é;FT.SUGLEN key",
        ],
    ),
    (
        "TSDB-TYPE",
        [
            "TS.CREATE key RETENTION 900000 DUPLICATE_POLICY sum LABELS of key",
            "TS.ADD key # 0.#",
            "TS.ADD key 1003 7;TS.DEL key 1002 1002",
            "TS.RANGE key - +;TS.MGET WITHLABELS FILTER of=key",
        ],
    ),
];

fn sample(kind: &str) -> Sample {
    if let Some((_, [start, element, finish, reads])) = MODULES.iter().find(|it| it.0 == kind) {
        return Sample { start, element, finish, reads, unordered: 0 };
    }
    let (element, finish, reads, unordered) = match kind {
        "String" => ("APPEND key #\0", "", "GET key", 0),
        "LongString" => {
            ("SETRANGE key #000 #", "SETRANGE key 4200000 end", "STRLEN key;DIGEST key", 0)
        }
        "List" => ("RPUSH key # e#", "", "LRANGE key 0 -1", 0),
        "Set" => ("SADD key # m#", "", "SMEMBERS key", 1),
        "SortedSet" => {
            ("ZADD key #.1 m#", "ZADD key -inf a inf 7", "ZRANGE key 0 -1 WITHSCORES", 0)
        }
        "Hash" => ("HSET key f# #", "", "HGETALL key", 2),
        "ExpiringHash" => (
            "HSETEX key PXAT 4102444800# FIELDS 1 f# #",
            "HPERSIST key FIELDS 1 f1002",
            "HGETALL key;HPEXPIRETIME key FIELDS 4 f1001 f1002 f1005 f2100",
            2,
        ),
        "Stream" => (
            "XADD key # n # text wide",
            "XGROUP CREATE key g 0;XREADGROUP GROUP g busy COUNT 4 STREAMS key >;\
             XGROUP CREATECONSUMER key g idle;XDEL key 1002;XNACK key g FAIL IDS 1 1003;\
             XCFGSET key IDMP-DURATION 9000;XADD key IDMP p m * a 1;XADD key IDMP p m * a 1",
            "XRANGE key - +;XINFO STREAM key FULL COUNT 5",
            0,
        ),
        "Json" => {
            (r#"JSON.MERGE key $ {"m#":[#.10,"é\n"]}"#, "JSON.DEL key m1002", "JSON.GET key", 0)
        }
        _ => panic!("the kind {kind} needs a sample"),
    };
    Sample { start: "", element, finish, reads, unordered }
}

/// The key, the size and the sample of each value.
fn samples() -> impl Iterator<Item = (String, usize, Sample)> {
    let kinds = VALUE_KINDS.iter().copied().filter(|kind| *kind != "Module");
    let kinds = kinds.chain(MODULE_TYPES.iter().map(|it| it.name));
    kinds.flat_map(|kind| SIZES.map(|it| (format!("v:{kind}:{it}"), it, sample(kind))))
}

/// Sends commands for a key, none of which may fail.
fn run(wire: &mut Wire, key: &str, lines: &str) -> Vec<Value> {
    let lines: Vec<_> = lines.split(';').filter(|line| !line.is_empty()).collect();
    let requests: Vec<_> = lines.iter().map(|line| encoded(&line.replace("key", key))).collect();
    wire.send(&requests.concat()).expect("the node reads");
    let replies = lines.iter().map(|_| wire.reply().expect("the node answers"));
    replies.inspect(|reply| assert_eq!(reply.as_error(), None, "{key}")).collect()
}

fn fill(wire: &mut Wire) {
    for (key, size, sample) in samples() {
        let element = sample.element.replace("wide", &"w".repeat(7 * size));
        let lines: Vec<_> =
            (1..=size).map(|it| element.replace('#', &(1_000 + it).to_string())).collect();
        run(wire, &key, &format!("{};{};{}", sample.start, lines.join(";"), sample.finish));
        if size == SIZES[1] {
            run(wire, &key, "PEXPIREAT key 4102444800000");
        }
    }
}

/// The replies to the samples' reads, by key and command.
fn contents(scene: &Scene) -> BTreeMap<String, String> {
    let (wire, mut all) = (&mut scene.wire(), BTreeMap::new());
    for (key, _, Sample { reads, unordered, .. }) in samples() {
        for (number, read) in reads.split(';').chain(["PEXPIRETIME key"]).enumerate() {
            let text = match &run(wire, &key, read)[0] {
                Value::Array(elements) if number == 0 && unordered > 0 => {
                    let tuples = elements.chunks(unordered).map(|it| Value::Array(it.to_vec()));
                    let mut tuples: Vec<_> = tuples.map(|it| words(&it)).collect();
                    tuples.sort_unstable();
                    tuples.join(" ")
                }
                reply => words(reply),
            };
            all.insert(read.replace("key", &key), text);
        }
    }
    all
}

#[track_caller]
fn check(scene: &Scene, expected: &BTreeMap<String, String>, way: &str) {
    let found = contents(scene);
    for (read, reply) in expected {
        let [found, reply] = [&found[read], reply];
        let short = |text: &str| text.replace("www", "");
        assert!(
            found == reply,
            "{read} after {way}:\n{:.900}\n{:.900}",
            short(found),
            short(reply)
        );
    }
}

#[test]
#[ignore = "needs a release build in FLOTILLA"]
fn every_kind_survives_every_way_in_and_out() {
    let (mut source, target) = (Scene::new(1, 2), Scene::new(1, 1));
    let (port, directory) = (source.nodes.port(1), source.directory.path().display().to_string());
    verb(port, "groups add values 1 --prefix v:");
    verb(port, "groups add away 1 --prefix away:");
    fill(&mut source.wire());
    let mut expected = contents(&source);

    verb(port, "groups move values 2");
    check(&source, &expected, "a move");

    // The backup makes snapshots, from which the node then starts.
    source.run("backup --to backup", true, &[]);
    source.nodes.kill(1);
    source.nodes.start_node(1);
    source.nodes.wait_until_ready();
    check(&source, &expected, "a snapshot");

    source.run("export out.rdb", true, &[]);
    for line in
        [format!("restore --from {directory}/backup"), format!("import {directory}/out.rdb")]
    {
        target.run(&line, true, &[]);
        check(&target, &expected, &line);
        target.ask(0, "FLUSHALL");
    }

    let (from, to) = (&mut source.wire(), &mut target.wire());
    for (key, ..) in samples() {
        let dump = run(from, &key, "DUMP key").remove(0);
        let at = ask(from, &format!("PEXPIRETIME {key}")).replace("-1", "0");
        let dump = dump.as_bytes().expect("the key exists");
        to.ask(&[b"RESTORE", key.as_bytes(), at.as_bytes(), dump, b"ABSTTL"]).expect("it answers");
    }
    check(&target, &expected, "DUMP and RESTORE");
    target.ask(0, "FLUSHALL");

    let _importer = target.follow(&format!("redis://{}", source.address()));
    check(&target, &expected, "a feed's copy");
    samples().for_each(|(key, ..)| _ = run(from, &key, "RENAME key away:key;RENAME away:key key"));
    check(&source, &expected, "a loan to another shard");

    // The commands of a feed lack the times of consumers.
    expected.retain(|read, _| !read.starts_with("XINFO"));
    ask(from, "SET v:last 1");
    target.await_reply("GET v:last", "1");
    check(&target, &expected, "a feed");
    assert_eq!(target.ask(0, "XPENDING v:Stream:1100 g"), "4 1001-0 1004-0 busy 3");
}

#[test]
#[ignore = "needs a release build in FLOTILLA"]
fn restore_of_more_pending_entries_than_one_command_holds_is_exact() {
    const FILL: &str = "for i = ARGV[1] + 1, ARGV[1] + 1000 do
        redis.call('XADD', 's', 'IDMP', i % 5000, i, '*', 'n', i)
        redis.call('XREADGROUP', 'GROUP', 'g', i % 7, 'STREAMS', 's', '>')
    end";
    let (source, target) = (Scene::new(1, 1), Scene::new(1, 1));
    run(&mut source.wire(), "s", "XGROUP CREATE key g 0 MKSTREAM;XCFGSET key IDMP-DURATION 9000");
    for filled in (0..250_000).step_by(1_000) {
        let filled = filled.to_string();
        let words = [b"EVAL", FILL.as_bytes(), b"0", filled.as_bytes()];
        source.wire().ask(&words).expect("the node answers");
    }
    let newest = "local entries = redis.call('XREVRANGE', 's', '+', '-', 'COUNT', 3)
        redis.call('XNACK', 's', 'g', 'FAIL', 'IDS', 2, entries[1][1], entries[2][1])
        redis.call('XDEL', 's', entries[2][1], entries[3][1])";
    source.wire().ask(&[b"EVAL", newest.as_bytes(), b"0"]).expect("the node answers");
    source.run("backup --to backup", true, &[]);
    let restore = format!("restore --from {}/backup", source.directory.path().display());
    target.run(&restore, true, &["1 keys, each read back"]);
    let dump = |scene: &Scene| scene.wire().ask(&[b"DUMP", b"s"]).expect("the node answers");
    assert!(dump(&target) == dump(&source), "the streams differ");
    for line in ["XPENDING s g", "XADD s IDMP 4999 4999 * n 1", "XADD s IDMP 1 1 * n 1"] {
        assert_eq!(target.ask(0, line), source.ask(0, line), "{line}");
    }
}
