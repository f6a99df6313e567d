//! Moves of keys between two machines, while random commands change small and large values (P14).

use flotilla_kv::command::entry_of;
use flotilla_kv::moves::{self, Progress};
use flotilla_kv::{
    Answers, ArgsBuf, ChunkHead, ChunkWriter, EntryWriter, Machine, Origin, Outcome, Restorer,
    Slot, TABLE_VERSION, WHOLE_SHARD,
};
use flotilla_resp::parse_value;
use flotilla_shard::sharding::{Edit, Group, GroupReason, Members, Move, Sharding};
use flotilla_shard::{SLOTS, ShardId, SlotMap, slot_of};

const START_MS: u64 = 1_800_000_000_000;
const OK: &str = "+OK\r\n";
const REFUSED: &str = "refused";

/// Commands that leave the large values large. `#` is a random number. The keys under `m:` move.
const CHANGES: &str = "RPUSH m:list #,LPOP m:list,LMOVE m:list other LEFT RIGHT,\
    LMOVE other m:list RIGHT LEFT,LMOVE m:list m:list LEFT RIGHT,BLPOP none m:list 0,\
    LMPOP 2 none m:list RIGHT COUNT 2,SADD m:set #,SPOP m:set,SMOVE m:set others #,\
    SMOVE others m:set #,SINTERSTORE common m:set others,ZINCRBY m:zset 0.1 #,\
    BZPOPMIN none m:zset 0,ZMPOP 2 none m:zset MAX COUNT 2,ZRANGESTORE m:top m:zset 0 3,\
    HINCRBYFLOAT m:hash # 0.5,HPEXPIRE m:hash 20 FIELDS 1 #,HPEXPIRE m:hash 900000 FIELDS 1 #,\
    XADD m:stream * f #,XADD m:stream IDMP p # * f v,XADD stream * f #,XACK m:stream g 1-#,\
    XREADGROUP GROUP g c COUNT 1 STREAMS m:stream >,XAUTOCLAIM m:stream g d 1 0 COUNT 1,\
    XREADGROUP GROUP g e COUNT 1 STREAMS stream m:stream > >,SETBIT m:bits # 1,APPEND m:bits #,\
    PEXPIRE m:list 99999#,SET m:# # PX 30,SET m:# #,DEL m:#,RENAME m:# m:#,MOVE m:# 1,COPY m:# #";

/// A machine, and one origin that writes to it.
struct Shard {
    machine: Machine,
    seq: u64,
    generation: u32,
    clock_ms: u64,
    ahead_ms: u64,
    /// The version of the command table that the entries name.
    version: u16,
}

fn args(line: &str) -> ArgsBuf {
    ArgsBuf::from_slices(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>())
}

impl Shard {
    fn new(owned: &[(Slot, Slot)]) -> Self {
        Self {
            machine: Machine::new(7, owned),
            seq: 0,
            generation: 0,
            clock_ms: START_MS,
            ahead_ms: 0,
            version: TABLE_VERSION,
        }
    }

    /// Applies joined commands, a millisecond after the last ones. Returns the first one's reply.
    fn write(&mut self, commands: &[ArgsBuf]) -> String {
        let origin = Origin { node: 1, incarnation: 1, nonce: 1, lane: 0 };
        let head = ChunkHead { origin, epoch: 1, acked: 0, floor: 0, unsettled: Some(Vec::new()) };
        let mut chunk = ChunkWriter::begin(&head);
        for (at, command) in commands.iter().map(ArgsBuf::as_args).enumerate() {
            let key = entry_of(command).and_then(|spec| spec.keys(command).ok()?.next());
            let slot = key.map_or(WHOLE_SHARD, |(_, key)| slot_of(key).0);
            self.seq += 1;
            chunk.push(self.seq, slot, self.generation, at + 1 < commands.len(), command);
        }
        self.clock_ms += 1;
        let mut entry = EntryWriter::new(self.version, self.clock_ms + self.ahead_ms, None);
        entry.set_ahead_ms(self.ahead_ms);
        entry.push_chunk(&chunk.finish());
        let (index, mut answers) = (self.machine.applied_index() + 1, Answers::default());
        self.machine.apply(index, &entry.finish(), &mut answers).expect("there is no checkpoint");
        match answers.iter().next() {
            Some(answer) if answer.outcome == Outcome::NotOwner => REFUSED.to_owned(),
            answer => {
                String::from_utf8_lossy(answer.map_or(b"waits", |it| answers.reply(it))).into()
            }
        }
    }

