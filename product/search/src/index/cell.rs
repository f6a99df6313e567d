//! The forward index: the values of one document in all its fields, packed into one allocation.
//!
//! A *cell* has the values of one field. A word or a tag is stored as its number in the field's
//! dictionary (`dictionary.rs`). A removal reads the cells to find the document in the inverted
//! index. A search reads them to test phrases, geo points and further numbers.
//!
//! | part | bytes |
//! |---|---|
//! | number of cells | 2 |
//! | for each cell, by ascending field | the field in 2, the format in 1, the end of its values in 4 |
//! | values of each cell | see [`Format`] |
//!
//! Integers are little-endian, and an end counts from the first cell's values. The bytes never
//! leave the process, and only [`CellWriter`] makes them. So the readers trust them.

use std::hint::black_box;

use crate::geo::GeoPoint;

/// Ends each text in a cell, so that no phrase spans two elements of an array.
const END_OF_TEXT: u8 = 0;
/// Marks each byte of a varint but the last.
const CONTINUES: u8 = 0x80;
/// The size of a line of a processor's cache.
const LINE_BYTES: usize = 64;
/// After so many lines, the processor reads ahead by itself.
const PREFETCHED_LINES_MAX: usize = 4;
/// The sizes of the number of cells and of one cell's header, as in the table above.
const COUNT_BYTES: usize = 2;
const HEADER_BYTES: usize = 7;

/// The encoding of a cell's values.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Format {
    /// No values: the columns of shapes and vectors keep their own.
    Empty,
    /// All words in their order, as [varints](push_word), and [`END_OF_TEXT`] after each text. A
    /// dictionary meets common words early, so those usually have short numbers.
    Texts,
    /// A varint for each tag.
    Tags,
    /// An `f64` for each number.
    Numbers,
    /// Two `f64` for each geo point.
    Points,
}

impl Format {
    /// The formats in the order of their declaration, so that a format's byte is its index here.
    const ALL: [Self; 5] = [Self::Empty, Self::Texts, Self::Tags, Self::Numbers, Self::Points];
}

/// The cells of a document: one for each field that the document has.
#[derive(Clone, Debug, Default)]
pub(super) struct Cells(Box<[u8]>);

impl Cells {
    /// The cell of a field. The cell of a missing field is empty.
    pub(super) fn get(&self, field: usize) -> Cell<'_> {
        match self.headers().binary_search_by_key(&field, |header| field_in(*header)) {
            Ok(position) => self.at(position),
            Err(_) => Cell { format: Format::Empty, bytes: &[] },
        }
    }

    /// Each field with its cell.
    pub(super) fn iter(&self) -> impl Iterator<Item = (usize, Cell<'_>)> {
        let fields = self.headers().iter().copied().map(field_in);
        fields.enumerate().map(|(position, field)| (field, self.at(position)))
    }

    /// Reads the first cache lines of the cells. A caller does so for many documents in a short
    /// loop, so that their cache misses overlap.
    #[inline]
    pub(super) fn prefetch(&self) {
        let Some(last) = self.0.len().checked_sub(1) else { return };
        for line in 0..PREFETCHED_LINES_MAX {
            black_box(self.0[last.min(line * LINE_BYTES)]);
        }
    }

    /// Cells for the same fields, without values.
    pub(super) fn emptied(&self) -> Self {
        let mut cells = CellWriter::default();
        for (field, _) in self.iter() {
            cells.end_cell(field, Format::Empty);
        }
        cells.finish()
    }

    /// The size of the allocation.
    pub(super) fn bytes(&self) -> usize {
        self.0.len()
    }

    fn headers(&self) -> &[[u8; HEADER_BYTES]] {
        // The entry of a failed document has no bytes at all.
        let Some((count, rest)) = self.0.split_first_chunk::<COUNT_BYTES>() else { return &[] };
        &rest.as_chunks().0[..usize::from(u16::from_le_bytes(*count))]
    }

    /// The cell with the header at `position`.
    fn at(&self, position: usize) -> Cell<'_> {
        let headers = self.headers();
        let values = &self.0[COUNT_BYTES + size_of_val(headers)..];
        let start = headers[..position].last().copied().map_or(0, end_in);
        let [_, _, format, ..] = headers[position];
        let bytes = &values[start..end_in(headers[position])];
        Cell { format: Format::ALL[usize::from(format)], bytes }
    }
}

fn field_in(header: [u8; HEADER_BYTES]) -> usize {
    usize::from(u16::from_le_bytes([header[0], header[1]]))
}

