//! A real server follows a cluster, and a cluster follows a real server, under random commands.
//!
//! `FLOTILLA_COMPARED=1000000` sends so many commands.

use flotilla_resp::Value;
use flotilla_sim::Random;

use super::servers::{DATA, LARGE, named};
use super::{Scene, ask};
use crate::compare::{BUSY_STREAM, command, lines_for};
use crate::support::{PortRange, RedisServer, Wire, request, wait_for};

/// The commands between two comparisons.
const ROUND: usize = 100;
/// The beginnings of the commands of a round, so that these meet each other's values.
const THEMES: [&str; 7] = ["", "H", "L R B", "S", "Z BZ GEO", "X", "SET GET INCR PF BIT MSET"];
const IN_EVERY_THEME: &str = "PEXPIRE PERSIST RENAME COPY MULTI EXEC";
/// Words of the commands that give a hash field an expiry.
const FIELD_EXPIRIES: [&str; 4] = ["HEXPIREAT", "HPEXPIRE ", "HSETEX", "HGETEX"];
/// Words of the commands on the state of streams that only Redis 8.8 has.
const STREAM_STATE: [&str; 2] = ["IDMP", "XNACK"];
/// Commands whose results depend on time or chance.
const UNREPEATABLE: [&str; 11] = [
    "SPOP key [count]",
    "SET key value PX 1|2|100000 [GET]",
    "SETEX key 100 value",
    "GETEX key PX 1|100000",
    "PEXPIRE key 1|2|100000 [NX|GT]",
    "HPEXPIRE key 1|2|100000 FIELDS 2 member member",
    "HGETEX key PX 1|100000 FIELDS 1 member",
    "HSETEX key PX 1|100000 FIELDS 1 member value",
    "XADD key [MAXLEN count] * member value",
    "ZREMRANGEBYLEX key lex lex",
    "EVAL redis.pcall('del',KEYS[1])redis.call('sadd',KEYS[2],math.random(9)) 2 key key",
];

