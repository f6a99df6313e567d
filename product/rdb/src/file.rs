//! Reads and writes RDB files, the snapshots of Redis, as streams of bytes.
//!
//! The tools read such files in order to import them. Tools and nodes write them for `export`,
//! `SAVE` and the full sync of a Redis replica. `value.rs` parses the values.
//!
//! | bytes | field |
//! |---|---|
//! | 9 | `REDIS` and a version of four digits, or `VALKEY` and one of three |
//! | … | records: an opcode and its data, or a type, a key and a value |
//! | 1 | 255 |
//! | 8 | from version 5 on, CRC-64 of all preceding bytes, little-endian; 0 if unchecked |
//!
//! Records have no lengths, so the reader must parse a value even to skip it, and can't go on after
//! an error. The checksum comes last: a caller knows that the file is intact only once
//! [`Reader::next_record`] has returned `None`.

use std::io::{self, Read, Write};

use flotilla_module::ModuleType;

use crate::input::Input;
use crate::newer::{self, Templates};
use crate::value::Parser;
use crate::{
    CHECKSUM, Dialect, Error, Kind, ModuleContents, Omission, Piece, Problem, append_footer,
    opcode, write,
};

/// The name of the property with Flotilla's search indexes. Other servers ignore such a property.
pub const INDEXES_PROPERTY: &str = "flotilla-indexes";

/// The newest format versions whose types are all known: those of Redis 8.12 and of Valkey 9.2.
const KNOWN_VERSION: u16 = 17;
const KNOWN_VALKEY_VERSION: u16 = 81;

/// Whether a file with these first bytes begins with a snapshot.
pub fn is_snapshot(start: &[u8]) -> bool {
    start.starts_with(b"REDIS") || start.starts_with(b"VALKEY")
}

/// A streaming reader of a snapshot.
pub struct Reader<'a> {
    parser: Parser<'a>,
    version: u16,
    database: u64,
    /// The last key, and the type of its value while that is unread.
    key: Vec<u8>,
    unread: Option<u8>,
    /// The attribute of the last key that its value lacks.
    attribute: Option<Omission>,
    templates: Templates,
    module_contents: ModuleContents,
}

/// A record of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Record {
    /// A key, whose value [`Reader::value`] reads.
    Key(Key),
    /// The code of a function library.
    Functions(Vec<u8>),
    /// Data of the named module type outside the keys; see [`Reader::module_contents`]. Flotilla's
    /// search indexes come as one text under the name [`INDEXES_PROPERTY`].
    ModuleData(String),
}

/// A key of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Key {
    /// The number of the key's database.
    pub database: u64,
    /// The key itself.
    pub name: Vec<u8>,
    /// The type of the value.
    pub kind: Kind,
    /// When the key expires, in Unix milliseconds.
    pub expires_at_ms: Option<u64>,
}

impl<'a> Reader<'a> {
    /// Reads the header.
    pub fn open(source: Box<dyn Read + 'a>) -> Result<Self, Error> {
        let mut input = Input::of_file(source);
        let header = input.array::<9>().and_then(|header| {
            let digits = header.strip_prefix(b"REDIS").or(header.strip_prefix(b"VALKEY"));
            let version = digits.and_then(|digits| str::from_utf8(digits).ok()?.parse().ok());
            version.ok_or(Problem::Foreign)
        });
        let version = header.map_err(|problem| Error { offset: 0, key: None, problem })?;
        let parser = Parser::new(input, Dialect::of(version));
        Ok(Self {
            parser,
            version,
            database: 0,
            key: vec![],
            unread: None,
            attribute: None,
            templates: Templates::default(),
            module_contents: ModuleContents::default(),
        })
    }

    /// Makes a JSON document, which is of [`Kind::Other`], one [`Piece::Text`] without white space.
    /// A document that is invalid, too large or of an unknown version stays an [`Omission`].
    pub fn with_json(mut self) -> Self {
        self.parser.json_bytes_max = Some(flotilla_json::BYTES_MAX);
        self
    }

