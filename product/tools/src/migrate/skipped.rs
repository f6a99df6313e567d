//! Names the keys that a skipped command leaves wrong, and the keys that are made from those.
//!
//! The replay of an append-only file leaves the named keys out. `import --follow` only names them.
//! Naming a key too many costs a line of output, and in a replay that key; naming one too few
//! leaves a stale value that nobody knows of. So each argument of an unknown command counts as a
//! key.

use flotilla_kv::Args;
use flotilla_kv::command::resolve;
use flotilla_kv::keyspace::DATABASES;

use super::findings::{DatabaseKey, Skip, Unsupported};
use super::replay::{Step, deletes_indexed_keys, is_among};

/// Commands that Flotilla lacks, and that write only their first argument.
const WITH_ONE_KEY: [&[u8]; 22] = [
    b"ardel",
    b"ardelrange",
    b"arinsert",
    b"armset",
    b"arring",
    b"arseek",
    b"arset",
    b"bitconvert",
    b"phdel",
    b"phmset",
    b"phpathdel",
    b"phset",
    b"restore-asking",
    b"saddex",
    b"sexpire",
    b"sexpireat",
    b"spersist",
    b"spexpire",
    b"spexpireat",
    b"vadd",
    b"vrem",
    b"vsetattr",
];
/// The modules whose commands create only their first argument. Their other keys have the module's
/// type, and so are unsupported already.
const MODULES: [&[u8]; 6] = [b"bf.", b"cf.", b"cms.", b"tdigest.", b"topk.", b"ts."];
/// Commands that Flotilla lacks, and that begin with a source and a destination.
const WITH_TWO_KEYS: [&[u8]; 3] = [b"blmovem", b"lmovem", b"zmove"];

/// The keys of a command. If they are unknown, all arguments.
pub(super) fn keys_of(args: Args<'_>) -> Vec<&[u8]> {
    if let Ok(spec) = resolve(args) {
        return spec.keys(args).into_iter().flatten().map(|(_, key)| key).collect();
    }
    let name = args.get(0).unwrap_or_default().to_ascii_lowercase();
    let count = if is_among(args, &WITH_ONE_KEY) || MODULES.iter().any(|it| name.starts_with(it)) {
        1
    } else if is_among(args, &WITH_TWO_KEYS) {
        2
    } else {
        args.len()
    };
    args.iter().skip(1).take(count).collect()
}

/// Names the keys of a command as unsupported.
pub(super) fn reject(args: Args<'_>, database: u64, reason: &str, unsupported: &mut Unsupported) {
    let places = places_of(args, database);
    if places.is_empty() {
        unsupported.add(Skip::Writes, reason);
    }
    for place in places {
        unsupported.add_key(place, Skip::Writes, "key of an unsupported write", reason);
    }
}

/// Whether the result of a command may depend on an unsupported key.
pub(super) fn uses_unsupported(args: Args<'_>, unsupported: &Unsupported) -> bool {
    if !unsupported.has_keys() {
        return false;
    }
    let database = args.database().into();
    match Step::of(args) {
        Step::Keys(_) => places_of(args, database).into_iter().any(|it| unsupported.has_key(it)),
        Step::Patterns => unsupported.has_keys_in(database),
        _ => false,
    }
}

/// Whether a command moves unsupported keys to another database without naming them.
pub(super) fn swaps_unsupported(args: Args<'_>, unsupported: &Unsupported) -> bool {
    unsupported.has_keys() && swapped_databases(args).any(|it| unsupported.has_keys_in(it))
}

/// Whether a command can't be repeated, and changes keys that only the source knows.
pub(super) fn hides_its_keys(args: Args<'_>) -> bool {
    deletes_indexed_keys(args)
        || is_among(args, &[b"trimslots", b"sflush"])
        || swapped_databases(args).any(|it| it >= DATABASES.into())
}

/// The keys of a command that runs in `database`, each with its own database.
pub(super) fn places_of(args: Args<'_>, database: u64) -> Vec<DatabaseKey<'_>> {
    let mut places: Vec<_> = keys_of(args).into_iter().map(|key| (database, key)).collect();
    if is_among(args, &[b"move"]) {
        places.extend(args.get(2).and_then(number).zip(args.get(1)));
    } else if is_among(args, &[b"copy"])
        && let [_, (destination, _)] = &mut places[..]
    {
        // Only the option `DB` has a number.
        *destination = args.iter().skip(3).filter_map(number).last().unwrap_or(database);
    }
    places
}

/// The databases of a `SWAPDB`; none for any other command.
pub(super) fn swapped_databases(args: Args<'_>) -> impl Iterator<Item = u64> {
    let count = if is_among(args, &[b"swapdb"]) { 2 } else { 0 };
    args.iter().skip(1).take(count).filter_map(number)
}

fn number(word: &[u8]) -> Option<u64> {
    str::from_utf8(word).ok()?.parse().ok()
}