fn end_in(header: [u8; HEADER_BYTES]) -> usize {
    let [_, _, _, end @ ..] = header;
    u32::from_le_bytes(end) as usize
}

/// Builds [`Cells`], field by field.
#[derive(Default)]
pub(super) struct CellWriter {
    headers: Vec<u8>,
    values: Vec<u8>,
}

impl CellWriter {
    /// Appends the words of one text, or tags.
    pub(super) fn push_words(&mut self, words: &[u32]) {
        for &word in words {
            push_word(word, &mut self.values);
        }
    }

    /// Ends a text.
    pub(super) fn end_text(&mut self) {
        self.values.push(END_OF_TEXT);
    }

    /// Appends a number.
    pub(super) fn push_number(&mut self, number: f64) {
        self.values.extend(number.to_le_bytes());
    }

    /// Appends a geo point.
    pub(super) fn push_point(&mut self, point: GeoPoint) {
        self.values.extend_from_slice(point.to_bytes().as_flattened());
    }

    /// Ends the cell of a field. Fields must ascend, since [`Cells::get`] searches the headers.
    pub(super) fn end_cell(&mut self, field: usize, format: Format) {
        let field = u16::try_from(field).expect("a schema has few fields");
        let end = u32::try_from(self.values.len()).expect("the content fits into the cells");
        self.headers.extend(field.to_le_bytes());
        self.headers.push(format as u8);
        self.headers.extend(end.to_le_bytes());
    }

    /// The cells that were ended.
    pub(super) fn finish(self) -> Cells {
        let count = (self.headers.len() / HEADER_BYTES) as u16;
        Cells([&count.to_le_bytes()[..], &self.headers, &self.values].concat().into())
    }
}

/// The values of one document in one field. Only those of the field's type exist.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cell<'a> {
    format: Format,
    bytes: &'a [u8],
}

impl<'a> Cell<'a> {
    /// The encoded words of all texts, in which a phrase is a string of bytes.
    pub(super) fn text_bytes(self) -> &'a [u8] {
        self.bytes_in(Format::Texts)
    }

    /// The words of each text, as their numbers in the field's dictionary. An empty text follows
    /// the last one.
    pub(super) fn texts(self) -> impl Iterator<Item = impl Iterator<Item = u32>> {
        self.text_bytes().split(|&byte| byte == END_OF_TEXT).map(words_in)
    }

    /// The tags, as their numbers in the field's dictionary.
    pub(super) fn tags(self) -> impl Iterator<Item = u32> {
        words_in(self.bytes_in(Format::Tags))
    }

    /// The numbers, in the order of the document.
    pub(super) fn numbers(self) -> impl ExactSizeIterator<Item = f64> {
        self.bytes_in(Format::Numbers).as_chunks().0.iter().copied().map(f64::from_le_bytes)
    }

    /// The geo points.
    pub(super) fn points(self) -> impl ExactSizeIterator<Item = GeoPoint> {
        let numbers = self.bytes_in(Format::Points).as_chunks().0;
        numbers.as_chunks().0.iter().copied().map(GeoPoint::from_bytes)
    }

    /// The number of words, tags, numbers or geo points.
    pub(super) fn len(self) -> usize {
        match self.format {
            Format::Texts | Format::Tags => {
                self.bytes.iter().filter(|&&byte| byte != END_OF_TEXT && ends_word(byte)).count()
            }
            _ => self.numbers().len() + self.points().len(),
        }
    }

    fn bytes_in(self, format: Format) -> &'a [u8] {
        if self.format == format { self.bytes } else { &[] }
    }
}

/// Appends the LEB128 varint of `word + 1`, in which no byte equals [`END_OF_TEXT`].
pub(super) fn push_word(word: u32, bytes: &mut Vec<u8>) {
    let mut rest = word + 1;
    while rest >= u32::from(CONTINUES) {
        bytes.push(rest as u8 | CONTINUES);
        rest >>= 7;
    }
    bytes.push(rest as u8);
}

/// Whether this byte is the last of a varint or ends a text, so that a word may begin after it.
pub(super) fn ends_word(byte: u8) -> bool {
    byte & CONTINUES == 0
}

/// Decodes the varints of [`push_word`].
fn words_in(bytes: &[u8]) -> impl Iterator<Item = u32> {
    let add_group = |high: u32, &byte: &u8| high << 7 | u32::from(byte & !CONTINUES);
    let varints = bytes.split_inclusive(|&byte| ends_word(byte));
    varints.map(move |varint| varint.iter().rev().fold(0, add_group) - 1)
}