    fn run(&mut self, line: &str) -> String {
        self.write(&[args(line)])
    }

    fn restart(&mut self) {
        let mut bytes = Vec::new();
        self.machine.start_snapshot();
        while !self.machine.walk_snapshot(1 << 20, &mut bytes).complete {}
        self.restore(&bytes);
    }

    fn restore(&mut self, snapshot: &[u8]) {
        let mut restorer = Restorer::new(7);
        restorer.chunk(snapshot).expect("the snapshot is intact");
        self.machine = restorer.finish().expect("the snapshot is whole");
    }
}

/// The move of the keys under `m:` from shard 1 to shard 2.
struct Scene {
    from: Shard,
    to: Shard,
    planned: Move,
    pages: u64,
}

impl Scene {
    fn new() -> Self {
        let all = (Slot(0), Slot(SLOTS - 1));
        let map = SlotMap::new(1, vec![(all.0, all.1, ShardId(1))]).expect("one range is valid");
        let mut sharding = Sharding { shards: 2, ..Sharding::founded(map) };
        let members = Members { pins: [b"m:".to_vec()].into(), ..Members::default() };
        let group =
            Group { shard: Some(ShardId(2)), ..Group::new(members, GroupReason::Operator, 0) };
        sharding.apply(&Edit::Add(group)).expect("the group is valid");
        let planned = sharding.next_move(|_| true).expect("the group is elsewhere");
        Self { from: Shard::new(&[all]), to: Shard::new(&[]), planned, pages: 0 }
    }

    fn begin(&mut self) {
        assert_eq!(self.to.write(&[moves::begin(&self.planned, ShardId(2), true)]), OK);
        assert_eq!(self.from.write(&[moves::begin(&self.planned, ShardId(1), true)]), OK);
    }

    fn read_page(&self) -> Option<Vec<u8>> {
        let mut reply = Vec::new();
        self.from.machine.read(
            moves::page(1, self.pages, 2_000).as_args(),
            WHOLE_SHARD,
            0,
            0,
            &mut reply,
        );
        Some(parse_value(&reply).ok()??.0.as_bytes()?.to_vec())
    }

    /// Copies a page, and returns whether the receiver has caught up.
    fn copy_page(&mut self) -> bool {
        let page = self.read_page().expect("the move goes on");
        assert_eq!(self.read_page().as_ref(), Some(&page), "a read can be repeated");
        assert_eq!(self.to.write(&[moves::piece(1, self.pages, &page[1..])]), OK);
        self.pages += 1;
        page[0] == Progress::CaughtUp as u8
    }

    fn lock(&mut self) {
        for shard in [&mut self.from, &mut self.to] {
            assert_eq!(shard.write(&[args("FLOTILLA HOLD 1 1 9 2 WAIT 0"), moves::hold(1)]), OK);
        }
    }

    fn adopt(&mut self) -> String {
        self.to.write(&[args("FLOTILLA RUN 1 1 9 0 1"), moves::adopt(1)])
    }

    fn switch(&mut self) {
        self.lock();
        while !self.copy_page() {}
        assert_eq!(self.adopt(), OK);
        self.from.restart();
        assert_eq!(self.from.run("FLOTILLA FINISH 1 1 9 COMMIT"), OK);
        (self.from.generation, self.to.generation) = (2, 2);
    }
}

