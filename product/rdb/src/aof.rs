//! Reads the append-only files of Redis: commands in the Redis protocol, and the manifest that
//! lists the files of a directory.
//!
//! The tools read such a file in order to import it. A file may begin with an RDB snapshot, which
//! the caller reads first. A crash of Redis can leave a partial command at the end. That is no
//! error here: reading ends after the last whole command, and [`Commands::is_torn`] tells the
//! caller.

use std::io::Read;

use flotilla_resp::{Limits, RequestDecoder};

use crate::{Error, Problem};

/// The size of one read, in bytes.
const READ_BYTES: u64 = 64 << 10;
/// The number of hexadecimal digits that `redis-cli --rdb -` leaves after a snapshot, to mark its
/// end.
const MARKER_BYTES: usize = 40;

/// A decoder for all commands that Redis logs or replicates. They may exceed a cluster's limits.
pub fn decoder() -> RequestDecoder {
    // The decoder accepts no longer request, whatever its limits.
    const MOST: usize = 1 << 30;
    RequestDecoder::new(Limits {
        max_bulk: MOST,
        max_request_bytes: MOST,
        max_elements: MOST,
        ..Limits::default()
    })
}

/// A streaming reader of commands.
pub struct Commands<'a> {
    source: Box<dyn Read + 'a>,
    decoder: RequestDecoder,
    buffer: Vec<u8>,
    /// The position of the next command in `buffer`, and in the file.
    start: usize,
    offset: u64,
}

impl<'a> Commands<'a> {
    /// Reads the commands that begin at this offset of a file.
    pub fn new(source: Box<dyn Read + 'a>, offset: u64) -> Self {
        let decoder = decoder();
        Self { source, decoder, buffer: Vec::new(), start: 0, offset }
    }

    /// Passes the next command's words to `take`, and returns its result; `None` if no whole
    /// command is left. Skips annotations, which are lines that begin with `#`.
    pub fn next_with<T>(&mut self, take: impl FnOnce(&[&[u8]]) -> T) -> Result<Option<T>, Error> {
        loop {
            let rest = &self.buffer[self.start..];
            let offset = self.offset;
            let error = |problem| Error { offset, key: None, problem };
            let is_command = rest.first() == Some(&b'*');
            let request = match rest.first() {
                // The decoder reads an annotation as an inline command.
                Some(b'*' | b'#') => self.decoder.decode(rest).map_err(|_| error(UNREADABLE))?,
                // The buffer is empty, or may hold the end marker. More bytes decide.
                _ if rest.len() <= MARKER_BYTES && rest.iter().all(u8::is_ascii_hexdigit) => None,
                _ if offset == 0 => return Err(error(Problem::Foreign)),
                _ => return Err(error(UNREADABLE)),
            };
            if let Some(request) = request {
                self.start += request.consumed();
                self.offset += request.consumed() as u64;
                if is_command {
                    return Ok(Some(take(&request.args().collect::<Vec<_>>())));
                }
                continue;
            }
            self.buffer.drain(..std::mem::take(&mut self.start));
            let read = self.source.by_ref().take(READ_BYTES).read_to_end(&mut self.buffer);
            if read.map_err(|cause| error(cause.into()))? > 0 {
                continue;
            }
            // The file has ended. A file of nothing but a few digits is no append-only file.
            return match self.buffer.first() {
                Some(b'*' | b'#') => Ok(None),
                _ if offset == 0 && !self.buffer.is_empty() => Err(error(Problem::Foreign)),
                _ => Ok(None),
            };
        }
    }

    /// The offset behind the last whole command.
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// Whether the file ends within a command; valid once no whole command is left.
    pub fn is_torn(&self) -> bool {
        self.buffer.first() == Some(&b'*')
    }
}

const UNREADABLE: Problem = Problem::Damaged("command");

/// The names of the files to load from a directory, in order: the base and the increments.
///
/// Each line of a manifest has pairs of words, among them `file NAME` and `type b|i|h`. Type `h`
/// marks a file that a rewrite has replaced.
pub fn manifest(text: &[u8]) -> Result<Vec<String>, Error> {
    let mut names = Vec::new();
    let mut has_base = false;
    let mut offset = 0;
    for line in text.split_inclusive(|&byte| byte == b'\n') {
        let damaged = Error { offset, key: None, problem: Problem::Damaged("manifest line") };
        offset += line.len() as u64;
        if line.starts_with(b"#") || line.trim_ascii().is_empty() {
            continue;
        }
        match manifest_line(line) {
            // A second base is an error.
            Some((name, b'b')) if !has_base => {
                has_base = true;
                names.insert(0, name);
            }
            Some((name, b'i')) => names.push(name),
            Some((_, b'h')) => {}
            _ => return Err(damaged),
        }
    }
    Ok(names)
}

/// Parses a line into the file's name and its type; `None` if the line is malformed. Words are
/// quoted as in inline commands. A name with a slash is refused, since it could lead out of the
/// directory.
fn manifest_line(line: &[u8]) -> Option<(String, u8)> {
    let line = [line, b"\n"].concat();
    let mut decoder = RequestDecoder::new(Limits::default());
    let words: Vec<&[u8]> = decoder.decode(&line).ok()??.args().collect();
    let value =
        |name: &[u8]| words.as_chunks::<2>().0.iter().find(|pair| pair[0] == name).map(|it| it[1]);
    let name = str::from_utf8(value(b"file")?).ok().filter(|name| !name.contains('/'))?;
    Some((name.to_owned(), *value(b"type")?.first()?))
}
