//! Cases for count-min sketches, top-k lists and t-digests. No reply depends on chance or on a
//! listed difference of the state, so the estimates must be equal in each bit.

use super::Random;
use crate::Command;

const COMMANDS: u32 = 50;
const KEYS: &str = "a a a b b c c d missing text";
const ITEMS: &str = "a b c d e ab abc abcd abcde 12345678 éü a-rather-long-item-of-many-words";

pub(super) fn count_min(random: &mut Random) -> Vec<Command> {
    let shape = random.phrase(&["1 1", "5 2", "7 3", "100 4", "3000 2"]);
    let mut commands = vec![Command::new("SET text 1")];
    commands
        .extend(["a", "b", "c"].map(|key| Command::new(&format!("CMS.INITBYDIM {key} {shape}"))));
    for _ in 0..COMMANDS {
        let command = count_min_command(random);
        commands.push(random.sometimes_spoil(command));
    }
    commands
}

fn count_min_command(random: &mut Random) -> Command {
    let name = random.word("INCRBY INCRBY INCRBY QUERY QUERY MERGE INFO INITBYDIM INITBYPROB");
    let mut command = Command::new(&format!("CMS.{name} {}", random.word(KEYS)));
    let count = random.between(1, 3);
    match name {
        "INCRBY" => (0..count).for_each(|_| {
            let huge = random.word("2147483648 4294967294 4294967296 9223372036854775807");
            let increment = if random.chance(2) { huge } else { random.word("0 1 1 2 77 100000") };
            command.arg(random.word(ITEMS)).arg(increment);
        }),
        "QUERY" => append(random, &mut command, count, ITEMS),
        "MERGE" => {
            command.arg(count.to_string());
            append(random, &mut command, count, KEYS);
            if random.chance(50) {
                append(random, command.arg("WEIGHTS"), count, "1 1 2 3 0 -1 1000000");
            }
        }
        "INITBYDIM" => append(random, &mut command, 2, "1 2 5 7 0"),
        "INITBYPROB" => append(random, &mut command, 2, "0.5 0.25 0.125 0.1 0.01 0.001 0.99 1"),
        _ => {}
    }
    command
}

pub(super) fn top_k(random: &mut Random) -> Vec<Command> {
    let mut commands = vec![Command::new("SET text 1")];
    for key in ["a", "b", "c"] {
        commands.push(Command::new(&format!("TOPK.RESERVE {key} {}", top_k_parameters(random))));
    }
    commands.extend((0..COMMANDS).map(|_| top_k_command(random)));
    commands
}

/// A count always decays, or never, or each item has a bucket of its own.
fn top_k_parameters(random: &mut Random) -> String {
    let rest = ["1 1 1", "4 2 1", "8 7 1", "3 2 1e-30", "9 3 1e-30", "200 5 0.9", "2000 3 0.5"];
    format!("{} {}", random.word("1 2 3 5 8 20"), random.phrase(&rest))
}

fn top_k_command(random: &mut Random) -> Command {
    let name = random.word("ADD ADD ADD INCRBY INCRBY QUERY COUNT LIST LIST INFO RESERVE");
    let mut command = Command::new(&format!("TOPK.{name} {}", random.word(KEYS)));
    let count = random.between(1, 4);
    match name {
        // Redis leaves its reply incomplete, unless an invalid increment is the last one.
        "INCRBY" => {
            for _ in 0..count {
                command.arg(random.word(ITEMS)).arg(random.word("0 1 1 2 3 10 500"));
            }
            random.maybe(8, &mut command, &["a", "a x", "a -1", "a 100001"]);
        }
        "LIST" => random.maybe(70, &mut command, &["WITHCOUNT", "withcount", "WITH", "x", "a b"]),
        "RESERVE" => {
            let invalid = ["0", "x", "1 1", "1 0 1 1", "1 1 -1 1", "1 1 1 0", "1 1 1 1.5"];
            let valid = top_k_parameters(random);
            command.words(if random.chance(50) { random.phrase(&invalid) } else { &valid });
        }
        "INFO" => random.maybe(5, &mut command, &["x"]),
        _ => append(random, &mut command, count, ITEMS),
    }
    command
}

/// The generator of the commands of t-digests.
struct Digests<'a> {
    random: &'a mut Random,
    /// Whether observations repeat. The compression is then so high that no centroids merge.
    has_ties: bool,
    /// The keys that Redis has compressed for a read.
    read_keys: Vec<&'static str>,
    commands: Vec<Command>,
}

