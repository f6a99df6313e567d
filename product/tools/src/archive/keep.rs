//! The value of `--keep`: the time for which an archive must stay restorable.
//!
//! A typo in the unit would delete an archive's history: `7` means seconds, and `1m` a minute. With
//! such a *doubtful* value, the archiver warns, and deletes nothing unless `--yes` confirms the
//! value.

use std::str::FromStr;

use crate::print::count;
use crate::units;

const HOUR_SECONDS: u32 = 3_600;
/// Up to this number, the unit `m` may have been meant as months.
const MONTHS_MAX: u32 = 24;

/// The time for which an archive stays restorable.
#[derive(Clone, Debug)]
pub(crate) struct Keep {
    /// The value as the operator has written it.
    text: String,
    seconds: u32,
}

impl Keep {
    /// The time that must stay restorable; `None` if nothing may be deleted.
    pub(super) fn ms(&self, is_confirmed: bool) -> Option<u64> {
        if self.is_doubtful() && !is_confirmed {
            return None;
        }
        Some(1_000 * u64::from(self.seconds))
    }

    /// The warning about a doubtful time or one below an hour; `None` for any other.
    pub(super) fn warning(&self, is_confirmed: bool) -> Option<String> {
        if self.seconds >= HOUR_SECONDS && !self.is_doubtful() {
            return None;
        }
        let consequence = match self.ms(is_confirmed) {
            Some(_) => "Older files are deleted",
            None => "Nothing is deleted until you give a unit, as in 7d or 4w, or add --yes",
        };
        let seconds = count(self.seconds as usize, "second");
        Some(format!("warning: --keep {} means {seconds}. {consequence}", self.text))
    }

    /// Whether the operator may have meant days or months.
    fn is_doubtful(&self) -> bool {
        // The text from the first letter on: the unit, unless there are several.
        match self.text.trim_start_matches(|letter: char| !letter.is_alphabetic()) {
            "" => self.seconds < HOUR_SECONDS,
            "m" => self.seconds <= MONTHS_MAX * 60,
            "M" => true,
            // Other tools take 0 for "keep all".
            _ => self.seconds == 0,
        }
    }
}

impl FromStr for Keep {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let seconds = units::seconds(text).map_err(|_| "give a duration such as 36h, 7d or 4w")?;
        Ok(Self { text: text.trim().to_owned(), seconds })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keep(text: &str) -> Keep {
        text.parse().expect("a duration")
    }

    #[test]
    fn a_time_that_may_mean_days_or_months_deletes_only_with_yes() {
        for (text, seconds) in [("7", 7), ("3599", 3_599), ("1M", 60), ("6m", 360), ("0d", 0)] {
            assert_eq!(keep(text).ms(false), None, "{text}");
            assert_eq!(keep(text).ms(true), Some(seconds * 1_000), "{text}");
            assert!(keep(text).warning(false).is_some_and(|line| line.contains("--yes")));
        }
    }

    #[test]
    fn a_clear_time_deletes_and_warns_only_below_an_hour() {
        for (text, seconds) in
            [("7s", 7), ("1m30s", 90), ("5min", 300), ("3600", 3_600), ("1w", 604_800)]
        {
            assert_eq!(keep(text).ms(false), Some(seconds * 1_000), "{text}");
            assert_eq!(keep(text).warning(false).is_some(), seconds < 3_600, "{text}");
        }
    }
}
