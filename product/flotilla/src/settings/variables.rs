//! Warns of `FLOTILLA_…` variables that have no effect, since a node that misses its password would
//! otherwise start open without a word.
//!
//! `lib.rs` logs the warnings before it runs a subcommand. A variable has no effect if its name is
//! unknown, if it is empty, or if `up` gets a variable that only `serve` and `run` read. A warning
//! never stops a start.

use std::ffi::OsString;

use super::{ADDRESS_OF_SERVICE, ALIKE, client, command, keyed, variable_of};
use crate::arguments::Verb;

const PREFIX: &str = "FLOTILLA_";
/// The keys of the variables that no argument of a node has.
const OTHER_KEYS: [&str; 3] = ["config", "password", "history"];
/// The variables whose absence weakens security begin with these words.
const OF_SECURITY: [&str; 3] = ["PASSWORD", "SECRET", "TLS"];
/// A client shares its environment with scripts, and warns only up to this many wrong letters.
const TYPOS_MAX: usize = 2;

/// The warnings about an environment. None contains a value.
pub(crate) fn warnings(
    verb: &Verb,
    environment: impl Iterator<Item = (OsString, OsString)>,
) -> Vec<String> {
    let text = |word: OsString| word.to_string_lossy().into_owned();
    let mut own: Vec<_> = environment.map(|(name, value)| (text(name), text(value))).collect();
    own.retain(|(name, value)| {
        name.to_uppercase().starts_with(PREFIX) && !is_of_kubernetes(name, value)
    });
    // `up` has already warned for its child processes.
    if own.is_empty() || matches!(verb, Verb::NodeOfUp(_)) {
        return Vec::new();
    }
    let keys = client::known_keys(&command());
    let keys = keyed(&keys).map(|(key, _)| key).chain(OTHER_KEYS.map(str::to_owned));
    let known: Vec<String> = keys.map(|key| variable_of(&key)).collect();
    own.iter().filter_map(|(name, value)| warning(verb, &known, name, value)).collect()
}

/// The warning about one variable, if any. `known` has the full names of all variables that exist.
fn warning(verb: &Verb, known: &[String], name: &String, value: &str) -> Option<String> {
    let starts_nodes = verb.operation().is_some();
    let key = &name.to_uppercase()[PREFIX.len()..];
    if known.contains(name) {
        let is_of_client = ["PASSWORD", "AT", "USER", "HISTORY"].contains(&key);
        if matches!(verb, Verb::Up(_)) && !is_of_client {
            return Some(format!("{name} has no effect on `flotilla up`: use a flag"));
        }
        let is_missed = value.is_empty() && OF_SECURITY.iter().any(|word| key.starts_with(word));
        return (is_missed && starts_nodes).then(|| {
            format!("{name} is empty, and counts as not set: give it a value, or remove it")
        });
    }
    let rated =
        known.iter().map(|it| &it[PREFIX.len()..]).map(|it| (strsim::jaro_winkler(it, key), it));
    let (alike, nearest) = rated.max_by(|one, other| one.0.total_cmp(&other.0))?;
    let advice = if alike > ALIKE {
        format!("did you mean {PREFIX}{nearest}?")
    } else {
        "--help lists the flags".to_owned()
    };
    (starts_nodes || strsim::damerau_levenshtein(nearest, key) <= TYPOS_MAX)
        .then(|| format!("{name} is an unknown variable, and has no effect: {advice}"))
}

/// Whether Kubernetes has set the variable for a service whose name begins with `flotilla`.
fn is_of_kubernetes(name: &str, value: &str) -> bool {
    value.starts_with(ADDRESS_OF_SERVICE) || name.contains("_SERVICE_") || name.contains("_TCP_")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::arguments;

    #[test]
    fn variables_without_effect_are_named() {
        const SERVE: &str = "serve --seeds=a:1";
        for (line, name, value, expected) in [
            (SERVE, "FLOTILLA_PASSWORD", "", Some("is empty")),
            (SERVE, "FLOTILLA_TLS_CA", "", Some("is empty")),
            (SERVE, "FLOTILLA_PASWORD", "hush", Some("mean FLOTILLA_PASSWORD?")),
            (SERVE, "flotilla_zone", "a", Some("mean FLOTILLA_ZONE?")),
            (SERVE, "FLOTILLA_MAXMEMORY", "1gb", Some("mean FLOTILLA_MAX_MEMORY?")),
            (SERVE, "FLOTILLA_SERVICE_HOST", "db", None),
            (SERVE, "FLOTILLA_PASSWORD", "hush", None),
            ("up", "FLOTILLA_PASSWORD_FILE", "file", Some("use a flag")),
            ("status", "FLOTILLA_ATT", "db:1", Some("mean FLOTILLA_AT?")),
            ("status", "FLOTILLA_VERSION", "1", None),
        ] {
            let words = ["flotilla"].into_iter().chain(line.split(' ')).map(Into::into);
            let verb = arguments(words, |_| None).expect(line).verb;
            let said = warnings(&verb, [(name.into(), value.into())].into_iter()).concat();
            assert!(expected.map_or(said.is_empty(), |it| said.contains(it)), "{name}: {said}");
            assert!(!said.contains("hush"));
        }
    }
}