pub(super) fn t_digest(random: &mut Random) -> Vec<Command> {
    let has_ties = random.chance(30);
    let commands = vec![Command::new("SET text 1")];
    let mut digests = Digests { random, has_ties, read_keys: Vec::new(), commands };
    for key in ["a", "b", "c"] {
        digests.create(key);
    }
    for _ in 0..COMMANDS {
        let key = digests.random.word(KEYS);
        match digests.random.between(0, 19) {
            0 => digests.create(key),
            1 => digests.push(&format!("TDIGEST.RESET {key}")),
            2..=3 => digests.merge(key),
            4..=9 => digests.add(key),
            _ => digests.read(key),
        }
    }
    digests.push("TDIGEST.CREATE single");
    digests.push("TDIGEST.ADD single 2.5");
    digests.read("single");
    digests.commands
}

impl Digests<'_> {
    fn push(&mut self, text: &str) {
        self.commands.push(Command::new(text));
    }

    fn create(&mut self, key: &str) {
        let option = if self.has_ties || self.random.chance(70) { self.compression() } else { "" };
        self.push(&format!("TDIGEST.CREATE {key} {option}"));
    }

    fn compression(&mut self) -> &'static str {
        if self.has_ties {
            return "COMPRESSION 2000";
        }
        let valid = ["COMPRESSION 1", "compression 5", "COMPRESSION 20", "COMPRESSION 200"];
        let invalid = ["COMPRESSION", "COMPRESSION 0", "COMPRESSION 1.5", "x 1"];
        let choices = if self.random.chance(90) { &valid } else { &invalid };
        self.random.phrase(choices)
    }

    fn add(&mut self, key: &'static str) {
        // This merge compresses the digest in both servers.
        if !self.has_ties && self.read_keys.contains(&key) {
            self.push(&format!("TDIGEST.MERGE {key} 1 {key} OVERRIDE"));
            self.read_keys.retain(|read| *read != key);
        }
        let mut command = Command::new(&format!("TDIGEST.ADD {key}"));
        let most = if self.has_ties { 6 } else { *self.random.pick(&[5, 40, 40, 700]) };
        for _ in 0..self.random.between(2, most) {
            command.arg(self.observation());
        }
        self.random.maybe(4, &mut command, &["x", "inf", "nan", "1e400"]);
        self.commands.push(command);
    }

    fn observation(&mut self) -> String {
        if self.has_ties {
            return self.random.word("-3 0 1 1 2 2.5 7 1e10").to_owned();
        }
        format!("{}", f64::from(self.random.between(0, 2_000_000_000)) / 1e6 - 500.0)
    }

    /// Moves the observations of other keys into a digest, so that none occurs twice.
    fn merge(&mut self, key: &str) {
        let mut sources = vec!["a", "b", "c", self.random.word(KEYS)];
        sources.sort_unstable();
        sources.dedup();
        sources.retain(|source| *source != key);
        self.random.shuffle(&mut sources);
        sources.truncate(self.random.between(1, 2) as usize);
        let mut command = Command::new(&format!("TDIGEST.MERGE {key}"));
        command.list("", &sources);
        if self.random.chance(30) {
            command.words(self.compression());
        }
        self.random.maybe(30, &mut command, &["OVERRIDE"]);
        self.commands.push(command);
        for source in sources {
            self.push(&format!("TDIGEST.RESET {source}"));
        }
    }

    fn read(&mut self, key: &'static str) {
        let names =
            "QUANTILE QUANTILE CDF CDF RANK REVRANK BYRANK BYREVRANK TRIMMED_MEAN MIN MAX INFO";
        let name = self.random.word(names);
        let mut command = Command::new(&format!("TDIGEST.{name} {key}"));
        let count = self.random.between(1, 4);
        match name {
            "QUANTILE" => {
                append(self.random, &mut command, count, "0 1 .5 .1 .25 .9 .99 .001 .617");
            }
            "BYRANK" | "BYREVRANK" => append(self.random, &mut command, count, "0 1 2 5 17 60 400"),
            "TRIMMED_MEAN" => {
                command.arg(self.random.word("0 .1 .25 .5")).arg(self.random.word(".5 .7 .99 1"));
            }
            "MIN" | "MAX" | "INFO" => {}
            _ => {
                for _ in 0..count {
                    command.arg(self.observation());
                }
                self.random.maybe(20, &mut command, &["inf", "-inf", "1.5"]);
            }
        }
        self.read_keys.push(key);
        self.commands.push(self.random.sometimes_spoil(command));
    }
}

/// Appends so many of the words of `choices`.
fn append(random: &mut Random, command: &mut Command, count: u32, choices: &str) {
    for _ in 0..count {
        command.arg(random.word(choices));
    }
}
