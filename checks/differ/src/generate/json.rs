//! JSON documents, paths and commands.

use serde_json::Value;

use super::Random;
use crate::Command;

/// The path of an array that is set before a write filters it.
pub(crate) const FILTERED_ARRAY: &str = "$.list";

/// No name begins with another one: RedisJSON takes `ab` for a part of `a` when it deletes both.
const NAMES: &str = "a b c a b c d é e_1";
/// The names that RedisJSON accepts without quotes.
const BARE_NAMES: &str = "a b c a b c d e_1";
const NUMBERS: &str = "0 1 2 3 -1 7 10 1.5 -0.25 2.0 1e2 1.10 -0 1e-7 1e21 9007199254740993 \
    9223372036854775807 -9223372036854775808 18446744073709551615";
const STRINGS: [&str; 11] = [
    r#""""#,
    r#""a""#,
    r#""abc""#,
    r#""Abc""#,
    r#""tea time""#,
    r#""1""#,
    r#""José""#,
    r#""Jos\u00e9""#,
    r#""a\"b\\c\/""#,
    r#""\n\t\u0001""#,
    r#""\ud83d\ude42""#,
];

/// Flotilla stores a longer document in pieces.
const FLAT_BYTES_MAX: usize = 16 << 10;

/// Two documents, and commands for them. A read of the whole document follows each write.
pub(super) fn commands(random: &mut Random, document: fn(&mut Random) -> String) -> Vec<Command> {
    let mut commands = Vec::new();
    for key in ["j", "k"] {
        let mut set = Command::new("JSON.SET");
        set.arg(key).arg("$").arg(document(random));
        commands.push(set);
    }
    for _ in 0..30 {
        let key = if random.chance(3) { "missing" } else { random.word("j k") };
        let command = if random.chance(55) {
            read(random, key)
        } else if random.chance(85) {
            write(random, key, path)
        } else {
            let array = format!("[{}]", random.several(1, 6, |it| value(it, 2)).join(","));
            let mut set = Command::new(&format!("JSON.SET {key} {FILTERED_ARRAY}"));
            set.arg(array);
            commands.push(set);
            write(random, key, filtered_elements)
        };
        let command = random.sometimes_spoil(command);
        let is_write = command.is_write();
        commands.push(command);
        if is_write {
            commands.push(Command::new(&format!("JSON.GET {key}")));
        }
    }
    commands
}

pub(super) fn short_document(random: &mut Random) -> String {
    if random.chance(85) { object(random, 3) } else { value(random, 3) }
}

/// A short document in which some scalars have become long strings and arrays.
pub(super) fn long_document(random: &mut Random) -> String {
    loop {
        let mut document = serde_json::from_str(&object(random, 3)).expect("the text is JSON");
        lengthen(random, &mut document);
        let text = document.to_string();
        if text.len() > FLAT_BYTES_MAX {
            return text;
        }
    }
}

fn lengthen(random: &mut Random, value: &mut Value) {
    match value {
        Value::Array(elements) => elements.iter_mut().for_each(|it| lengthen(random, it)),
        Value::Object(members) => members.values_mut().for_each(|it| lengthen(random, it)),
        _ if random.chance(60) => {}
        _ if random.chance(50) => *value = long_string(random, 1_000),
        _ => *value = random.several(2, 5, |it| long_string(it, 300)).into(),
    }
}

/// A string that looks like the structure around it.
fn long_string(random: &mut Random, repeats_max: u32) -> Value {
    r#"],"a":{"#.repeat(random.between(1, repeats_max) as usize).into()
}

fn read(random: &mut Random, key: &str) -> Command {
    let name = random.word("GET GET GET GET MGET TYPE RESP ARRLEN ARRINDEX OBJKEYS OBJLEN STRLEN");
    let mut command = Command::new(&format!("JSON.{name} {key}"));
    match name {
        "GET" => {
            for option in ["INDENT", "NEWLINE", "SPACE"] {
                if random.chance(8) {
                    command.arg(option).arg(random.phrase(&["", " ", "\t", "\n", "--"]));
                }
            }
            let paths_max = if random.chance(15) { 3 } else { 1 };
            for path in random.several(1, paths_max, path) {
                command.arg(path);
            }
        }
        "MGET" => _ = command.words("k missing").arg(path(random)),
        "ARRINDEX" => {
            command.arg(path(random)).arg(value(random, 1));
            command.words(&random.several(0, 2, position).join(" "));
        }
        _ if random.chance(10) => {}
        _ => _ = command.arg(path(random)),
    }
    command
}

