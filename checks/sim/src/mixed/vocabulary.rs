//! The commands that sessions draw: all of the command table, except those listed here.

use std::sync::LazyLock;

use flotilla_kv::command::{self, Flag, Spec};

use super::modules::MODULE_FAMILIES;
use super::syntax::Syntax;
use crate::features::{Feature, Features};

/// Commands that are never drawn, because sessions send them at chosen moments.
const STAGED: &str = "auth hello select multi exec discard watch unwatch eval eval_ro \
    evalsha evalsha_ro fcall fcall_ro script|load script|flush function|load function|delete \
    function|flush function|restore acl|setuser acl|deluser acl|dryrun config|set subscribe \
    psubscribe ssubscribe monitor ft.search";

/// Commands that sessions never send, with the reason.
const EXCLUDED: [(&str, &str); 13] = [
    (
        "ft._list ft.aggregate ft.aliasadd ft.aliasdel ft.aliaslist ft.aliasupdate ft.alter \
         ft.config|get ft.create ft.cursor|del ft.cursor|read ft.drop ft.dropindex ft.hybrid \
         ft.info ft.syndump ft.synupdate ft.tagvals",
        "the searcher sends these, also for the keys of the sessions",
    ),
    (
        "ft.config|help ft.config|set ft.cursor|help",
        "they have fixed replies, and abort a transaction",
    ),
    (
        "ts.mget ts.mrange ts.mrevrange ts.queryindex",
        "they would see the series of other generations; the differ compares them over shards",
    ),
    ("config|rewrite shutdown", "they need the files and the process of a real driver"),
    (
        "client|tracking flotilla|cache sentinel psync replconf sync",
        "clients of other kinds send and check these",
    ),
    (
        "flotilla|expiry flotilla|importer flotilla|pausekeys flotilla|quota flotilla|reserve \
         flotilla|reservekeys",
        "they stop other writers; the tenants send them for databases of their own",
    ),
    (
        "quit reset flotilla|relay",
        "they end the session's login; sessions close their connections instead",
    ),
    ("xsetstate", "the effects of other commands have it, and their checkers replay it"),
    ("client|reply", "a session matches replies to commands by counting them"),
    ("client|kill client|pause", "they disturb other clients, whose checkers would fail"),
    ("client|unblock", "it makes a blocking command return null although its key has data"),
    ("flotilla|upgrade flotilla|change", "the simulated operator makes these requests directly"),
    (
        "flotilla|attempt flotilla|close flotilla|documents flotilla|eval flotilla|finish \
         flotilla|hold flotilla|mark flotilla|resolve flotilla|run flotilla|untouched \
         flotilla|unwatch flotilla|watch flotilla|versions",
        "nodes send these to each other",
    ),
];

/// Options that are never sent: command, keyword and reason.
const EXCLUDED_OPTIONS: [(&str, &str, &str); 2] = [
    ("debug|protocol", "PUSH", "it sends two replies"),
    ("debug|protocol", "ATTRIB", "it sends two replies"),
];

/// A group of the command table that has a type of value, with the feature that enables it and the
/// commands that create such values.
type Type = (&'static str, Option<Feature>, &'static str);

/// All such groups.
pub(super) static TYPES: LazyLock<Vec<Type>> = LazyLock::new(|| {
    let modules = MODULE_FAMILIES.iter();
    let modules = modules.map(|it| (it.family.name(), Some(Feature::Collections), it.creators));
    CORE_TYPES.into_iter().chain(modules).collect()
});

const CORE_TYPES: [Type; 10] = [
    ("string", None, "set"),
    ("bitmap", None, "setbit"),
    ("hyperloglog", Some(Feature::Collections), "pfadd"),
    ("hash", Some(Feature::Collections), "hset"),
    ("list", Some(Feature::Collections), "rpush"),
    ("set", Some(Feature::Collections), "sadd"),
    ("sorted-set", Some(Feature::Collections), "zadd"),
    ("geo", Some(Feature::Collections), "geoadd"),
    ("json", Some(Feature::Collections), "json.set"),
    ("stream", Some(Feature::Streams), "xadd xgroup|create xreadgroup"),
];

/// A command that sessions draw.
#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) spec: &'static Spec,
    pub(super) syntax: Syntax,
}

/// All commands that sessions draw.
pub(super) static DRAWN: LazyLock<Vec<Entry>> = LazyLock::new(|| {
    let is_excluded = |spec: &Spec| EXCLUDED.iter().any(|(names, _)| is_among(spec, names));
    let drawn = commands().filter(|spec| !is_among(spec, STAGED) && !is_excluded(spec));
    drawn.map(|spec| Entry { spec, syntax: Syntax::parse(spec.syntax) }).collect()
});

