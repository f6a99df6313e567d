//! `parsetime` of `APPLY`: the `strptime` of the GNU C library in the C locale, followed by
//! `timegm`.
//!
//! Redis calls these two functions, so this module copies their oddities. The parser of `chrono` is
//! too strict for that:
//!
//! - The text may go on after the format has ended.
//! - A day beyond its month's end lies in the next month.
//! - Without a year the year is 1900. Without a day the day is 0, the last of the month before.
//! - A time zone is read, but shifts nothing.
//!
//! The parser checks the range of each number, and the computation of the date relies on those
//! ranges.

use std::ops::RangeInclusive;

use chrono::{Datelike, NaiveDate};

use super::calendar::{DAY_SECONDS, HOUR_SECONDS, MINUTE_SECONDS, MONTHS, WEEKDAYS, expansion};
use super::text::text;
use crate::aggregate::Budget;
use crate::error::Result;
use crate::value::Value;
use crate::work::STEP;

/// `parsetime(text, format)`: the Unix time, or null if the text does not fit the format.
pub(super) fn parsetime(arguments: &[&Value], budget: &mut Budget<'_>) -> Result<Value> {
    let input = text(arguments[0])?;
    let format = text(arguments[1])?;
    budget.work.spend(input.len() + format.len(), 3 * STEP)?;
    let mut parser = Parser { rest: &input, fields: Fields::default() };
    Ok(match parser.read(&format) {
        Ok(()) => Value::Number(parser.fields.seconds()),
        Err(Mismatch) => Value::Null,
    })
}

/// The text does not fit the format.
struct Mismatch;

type Parsed<T> = std::result::Result<T, Mismatch>;

/// The parts of a time that the text has named.
#[derive(Debug, Default)]
struct Fields {
    /// `%s`, which overrides the others.
    unix_time: Option<f64>,
    year: Option<u32>,
    century: Option<u32>,
    year_of_century: Option<u32>,
    /// From 1 to 12.
    month: Option<u32>,
    day: Option<u32>,
    /// From 1 to 366.
    day_of_year: Option<u32>,
    /// The number of the week, and the day with which weeks begin, in days since Sunday.
    week: Option<(u32, u32)>,
    days_since_sunday: Option<u32>,
    hour: u32,
    /// Whether the hour came from `%I`. Only then does `%p` count.
    has_twelve_hours: bool,
    is_afternoon: bool,
    minute: u32,
    second: u32,
}

struct Parser<'a> {
    rest: &'a [u8],
    fields: Fields,
}

impl Parser<'_> {
    /// Reads the text by a format. White space in the format skips any amount of white space.
    fn read(&mut self, mut format: &[u8]) -> Parsed<()> {
        while let Some(&byte) = format.split_off_first() {
            if byte.is_ascii_whitespace() {
                self.skip_spaces();
            } else if byte == b'%' {
                // The flags, widths and modifiers of `strftime` change nothing.
                let is_directive = |byte: &u8| !b"_-^#0123456789EO".contains(byte);
                let position = format.iter().position(is_directive).ok_or(Mismatch)?;
                self.directive(format[position])?;
                format = &format[position + 1..];
            } else {
                self.literal(byte)?;
            }
        }
        Ok(())
    }

    fn directive(&mut self, directive: u8) -> Parsed<()> {
        match directive {
            b'Y' => {
                self.fields.year = Some(self.number(0..=9999)?);
                self.fields.year_of_century = None;
            }
            b'y' => self.fields.year_of_century = Some(self.number(0..=99)?),
            b'C' => self.fields.century = Some(self.number(0..=99)?),
            b'm' => self.fields.month = Some(self.number(1..=12)?),
            b'b' | b'B' | b'h' => self.fields.month = Some(self.name(&MONTHS)? + 1),
            b'd' | b'e' => self.fields.day = Some(self.number(1..=31)?),
            b'j' => self.fields.day_of_year = Some(self.number(1..=366)?),
            // The weeks of `%U` begin on Sunday, which is day 0, and those of `%W` on Monday.
            b'U' => self.fields.week = Some((self.number(0..=53)?, 0)),
            b'W' => self.fields.week = Some((self.number(0..=53)?, 1)),
            b'a' | b'A' => self.fields.days_since_sunday = Some(self.name(&WEEKDAYS)?),
            b'w' => self.fields.days_since_sunday = Some(self.number(0..=6)?),
            b'u' => self.fields.days_since_sunday = Some(self.number(1..=7)? % 7),
            b'H' | b'k' => {
                self.fields.hour = self.number(0..=23)?;
                self.fields.has_twelve_hours = false;
            }
            b'I' | b'l' => {
                self.fields.hour = self.number(1..=12)? % 12;
                self.fields.has_twelve_hours = true;
            }
            // Position 1 is that of `PM`.
            b'p' => self.fields.is_afternoon = self.name(&["AM", "PM"])? == 1,
            b'M' => self.fields.minute = self.number(0..=59)?,
            // The C library allows leap seconds.
            b'S' => self.fields.second = self.number(0..=61)?,
            b's' => self.fields.unix_time = Some(self.digits()?),
            // The C library reads ISO weeks and their years, and ignores them.
            b'V' => _ = self.number(0..=53)?,
            b'g' => _ = self.number(0..=99)?,
            b'G' => _ = self.digits()?,
            b'z' => self.offset()?,
            b'Z' => {
                self.skip_spaces();
                self.take_while(|byte| !byte.is_ascii_whitespace());
            }
            b'n' | b't' => self.skip_spaces(),
            b'%' => self.literal(b'%')?,
            _ => self.read(expansion(directive).ok_or(Mismatch)?)?,
        }
        Ok(())
    }

    /// Reads as many digits as the range allows, so that numbers need no separator.
    fn number(&mut self, range: RangeInclusive<u32>) -> Parsed<u32> {
        self.skip_spaces();
        let digits_max = range.end().ilog10() + 1;
        let mut number = self.digit().ok_or(Mismatch)?;
        for _ in 1..digits_max {
            // Any further digit would leave the range, so that digit belongs to the next number.
            if 10 * number > *range.end() {
                break;
            }
            let Some(digit) = self.digit() else { break };
            number = 10 * number + digit;
        }
        if range.contains(&number) { Ok(number) } else { Err(Mismatch) }
    }

    fn digit(&mut self) -> Option<u32> {
        let digit = char::from(*self.rest.first()?).to_digit(10)?;
        self.rest = &self.rest[1..];
        Some(digit)
    }

    /// Reads a number of any length.
    fn digits(&mut self) -> Parsed<f64> {
        let mut number = f64::from(self.digit().ok_or(Mismatch)?);
        while let Some(digit) = self.digit() {
            number = 10.0 * number + f64::from(digit);
        }
        Ok(number)
    }

    /// Reads one of `names` or its first three letters, in either case, and returns its position.
    fn name(&mut self, names: &[&str]) -> Parsed<u32> {
        for (position, name) in (0..).zip(names) {
            for form in [*name, &name[..name.len().min(3)]] {
                if let Some((start, rest)) = self.rest.split_at_checked(form.len())
                    && start.eq_ignore_ascii_case(form.as_bytes())
                {
                    self.rest = rest;
                    return Ok(position);
                }
            }
        }
        Err(Mismatch)
    }

    /// Skips a time zone: `Z`, or a sign with `hh`, `hhmm` or `hh:mm`.
    fn offset(&mut self) -> Parsed<()> {
        self.skip_spaces();
        self.rest = match self.rest {
            [b'Z', rest @ ..] => rest,
            [b'+' | b'-', b'0'..=b'9', b'0'..=b'9', rest @ ..] => {
                match rest.strip_prefix(b":").unwrap_or(rest) {
                    [b'0'..=b'5', b'0'..=b'9', rest @ ..] => rest,
                    [b'0'..=b'9', ..] => return Err(Mismatch),
                    rest => rest,
                }
            }
            _ => return Err(Mismatch),
        };
        Ok(())
    }

    fn literal(&mut self, byte: u8) -> Parsed<()> {
        self.rest = self.rest.strip_prefix(&[byte]).ok_or(Mismatch)?;
        Ok(())
    }

    fn skip_spaces(&mut self) {
        self.rest = self.rest.trim_ascii_start();
    }

    fn take_while(&mut self, is_taken: impl Fn(&u8) -> bool) {
        let length = self.rest.iter().take_while(|byte| is_taken(byte)).count();
        self.rest = &self.rest[length..];
    }
}

