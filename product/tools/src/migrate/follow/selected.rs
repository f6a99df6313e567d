//! Reduces a write of the source to its effect on the keys that `--match` and `--db` select.
//!
//! | the write changes | the cluster gets |
//! |---|---|
//! | no selected key | nothing |
//! | selected keys, and uses no other key | the command |
//! | both, each key by itself, as `MSET` does | the command with the selected keys |
//! | both, and takes something out of a selected key, as `RENAME` does | only that removal |
//! | a selected key by the value of another key | a new copy, since only the source has that value |
//! | a whole database with other keys | a new copy, which deletes only selected keys |
//!
//! Function libraries belong to all workloads of a cluster, so the source's are loaded, and none is
//! deleted.

use flotilla_kv::command::resolve;
use flotilla_kv::keyspace::DATABASES;
use flotilla_kv::{Args, ArgsBuf};
use flotilla_rdb::shown;

use super::stream::NeedsCopy;
use crate::migrate::replay::{Step, deletes_indexed_keys, is_among};
use crate::migrate::skipped::{hides_its_keys, places_of, swapped_databases};
use crate::selection::{Selection, selects};

/// The part of a command that concerns the selected keys.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Part {
    Nothing,
    Whole,
    /// This command has the same effect on the selected keys, in this database.
    Instead(ArgsBuf, u64),
}

/// The selected part of a command that has run in `database`.
pub(super) fn part_of(
    args: Args<'_>,
    database: u64,
    selection: &Selection,
) -> Result<Part, NeedsCopy> {
    if selection.is_all() {
        return Ok(Part::Whole);
    }
    let is_if = |is_selected| if is_selected { Part::Whole } else { Part::Nothing };
    Ok(match Step::of(args) {
        Step::Select(_) | Step::Begin | Step::Commit | Step::Nothing => Part::Whole,
        Step::Indexes => is_if(selection.has_database(0)),
        _ if deletes_indexed_keys(args) => is_if(selection.has_database(0)),
        Step::Functions => of_functions(args),
        Step::AllKeys => of_databases(args, database, selection)?,
        _ if hides_its_keys(args) || is_among(args, &[b"cluster"]) => Part::Whole,
        step => of_keys(args, database, &step, selection)?,
    })
}

/// Makes a change of functions replace libraries, and delete none.
fn of_functions(args: Args<'_>) -> Part {
    let words: Vec<_> = args.iter().collect();
    let instead = |words: &[&[u8]]| Part::Instead(ArgsBuf::from_slices(words), 0);
    match words[1..] {
        [verb, .., code] if verb.eq_ignore_ascii_case(b"load") => {
            instead(&[b"FUNCTION", verb, b"REPLACE", code])
        }
        [verb, payload, ..] if verb.eq_ignore_ascii_case(b"restore") => {
            instead(&[b"FUNCTION", verb, payload, b"REPLACE"])
        }
        _ => Part::Nothing,
    }
}

/// The part of a flush or a swap.
fn of_databases(args: Args<'_>, database: u64, selection: &Selection) -> Result<Part, NeedsCopy> {
    let has = |number: u64| selection.has_database(u8::try_from(number).unwrap_or(u8::MAX));
    if is_among(args, &[b"swapdb"]) {
        if swapped_databases(args).any(has) {
            return Err(NeedsCopy::new("the source has swapped a selected database"));
        }
        return Ok(Part::Nothing);
    }
    let is_of_all = is_among(args, &[b"flushall"]);
    if !is_of_all && (!has(database) || database >= DATABASES.into()) {
        return Ok(Part::Nothing);
    }
    match selection.database().filter(|only| selection.has_all_of(*only)) {
        Some(only) => Ok(Part::Instead(ArgsBuf::from_slices(&[b"FLUSHDB"]), only.into())),
        None => Err(NeedsCopy::new("the source was flushed")),
    }
}

/// The part of a command on keys.
fn of_keys(
    args: Args<'_>,
    database: u64,
    step: &Step<'_>,
    selection: &Selection,
) -> Result<Part, NeedsCopy> {
    let places = places_of(args, database);
    let (selected, others): (Vec<_>, Vec<_>) =
        places.iter().copied().partition(|place| selects(selection, *place));
    if selected.is_empty() && !places.is_empty() {
        return Ok(Part::Nothing);
    }
    // The stream refuses an unknown command, and names its keys.
    let Ok(spec) = resolve(args) else { return Ok(Part::Whole) };
    let reads_others = matches!(step, Step::Patterns) && !has_pattern_keys(args, selection);
    if others.is_empty() && !reads_others {
        return Ok(Part::Whole);
    }
    let mut in_database = ArgsBuf::from(args);
    in_database.set_database(database.min(u64::from(DATABASES) - 1) as u8);
    if database < DATABASES.into() && !spec.reach(in_database.as_args(), selection).inside {
        return Ok(Part::Nothing);
    }
    let is_selected = |key: &[u8]| selects(selection, (database, key));
    if let Some(words) = own_part(args, spec.key_step as usize, step, &is_selected) {
        return Ok(Part::Instead(ArgsBuf::from_slices(&words), database));
    }
    let name = shown(args.get(0).unwrap_or_default());
    let own = selected.first().map_or_default(|(_, key)| shown(key));
    let other = others.first().map_or("keys".to_owned(), |(database, key)| {
        format!("the key {} of database {database}", shown(key))
    });
    Err(NeedsCopy(format!(
        "the source's command {name} has made the key {own} from {other}, which the import leaves \
         out. If that recurs, import such keys together"
    )))
}

