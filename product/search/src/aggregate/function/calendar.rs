//! Unix times in the Gregorian calendar, in UTC, for the time functions of `APPLY` such as `day`
//! and `timefmt`.
//!
//! Redis uses the C library, which takes any year that fits 32 bits. The dates of `chrono` end much
//! earlier. So a [`DateTime`] holds the same day in the first 400-year cycle after 1970, and the
//! years to add.

use chrono::{Datelike, NaiveDate};

pub(super) const MINUTE_SECONDS: i64 = 60;
pub(super) const HOUR_SECONDS: i64 = 60 * MINUTE_SECONDS;
pub(super) const DAY_SECONDS: i64 = 24 * HOUR_SECONDS;

/// The calendar repeats after 400 years, with its weekdays.
const CYCLE_YEARS: i64 = 400;
const CYCLE_DAYS: i64 = 146_097;

/// The names of the C locale. The first three letters of each are its short form.
pub(super) const WEEKDAYS: [&str; 7] =
    ["Sunday", "Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday"];
pub(super) const MONTHS: [&str; 12] = [
    "January",
    "February",
    "March",
    "April",
    "May",
    "June",
    "July",
    "August",
    "September",
    "October",
    "November",
    "December",
];

/// A second of Unix time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DateTime {
    /// The Unix time.
    pub(super) seconds: i64,
    /// The same day in the cycle that begins with 1970. Only its year differs from the true day.
    /// The dates of `chrono` end with the year 262,142, which a time in microseconds exceeds.
    pub(super) date: NaiveDate,
    /// The years from `date` to the true day.
    pub(super) years_ahead: i64,
}

impl DateTime {
    /// Returns the moment of a Unix time without its fraction. `None` for NaN, or if the year does
    /// not fit 32 bits, as in C.
    pub(super) fn at(seconds: f64) -> Option<Self> {
        if seconds.is_nan() {
            return None;
        }
        let seconds = seconds as i64;
        let days = seconds.div_euclid(DAY_SECONDS);
        let date = NaiveDate::from_epoch_days(days.rem_euclid(CYCLE_DAYS) as i32)
            .expect("the day lies within 400 years of 1970");
        let moment = Self { seconds, date, years_ahead: days.div_euclid(CYCLE_DAYS) * CYCLE_YEARS };
        i32::try_from(moment.year()).is_ok().then_some(moment)
    }

    pub(super) fn year(self) -> i64 {
        i64::from(self.date.year()) + self.years_ahead
    }

    pub(super) fn days_since_sunday(self) -> i64 {
        self.date.weekday().num_days_from_sunday().into()
    }

    pub(super) fn seconds_since_midnight(self) -> i64 {
        self.seconds.rem_euclid(DAY_SECONDS)
    }

    pub(super) fn start_of_minute(self) -> i64 {
        self.seconds - self.seconds.rem_euclid(MINUTE_SECONDS)
    }

    pub(super) fn start_of_hour(self) -> i64 {
        self.seconds - self.seconds.rem_euclid(HOUR_SECONDS)
    }

    pub(super) fn start_of_day(self) -> i64 {
        self.seconds - self.seconds_since_midnight()
    }

    pub(super) fn start_of_month(self) -> i64 {
        self.start_of_day() - i64::from(self.date.day0()) * DAY_SECONDS
    }
}

/// Returns the format that a composite directive of `strftime` and `strptime` stands for, in the C
/// locale. No such format has a composite directive, so an expansion recurses only once.
pub(super) fn expansion(directive: u8) -> Option<&'static [u8]> {
    Some(match directive {
        b'c' => b"%a %b %e %H:%M:%S %Y",
        b'D' | b'x' => b"%m/%d/%y",
        b'F' => b"%Y-%m-%d",
        b'r' => b"%I:%M:%S %p",
        b'R' => b"%H:%M",
        b'T' | b'X' => b"%H:%M:%S",
        _ => return None,
    })
}