#[test]
fn busy_large_values_arrive_whole_and_travel_once() {
    let mut scene = Scene::new();
    for n in 1..1_500 {
        let lines = format!(
            "RPUSH m:list {n:020},SADD m:set {n},ZADD m:zset {n} {n},HSET m:hash {n} 1,\
             XADD m:stream 1-{n} f v"
        );
        lines.split(',').for_each(|line| _ = scene.from.run(line));
    }
    for line in [
        "XGROUP CREATE m:stream g 0",
        "XGROUP CREATE stream g 0 MKSTREAM",
        "SETBIT m:bits 200000 1",
    ] {
        scene.from.run(line);
    }
    scene.begin();
    let (changes, mut state): (Vec<&str>, u64) = (CHANGES.split(',').collect(), 1);
    let mut random = |bound: usize| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 33) as usize % bound
    };
    for step in 0..2_000 {
        let change = changes[random(changes.len())];
        let line = change
            .replacen('#', &random(200).to_string(), 1)
            .replace('#', &random(200).to_string());
        let reply = scene.from.run(&line);
        assert!(!reply.starts_with('-') || reply.contains("no such key"), "{line}: {reply}");
        assert!(scene.copy_page() || step < 200, "{line} sends a large value again");
        if [10, 50, 900].contains(&step) {
            scene.to.restart();
        }
    }
    assert_eq!(scene.to.run("DBSIZE"), ":0\r\n");
    (scene.from.clock_ms, scene.to.clock_ms) = (START_MS + 60_000, START_MS + 60_000);
    let reads = "KEYS m:*,LRANGE m:list 0 -1,PEXPIRETIME m:list,SMEMBERS m:set,HGETALL m:hash,\
        ZRANGE m:zset 0 -1 WITHSCORES,XINFO STREAM m:stream FULL COUNT 0,GET m:bits";
    let before: Vec<String> = reads.split(',').map(|read| scene.from.run(read)).collect();
    scene.switch();
    for (read, before) in reads.split(',').zip(before) {
        assert!(scene.to.run(read) == before, "{read} differs");
    }
    assert_eq!(scene.from.run("KEYS m:*"), "*0\r\n");
    assert_eq!(scene.from.run("TYPE stream"), "+stream\r\n");
}

#[test]
fn keys_keep_their_databases_and_times_of_day() {
    let mut scene = Scene::new();
    (scene.from.ahead_ms, scene.to.ahead_ms) = (3_600_000, 70);
    let lines = "SWAPDB 0 5,SET m:a 1 EX 50,HSET m:h f 1 g 2,HEXPIRE m:h 60 FIELDS 1 f,\
        XADD m:s 1 f v,XGROUP CREATE m:s g 0,XREADGROUP GROUP g c STREAMS m:s >,EXPIRE m:s 70";
    lines.split(',').for_each(|line| _ = scene.from.run(line));
    scene.to.run("SWAPDB 0 9");
    let reads = [
        "PEXPIRETIME m:a",
        "HPEXPIRETIME m:h FIELDS 2 f g",
        "XINFO STREAM m:s FULL",
        "PEXPIRETIME m:s",
    ];
    let before = reads.map(|read| scene.from.run(read));
    scene.begin();
    scene.switch();
    assert_eq!(reads.map(|read| scene.to.run(read)), before);
}

#[test]
fn the_sender_keeps_a_key_that_shares_its_slot_with_a_moved_key() {
    assert_eq!(slot_of(b"stays:4019"), slot_of(b"m:a"));
    let mut scene = Scene::new();
    scene.from.run("SET m:a 1");
    scene.from.run("SET stays:4019 2");
    scene.begin();
    scene.switch();
    assert_eq!(scene.to.run("GET m:a"), "$1\r\n1\r\n");
    assert_eq!(scene.from.run("GET stays:4019"), "$1\r\n2\r\n");
}

