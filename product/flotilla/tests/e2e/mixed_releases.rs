//! Nodes of the last release and of today apply generated commands alike at feature level 5 (P12).
//!
//! The state hash covers a reply only until the client's node has acknowledged that reply. So a
//! script stores each command's reply and resulting values in a list, the *records*. After each
//! round of commands, the test reads every replica's own copy of that list, and a difference names
//! its command. The records stay in the keyspace, where the replicas' checkpoints compare them too.
//!
//! Scripts can't call the commands of the meta shard, so only the checkpoints compare those.

use flotilla_differ::Area;
use flotilla_kv::ArgsBuf;
use flotilla_kv::command::{self, Flag, Route, Spec};
use flotilla_kv::machine::CHECKPOINT_INTERVAL;
use flotilla_resp::Value;
use flotilla_sim::{Random, sample_requests};

use crate::compare::{self, BUSY_STREAM};
use crate::sharding::verb;
use crate::support::{Cluster, Wire, program, released_program, request, wait_for};

/// A command's name and arguments.
type Words = Vec<Vec<u8>>;

const NODES: [usize; 3] = [1, 2, 3];
const META_SHARD: u32 = 0;
const DATA_SHARD: u32 = 1;
/// The requests of so many commands fit into the buffers of a socket.
const PIPELINE_MAX: usize = 16;
/// The cases of each of the differ's areas.
const CASES: u64 = 25;
/// Fewer records show that the script fails.
const RECORDS_MIN: usize = 10_000;

