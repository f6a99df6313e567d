//! The labels of a series, and the filters that select series by them.
//!
//! Labels are stored as names and values in turn, each behind its length in 4 little-endian bytes.

use flotilla_module::Piece;

use crate::Error;

const MALFORMED: Error = "ERR TSDB: failed parsing labels";

/// A name and its value.
pub(crate) type Label<'a> = (&'a [u8], &'a [u8]);

/// The labels of a series, in the order in which the client has given them. A name may repeat.
#[derive(Clone, Debug)]
pub struct Labels<'a>(pub(crate) &'a [u8]);

impl<'a> Labels<'a> {
    /// The stored form, which is equal for equal labels.
    pub fn as_bytes(self) -> &'a [u8] {
        self.0
    }
}

impl<'a> Iterator for Labels<'a> {
    type Item = Label<'a>;

    #[inline]
    fn next(&mut self) -> Option<Label<'a>> {
        let mut text = || {
            let (len, rest) = self.0.split_first_chunk()?;
            self.0 = rest;
            self.0.split_off(..u32::from_le_bytes(*len) as usize)
        };
        Some((text()?, text()?))
    }
}

/// Encodes names and values, which alternate. The tag sorts the piece before all chunks.
pub(crate) fn piece_of(texts: &[impl AsRef<[u8]>]) -> Piece {
    let mut bytes = Vec::new();
    for text in texts.iter().map(AsRef::as_ref) {
        bytes.extend((text.len() as u32).to_le_bytes());
        bytes.extend(text);
    }
    Piece::new(0, &bytes)
}

/// Conditions on labels, which must all hold. At least one of them names the wanted values.
#[derive(Debug)]
pub struct Filter<'a> {
    conditions: Vec<Condition<'a>>,
}

#[derive(Debug)]
struct Condition<'a> {
    name: &'a [u8],
    /// `None` stands for any value. The values are sorted.
    values: Option<Vec<&'a [u8]>>,
    /// Whether a series must have such a label, or must not.
    is_wanted: bool,
}

impl<'a> Filter<'a> {
    /// Parses words such as `a=1`, `a!=1`, `a=`, `a!=`, `a=(1,2)` and `a!=(1,2)`.
    pub fn parse(words: &[&'a [u8]]) -> Result<Self, Error> {
        let conditions = words.iter().map(|word| Condition::parse(word));
        let filter = Self { conditions: conditions.collect::<Result<_, _>>()? };
        if filter.wanted().next().is_none() {
            return Err("ERR TSDB: please provide at least one matcher");
        }
        Ok(filter)
    }

    /// Whether a series with these labels passes.
    pub fn matches(&self, labels: Labels<'_>) -> bool {
        self.conditions
            .iter()
            .all(|it| labels.clone().any(|label| it.covers(label)) == it.is_wanted)
    }

    /// Each name of which a series must have one of some values, with those values.
    pub fn wanted(&self) -> impl Iterator<Item = (&'a [u8], &[&'a [u8]])> {
        let wanted = self.conditions.iter().filter(|it| it.is_wanted);
        wanted.filter_map(|it| Some((it.name, it.values.as_deref()?)))
    }

    /// The work of matching a series, in labels compared.
    pub fn work(&self, labels: Labels<'_>) -> usize {
        self.conditions.len() * labels.count()
    }
}

impl<'a> Condition<'a> {
    fn parse(word: &'a [u8]) -> Result<Self, Error> {
        let sign = word.iter().position(|&byte| byte == b'=').ok_or(MALFORMED)?;
        let (name, is_equal) = match &word[..sign] {
            [name @ .., b'!'] => (name, false),
            name => (name, true),
        };
        let mut values: Vec<&[u8]> = match &word[sign + 1..] {
            // `a=` asks for a series without the label.
            [] => return Ok(Self { name, values: None, is_wanted: !is_equal }),
            b"()" => Vec::new(),
            [b'(', list @ .., b')'] => list.split(|&byte| byte == b',').collect(),
            [b'(', ..] => return Err(MALFORMED),
            value => vec![value],
        };
        if values.contains(&&b""[..]) {
            return Err(MALFORMED);
        }
        values.sort_unstable();
        Ok(Self { name, values: Some(values), is_wanted: is_equal })
    }

    fn covers(&self, (name, value): Label<'_>) -> bool {
        name == self.name && self.values.as_ref().is_none_or(|it| it.binary_search(&value).is_ok())
    }
}