#[test]
fn the_receiver_keeps_its_copy_through_a_restart() {
    let mut scene = Scene::new();
    scene.from.run("SET m:a 1");
    scene.begin();
    assert!(scene.copy_page());
    scene.to.restart();
    scene.switch();
    assert_eq!(scene.to.run("GET m:a"), "$1\r\n1\r\n");
}

#[test]
fn a_feed_of_the_receiver_gets_the_first_write_to_a_moved_key() {
    let mut scene = Scene::new();
    scene.from.run("SET m:a 1");
    assert_eq!(scene.to.run("FLOTILLA feed_open id 9999"), OK);
    scene.begin();
    scene.switch();
    assert_eq!(scene.to.run("SET m:a rewritten"), OK);
    let read = args("FLOTILLA feed_effects id 0 0 9999");
    let mut page = Vec::new();
    scene.to.machine.read(read.as_args(), WHOLE_SHARD, scene.to.generation, 0, &mut page);
    let effects = page.escape_ascii().to_string();
    assert!(effects.contains("rewritten"), "{effects}");
}

#[test]
fn an_expired_key_stays_expired_under_a_clock_that_is_behind() {
    let mut scene = Scene::new();
    // More keys expire than the next entries purge.
    (0..16_000).for_each(|n| _ = scene.from.run(&format!("SET m:{n} 1 EX 50")));
    scene.from.clock_ms += 100_000;
    scene.begin();
    scene.switch();
    assert!(scene.to.machine.key_count() > 0);
    assert_eq!(scene.to.run("KEYS *"), "*0\r\n");
}

#[test]
fn the_sender_refuses_all_new_commands_of_the_older_map() {
    let mut scene = Scene::new();
    assert_eq!(scene.from.run("INCR m:n"), ":1\r\n");
    scene.begin();
    scene.switch();
    scene.from.generation = 0;
    for line in ["INCR m:n", "INCR stays", "DBSIZE", "FLUSHALL", "FLOTILLA UNTOUCHED 1 1 1/1"] {
        assert_eq!(scene.from.run(line), REFUSED, "{line}");
    }
    let read =
        scene.from.machine.read(args("DBSIZE").as_args(), WHOLE_SHARD, 0, 0, &mut Vec::new());
    assert_eq!(read, flotilla_kv::machine::ReadOutcome::NotOwner);
    scene.from.seq = 0;
    assert_eq!(scene.from.run("INCR m:n"), ":1\r\n", "the session answers a retry");
}

#[test]
fn only_a_verified_copy_of_an_open_move_commits() {
    let mut scene = Scene::new();
    scene.from.run("SET m:a 1");
    scene.begin();
    assert!(scene.to.write(&[moves::piece(1, 1, b"")]).starts_with('-'), "pieces come in order");
    assert!(scene.copy_page());
    scene.from.run("SET m:a 2");
    scene.lock();
    assert_eq!(scene.from.run("SET m:a 3"), "waits");
    assert!(scene.from.write(&[moves::end(1)]).starts_with("-BUSY"), "only the verdict unlocks");
    assert!(scene.adopt().starts_with('-'), "the last page is missing");
    assert_eq!(scene.to.run("FLOTILLA RESOLVE 1 1 9"), ":0\r\n");
    assert!(scene.copy_page());
    assert!(scene.adopt().starts_with('-'), "recovery has aborted the switch");
    assert_eq!(scene.to.write(&[moves::end(1)]), ":0\r\n");
    assert!(scene.to.write(&[moves::begin(&scene.planned, ShardId(2), true)]).starts_with('-'));
    assert_eq!(scene.to.run("DBSIZE"), ":0\r\n");
}