/// Appends a record to `KEYS[1]`: a command, its reply, and the values of the other keys. `ARGV` is
/// a mode and the command. The mode is the version of the protocol in which the script calls the
/// command, or `after` for a command that has run already.
const RECORD: &str = "
    local function hash(value) return redis.sha1hex(cmsgpack.pack({value})) end
    local record = {string.sub(table.concat(ARGV, ' '), 1, 300)}
    if ARGV[1] ~= 'after' then
        redis.setresp(tonumber(ARGV[1]))
        local reply = redis.pcall(unpack(ARGV, 2))
        record[2] = string.sub(cmsgpack.pack({reply}), 1, 300) .. ' ' .. hash(reply)
        redis.setresp(2)
        redis.call('SELECT', 0)
    end
    for at = 2, #KEYS do
        local value = {redis.pcall('DUMP', KEYS[at]), redis.pcall('PEXPIRETIME', KEYS[at])}
        record[#record + 1] = hash(value)
    end
    return redis.call('RPUSH', KEYS[1], table.concat(record, ' | '))";

#[test]
#[ignore = "needs the last release in FLOTILLA_LAST_RELEASE"]
fn follower_applies_commands_like_the_release_of_level_5() {
    let mut nodes = start_released();
    replace_follower(&mut nodes, program());
    compare_replicas(&nodes, 1);
}

#[test]
#[ignore = "needs the last release in FLOTILLA_LAST_RELEASE"]
fn leader_applies_commands_like_the_release_of_level_5() {
    let mut nodes = start_released();
    for place in NODES {
        replace(&mut nodes, place, program());
    }
    replace_follower(&mut nodes, &released_program());
    compare_replicas(&nodes, 2);
}

fn start_released() -> Cluster {
    let mut nodes = Cluster::of_shards(NODES.len(), 1);
    nodes.program = released_program();
    nodes.start_all();
    // With a read lease, each node answers reads from its own replica.
    verb(nodes.port(1), "set reads lease");
    nodes
}

fn replace(nodes: &mut Cluster, place: usize, program: &str) {
    nodes.process(place).interrupt();
    nodes.kill(place);
    program.clone_into(&mut nodes.program);
    nodes.start_node(place);
    nodes.wait_until_ready();
}

/// Replaces the program of the last node that leads no shard. The leaders prefer the first nodes.
fn replace_follower(nodes: &mut Cluster, program: &str) {
    let leaders = [nodes.leader(META_SHARD), nodes.leader(DATA_SHARD)];
    let follower = NODES.into_iter().rfind(|place| !leaders.contains(place));
    replace(nodes, follower.expect("there are more nodes than shards"), program);
}

/// Runs each round twice: from scripts, and as a client's own commands.
fn compare_replicas(nodes: &Cluster, seed: u64) {
    let random = &mut Random::new(seed);
    let rounds = [rounds_of_differ(seed), rounds_of_table(), rounds_of_grammar(random)].concat();
    let mut wires = NODES.map(|place| nodes.wire(place));
    let mut compared = 0;
    for (number, round) in rounds.iter().enumerate() {
        let list = format!("records:{number}");
        let protocol = *random.pick(&["2", "3"]);
        let wire = &mut wires[random.position(NODES.len())];
        wire.say(&format!("HELLO {protocol}"));
        for commands in round.chunks(PIPELINE_MAX) {
            let calls: Vec<_> = commands.iter().map(|it| record(&list, protocol, it)).collect();
            exchange(wire, &calls);
        }
        for commands in round.chunks(PIPELINE_MAX) {
            let requests: Vec<_> =
                commands.iter().flat_map(|it| direct_requests(&list, it, random)).collect();
            exchange(wire, &requests);
        }
        let last = round.last().expect("a round has commands").join(&b' ');
        let context = format!("round {number}, which ends with {}", last.escape_ascii());
        await_replicas(nodes, META_SHARD, &context);
        await_replicas(nodes, DATA_SHARD, &context);
        compared += compare_records(&mut wires, &list);
    }
    assert!(compared >= RECORDS_MIN, "only {compared} records were compared");
    pass_checkpoint(nodes, META_SHARD, |number| format!("SCRIPT LOAD return({number})"));
    pass_checkpoint(nodes, DATA_SHARD, |number| format!("SET entries {number}"));
    assert_eq!(nodes.report(1).expect("the node answers")["level"], 5);
}

/// JSON commands with their paths, and the definitions of indexes.
fn rounds_of_differ(seed: u64) -> Vec<Vec<Words>> {
    let mut rounds = Vec::new();
    for area in [Area::Schema, Area::Info, Area::Json, Area::Pieces] {
        for number in 0..CASES {
            let case = area.case(seed * CASES + number);
            let mut round = Vec::new();
            // A flush also drops the indexes, whose names the cases share.
            if matches!(area, Area::Schema | Area::Info) {
                round.push(words("FLUSHALL"));
            }
            round.extend(case.commands.iter().map(|command| command.args().to_vec()));
            rounds.push(round);
        }
    }
    rounds
}

/// A round for each row of the command table, but for the rows that administer the cluster.
fn rounds_of_table() -> Vec<Vec<Words>> {
    let rows = command::all().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands));
    rows.filter(|spec| !spec.name.starts_with("flotilla")).map(sample_requests).collect()
}

/// Rounds of related commands that meet each other's values.
fn rounds_of_grammar(random: &mut Random) -> Vec<Vec<Words>> {
    const RELATED_LINES: usize = 20;
    const ROUNDS: usize = 6;
    const COMMANDS: usize = 60;
    let mut rounds = Vec::new();
    for lines in compare::lines_for("8.8").chunks(RELATED_LINES) {
        for _ in 0..ROUNDS {
            let mut round = vec![words("DEL a b c d")];
            round.extend(BUSY_STREAM.map(|line| words(&line.replace("key", "d"))));
            for _ in 0..COMMANDS {
                let (line, _has_order) = *random.pick(lines);
                round.push(compare::command(line, random));
            }
            rounds.push(round);
        }
    }
    rounds
}

/// The requests that put a command into a log without a script, and record its result. A command
/// that no shard executes gets none.
fn direct_requests(list: &str, command: &Words, random: &mut Random) -> Vec<Words> {
    let Some(spec) = spec_of(command) else { return Vec::new() };
    let is_alone = match spec.route {
        Route::Meta => true,
        // Only a transaction logs a read, and keeps a blocking command from waiting.
        Route::Keyed | Route::EveryShard(_) | Route::Scan | Route::Script(_) => {
            spec.is_write() && !spec.has(Flag::Blocking) && random.chance(50)
        }
        _ => return Vec::new(),
    };
    let recording = record(list, "after", command);
    if is_alone {
        vec![command.clone(), recording]
    } else {
        vec![words("MULTI"), command.clone(), recording, words("EXEC")]
    }
}

