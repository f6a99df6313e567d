//! The commands of Bloom and cuckoo filters.
//!
//! The filters are so small that they grow, fill up, claim false items and compact. `SCANDUMP`
//! compares their bytes. No chunk lies outside a cuckoo filter, since the reference would write it
//! into other memory.

use super::Random;
use crate::Command;

const ERROR_RATES: &str = "0.5 0.3 0.1 0.01 0.001 1e-7 0.999";
const CAPACITIES: &str = "1 2 4 5 8 8 13 20 64 100 9000";

/// The first chunk of a Bloom filter from before RedisBloom 2.2, which has narrow hashes, and of a
/// cuckoo filter with two tables.
const OLD_BLOOM_HEADER: &[u8] = b"\0\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x02\0\0\0\x08\0\0\0\0\0\0\0\
    \x40\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x9a\x99\x99\x99\x99\x99\xb9\x3f\
    \x88\x16\x8a\xc5\x8c\x2b\x13\x40\x04\0\0\0\x0d\0\0\0\0\0\0\0\x06";
const CUCKOO_HEADER: &[u8] = b"\x09\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\
    \x02\0\0\0\0\0\0\0\x02\0\x14\0\x02\0";

pub(super) fn commands(random: &mut Random) -> Vec<Command> {
    let mut commands = vec![Command::new("SET text 1")];
    let is_bloom = random.chance(50);
    for step in 0..random.between(20, 80) {
        let key = if random.chance(93) { random.word("a a a b") } else { random.word("text none") };
        let creates = step == 0 || random.chance(4);
        let command = match (is_bloom != random.chance(2), creates) {
            _ if random.chance(5) => {
                commands.push(other(random, is_bloom, key));
                continue;
            }
            (true, true) => reserve_bloom(random, key),
            (true, false) => of_bloom(random, key),
            (false, true) => reserve_cuckoo(random, key),
            (false, false) => of_cuckoo(random, key),
        };
        commands.push(random.sometimes_spoil(command));
    }
    let family = if is_bloom { "BF" } else { "CF" };
    commands.extend((0..2).map(|cursor| Command::new(&format!("{family}.SCANDUMP a {cursor}"))));
    commands
}

fn reserve_bloom(random: &mut Random, key: &str) -> Command {
    let mut command = Command::new("BF.RESERVE");
    command.arg(key).arg(random.word(ERROR_RATES)).arg(random.word(CAPACITIES));
    random.maybe(40, &mut command, &["EXPANSION 1", "EXPANSION 3", "expansion 10"]);
    random.maybe(15, &mut command, &["NONSCALING"]);
    command
}

fn of_bloom(random: &mut Random, key: &str) -> Command {
    let verb = random.word("ADD ADD MADD MADD INSERT EXISTS MEXISTS CARD INFO DEBUG SCANDUMP");
    let mut command = Command::new(&format!("BF.{verb} {key}"));
    match verb {
        "ADD" | "EXISTS" => add_items(random, &mut command, 1),
        "MADD" | "MEXISTS" => add_items(random, &mut command, 9),
        "INSERT" => {
            random.maybe(40, &mut command, &["CAPACITY 3", "CAPACITY 50"]);
            random.maybe(40, &mut command, &["ERROR 0.2", "ERROR 0.0001"]);
            random.maybe(30, &mut command, &["EXPANSION 1", "EXPANSION 4"]);
            random.maybe(30, &mut command, &["NOCREATE", "NONSCALING"]);
            add_items(random, command.arg("ITEMS"), 9);
        }
        "INFO" => {
            random.maybe(60, &mut command, &["CAPACITY", "SIZE", "FILTERS", "ITEMS", "EXPANSION"]);
        }
        "SCANDUMP" => _ = command.arg(random.word("0 1 9 17 30")),
        _ => {}
    }
    command
}

fn reserve_cuckoo(random: &mut Random, key: &str) -> Command {
    let mut command = Command::new("CF.RESERVE");
    command.arg(key).arg(random.word(CAPACITIES));
    random.maybe(40, &mut command, &["BUCKETSIZE 1", "BUCKETSIZE 3", "BUCKETSIZE 4"]);
    random.maybe(40, &mut command, &["MAXITERATIONS 1", "MAXITERATIONS 5", "MAXITERATIONS 500"]);
    random.maybe(50, &mut command, &["EXPANSION 0", "EXPANSION 2", "EXPANSION 3"]);
    command
}

fn of_cuckoo(random: &mut Random, key: &str) -> Command {
    let verbs = "ADD ADDNX INSERT INSERTNX DEL DEL DEL DEL EXISTS MEXISTS COUNT INFO DEBUG COMPACT";
    let verb = random.word(verbs);
    let mut command = Command::new(&format!("CF.{verb} {key}"));
    match verb {
        "MEXISTS" => add_items(random, &mut command, 9),
        "INSERT" | "INSERTNX" => {
            random.maybe(40, &mut command, &["CAPACITY 4", "CAPACITY 30"]);
            random.maybe(20, &mut command, &["NOCREATE"]);
            add_items(random, command.arg("ITEMS"), 9);
        }
        "INFO" | "DEBUG" | "COMPACT" => {}
        _ => add_items(random, &mut command, 1),
    }
    command
}

/// A command on the whole key, or on a chunk. None of these is ever spoilt.
fn other(random: &mut Random, is_bloom: bool, key: &str) -> Command {
    let (family, header) = if is_bloom { ("BF", OLD_BLOOM_HEADER) } else { ("CF", CUCKOO_HEADER) };
    let mut load = Command::new(&format!("{family}.LOADCHUNK {key}"));
    match random.between(0, 4) {
        0 => return Command::new(&format!("{} {key}", random.word("DEL TYPE"))),
        1 => return Command::new(&format!("{family}.SCANDUMP {key} {}", random.word("0 1 x"))),
        2 => load.arg("1").arg(header),
        3 if is_bloom => load.arg(random.word("0 1 3 9 10 99999")).arg("\x7f\x01"),
        _ => load.arg(random.word("1 2 3")).arg("\x7f"),
    };
    load
}

/// Appends up to `most` items, of which many recur.
fn add_items(random: &mut Random, command: &mut Command, most: u32) {
    for _ in 0..random.between(1, most) {
        let number = random.between(0, 30) as usize;
        // The hashes treat each length of an item's last word differently.
        command.arg(if number < 20 {
            "é\0xyzw0123456789abcd".as_bytes()[..number].into()
        } else {
            random.between(0, 40).to_string().into_bytes()
        });
    }
}
