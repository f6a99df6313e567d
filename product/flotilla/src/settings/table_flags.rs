//! The flags that the node's table of settings adds to `serve` and `run`.
//!
//! The node defines each setting of `CONFIG SET` once, in [`SETTINGS`], with its parser and its
//! help. A row there becomes a flag here, and so also a key of the file and a variable
//! (`settings.rs`). A row with `flag` is the exception: `arguments.rs` or its like defines a flag
//! for it by hand.

use std::collections::BTreeMap;

use clap::{Arg, ArgMatches, Command};
use flotilla_server::{SETTINGS, Setting, SettingScope};

use super::{VERBS, keyed};

/// Adds a flag for each setting that `CONFIG SET` changes, and that has no flag of its own.
pub(super) fn added(verb: Command) -> Command {
    if !VERBS.contains(&verb.get_name()) {
        return verb;
    }
    verb.args(SETTINGS.iter().filter(|it| it.is_changeable() && it.flag.is_none()).map(flag))
}

/// The flag of a setting. The flag has no default, so that the node can tell whether it was given.
fn flag(setting: &'static Setting) -> Arg {
    let default = setting.default.filter(|it| !it.is_empty()).unwrap_or("none");
    Arg::new(setting.name)
        .long(setting.name)
        .value_name("VALUE")
        .allow_negative_numbers(true)
        .value_parser(|text: &str| setting.read(as_in_redis(text)))
        .help(format!("{} [default: {default}]", setting.summary))
        .help_heading("Settings that CONFIG SET also changes")
        .hide(setting.scope == SettingScope::Stored)
}

/// The values of a node's flags by key, for the node and its `CONFIG GET`.
pub(super) fn values(verb: &Command, given: &ArgMatches) -> BTreeMap<String, String> {
    let value = |(key, arg): (String, &Arg)| {
        let id = arg.get_id().as_str();
        match SETTINGS.iter().find(|it| it.is_changeable() && it.key() == key) {
            // The node gets the value of such a flag in its options.
            Some(Setting { flag: Some(_), .. }) => None,
            Some(_) => Some((key, given.get_one::<String>(id)?.clone())),
            // `CONFIG GET` does not show the flags for tests.
            None if arg.is_hide_set() => None,
            None => {
                let text = given.try_get_raw(id).ok()??.next()?.to_string_lossy();
                Some((key, as_in_redis(&text).to_owned()))
            }
        }
    };
    keyed(verb).filter_map(value).collect()
}

/// Translates the booleans of TOML and of switches.
fn as_in_redis(text: &str) -> &str {
    match text {
        "true" => "yes",
        "false" => "no",
        other => other,
    }
}
