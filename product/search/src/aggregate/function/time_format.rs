//! `timefmt` of `APPLY`: the `strftime` of the GNU C library, in the C locale and UTC.
//!
//! Redis calls that function, so this module copies its directives and flags. The formatter of
//! `chrono` has other directives, other flags, and a smaller range of years.
//!
//! The format comes from a client. Widths and the whole result are limited to about 1 KiB, so the
//! work of a call is bounded, and can be counted afterwards.

use chrono::Datelike;

use super::calendar::{DateTime, HOUR_SECONDS, MINUTE_SECONDS, MONTHS, WEEKDAYS, expansion};
use crate::aggregate::Budget;
use crate::error::Result;
use crate::value::Value;
use crate::words::bad_arguments;
use crate::work::{LOOKUP, STEP};

/// The format without a second argument: ISO 8601.
const DEFAULT_FORMAT: &[u8] = b"%FT%TZ";
/// Redis gives null for a longer result.
const RESULT_BYTES_MAX: usize = 1023;

/// `timefmt(seconds, [format])`. Gives null for a value that is no time, and for an empty result.
pub(super) fn timefmt(arguments: &[&Value], budget: &mut Budget<'_>) -> Result<Value> {
    let format = match arguments.get(1) {
        None => DEFAULT_FORMAT,
        Some(Value::Text(format)) => format,
        Some(_) => return Err(bad_arguments("timefmt", "the format must be a text")),
    };
    let Some(moment) = arguments[0].number().and_then(DateTime::at) else { return Ok(Value::Null) };
    let mut formatted = Vec::new();
    append_formatted(moment, format, &mut formatted);
    budget.work.spend(1, 3 * LOOKUP + formatted.len() as u64 * 4 * STEP)?;
    if formatted.is_empty() || formatted.len() > RESULT_BYTES_MAX {
        return Ok(Value::Null);
    }
    Ok(Value::Text(formatted))
}

/// The flags and the width between a `%` and its directive.
#[derive(Debug, Default)]
struct Style {
    /// `0` or `_` to pad with zeros or spaces, or `-` for no padding.
    padding: Option<u8>,
    /// `^`.
    is_upper: bool,
    /// `#`.
    swaps_case: bool,
    /// The least length of the piece, or 0.
    width: usize,
}