impl Fields {
    /// The Unix time.
    fn seconds(&self) -> f64 {
        if let Some(seconds) = self.unix_time {
            return seconds;
        }
        let hour = self.hour + if self.has_twelve_hours && self.is_afternoon { 12 } else { 0 };
        let seconds = self.days() * DAY_SECONDS
            + i64::from(hour) * HOUR_SECONDS
            + i64::from(self.minute) * MINUTE_SECONDS
            + i64::from(self.second);
        seconds as f64
    }

    /// Returns the days since 1970: from a week with its weekday, from a day of the year, or from a
    /// month and a day.
    fn days(&self) -> i64 {
        let first_of = |month| {
            NaiveDate::from_ymd_opt(self.year() as i32, month, 1).expect("the ranges were checked")
        };
        let days = |date: NaiveDate| i64::from(date.to_epoch_days());
        let new_year = first_of(1);
        if self.day.is_none()
            && let (Some((week, first_day)), Some(weekday)) = (self.week, self.days_since_sunday)
        {
            // The days of the year before week 1, which begins with the year's first `first_day`.
            let first_week = (7 + first_day - new_year.weekday().num_days_from_sunday()) % 7;
            let in_week = (7 + weekday - first_day) % 7;
            return days(new_year) + i64::from(first_week + 7 * week + in_week) - 7;
        }
        let ordinal = if self.uses_day_of_year() { self.day_of_year } else { None };
        if let (Some(ordinal), None, None) = (ordinal, self.month, self.day) {
            return days(new_year) + i64::from(ordinal) - 1;
        }
        // The day of the year supplies the month or the day, if the text lacks one of them.
        let implied = ordinal.and_then(|ordinal| new_year.with_ordinal(ordinal));
        let month = self.month.or(implied.map(|date| date.month())).unwrap_or(1);
        let day = self.day.or(implied.map(|date| date.day())).unwrap_or(0);
        days(first_of(month)) + i64::from(day) - 1
    }

    /// Whether `%j` counts. The C library ignores it without another part of the date, and beside a
    /// weekday.
    fn uses_day_of_year(&self) -> bool {
        let parts = [self.year, self.century, self.year_of_century, self.month, self.day];
        parts.iter().any(Option::is_some) && self.days_since_sunday.is_none()
    }

    /// The year, at most 9999. As in POSIX, `%y` without a century means 1969 to 2068.
    fn year(&self) -> u32 {
        match (self.century, self.year_of_century) {
            (Some(century), year) => 100 * century + year.unwrap_or(0),
            (None, Some(year @ ..69)) => 2000 + year,
            (None, Some(year)) => 1900 + year,
            (None, None) => self.year.unwrap_or(1900),
        }
    }
}
