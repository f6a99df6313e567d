//! Generates configurations of Redis that restrict access, with the slips of a person who types.

use flotilla_sim::Random;

/// Each directive has values that restrict access, and some have values that widen it.
const DIRECTIVES: [(&str, &[&str]); 17] = [
    ("port", &["6380", "0"]),
    ("bind", &["127.0.0.1", "127.0.0.1 ::1", "192.0.2.1", "* -::*", "::1", "::", "::*", "\"\""]),
    ("bind", &["0.0.0.0", "-192.0.2.9 127.0.0.1", "-192.0.2.9", "127.0.0.2 192.0.2.1"]),
    ("protected-mode", &["yes", "no"]),
    ("requirepass", &["hush", "\"hush\"", "'hers'", "\"\"", "\"hu\\x73h\""]),
    ("requirepass", &["hush"]),
    ("unixsocket", &["socket"]),
    ("unixsocketperm", &["700", "770", "0"]),
    ("rename-command", &["FLUSHALL \"\"", "CONFIG hidden", "KEYS ''", "AUTH login", "EVAL \"\""]),
    ("min-replicas-to-write", &["0", "1"]),
    ("acl-pubsub-default", &["allchannels", "resetchannels"]),
    ("enable-protected-configs", &["no", "local"]),
    ("save", &["60 1", "\"\""]),
    ("appendonly", &["yes", "no"]),
    ("tcp-keepalive", &["300"]),
    ("databases", &["16", "2"]),
    ("replica-read-only", &["yes"]),
];

const RULES: &str = "on off nopass resetpass reset >hush >hers <hers ~* ~app:* %R~* %W~app:* \
    allkeys resetkeys &* &news resetchannels +@all -@all +@read +@write -@write -@dangerous \
    -@admin -@scripting -@keyspace -flushall -keys -config +config|get -config|set +select|0 +get \
    +eval nocommands (+set) clearselectors";

/// The files and the arguments of one start.
#[derive(Debug)]
pub(super) struct Start {
    pub(super) files: [(&'static str, String); 3],
    pub(super) arguments: Vec<String>,
}

impl Start {
    pub(super) fn draw(seed: u64) -> Self {
        let random = &mut Random::new(seed);
        let has_acl_file = random.chance(25);
        let mut main = vec!["include more.conf".to_owned()];
        let mut included = Vec::new();
        let mut flags = Vec::new();
        let mut acl = Vec::new();

        let mut lines: Vec<_> = (0..random.between(1, 5)).map(|_| directive(random)).collect();
        let users = (0..random.between(0, 2)).map(|_| user(random));
        if has_acl_file {
            acl.extend(users);
            lines.push("aclfile users.acl".to_owned());
        } else {
            lines.extend(users);
        }
        for line in lines {
            match random.below(4) {
                0 => flags.push(format!("--{line}")),
                1 => included.push(line),
                _ => main.insert(random.position(main.len() + 1), line),
            }
        }

        let mut texts = [main, included, acl, flags].map(|lines| lines.join("\n"));
        for _ in 0..random.between(0, 2) {
            slip(&mut texts[random.position(4)], random);
        }
        let [main, included, acl, flags] = texts;
        let mut arguments: Vec<_> = flags.lines().flat_map(|flag| words(flag, random)).collect();
        let place_of_file = if random.chance(5) { arguments.len() } else { 0 };
        arguments.insert(place_of_file, "redis.conf".to_owned());
        Self {
            files: [("redis.conf", main), ("more.conf", included), ("users.acl", acl)],
            arguments,
        }
    }
}

fn directive(random: &mut Random) -> String {
    let (name, values) = random.pick(&DIRECTIVES);
    format!("{name} {}", random.pick(values))
}

fn user(random: &mut Random) -> String {
    let rules: Vec<_> = RULES.split(' ').collect();
    let mut words = vec!["user", *random.pick(&["default", "ann", "ann", "bob"])];
    words.push(*random.pick(&["on >hers ~* &* +@all", "on nopass ~app:* +@all", "on >hush", "on"]));
    words.extend((0..random.between(0, 4)).map(|_| *random.pick(&rules)));
    words.join(" ")
}

/// Drops, doubles, replaces or inserts one character, often between two words.
fn slip(text: &mut String, random: &mut Random) {
    if text.is_empty() {
        return;
    }
    let gaps: Vec<_> = text.match_indices([' ', '\n']).map(|(at, _)| at).collect();
    let is_at_gap = !gaps.is_empty() && random.chance(50);
    let at = if is_at_gap { *random.pick(&gaps) } else { random.position(text.len()) };
    let old = text[at..=at].to_owned();
    let stray =
        *random.pick(&[" ", "\t", "\n", "\r\n", ",", ".", ";", ":", "#", "\"", "'", "-", "\0"]);
    let new = match random.below(5) {
        0 => String::new(),
        1 => old.repeat(2),
        2 => old.to_ascii_uppercase(),
        3 => stray.to_owned(),
        _ => stray.to_owned() + &old,
    };
    text.replace_range(at..=at, &new);
}

/// Splits a flag as a shell does, or leaves it in one word, as lists in Compose files do.
fn words(flag: &str, random: &mut Random) -> Vec<String> {
    let flag = flag.replace('\0', "");
    if random.chance(25) {
        return vec![flag];
    }
    flag.split_whitespace().map(|word| word.trim_matches(['"', '\'']).to_owned()).collect()
}
