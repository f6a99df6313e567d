//! The commands of the family `races`. Each write leaves a trace that later reads show, and most
//! commands name several keys, so nearly every wrong order of two calls changes a reply.

use super::vocabulary::{Entry, entry_named, is_enabled};
use crate::features::{Feature, Features};
use crate::random::Random;

/// For each type: the commands of every theme, and those of some themes. A name that stands here
/// twice is drawn twice as often.
const COMMANDS: [(&str, &str, &str); 3] = [
    (
        "string",
        "append append append getset set get mget mget mget",
        "mset mset mset msetnx getdel lcs lcs",
    ),
    ("list", "rpush rpush rpush lrange lrange lpop", "lmove lmove lmpop blpop blpop blmove"),
    (
        "set",
        "sadd sadd srem smembers sunion sunion",
        "smove smove sunionstore sdiffstore sinter sdiff",
    ),
];
/// The commands of a theme with searches. Only a search reads several hashes.
const INDEXED: (&str, &str, &str) =
    ("hash", "hset hset hset hgetall rename", "hdel hgetdel hincrby copy del");
/// The commands that some themes of every type have.
const GENERIC: &str = "del exists copy rename pexpire pttl dbsize flushdb";
/// Reads of all keys beside commands that change the set of keys, and the share of their themes.
const LISTING: &str = "keys keys keys dbsize rename rename del";
const LISTING_PERCENT: u64 = 20;

/// Draws the type of a theme's keys, and its commands. With long values, the theme has many writes
/// that reply with a value, and many that lock keys.
pub(super) fn draw(
    features: Features,
    has_long_values: bool,
    random: &mut Random,
) -> (&'static str, Vec<&'static Entry>) {
    let (group, always, sometimes) = if features.has(Feature::Search) {
        INDEXED
    } else if features.has(Feature::Collections) {
        *random.pick(&COMMANDS[1..])
    } else {
        COMMANDS[0]
    };
    let mut names: Vec<&str> = always.split(' ').collect();
    names.extend(sometimes.split(' ').filter(|_| random.chance(50)));
    names.extend(GENERIC.split(' ').filter(|_| random.chance(25)));
    if random.chance(LISTING_PERCENT) {
        names.extend(LISTING.split(' '));
    }
    names.extend(features.has(Feature::Expiry).then_some(["pexpire"; 3]).into_iter().flatten());
    names.extend(features.has(Feature::Flushes).then_some("flushdb"));
    if has_long_values {
        // The work of `LCS` grows with the square of the length.
        names.retain(|name| *name != "lcs");
        names.extend(match group {
            "string" => &["getset", "getset", "getset", "getset", "mset", "mset", "mset"][..],
            "list" => &["rpush", "lpop", "lmove", "lmove", "lmove"],
            _ => &[],
        });
    }
    // A script that lists keys is an exclusive call, which renames a large value in its shard.
    if features.has(Feature::Scripts) && names.contains(&"dbsize") {
        names.extend(["rename", "copy"]);
    }
    (group, names.into_iter().map(entry_named).filter(|it| is_enabled(it.spec, features)).collect())
}
