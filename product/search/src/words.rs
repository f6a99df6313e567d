//! A reader for a command's arguments, and the parsers of the numbers in arguments.
//!
//! A *word* here is one argument of a command, not a word of a text. The parsers of definitions,
//! requests and stages all read through [`Words`]. Keywords match in either case. Any wrong
//! argument is an error for the client, which names the `option` that the caller passes.

use crate::error::{Error, Result, shown};

/// The arguments that are not yet read.
#[derive(Debug)]
pub(crate) struct Words<'a>(pub(crate) &'a [&'a [u8]]);

impl<'a> Words<'a> {
    /// Reads a word, if one is left.
    pub(crate) fn next(&mut self) -> Option<&'a [u8]> {
        self.0.split_off_first().copied()
    }

    /// Skips the next word if that is `keyword`, and returns whether it was.
    pub(crate) fn take(&mut self, keyword: &str) -> bool {
        let found = self.0.first().is_some_and(|it| it.eq_ignore_ascii_case(keyword.as_bytes()));
        if found {
            self.next();
        }
        found
    }

    /// Reads a word that must be there.
    pub(crate) fn value(&mut self, option: &str) -> Result<&'a [u8]> {
        self.next().ok_or_else(|| bad_arguments(option, "an argument is missing"))
    }

    /// Reads an integer from 0 up.
    pub(crate) fn count(&mut self, option: &str) -> Result<usize> {
        count(self.value(option)?, option)
    }

    /// Reads a count, and then that many words.
    pub(crate) fn list(&mut self, option: &str) -> Result<&'a [&'a [u8]]> {
        let count = self.count(option)?;
        let list = self.0.split_off(..count);
        list.ok_or_else(|| bad_arguments(option, "fewer arguments follow than its count says"))
    }

    /// Whether all words are read.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Returns a word in capitals, to compare with keywords. A long word is cut, so the result also
/// fits into an error.
pub(crate) fn keyword(word: &[u8]) -> String {
    shown(word).to_ascii_uppercase()
}

/// The error for the values of an option.
pub(crate) fn bad_arguments(option: &str, cause: &str) -> Error {
    Error::BadArguments { option: option.to_owned(), cause: cause.to_owned() }
}

/// The error for a word that is no option.
pub(crate) fn unknown_argument(word: &[u8]) -> Error {
    Error::UnknownArgument(shown(word))
}

/// Parses an integer from 0 up.
pub(crate) fn count(word: &[u8], option: &str) -> Result<usize> {
    let count = str::from_utf8(word).ok().and_then(|text| text.parse().ok());
    count.ok_or_else(|| bad_arguments(option, &format!("`{}` is not a count", shown(word))))
}

/// Parses a finite number that is not negative: a weight or a radius.
pub(crate) fn magnitude(word: &[u8], option: &str) -> Result<f64> {
    match number(word) {
        Some(number) if number.is_finite() && number >= 0.0 => Ok(number),
        _ => Err(bad_arguments(option, &format!("`{}` is not a number from 0 up", shown(word)))),
    }
}

/// Parses a number or an infinity. The result is never NaN or a negative zero.
pub(crate) fn number(word: &[u8]) -> Option<f64> {
    let number: f64 = str::from_utf8(word.trim_ascii()).ok()?.parse().ok()?;
    // Adding zero turns -0 into 0.
    (!number.is_nan()).then_some(number + 0.0)
}