#[test]
fn a_lost_page_is_noticed() {
    let mut scene = Scene::new();
    scene.from.run("SET m:a 1");
    scene.begin();
    assert!(scene.read_page().is_some());
    scene.pages += 1;
    scene.lock();
    let last = scene.read_page().expect("the move goes on");
    assert_eq!(scene.to.write(&[moves::piece(1, 0, &last[1..])]).as_bytes(), moves::COPY_DIFFERS);
}

#[test]
fn flushall_or_a_swap_stops_a_move() {
    for line in ["FLUSHALL", "SWAPDB 0 1"] {
        let mut scene = Scene::new();
        scene.begin();
        scene.from.run(line);
        assert_eq!(scene.read_page(), None, "{line}");
    }
}

#[test]
fn receiver_repeats_a_flush_and_a_write_of_level_3_also_from_its_snapshot() {
    let mut scene = Scene::new();
    // The receiver's snapshot has the string in the form of that level.
    scene.from.version = flotilla_kv::command::table_version(3);
    scene.begin();
    for line in [
        "SET m:old 1",
        "SETBIT m:bits 140000 1",
        "FLUSHDB",
        "SETBIT m:bits 140001 1",
        "SETBIT m:bits 140000000 1",
    ] {
        scene.from.run(line);
        while !scene.copy_page() {}
    }
    scene.to.restore(include_bytes!("fixtures/move-of-level-3.snap"));
    scene.switch();
    for (line, reply) in
        [("DBSIZE", ":1"), ("GETBIT m:bits 140000", ":0"), ("STRLEN m:bits", ":17500001")]
    {
        assert_eq!(scene.to.run(line).trim(), reply);
    }
}

#[test]
fn intact_watches_follow_their_keys_through_restarts() {
    let mut scene = Scene::new();
    scene.from.run("SET m:kept v");
    scene.to.run("SWAPDB 0 1");
    for (client, key) in [(1, "m:kept"), (2, "m:absent"), (3, "m:early"), (4, "m:late")] {
        assert_eq!(scene.from.run(&format!("FLOTILLA WATCH 1 1 {client} {key} stays")), OK);
    }
    scene.from.run("SET m:early v");
    scene.from.restart();
    scene.begin();
    scene.switch();
    scene.to.restart();
    scene.to.run("SET m:late v");
    // A further key does not hide that the first one has come without its watch.
    assert_eq!(scene.to.run("FLOTILLA WATCH 1 1 3 m:more"), OK);
    let holds =
        |shard: &mut Shard, check| shard.run(&format!("FLOTILLA UNTOUCHED 1 1 {check}")) == OK;
    assert_eq!(
        ["1/1", "2/1", "3/2", "4/1"].map(|it| holds(&mut scene.to, it)),
        [true, true, false, false]
    );
    assert_eq!(["1/1", "2/2"].map(|it| holds(&mut scene.from, it)), [true, false]);
}

#[test]
fn a_watch_in_a_snapshot_of_level_2_follows_its_key() {
    let mut scene = Scene::new();
    scene.from.restore(include_bytes!("fixtures/watch-of-level-2.snap"));
    (scene.from.seq, scene.from.clock_ms) = (2, START_MS + 2);
    scene.begin();
    scene.switch();
    assert_eq!(scene.to.run("FLOTILLA UNTOUCHED 1 1 1/1"), OK);
}

#[test]
fn watches_beyond_the_limit_of_a_move_break() {
    let mut scene = Scene::new();
    let keys: Vec<String> = (0..10_000).map(|number| format!("m:{number}")).collect();
    assert_eq!(scene.from.run(&format!("FLOTILLA WATCH 1 1 1 {}", keys.join(" "))), OK);
    assert_eq!(scene.from.run("FLOTILLA WATCH 1 1 2 m:more"), OK);
    scene.begin();
    scene.switch();
    let holds = |check| scene.to.run(&format!("FLOTILLA UNTOUCHED 1 1 {check}")) == OK;
    assert_eq!(["1/10000", "2/1"].map(holds), [true, false]);
}
