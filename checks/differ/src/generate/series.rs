//! Time series with labels and rules, writes in and out of order, and all kinds of reads.
//!
//! RedisTimeSeries 1.12 crashes, or corrupts its data, in the cases that the comments name. The
//! generator leaves those out.

use super::Random;
use crate::Command;

/// Series that get samples from the client, and series that mostly get them from rules. The tags
/// put some of them into one slot.
const SOURCES: &str = "a b {a}c";
const DESTINATIONS: &str = "x y {a}z";

const AGGREGATORS: &str = "avg sum min max range count first last std.p std.s var.p var.s twa";
const REDUCERS: &str = "avg sum min max range count std.p std.s var.p var.s";
const POLICIES: &str = "BLOCK FIRST LAST last MIN MAX SUM";
const VALUES: &str = "0 1 1 2 3 7 -1 -4 10 100 0.5 2.25 -0.125 0.1 3.3 1e3 1234.5678 1e-7";
const DURATIONS: &str = "1 5 10 10 25 40 1000";
const LABELS: [&str; 6] =
    ["room 1", "room 1 kind heat", "room 2 kind heat", "room 2 kind air", "kind air", "room 3 x y"];
const FILTERS: [&str; 10] = [
    "room=1",
    "room=2",
    "kind=heat",
    "room=(1,2,3)",
    "room=(1,2,3)",
    "room=(1,2) kind!=air",
    "room=(1,2,3) kind=",
    "kind=(heat,air) room!=",
    "kind=(heat,air) room!=(2,3)",
    "room!=1",
];

/// The state of a case.
struct Draft {
    commands: Vec<Command>,
    /// No sample is later.
    now: u32,
    /// Whether timestamps only rise, and no sample is deleted.
    is_in_order: bool,
}

pub(super) fn commands(random: &mut Random) -> Vec<Command> {
    let now = random.between(0, 30);
    let mut draft = Draft { commands: Vec::new(), now, is_in_order: random.chance(30) };
    for key in SOURCES.split(' ').chain(DESTINATIONS.split(' ')) {
        draft.commands.push(with_options(random, "TS.CREATE", key));
    }
    for _ in 0..random.between(0, 3) {
        draft.add_rule(random);
    }
    for _ in 0..60 {
        match random.between(0, 99) {
            0..3 => draft.add_rule(random),
            3..7 if !draft.is_in_order => draft.add_deletion(random),
            3..50 => draft.add_write(random),
            _ => {
                let read = read(random, draft.now);
                draft.commands.push(random.sometimes_spoil(read));
            }
        }
    }
    draft.commands
}

impl Draft {
    /// Adds a rule into a new series, and perhaps an attempt that fails. Redis leaks the old
    /// samples of a source into a later bucket, unless the rule begins with a new sample.
    fn add_rule(&mut self, random: &mut Random) {
        let (source, destination) = (random.word(SOURCES), random.word(DESTINATIONS));
        let mut aggregator = random.word(AGGREGATORS);
        // Redis computes a wrong time-weighted average after a change of the open bucket.
        if aggregator == "twa" && !self.is_in_order {
            aggregator = "avg";
        }
        let (duration, alignment) = (random.word(DURATIONS), random.phrase(&["", "", "3", "17"]));
        let rule = format!("AGGREGATION {aggregator} {duration} {alignment}");
        self.push(&format!("DEL {destination}"));
        self.commands.push(with_options(random, "TS.CREATE", destination));
        self.add_last_sample(source);
        self.push(&format!("TS.CREATERULE {source} {destination} {rule}"));
        self.add_last_sample(source);
        if random.chance(30) {
            let other = random.word(SOURCES);
            let pairs =
                [(other, destination), (destination, other), (other, source), (source, "no")];
            let (from, to) = random.pick(&pairs);
            let again = Command::new(&format!("TS.CREATERULE {from} {to} {rule}"));
            self.commands.push(random.sometimes_spoil(again));
        }
    }

    /// Adds a deletion that spares the last sample. Redis crashes if a rule loses its open bucket.
    fn add_deletion(&mut self, random: &mut Random) {
        let source = random.word(SOURCES);
        let from = self.now.saturating_sub(random.between(0, 80));
        let to = self.now.min(from + random.between(0, 50));
        self.add_last_sample(source);
        self.push(&format!("TS.DEL {source} {from} {to}"));
    }

    fn add_write(&mut self, random: &mut Random) {
        let target = key(random, 0);
        let value = random.word(VALUES);
        let command = match random.between(0, 99) {
            0..45 => {
                let head = format!("TS.ADD {target} {}", self.time(random));
                let mut add = Command::new(&format!("{head} {value}"));
                if random.chance(20) {
                    add.arg("ON_DUPLICATE").arg(random.word(POLICIES));
                }
                if random.chance(10) {
                    options(random, &mut add, true);
                }
                add
            }
            45..80 => {
                let mut add = Command::new("TS.MADD");
                for _ in 0..random.between(1, 8) {
                    let value = if random.chance(3) { "x" } else { random.word(VALUES) };
                    add.arg(key(random, 0)).arg(self.time(random)).arg(value);
                }
                add
            }
            80..92 => {
                let name = random.word("TS.INCRBY TS.DECRBY");
                Command::new(&format!("{name} {target} {value} TIMESTAMP {}", self.time(random)))
            }
            92..96 => {
                let target = key(random, 30);
                let alter = with_options(random, "TS.ALTER", target);
                random.sometimes_spoil(alter)
            }
            96..98 => Command::new(&format!("TS.DELETERULE {target} {}", key(random, 100))),
            _ => Command::new(&format!("DEL {}", key(random, 50))),
        };
        self.commands.push(command);
    }