/// The call of [`RECORD`] for a command.
fn record(list: &str, mode: &str, command: &Words) -> Words {
    let mut keys = vec![Vec::from(list)];
    if let Some(spec) = spec_of(command) {
        let args = ArgsBuf::from_slices(&slices(command));
        keys.extend(spec.keys(args.as_args()).into_iter().flatten().map(|(_, key)| key.to_vec()));
    }
    let mut call = vec![Vec::from("EVAL"), Vec::from(RECORD), keys.len().to_string().into_bytes()];
    call.extend(keys);
    call.push(Vec::from(mode));
    call.extend_from_slice(command);
    call
}

/// Sends requests in one pipeline, and waits for their replies.
fn exchange(wire: &mut Wire, requests: &[Words]) {
    let bytes: Vec<u8> = requests.iter().flat_map(|words| request(&slices(words))).collect();
    wire.send(&bytes).expect("the node takes requests");
    for words in requests {
        if let Err(error) = wire.reply() {
            panic!("no reply to {}: {error}", words.join(&b' ').escape_ascii());
        }
    }
}

/// Waits until all replicas of a shard have applied the entries so far, and returns the last index.
/// Fails if a replica has halted.
fn await_replicas(nodes: &Cluster, shard: u32, context: &str) -> u64 {
    let applied = |place: usize| {
        let report = wait_for("the node answers", || nodes.report(place));
        let replicas = report["replicas"].as_array().expect("a status lists replicas");
        let replica = replicas.iter().find(|replica| replica["shard"] == shard);
        let replica = replica.expect("each node has a replica of each shard");
        assert_ne!(replica["role"], "halted", "shard {shard} at node {place} in {context}");
        replica["applied"].as_u64().expect("an index")
    };
    let last = NODES.map(applied).into_iter().max().expect("there are nodes");
    for place in NODES {
        wait_for("the replica catches up", || (applied(place) >= last).then_some(()));
    }
    last
}

/// Compares the replicas' copies of a list of records, and returns the number of records.
fn compare_records(wires: &mut [Wire], list: &str) -> usize {
    let copies: Vec<Vec<String>> = wires.iter_mut().map(|wire| records(wire, list)).collect();
    for (copy, place) in copies.iter().zip(NODES) {
        for at in 0..copy.len().max(copies[0].len()) {
            assert_eq!(copy.get(at), copies[0].get(at), "nodes {place} and 1 differ in {list}");
        }
    }
    copies[0].len()
}

fn records(wire: &mut Wire, list: &str) -> Vec<String> {
    let reply = wire.ask(&[b"LRANGE", list.as_bytes(), b"0", b"-1"]).expect("the node answers");
    let Value::Array(records) = &reply else { panic!("{list} is no list: {reply:?}") };
    let text = |record: &Value| record.as_bytes().expect("a text").escape_ascii().to_string();
    records.iter().map(text).collect()
}

/// Logs entries until the leader has sent the hash of a new checkpoint, and all replicas have
/// compared that hash with their own.
fn pass_checkpoint(nodes: &Cluster, shard: u32, write: impl Fn(u64) -> String) {
    let first = await_replicas(nodes, shard, "the last round");
    let mut wire = nodes.wire(1);
    for number in 0..CHECKPOINT_INTERVAL + 10 {
        wire.say(&write(number));
    }
    let last = await_replicas(nodes, shard, "the last checkpoint");
    assert!(last > first + CHECKPOINT_INTERVAL, "shard {shard} went from {first} to {last}");
}

/// The row of a command, unless its name or its number of arguments is wrong.
fn spec_of(words: &Words) -> Option<&'static Spec> {
    let args = ArgsBuf::from_slices(&slices(words));
    command::resolve(args.as_args()).ok()
}

fn words(text: &str) -> Words {
    text.split(' ').map(Vec::from).collect()
}

fn slices(words: &Words) -> Vec<&[u8]> {
    words.iter().map(Vec::as_slice).collect()
}