fn write(random: &mut Random, key: &str, path: fn(&mut Random) -> String) -> Command {
    let name = random.word(
        "SET SET SET SET MSET MERGE MERGE DEL FORGET CLEAR TOGGLE NUMINCRBY NUMINCRBY NUMMULTBY \
         NUMPOWBY STRAPPEND ARRAPPEND ARRINSERT ARRPOP ARRTRIM",
    );
    let mut command = Command::new(&format!("JSON.{name} {key}"));
    command.arg(path(random));
    match name {
        "SET" => {
            command.arg(value(random, 2));
            random.maybe(25, &mut command, &["NX", "XX"]);
        }
        "MSET" | "MERGE" => _ = command.arg(value(random, 2)),
        "NUMINCRBY" | "NUMMULTBY" => _ = command.arg(random.word(NUMBERS)),
        "NUMPOWBY" => _ = command.arg(random.word("0 1 2 3 0.5 -1")),
        "STRAPPEND" => _ = command.arg(random.phrase(&STRINGS)),
        "ARRAPPEND" | "ARRINSERT" => {
            if name == "ARRINSERT" {
                command.arg(position(random));
            }
            for value in random.several(1, 3, |random| value(random, 1)) {
                command.arg(value);
            }
        }
        "ARRPOP" if random.chance(60) => _ = command.arg(position(random)),
        "ARRTRIM" => _ = command.arg(position(random)).arg(position(random)),
        _ => {}
    }
    command
}

fn value(random: &mut Random, depth: u32) -> String {
    match random.between(0, if depth == 0 { 5 } else { 11 }) {
        0..=5 => scalar(random).to_owned(),
        6..=8 => format!("[{}]", random.several(0, 4, |it| value(it, depth - 1)).join(",")),
        _ => object(random, depth),
    }
}

fn object(random: &mut Random, depth: u32) -> String {
    let member = |it: &mut Random| format!("\"{}\":{}", it.word(NAMES), value(it, depth - 1));
    format!("{{{}}}", random.several(depth - 1, depth + 2, member).join(","))
}

fn scalar(random: &mut Random) -> &'static str {
    match random.between(0, 5) {
        0 => random.word("true false null"),
        1 | 2 => random.phrase(&STRINGS),
        3 => random.word(NUMBERS),
        _ => random.word("0 1 2 3"),
    }
}

fn position(random: &mut Random) -> &'static str {
    random.word("0 0 1 1 2 3 -1 -1 -2 9 -9")
}

fn path(random: &mut Random) -> String {
    if random.chance(6) {
        return random.word("$ .").to_owned();
    }
    let steps_max = if random.chance(60) { 1 } else { 3 };
    let steps = random.several(1, steps_max, step).concat();
    match random.between(0, 9) {
        0 | 1 => steps,
        2 => steps.strip_prefix('.').unwrap_or(&steps).to_owned(),
        _ => format!("${steps}"),
    }
}

fn filtered_elements(random: &mut Random) -> String {
    let rest = random.phrase(&["", "", ".a", "[0]", ".*"]);
    format!("{FILTERED_ARRAY}[?({})]{rest}", filter(random, 2))
}

fn step(random: &mut Random) -> String {
    let name = random.word(NAMES);
    let bare_name = random.word(BARE_NAMES);
    match random.between(0, 19) {
        0..=6 => format!(".{bare_name}"),
        7 => format!("['{name}']"),
        8 => format!("[\"{name}\",'{}']", random.word(NAMES)),
        9 | 10 => format!("[{}]", random.several(1, 2, position).join(",")),
        11 => random.word("[:] [1:] [:2] [0:-1] [-2:] [::2] [1:9:2] [2:1]").to_owned(),
        12 | 13 => random.word(".* [*]").to_owned(),
        14 | 15 => format!("..{bare_name}"),
        16 => random.word(r#"..* ..[0] ..* .é ["\u00e9"] ['a\'b'] ["a\"b"]"#).to_owned(),
        _ => format!("[?({})]", filter(random, 2)),
    }
}

fn filter(random: &mut Random, depth: u32) -> String {
    let operand = |it: &mut Random| it.word("@ @ @.a @.b @.c @[0] @.a.b @.* $.a @['b']");
    match random.between(0, if depth == 0 { 6 } else { 9 }) {
        0 => operand(random).to_owned(),
        1 => {
            let pattern = random.word("a ^a c$ (?i)ABC ^.$ [a-c]+ t.*e é");
            format!("{} =~ \"{pattern}\"", operand(random))
        }
        2..=6 => {
            let right = if random.chance(20) { operand(random) } else { scalar(random) };
            let space = random.phrase(&["", " "]);
            [operand(random), random.word("== == != < <= > >="), right].join(space)
        }
        7 => format!("({})", filter(random, depth - 1)),
        _ => {
            let operator = random.word("&& ||");
            format!("{} {operator} {}", filter(random, depth - 1), filter(random, depth - 1))
        }
    }
}