/// Describes all keys: type, expiry, contents, and the groups of streams. With the argument 1, also
/// the expiry of fields.
const CONTENTS: &str = r"
    local call, all = redis.call, {}
    local reads = { string = {'GET'}, list = {'LRANGE', 0, -1}, set = {'SMEMBERS'},
        zset = {'ZRANGE', 0, -1, 'WITHSCORES'}, hash = {'HKEYS'}, stream = {'XRANGE', '-', '+'} }
    for _, database in ipairs({0, 1, 15}) do
        call('SELECT', database)
        for _, key in ipairs(KEYS) do
            local kind = call('TYPE', key).ok
            local it = reads[kind] and call(reads[kind][1], key, unpack(reads[kind], 2))
            if kind == 'string' and it:sub(1, 4) == 'HYLL' then
                it = it:sub(17)
            elseif kind == 'zset' then
                for at = 2, #it, 2 do it[at] = string.format('%.17g', tonumber(it[at]) + 0) end
            elseif kind == 'set' or kind == 'hash' then
                table.sort(it, function(a, b) return redis.sha1hex(a) < redis.sha1hex(b) end)
                for at, field in ipairs(kind == 'hash' and it or {}) do
                    local time = ARGV[1] == '1' and call('HPEXPIRETIME', key, 'FIELDS', 1, field)
                    it[at] = {field, call('HGET', key, field), time}
                end
            elseif kind == 'stream' then
                it[#it + 1] = call('XINFO', 'STREAM', key)[8]
                for _, group in ipairs(call('XINFO', 'GROUPS', key)) do
                    it[#it + 1] = {unpack(group, 1, 8)}
                    for _, entry in ipairs(call('XPENDING', key, group[2], '-', '+', 999)) do
                        it[#it + 1] = {entry[1], entry[2], entry[4]}
                    end
                end
            end
            all[#all + 1] = it and {database, key, kind, call('PEXPIRETIME', key), it}
        end
    end
    return all";

fn contents(wire: &mut Wire, has_field_expiry: bool) -> Value {
    let words =
        ["EVAL_RO", CONTENTS, "7", "a", "b", "c", "d", "", "even", "far"].map(str::as_bytes);
    let flag = [b'0' + u8::from(has_field_expiry)];
    let reply = wire.ask(&[&words[..], &[&flag]].concat()).expect("the server answers");
    assert_eq!(reply.as_error(), None);
    reply
}

/// Sends rounds of commands to the first port, and waits after each until the last has the keys
/// of one of the others.
fn follow_rounds(ports: [u16; 3], lines: &[&str], has_field_expiry: bool) {
    let [mut leading, mut others @ ..] = ports.map(|it| Wire::connect(it).expect("it listens"));
    let count = std::env::var("FLOTILLA_COMPARED").map_or(Ok(7_000), |count| count.parse());
    let random = &mut Random::new(43);
    for round in 0..count.expect("FLOTILLA_COMPARED is a number") / ROUND {
        let starts = || THEMES[round % THEMES.len()].split(' ').chain(IN_EVERY_THEME.split(' '));
        let lines: Vec<_> =
            lines.iter().filter(|it| starts().any(|of| it.starts_with(of))).collect();
        let streams = BUSY_STREAM.iter().filter(|_| starts().any(|it| it == "X"));
        let mut all = vec!["FLUSHALL".to_owned()];
        all.extend(streams.flat_map(|line| ["a", "b"].map(|key| line.replace("key", key))));
        all.extend((0..ROUND).map(|_| (**random.pick(&lines)).to_owned()));
        all.extend(["EXEC", "SELECT 0", &format!("SET round {round}")].map(str::to_owned));
        let all: Vec<_> = all.iter().map(|line| command(line, random)).collect();
        let encode = |it: &Vec<Vec<u8>>| request(&it.iter().map(Vec::as_slice).collect::<Vec<_>>());
        leading.send(&all.iter().flat_map(encode).collect::<Vec<_>>()).expect("the server lives");
        let mut story = String::new();
        for words in &all {
            let reply = leading.next_words();
            story += &[&words.join(&b' ').escape_ascii().to_string(), " = ", &reply, "\n"].concat();
        }
        wait_for(&format!("round {round} has arrived:\n{story}"), || {
            others.iter_mut().all(|it| ask(it, "GET round") == round.to_string()).then_some(())
        });
        // A key may expire between the two looks.
        let mut looks = 0;
        wait_for("the keys are equal", || {
            let sides = others.each_mut().map(|it| contents(it, has_field_expiry));
            looks += 1;
            let [one, other] = sides.each_ref().map(super::words);
            assert!(looks < 300, "round {round}:\n{story}reference: {one:?}\nfollowing: {other:?}");
            (sides[0] == sides[1] || contents(&mut leading, has_field_expiry) == sides[1])
                .then_some(())
        });
    }
}

fn all_lines() -> Vec<&'static str> {
    lines_for("8.8").into_iter().map(|(line, _)| line).chain(UNREPEATABLE).collect()
}

fn replicate(scene: &Scene, program: &str, port: u16, master: u16) -> RedisServer {
    let flags = format!("--replicaof 127.0.0.1 {master}");
    let mut replica = RedisServer::start(program, port, scene.directory.path(), &flags);
    wait_for("the copy is loaded", || {
        ask(&mut replica.wire, "ROLE").contains("connected").then_some(())
    });
    replica
}

/// The server follows all commands but those with one of the `unknown` words.
fn a_server_follows(program: &str, unknown: &[&str]) {
    for shards in [1, 3] {
        let (mut scene, ports) = (Scene::new(1, shards), PortRange::claim(1));
        let node = scene.nodes.port(1);
        let mut replica = replicate(&scene, program, ports.first(), node);
        let mut lines = all_lines();
        lines.retain(|line| !unknown.iter().any(|word| line.contains(word)));
        let has_field_expiry = !unknown.contains(&FIELD_EXPIRIES[0]);
        follow_rounds([node, node, replica.port], &lines, has_field_expiry);
        assert!(ask(&mut replica.wire, "INFO stats").contains("unexpected_error_replies:0\r"));
        let copies = replica.process.printed().matches("Full resync").count();
        assert_eq!(copies > 1, unknown.is_empty());
        // A replica that is back before the shard knows of the end gets to the same write again.
        assert!(copies <= 1 + scene.nodes.process(1).printed().matches("needs a new copy").count());
    }
}

fn a_cluster_follows(program: &str, has_field_expiry: bool) {
    for shards in [1, 3] {
        let (scene, ports) = (Scene::new(1, shards), PortRange::claim(2));
        let source = RedisServer::start(program, ports.first(), scene.directory.path(), "");
        let importer = scene.follow(&source.url());
        // A server's stream lacks details of consumers, which its own replica lacks too.
        let replica = replicate(&scene, program, ports.first() + 1, source.port);
        let mut lines = all_lines();
        // Valkey takes any word in place of `FIELDS`, and the importer then names the key.
        lines.retain(|line| !line.contains("FIELDS|x"));
        follow_rounds([source.port, replica.port, scene.nodes.port(1)], &lines, has_field_expiry);
        scene.run("import --cut-over", true, &["the lag was zero; 0 writes"]);
        let printed = importer.printed();
        assert!(!printed.contains("warning:"), "{printed}");
    }
}

#[test]
#[ignore = "needs redis-server"]
fn redis_7_follows() {
    a_server_follows("redis-server", &[&FIELD_EXPIRIES[..], &STREAM_STATE].concat());
}

/// A client counts up in keys of all shards, one after the other.
#[test]
#[ignore = "needs redis-server"]
fn redis_7_shows_no_write_before_an_earlier_one() {
    // With long names, the replica needs several reads for one tick's writes.
    let keys: Vec<_> = (0..8).map(|number| format!("{{{number}}}{}", "x".repeat(8_000))).collect();
    let read = format!("MGET {}", keys.join(" "));
    let (scene, ports) = (Scene::new(1, 3), PortRange::claim(1));
    let mut replica = replicate(&scene, "redis-server", ports.first(), scene.nodes.port(1));
    let mut wire = scene.nodes.wire(1);
    let writer = std::thread::spawn(move || {
        for key in keys.iter().cycle().take(8 * 500) {
            wire.say(&format!("INCR {key}"));
        }
    });
    let mut states = std::collections::BTreeSet::new();
    while !writer.is_finished() {
        let reply = replica.wire.say(&read);
        let counts: Vec<u32> = reply.split(' ').filter_map(|it| it.parse().ok()).collect();
        let is_whole = counts.first().is_none_or(|first| first - counts[counts.len() - 1] <= 1);
        assert!(counts.is_sorted_by(|a, b| a >= b) && is_whole, "{reply}");
        states.insert(counts);
    }
    assert!(states.len() > 3, "the replica has followed: {states:?}");
}

#[test]
#[ignore = "needs Redis 8.8 in FLOTILLA_REDIS_8"]
fn redis_8_follows() {
    a_server_follows(&named("FLOTILLA_REDIS_8"), &[]);
}

#[test]
#[ignore = "needs Valkey 9 in FLOTILLA_VALKEY_9"]
fn valkey_9_follows() {
    a_server_follows(&named("FLOTILLA_VALKEY_9"), &STREAM_STATE);
}

#[test]
#[ignore = "needs Redis 8.8 in FLOTILLA_REDIS_8"]
fn redis_8_gets_releases_and_producers_after_its_copy() {
    let (scene, ports) = (Scene::new(1, 3), PortRange::claim(1));
    let program = named("FLOTILLA_REDIS_8");
    let mut replica = replicate(&scene, &program, ports.first(), scene.nodes.port(1));
    let mut answers = Vec::new();
    // The first key comes with a new copy, and the second one with commands.
    for key in ["first", "second"] {
        for command in [
            "XADD key 1 f v",
            "XGROUP CREATE key g 0",
            "XREADGROUP GROUP g c STREAMS key >",
            "XNACK key g FAIL IDS 1 1",
            "XCFGSET key IDMP-DURATION 9000",
        ] {
            scene.ask(0, &command.replace("key", key));
        }
        let reads = [format!("XADD {key} IDMP p m * f v"), format!("XPENDING {key} g - + 9")];
        answers.extend(reads.map(|command| (scene.ask(0, &command), command)));
        scene.ask(0, &format!("SET {{{key}}}done 1"));
        let is_done = format!("GET {{{key}}}done");
        wait_for(&is_done, || (ask(&mut replica.wire, &is_done) == "1").then_some(()));
    }
    assert_eq!(ask(&mut replica.wire, "REPLICAOF NO ONE"), "OK");
    for (answer, command) in answers {
        assert_eq!(ask(&mut replica.wire, &command), answer, "{command}");
    }
    assert_eq!(replica.process.printed().matches("Full resync").count(), 2);
}

#[test]
#[ignore = "needs redis-server"]
fn redis_7_is_followed() {
    a_cluster_follows("redis-server", false);
}

#[test]
#[ignore = "needs Redis 8.8 in FLOTILLA_REDIS_8"]
fn redis_8_is_followed() {
    a_cluster_follows(&named("FLOTILLA_REDIS_8"), true);
}

#[test]
#[ignore = "needs Valkey 9 in FLOTILLA_VALKEY_9"]
fn valkey_9_is_followed() {
    a_cluster_follows(&named("FLOTILLA_VALKEY_9"), true);
}

#[test]
#[ignore = "needs Redis 8.8 in FLOTILLA_REDIS_8"]
fn redis_8_has_the_digest_of_a_twin_after_failovers() {
    let (mut scene, ports) = (Scene::new(3, 3), PortRange::claim(2));
    let program = named("FLOTILLA_REDIS_8");
    let mut twin = RedisServer::start(&program, ports.first(), scene.directory.path(), "");
    let victim = scene.nodes.leader(1);
    let node = victim % 3 + 1;
    let mut wires = [scene.nodes.port(node), twin.port].map(|it| Wire::connect(it).expect("up"));
    let mut write = |lines: &str| {
        for wire in &mut wires {
            lines.split(';').for_each(|line| _ = ask(wire, line));
            wire.ask(&[b"EVAL", LARGE.as_bytes(), b"0"]).expect("the server answers");
        }
    };
    write(DATA);
    let mut replica = replicate(&scene, &program, ports.first() + 1, scene.nodes.port(node));
    // The node ends the first copy at the text that only the format of Redis 8.8 may hold.
    assert_eq!(replica.process.printed().matches("Full resync").count(), 2);
    write("SWAPDB 0 15;MSET a 1 b 2 c 3;RENAME last b");
    scene.nodes.kill(victim);
    write(DATA);
    scene.nodes.start_node(victim);
    write("INCR a;SUNIONSTORE c set integers;LMOVE list d LEFT LEFT;RENAME stream e");
    let digest = ask(&mut twin.wire, "DEBUG DIGEST");
    wait_for("the digests are equal", || {
        (ask(&mut replica.wire, "DEBUG DIGEST") == digest).then_some(())
    });
    assert_eq!(replica.process.printed().matches("Full resync").count(), 2);
}
