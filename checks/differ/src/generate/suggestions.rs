//! Cases for dictionaries of suggestions. The scores differ, since Redis orders ties by history.
//! No case has `TRIM`, which corrupts the memory of RediSearch 2.10.

use super::Random;
use crate::Command;

const KEYS: &str = "a a a a a a a a a a b missing text";
const WORDS: &str = "hello Hello help HELP held helm hall yellow world word Work war sword \
    Straße strand été École ecole Σοφία σοφός привет Привод 東京 東北";

pub(super) fn commands(random: &mut Random) -> Vec<Command> {
    let mut commands = vec![Command::new("SET text 1")];
    commands.extend(random.several(5, 60, add));
    for _ in 0..50 {
        let key = random.word(KEYS);
        commands.push(match random.between(0, 9) {
            0 => Command::new(&format!("FT.SUGLEN {key}")),
            1 => Command::new(&format!("FT.SUGDEL {key} {}", random.word(WORDS))),
            2..=3 => add(random),
            _ => get(random, key),
        });
    }
    commands
}

fn add(random: &mut Random) -> Command {
    let mut command = Command::new(&format!("FT.SUGADD {}", random.word("a a a a a a a b text")));
    let words = random.several(1, 2, |random| random.word(WORDS));
    command.arg(if random.chance(2) { String::new() } else { words.join(" ") });
    let score = format!("{}", f64::from(random.between(1, 1_000_000)) / 100.0);
    command.arg(if random.chance(4) { random.word("0 x nan") } else { &score });
    random.maybe(20, &mut command, &["INCR", "incr"]);
    random.maybe(30, &mut command, &["PAYLOAD p", "payload {\"id\":7}", "PAYLOAD INCR"]);
    random.maybe(3, &mut command, &["x", "PAYLOAD"]);
    command
}

fn get(random: &mut Random, key: &str) -> Command {
    let text = format!("{} {}", random.word(WORDS), random.word(WORDS));
    let mut prefix: Vec<char> = text.chars().take(random.between(1, 7) as usize).collect();
    if random.chance(25) {
        let position = random.between(0, prefix.len() as u32 - 1) as usize;
        let removed = random.between(0, 1) as usize;
        prefix.splice(position..position + removed, random.phrase(&["", "e", "L"]).chars());
    }
    let mut command = Command::new(&format!("FT.SUGGET {key}"));
    command.arg(String::from_iter(prefix));
    random.maybe(40, &mut command, &["FUZZY"]);
    random.maybe(60, &mut command, &["WITHSCORES"]);
    random.maybe(50, &mut command, &["MAX 1", "MAX 3", "max 20", "MAX 100"]);
    random.maybe(30, &mut command, &["WITHPAYLOADS"]);
    random.sometimes_spoil(command)
}