    /// Makes a value of one of these types one [`Piece::Module`]. A value that its type refuses
    /// stays an [`Omission`].
    pub fn with_modules(mut self, types: &'static [&'static ModuleType]) -> Self {
        self.parser.module_types = types;
        self
    }

    /// Reads the next record, after skipping an unread value. Returns `None` at the end, once the
    /// checksum is verified.
    pub fn next_record(&mut self) -> Result<Option<Record>, Error> {
        self.value(&mut |_| ())?;
        self.record().map_err(|problem| self.error(problem))
    }

    /// Passes the value of the last key to `sink`, and returns the part that was skipped, if any.
    pub fn value(&mut self, sink: &mut dyn FnMut(Piece<'_>)) -> Result<Option<Omission>, Error> {
        let Some(code) = self.unread else { return Ok(None) };
        let read = match newer::kind_of(code, self.parser.dialect) {
            Some(_) => self.templates.value(&mut self.parser, code, sink),
            None => self.parser.value(code, sink),
        };
        let omission = read.map_err(|problem| self.error(problem))?;
        self.unread = None;
        Ok(omission.or(self.attribute.take()))
    }

    /// Reads the value as [`Reader::value`] does, and returns it as a payload for `RESTORE`.
    /// Returns `None` if the value takes more than `bytes_max` bytes of the file. Call this only
    /// once for a key.
    pub fn payload(
        &mut self,
        bytes_max: usize,
        sink: &mut dyn FnMut(Piece<'_>),
    ) -> Result<Option<Vec<u8>>, Error> {
        // A payload begins with the type, which the file has before the key.
        self.parser.input.begin_copy(self.unread.into_iter().collect(), bytes_max);
        self.value(sink)?;
        let mut payload = self.parser.input.end_copy();
        if let Some(body) = &mut payload {
            append_footer(body, self.version);
        }
        Ok(payload)
    }

    /// The bytes behind the snapshot, such as the commands of an append-only file.
    pub fn into_rest(self) -> Box<dyn Read + 'a> {
        self.parser.input.into_rest()
    }

    /// The contents of the last [`Record::ModuleData`].
    pub fn module_contents(&self) -> &ModuleContents {
        &self.module_contents
    }

    /// The number of bytes that were read.
    pub fn offset(&self) -> u64 {
        self.parser.input.offset()
    }

    /// Reads up to the next record that concerns the caller. An expiry and metadata precede their
    /// key. Sizes, other properties and access statistics are skipped.
    fn record(&mut self) -> Result<Option<Record>, Problem> {
        let mut expires_at_ms = None;
        self.attribute = None;
        loop {
            let dialect = self.parser.dialect;
            let input = &mut self.parser.input;
            match input.byte()? {
                opcode::END => return self.verify().map(|()| None),
                opcode::DATABASE => self.database = input.length()?,
                opcode::EXPIRY_SECONDS => {
                    expires_at_ms = Some(1000 * i64::from(i32::from_le_bytes(input.array()?)));
                }
                opcode::EXPIRY_MS => expires_at_ms = Some(input.time()? as i64),
                opcode::TABLE_SIZES => input.skip_lengths(2)?,
                opcode::SLOT_SIZES => input.skip_lengths(3)?,
                opcode::IDLE_TIME => input.skip_lengths(1)?,
                opcode::FREQUENCY => _ = input.byte()?,
                opcode::PROPERTY => {
                    if self.parser.text()? == INDEXES_PROPERTY.as_bytes() {
                        let texts = vec![self.whole_text()?];
                        self.module_contents =
                            ModuleContents { has_data: true, texts, is_cut: false };
                        return Ok(Some(Record::ModuleData(INDEXES_PROPERTY.to_owned())));
                    }
                    self.parser.text()?;
                }
                opcode::MODULE_DATA => {
                    let (name, contents) = self.parser.module_data()?;
                    self.module_contents = contents;
                    return Ok(Some(Record::ModuleData(name)));
                }
                opcode::FUNCTIONS => return Ok(Some(Record::Functions(self.whole_text()?))),
                opcode::KEY_METADATA if dialect == Dialect::Valkey => {
                    return Err(Problem::SlotImport);
                }
                opcode::KEY_METADATA => {
                    self.parser.skip_metadata()?;
                    self.attribute = Some(Omission::Metadata);
                }
                opcode::TEMPLATE if dialect == Dialect::Valkey => {
                    return Err(Problem::InlineCommands);
                }
                opcode::TEMPLATE => self.templates.add(&mut self.parser)?,
                opcode::BLESSING if dialect == Dialect::Redis => {
                    self.attribute.get_or_insert(Omission::Blessing);
                }
                code @ opcode::FIRST.. => return Err(Problem::Type(code)),
                code => return self.key(code, expires_at_ms).map(|key| Some(Record::Key(key))),
            }
        }
    }

    fn key(&mut self, code: u8, expires_at_ms: Option<i64>) -> Result<Key, Problem> {
        let name = self.whole_text()?;
        self.key.clone_from(&name);
        self.unread = Some(code);
        let dialect = self.parser.dialect;
        let kind = newer::kind_of(code, dialect).map_or_else(|| self.parser.next_kind(code), Ok)?;
        // A negative time has passed, as 0 has.
        let expires_at_ms = expires_at_ms.map(|at_ms| at_ms.max(0) as u64);
        Ok(Key { database: self.database, name, kind, expires_at_ms })
    }

    /// Reads a string that can't be skipped for its length, such as a key.
    fn whole_text(&mut self) -> Result<Vec<u8>, Problem> {
        let input = &mut self.parser.input;
        let mut text = Vec::new();
        input.has_skipped = false;
        input.text(&mut text)?;
        if input.has_skipped { Err(Problem::TooLong) } else { Ok(text) }
    }

    /// Compares the checksum at the end. Files before version 5 have none, and Redis writes 0 if
    /// `rdbchecksum` is off.
    fn verify(&mut self) -> Result<(), Problem> {
        let computed = self.parser.input.checksum();
        let stored = if self.version >= 5 { self.parser.input.array()? } else { [0; 8] };
        if [0, computed].contains(&u64::from_le_bytes(stored)) {
            return Ok(());
        }
        Err(Problem::Checksum)
    }

    fn error(&self, problem: Problem) -> Error {
        let version = self.version;
        let is_valkey = self.parser.dialect == Dialect::Valkey;
        let known = if is_valkey { KNOWN_VALKEY_VERSION } else { KNOWN_VERSION };
        let problem = match problem {
            Problem::Type(code) if version > known => Problem::Newer { code, version },
            other => other,
        };
        Error { offset: self.offset(), key: self.unread.map(|_| self.key.clone()), problem }
    }
}