/// The drawn command with this name.
pub(super) fn entry_named(name: &str) -> &'static Entry {
    DRAWN.iter().find(|entry| entry.spec.name == name).expect("sessions draw the command")
}

/// All commands and subcommands of the table, without their containers.
fn commands() -> impl Iterator<Item = &'static Spec> {
    command::all().flat_map(|spec| match spec.subcommands {
        [] => std::slice::from_ref(spec),
        subcommands => subcommands,
    })
}

/// Whether a command is among these names, which spaces separate.
pub(crate) fn is_among(spec: &Spec, names: &str) -> bool {
    names.split(' ').any(|name| name == spec.name)
}

/// The feature that enables the values of a group of the command table, if they need one.
pub(crate) fn feature_of_type(group: &str) -> Option<Feature> {
    TYPES.iter().find(|(name, ..)| *name == group)?.1
}

pub(super) fn is_excluded_option(spec: &Spec, keyword: &str) -> bool {
    EXCLUDED_OPTIONS.iter().any(|(names, option, _)| *option == keyword && is_among(spec, names))
}

/// Whether a run with these features sends the command.
pub(super) fn is_enabled(spec: &Spec, features: Features) -> bool {
    let feature = match spec.name {
        "flushall" | "flushdb" | "swapdb" => Feature::Flushes,
        "move" => Feature::Databases,
        "publish" | "spublish" => Feature::Channels,
        "xread" | "xreadgroup" => Feature::Streams,
        _ if spec.has(Flag::Blocking) => Feature::Blocking,
        _ => Feature::Commands,
    };
    features.has(feature)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use flotilla_resp::{Value, parse_value};
    use flotilla_shard::FEATURE_LEVEL;

    use super::*;
    use crate::mixed::Keys;
    use crate::mixed::composer::{Caller, Composer, Role, Theme};
    use crate::mixed::model::Model;

    fn all_features() -> Features {
        "all".parse().expect("a set of features")
    }

    /// The names of the commands in encoded requests.
    fn names_in(mut bytes: &[u8], names: &mut BTreeSet<&'static str>) {
        while let Ok(Some((Value::Array(words), length))) = parse_value(bytes) {
            let word = |at: usize| words.get(at).and_then(Value::as_bytes).unwrap_or_default();
            let spec = command::find(word(0));
            names.extend(spec.map(|spec| spec.subcommand(word(1)).unwrap_or(spec).name));
            bytes = &bytes[length..];
        }
    }

    #[test]
    fn every_command_is_sent_or_excluded_with_a_reason() {
        let (mut composer, mut sent) = (Composer::new(1, all_features(), 0), BTreeSet::new());
        for number in 0..500 {
            let theme = composer.theme(Keys::new(number, true), FEATURE_LEVEL);
            for role in Role::ALL {
                let caller = Caller { role, database: 0, is_watching: false, cluster_client: None };
                let mut calls =
                    Vec::from(composer.greeting(Caller { database: 1, ..caller }, false));
                let count = if role == Role::Default { 200 } else { 5 };
                for at in 0..count {
                    calls
                        .push(composer.call(Caller { is_watching: at % 8 == 0, ..caller }, &theme));
                }
                for call in calls {
                    names_in(&call.encode(), &mut sent);
                }
            }
        }
        let is_excluded = |spec: &Spec| EXCLUDED.iter().any(|(names, _)| is_among(spec, names));
        let wrong = commands().filter(|spec| sent.contains(spec.name) == is_excluded(spec));
        assert_eq!(wrong.map(|spec| spec.name).collect::<Vec<_>>(), [""; 0]);
    }

    /// A command whose arguments are always invalid is not tested by being sent.
    #[test]
    fn every_command_on_keys_succeeds_now_and_then() {
        let mut composer = Composer::new(1, all_features(), 0);
        let specs = DRAWN.iter().map(|entry| entry.spec).filter(|spec| spec.has_keys());
        let mut pending: BTreeSet<_> = specs.map(|spec| spec.name).collect();
        let mut themes_left = 400;
        for number in 0..4_000 {
            if themes_left == 0 || pending.is_empty() {
                break;
            }
            let theme: Theme = composer.theme(Keys::new(number, true), FEATURE_LEVEL);
            // Few themes have the type of a module, so the others must not use up the tries.
            if !theme.commands.iter().any(|entry| pending.contains(entry.spec.name)) {
                continue;
            }
            themes_left -= 1;
            let mut model = Model::new(theme.keys.clone());
            for _ in 0..60 {
                let step = composer.step(&theme, Spec::has_keys);
                if model.execute(&step.args).as_error().is_none() {
                    pending.remove(step.spec.name);
                }
            }
        }
        assert_eq!(pending, BTreeSet::new());
    }
}