    /// Adds a sample behind all others, which no filter ignores.
    fn add_last_sample(&mut self, key: &str) {
        self.now += 1;
        self.push(&format!("TS.ADD {key} {} 2 ON_DUPLICATE SUM", self.now));
    }

    /// Mostly the next time, and sometimes an earlier one.
    fn time(&mut self, random: &mut Random) -> String {
        if !self.is_in_order && random.chance(25) {
            return self.now.saturating_sub(random.between(0, 50)).to_string();
        }
        let step_max = if random.chance(10) { 60 } else { 6 };
        self.now += random.between(self.is_in_order.into(), step_max);
        self.now.to_string()
    }

    fn push(&mut self, line: &str) {
        self.commands.push(Command::new(line));
    }
}

fn with_options(random: &mut Random, name: &str, key: &str) -> Command {
    let mut command = Command::new(&format!("{name} {key}"));
    // Redis keeps an earlier last timestamp in a revised destination, and counts from that one.
    options(random, &mut command, !DESTINATIONS.split(' ').any(|it| it == key));
    command
}

fn options(random: &mut Random, command: &mut Command, may_have_retention: bool) {
    if may_have_retention {
        random.maybe(20, command, &["RETENTION 60", "RETENTION 150", "RETENTION 0"]);
    }
    random.maybe(15, command, &["ENCODING UNCOMPRESSED", "ENCODING compressed", "UNCOMPRESSED"]);
    random.maybe(10, command, &["CHUNK_SIZE 2048", "CHUNK_SIZE 8192"]);
    if random.chance(70) {
        command.arg("DUPLICATE_POLICY").arg(random.word(POLICIES));
    }
    random.maybe(15, command, &["IGNORE 5 1", "IGNORE 20 0.5"]);
    if random.chance(85) {
        command.arg("LABELS").words(random.phrase(&LABELS));
    }
}

fn key<'a>(random: &mut Random, destination_percent: u32) -> &'a str {
    if random.chance(2) {
        "missing"
    } else if random.chance(destination_percent) {
        random.word(DESTINATIONS)
    } else {
        random.word(SOURCES)
    }
}

fn read(random: &mut Random, now: u32) -> Command {
    let target = key(random, 40);
    match random.between(0, 99) {
        0..50 => {
            let mut command = Command::new(random.word("TS.RANGE TS.REVRANGE"));
            range(random, command.arg(target), now);
            command
        }
        50..72 => {
            let mut command = Command::new(random.word("TS.MRANGE TS.MREVRANGE"));
            range(random, &mut command, now);
            selection(random, &mut command);
            if random.chance(40) {
                command.arg("GROUPBY").arg(random.word("room kind"));
                command.arg("REDUCE").arg(random.word(REDUCERS));
            }
            command
        }
        72..80 => {
            let mut command = Command::new("TS.MGET");
            random.maybe(30, &mut command, &["LATEST"]);
            selection(random, &mut command);
            command
        }
        80..88 => Command::new(&format!("TS.GET {target} {}", random.phrase(&["", "LATEST"]))),
        88..96 => Command::new(&format!("TS.INFO {target}")),
        _ => Command::new(&format!("TS.QUERYINDEX {}", random.phrase(&FILTERS))),
    }
}

fn range(random: &mut Random, command: &mut Command, now: u32) {
    let from = random.between(0, now);
    let to = random.between(from, now + 20);
    command.arg(if random.chance(55) { "-".to_owned() } else { from.to_string() });
    command.arg(if random.chance(55) { "+".to_owned() } else { to.to_string() });
    random.maybe(20, command, &["LATEST"]);
    if random.chance(10) {
        let times = (0..=now).filter(|_| random.chance(30)).take(100).map(|it| it.to_string());
        command.arg("FILTER_BY_TS").words(&times.collect::<Vec<_>>().join(" "));
    }
    random.maybe(12, command, &["FILTER_BY_VALUE 0 3", "FILTER_BY_VALUE -2.5 1000"]);
    random.maybe(15, command, &["COUNT 1", "COUNT 3"]);
    if random.chance(60) {
        random.maybe(20, command, &["ALIGN start", "ALIGN +", "ALIGN 3", "ALIGN 1007"]);
        command.arg("AGGREGATION").arg(random.word(AGGREGATORS)).arg(random.word(DURATIONS));
        random.maybe(20, command, &["BUCKETTIMESTAMP -", "BUCKETTIMESTAMP ~", "BUCKETTIMESTAMP +"]);
        // The empty buckets of a reverse range, and those of `twa`, can crash Redis.
        if !command.name().contains("REV") && !command.has("twa") {
            random.maybe(35, command, &["EMPTY"]);
        }
    }
}

fn selection(random: &mut Random, command: &mut Command) {
    random.maybe(50, command, &["WITHLABELS", "SELECTED_LABELS room", "SELECTED_LABELS x kind"]);
    command.arg("FILTER").words(random.phrase(&FILTERS));
}
