//! Rules count for every command of the table, also for those that come later.

use flotilla_access::{Denied, User};
use flotilla_kv::ArgsBuf;
use flotilla_kv::command::{Category, Flag, FurtherKeys, Spec, all};

/// The word used for every argument that is not a name. It is valid as a count and as a key.
const WORD: &[u8] = b"1";

/// Commands and subcommands that can be asked for.
fn every() -> impl Iterator<Item = &'static Spec> {
    let all = all().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands));
    all.filter(|spec| spec.subcommands.is_empty())
}

/// The commands that a user with a restriction can get at all.
fn grantable() -> impl Iterator<Item = &'static Spec> {
    every().filter(|spec| !(spec.is_between_nodes() && spec.is_write()))
}

/// The shortest request of a command, in which each key is [`WORD`].
fn request(spec: &Spec) -> ArgsBuf {
    let mut words: Vec<&[u8]> = spec.name.split('|').map(str::as_bytes).collect();
    let counted = match spec.further_keys {
        FurtherKeys::Counted(at) => at + 2,
        _ => 0,
    };
    words.resize(counted.max(spec.arity.unsigned_abs() as usize), WORD);
    if let FurtherKeys::Streams(at) = spec.further_keys {
        words[at] = b"STREAMS";
        if at > 1 {
            words[1] = b"GROUP";
        }
    }
    ArgsBuf::from_slices(&words)
}

fn user(rules: &str) -> User {
    User::new(b"ann").with_rules(rules.split(' ').map(str::as_bytes)).expect("they are rules")
}

#[test]
fn each_has_categories() {
    let nothing: Vec<String> = Category::ALL.iter().map(|it| format!("-@{}", it.name())).collect();
    let nothing = user(&format!("on nopass ~* &* +@all {}", nothing.join(" ")));
    for spec in every() {
        let speeds =
            spec.categories.iter().filter(|it| matches!(it, Category::Fast | Category::Slow));
        assert!(spec.categories.iter().all(|it| Category::ALL.contains(it)), "{}", spec.name);
        assert_eq!(speeds.count(), 1, "{}", spec.name);
        // Nobody could log in otherwise.
        let expected = if spec.has(Flag::NoAuth) { Ok(()) } else { Err(Denied::Command) };
        assert_eq!(nothing.check(spec, request(spec).as_args()), expected, "{}", spec.name);
    }
}

#[test]
fn each_needs_the_right_to_its_keys() {
    let (other, own) = (user("on nopass ~other &* +@all"), user("on nopass ~1 &* +@all"));
    for spec in grantable() {
        let request = request(spec);
        let first = spec.key_uses(request.as_args()).next().map(|(at, ..)| at);
        assert_eq!(first.is_some(), spec.has_keys(), "{}", spec.name);
        let expected = first.map_or(Ok(()), |at| Err(Denied::Key(at)));
        assert_eq!(other.check(spec, request.as_args()), expected, "{}", spec.name);
        assert_eq!(own.check(spec, request.as_args()), Ok(()), "{}", spec.name);
    }
}

#[test]
fn each_that_names_channels_needs_the_right_to_them() {
    let other = user("on nopass ~* &other +@all");
    for spec in grantable() {
        let names = ["publish", "spublish", "subscribe", "ssubscribe", "psubscribe"];
        let expected = if names.contains(&spec.name) { Err(Denied::Channel(1)) } else { Ok(()) };
        assert_eq!(other.check(spec, request(spec).as_args()), expected, "{}", spec.name);
    }
}

#[test]
fn only_an_unrestricted_user_may_send_the_writes_of_nodes() {
    let unrestricted = user("on nopass ~* &* +@all");
    let restricted = user("on nopass ~* &other +@all");
    let mut granted = Vec::new();
    for spec in every().filter(|spec| spec.is_own() && spec.is_write()) {
        let request = request(spec);
        assert_eq!(unrestricted.check(spec, request.as_args()), Ok(()), "{}", spec.name);
        match restricted.check(spec, request.as_args()) {
            Ok(()) => granted.push(spec.name),
            Err(denied) => assert_eq!(denied, Denied::Command, "{}", spec.name),
        }
    }
    // These are for operators, and change no user.
    let for_operators = ["cache", "expiry", "pausekeys", "quota", "reserve", "reservekeys"];
    assert_eq!(granted, for_operators.map(|name| format!("flotilla|{name}")));
}
