//! The keyspaces into which readers replay the cluster's changes, and their comparison.

use std::collections::BTreeMap;

use flotilla_kv::command::resolve;
use flotilla_kv::{ArgsBuf, Replay};
use flotilla_rdb::{Kind, Piece as Part, Reader, Record, Writer};

use crate::workload::is_append_only;

/// A time of day after all others in a run.
pub(crate) const LATE_MS: u64 = 1 << 41;
const VALID: &str = "the file is in memory, and valid";
/// The consumer that stands in for `XNACK` in an archive from below feature level 6.
const RELEASED: &str = "consumer released";

/// The parts of each key and library, as text, and the key's expiry.
pub(crate) type Contents = BTreeMap<String, (Vec<String>, Option<u64>)>;

/// Executes a command, which must succeed.
pub(crate) fn apply(keys: &mut Replay, database: u8, words: &[&[u8]]) -> Result<(), String> {
    let mut args = ArgsBuf::from_slices(words);
    args.set_database(database);
    let failure = |error: &[u8]| {
        format!("{} fails: {}", words.join(&b' ').escape_ascii(), error.escape_ascii())
    };
    let spec = resolve(args.as_args()).map_err(|rejected| failure(&rejected.text()))?;
    keys.apply(spec, args.as_args()).map(failure).map_or(Ok(()), Err)
}

/// Loads an RDB file.
pub(crate) fn load(file: &[u8]) -> Result<Replay, Box<dyn std::error::Error>> {
    let (mut keys, mut reader) = (Replay::new(LATE_MS), Reader::open(Box::new(file))?);
    while let Some(record) = reader.next_record()? {
        match record {
            Record::Key(key) => {
                let payload = reader.payload(usize::MAX, &mut |_| ())?.unwrap_or_default();
                let at = key.expires_at_ms.unwrap_or(0).to_string();
                let words = [b"RESTORE", &key.name[..], at.as_bytes(), &payload, b"ABSTTL"];
                apply(&mut keys, key.database as u8, &words)?;
            }
            Record::Functions(code) => apply(&mut keys, 0, &[b"FUNCTION", b"LOAD", &code])?,
            Record::ModuleData(_) => {}
        }
    }
    Ok(keys)
}

/// The RDB file with the records that `write` adds.
pub(crate) fn file_of(write: impl FnOnce(&mut Writer<Vec<u8>>) -> std::io::Result<()>) -> Vec<u8> {
    let mut file = Writer::new(Vec::new(), Replay::SERVER.version());
    write(&mut file).and_then(|()| file.finish()).expect(VALID)
}

/// The contents that the commands for a Redis replica keep current. A replica frees the records of
/// `XADD IDMP` by its own clock, and counts no duplicates.
pub(crate) fn contents(keys: &Replay) -> Contents {
    contents_of_file(&file_of(|file| keys.write_to(file)), |part| {
        !matches!(part, Part::Window { .. } | Part::Record(..) | Part::Messages { .. })
    })
}

/// The values of the append-only keys in an RDB file, as a basic client would read them.
pub(crate) fn append_only_values(file: &[u8]) -> BTreeMap<String, Vec<u8>> {
    let mut reader = reader_of(file);
    let mut values = BTreeMap::new();
    while let Some(record) = reader.next_record().expect(VALID) {
        let Record::Key(key) = record else { continue };
        let name = key.name.escape_ascii().to_string();
        let mut value = Vec::new();
        let mut add = |part: Part<'_>| {
            if let Part::Text(text) = part {
                value.extend_from_slice(text);
            }
        };
        reader.value(&mut add).expect(VALID);
        if is_append_only(&name) {
            values.insert(name, value);
        }
    }
    values
}

/// The texts leave out times: a wall clock that is set changes the time of day of every expiry.
pub(crate) fn contents_of_file(
    file: &[u8],
    mut is_compared: impl FnMut(&Part<'_>) -> bool,
) -> Contents {
    let mut reader = reader_of(file);
    let mut all = Contents::new();
    while let Some(record) = reader.next_record().expect(VALID) {
        let Record::Key(key) = record else {
            all.insert(format!("{record:?}"), (Vec::new(), None));
            continue;
        };
        let mut parts = vec![format!("{:?}, expires: {}", key.kind, key.expires_at_ms.is_some())];
        let mut add = |part: Part<'_>| {
            if is_compared(&part) {
                parts.push(text(part));
            }
        };
        reader.value(&mut add).expect(VALID);
        if matches!(key.kind, Kind::Set | Kind::Hash) {
            parts.sort_unstable();
        }
        all.insert(
            format!("{} in database {}", key.name.escape_ascii(), key.database),
            (parts, key.expires_at_ms),
        );
    }
    all
}

fn reader_of(file: &[u8]) -> Reader<'_> {
    Reader::open(Box::new(file)).expect(VALID).with_json().with_modules(flotilla_kv::MODULE_TYPES)
}

fn text(part: Part<'_>) -> String {
    match part {
        Part::Text(text) => text.escape_ascii().to_string(),
        Part::Field(texts, at_ms) => format!("{texts:?}, expires: {}", at_ms.is_some()),
        Part::Module(value) => format!("digest {:016x}", value.contents_digest()),
        Part::Consumer { name, .. } => format!("consumer {}", name.escape_ascii()),
        Part::Pending(it) => format!("consumer's entry {}, delivered {} times", it.id, it.count),
        Part::Head(it) => format!("last id {}, {} added", it.last_id, it.entries_added),
        // A file has the count of read entries only if the count is unusual.
        Part::Group { name, last_id, .. } => format!("group {} at {last_id}", name.escape_ascii()),
        other => format!("{other:?}"),
    }
}

/// Describes a key in which the replayed contents differ from the expected ones.
pub(crate) fn difference(old: &Contents, new: &Contents, time_error_ms: u64) -> Option<String> {
    old.keys().chain(new.keys()).find_map(|key| {
        if let [Some(old), Some(new)] = [old, new].map(|side| side.get(key)?.1)
            && old.abs_diff(new) > time_error_ms
        {
            return Some(format!("{key} expires at {old}, and not at {new}"));
        }
        let mut sides = [old, new].map(|side| Some(side.get(key)?.0.clone()));
        // The restore has named this loss.
        if sides.iter().flatten().flatten().any(|part| part == RELEASED) {
            for parts in sides.iter_mut().flatten() {
                parts.retain(|part| !part.starts_with("consumer"));
            }
        }
        let [old, new] = sides;
        (old != new).then(|| format!("{key} is {old:?}, and not {new:?}"))
    })
}