/// The words with the same effect on the selected keys, if that effect needs no other key's value.
fn own_part<'a>(
    args: Args<'a>,
    key_step: usize,
    step: &Step<'_>,
    is_selected: &dyn Fn(&[u8]) -> bool,
) -> Option<Vec<&'a [u8]>> {
    let words: Vec<_> = args.iter().collect();
    // The source sends a `MSETNX` only if it has set all keys.
    if matches!(step, Step::EachKey(_)) || is_among(args, &[b"mset", b"msetnx", b"json.mset"]) {
        let name: &[u8] = if is_among(args, &[b"msetnx"]) { b"MSET" } else { words[0] };
        let parts = words[1..].chunks(key_step).filter(|part| is_selected(part[0]));
        return Some([name].into_iter().chain(parts.flatten().copied()).collect());
    }
    let name = words[0].to_ascii_lowercase();
    Some(match (&name[..], &words[1..]) {
        (b"smove", &[from, _, member]) if is_selected(from) => vec![b"SREM", from, member],
        (b"smove", &[_, to, member]) => vec![b"SADD", to, member],
        (_, &[from, ..]) if !is_selected(from) => return None,
        (b"rename" | b"renamenx" | b"move", &[from, _]) => vec![b"DEL", from],
        (b"lmove", &[from, _, side, _]) if side.eq_ignore_ascii_case(b"left") => {
            vec![b"LPOP", from]
        }
        (b"lmove" | b"rpoplpush", &[from, ..]) => vec![b"RPOP", from],
        _ => return None,
    })
}

/// Whether all keys that the patterns of a `SORT` may name are selected.
fn has_pattern_keys(args: Args<'_>, selection: &Selection) -> bool {
    args.iter().skip(2).all(|word| {
        let star = word.iter().position(|byte| *byte == b'*');
        star.is_none_or(|at| selection.has_all_under(&word[..at]))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The part of a command in database 0, as `nothing`, `whole`, `copy`, or another command.
    fn part(selection: &Selection, line: &str) -> String {
        let words: Vec<_> = line.split(' ').map(str::as_bytes).collect();
        match part_of(ArgsBuf::from_slices(&words).as_args(), 0, selection) {
            Ok(Part::Nothing) => "nothing".to_owned(),
            Ok(Part::Whole) => "whole".to_owned(),
            Ok(Part::Instead(command, _)) => {
                let words: Vec<_> = command.as_args().iter().map(String::from_utf8_lossy).collect();
                words.join(" ")
            }
            Err(_) => "copy".to_owned(),
        }
    }

    #[test]
    fn write_is_reduced_to_the_matching_keys() {
        let selection = crate::selection::of(&["in*".to_owned()], None).expect("it is short");
        for (line, expected) in [
            ("SET out 1", "nothing"),
            ("RENAME in in2", "whole"),
            ("MSETNX out 1 in 2", "MSET in 2"),
            ("DEL out in out2 in2", "DEL in in2"),
            ("SUNIONSTORE out in", "nothing"),
            ("SUNIONSTORE in out", "copy"),
            ("RENAME in out", "DEL in"),
            ("RENAME out in", "copy"),
            ("LMOVE in out LEFT RIGHT", "LPOP in"),
            ("RPOPLPUSH out in", "copy"),
            ("SMOVE out in a", "SADD in a"),
            ("SORT in BY in:* STORE in2", "whole"),
            ("SORT in BY out:* STORE in2", "copy"),
            ("BF.ADD out in", "nothing"),
            ("BF.ADD in a", "whole"),
            ("FLUSHALL", "copy"),
            ("FLUSHDB", "copy"),
            ("SWAPDB 1 2", "copy"),
            ("FUNCTION FLUSH", "nothing"),
            ("FUNCTION LOAD code", "FUNCTION LOAD REPLACE code"),
        ] {
            assert_eq!(part(&selection, line), expected, "{line}");
        }
    }

    #[test]
    fn write_is_reduced_to_the_database() {
        let [own, other] =
            [0, 3].map(|it| crate::selection::of(&[], Some(it)).expect("it is valid"));
        for (line, of_own, of_other) in [
            ("SET k 1", "whole", "nothing"),
            ("MOVE k 3", "DEL k", "copy"),
            ("COPY k l DB 3", "nothing", "copy"),
            ("FLUSHALL", "FLUSHDB", "FLUSHDB"),
            ("FLUSHDB", "FLUSHDB", "nothing"),
            ("SWAPDB 0 1", "copy", "nothing"),
            ("FT.DROPINDEX i DD", "whole", "nothing"),
        ] {
            assert_eq!([part(&own, line), part(&other, line)], [of_own, of_other], "{line}");
        }
    }
}