/// The value of a directive.
enum Piece {
    /// A number, with its usual width and the byte that usually pads it.
    Number(i64, usize, u8),
    Text(&'static str),
}

/// Appends a moment in a format. Stops soon after `out` has become too long.
fn append_formatted(moment: DateTime, mut format: &[u8], out: &mut Vec<u8>) {
    while out.len() <= RESULT_BYTES_MAX {
        let start = format;
        let Some(&byte) = format.split_off_first() else { return };
        if byte != b'%' {
            out.push(byte);
            continue;
        }
        let style = Style::parse(&mut format);
        // A format that ends after a `%` has the unknown directive 0.
        let directive = format.split_off_first().copied().unwrap_or(0);
        if let Some(expansion) = expansion(directive) {
            let mut text = Vec::new();
            append_formatted(moment, expansion, &mut text);
            style.append_text(&text, out);
            continue;
        }
        match piece(moment, directive) {
            Some(Piece::Number(number, width, pad)) => style.append_number(number, width, pad, out),
            Some(Piece::Text(text)) => style.append_name(text, directive, out),
            // An unknown directive stays as it is.
            None => style.append_text(&start[..start.len() - format.len()], out),
        }
    }
}

/// Returns the value of a directive, or `None` if the directive is unknown.
fn piece(moment: DateTime, directive: u8) -> Option<Piece> {
    let date = moment.date;
    let weekday = moment.days_since_sunday();
    let weekday_from_monday = (weekday + 6) % 7;
    let day_of_year = i64::from(date.ordinal0());
    let seconds = moment.seconds_since_midnight();
    let hour = seconds / HOUR_SECONDS;
    let hour_of_twelve = (hour + 11) % 12 + 1;
    let iso_year = || i64::from(date.iso_week().year()) + moment.years_ahead;
    let two_digits = |number| Piece::Number(number, 2, b'0');
    let unpadded = |number| Piece::Number(number, 1, b'0');
    Some(match directive {
        b'Y' => unpadded(moment.year()),
        b'y' => two_digits(moment.year().rem_euclid(100)),
        b'C' => unpadded(moment.year().div_euclid(100)),
        b'G' => unpadded(iso_year()),
        b'g' => two_digits(iso_year().rem_euclid(100)),
        b'm' => two_digits(date.month().into()),
        b'B' => Piece::Text(MONTHS[date.month0() as usize]),
        b'b' | b'h' => Piece::Text(&MONTHS[date.month0() as usize][..3]),
        b'V' => two_digits(date.iso_week().week().into()),
        b'U' => two_digits((day_of_year + 7 - weekday) / 7),
        b'W' => two_digits((day_of_year + 7 - weekday_from_monday) / 7),
        b'j' => Piece::Number(day_of_year + 1, 3, b'0'),
        b'd' => two_digits(date.day().into()),
        b'e' => Piece::Number(date.day().into(), 2, b' '),
        b'A' => Piece::Text(WEEKDAYS[weekday as usize]),
        b'a' => Piece::Text(&WEEKDAYS[weekday as usize][..3]),
        b'w' => unpadded(weekday),
        b'u' => unpadded(weekday_from_monday + 1),
        b'H' => two_digits(hour),
        b'k' => Piece::Number(hour, 2, b' '),
        b'I' => two_digits(hour_of_twelve),
        b'l' => Piece::Number(hour_of_twelve, 2, b' '),
        b'p' => Piece::Text(if hour < 12 { "AM" } else { "PM" }),
        b'P' => Piece::Text(if hour < 12 { "am" } else { "pm" }),
        b'M' => two_digits(seconds % HOUR_SECONDS / MINUTE_SECONDS),
        b'S' => two_digits(seconds % MINUTE_SECONDS),
        b's' => Piece::Number(moment.seconds, 1, b' '),
        b'z' => Piece::Text("+0000"),
        b'Z' => Piece::Text("GMT"),
        b'n' => Piece::Text("\n"),
        b't' => Piece::Text("\t"),
        b'%' => Piece::Text("%"),
        _ => return None,
    })
}

impl Style {
    /// Reads the flags, the width, and a modifier, which changes nothing in the C locale.
    fn parse(format: &mut &[u8]) -> Self {
        let mut style = Self::default();
        while let [flag @ (b'0' | b'_' | b'-' | b'^' | b'#'), rest @ ..] = *format {
            match flag {
                b'^' => style.is_upper = true,
                b'#' => style.swaps_case = true,
                _ => style.padding = Some(*flag),
            }
            *format = rest;
        }
        while let [digit @ b'0'..=b'9', rest @ ..] = *format {
            let width = 10 * style.width + usize::from(digit - b'0');
            // Any larger width gives a result that is too long as well.
            style.width = width.min(RESULT_BYTES_MAX + 1);
            *format = rest;
        }
        if let [b'E' | b'O', rest @ ..] = *format {
            *format = rest;
        }
        style
    }

    fn append_number(&self, number: i64, usual_width: usize, usual_pad: u8, out: &mut Vec<u8>) {
        let width = self.width.max(usual_width);
        let text = match (self.padding, usual_pad) {
            (Some(b'-'), _) => format!("{number:0$}", self.width),
            (Some(b'0'), _) | (None, b'0') => format!("{number:0width$}"),
            _ => format!("{number:width$}"),
        };
        out.extend_from_slice(text.as_bytes());
    }

    /// Appends a name. `#` turns `%p` and `%Z` into small letters, and other names into capitals.
    /// `%P` stays in small letters under any flag.
    fn append_name(&self, name: &str, directive: u8, out: &mut Vec<u8>) {
        let start = out.len();
        self.append_text(name.as_bytes(), out);
        match directive {
            b'P' => out[start..].make_ascii_lowercase(),
            b'p' | b'Z' if self.swaps_case => out[start..].make_ascii_lowercase(),
            _ if self.swaps_case => out[start..].make_ascii_uppercase(),
            _ => {}
        }
    }

    fn append_text(&self, text: &[u8], out: &mut Vec<u8>) {
        let pad = if self.padding == Some(b'0') { b'0' } else { b' ' };
        let start = out.len();
        out.resize(start + self.width.saturating_sub(text.len()), pad);
        out.extend_from_slice(text);
        if self.is_upper {
            out[start..].make_ascii_uppercase();
        }
    }
}