/// A writer of a snapshot.
#[derive(Debug)]
pub struct Writer<W> {
    out: W,
    digest: crc_fast::Digest,
    /// The bytes that are not in `out` and `digest` yet.
    buffer: Vec<u8>,
    heads: write::KeyHeads,
}

impl<W: Write> Writer<W> {
    /// The buffer is written at this size in bytes.
    const BUFFER_BYTES: usize = 64 << 10;

    /// Begins a file of this format version.
    pub fn new(out: W, version: u16) -> Self {
        let header = match Dialect::of(version) {
            Dialect::Valkey => format!("VALKEY{version:03}"),
            Dialect::Redis | Dialect::Frozen => format!("REDIS{version:04}"),
        };
        Self {
            out,
            digest: crc_fast::Digest::new(CHECKSUM),
            buffer: header.into(),
            heads: write::KeyHeads::default(),
        }
    }

    /// Adds a function library, which needs version 10.
    pub fn functions(&mut self, code: &[u8]) {
        write::functions(code, &mut self.buffer);
    }

    /// Adds the encoded definitions of search indexes.
    pub fn indexes(&mut self, definitions: &[u8]) {
        self.buffer.push(opcode::PROPERTY);
        write::text(INDEXES_PROPERTY.as_bytes(), &mut self.buffer);
        write::text(definitions, &mut self.buffer);
    }

    /// Adds a key. `body` has a type and a value, as the body of a payload does.
    pub fn key(
        &mut self,
        database: u64,
        name: &[u8],
        expires_at_ms: Option<u64>,
        body: &[u8],
    ) -> io::Result<()> {
        let Some((&code, value)) = body.split_first().filter(|(code, _)| **code < opcode::FIRST)
        else {
            return Err(io::Error::other("the value does not begin with a type"));
        };
        self.heads.write((database, name), expires_at_ms, code, &mut self.buffer);
        if self.buffer.len() + value.len() >= Self::BUFFER_BYTES {
            return self.flush_with(value);
        }
        self.buffer.extend_from_slice(value);
        Ok(())
    }

    /// Adds keys that are encoded already, with their heads. Returns the output, which then has all
    /// bytes so far.
    pub fn encoded(&mut self, bytes: &[u8]) -> io::Result<&mut W> {
        // These bytes may select another database, so the next key must name its own.
        self.heads = write::KeyHeads::default();
        self.flush_with(bytes).map(|()| &mut self.out)
    }

    /// Ends the file.
    pub fn finish(mut self) -> io::Result<W> {
        self.flush_with(&[opcode::END])?;
        self.out.write_all(&self.digest.finalize().to_le_bytes())?;
        self.out.flush().map(|()| self.out)
    }

    /// Writes the buffer, and then `more` without copying it into the buffer.
    fn flush_with(&mut self, more: &[u8]) -> io::Result<()> {
        for bytes in [&self.buffer, more] {
            self.digest.update(bytes);
            self.out.write_all(bytes)?;
        }
        self.buffer.clear();
        Ok(())
    }
}
