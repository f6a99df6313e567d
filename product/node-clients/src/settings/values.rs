//! The types of the settings' values, with Redis's limits and error texts.
//!
//! A value from `CONFIG SET`, a flag or a file passes [`ValueType::read`], and the node keeps the
//! resulting text. That *normal form* is what `CONFIG GET` shows: lower case for words, and plain
//! bytes for sizes. The node later parses it without a check, so every normal form must be valid.

use flotilla_kv::cache_settings::Policy;
use flotilla_node_base::limits::SETTING_BYTES_MAX;
use flotilla_node_shards::max_memory::size_bytes;

use super::output_limits::OutputLimits;

/// The type of a setting's value.
#[derive(Clone, Copy, Debug)]
pub(super) enum ValueType {
    /// `yes` or `no`.
    Flag,
    /// An integer in this inclusive range.
    Integer(i64, i64),
    /// One of these words.
    Choice(&'static [&'static str]),
    /// A number of bytes, or a percentage.
    BytesOrPercent,
    /// At least this many bytes, with an optional unit.
    Bytes(i64),
    /// A memory limit.
    Memory,
    /// An eviction policy.
    Policy,
    /// Limits for some classes of clients.
    OutputLimits,
    /// Pairs of seconds and changes.
    SavePoints,
    /// Any text.
    Text,
    /// Letters for classes of keyspace events.
    Events,
}

impl ValueType {
    /// Validates a value, and returns its normal form. An `Err` is the reason, for the user.
    pub(super) fn read(self, text: &str) -> Result<String, String> {
        match self {
            Self::Flag => {
                let lower = text.to_ascii_lowercase();
                let known = matches!(lower.as_str(), "yes" | "no");
                if known { Ok(lower) } else { Err("argument must be 'yes' or 'no'".to_owned()) }
            }
            Self::Integer(least, most) => {
                let number: i64 = text
                    .parse()
                    .map_err(|_| "argument couldn't be parsed into an integer".to_owned())?;
                if (least..=most).contains(&number) {
                    return Ok(number.to_string());
                }
                Err(format!("argument must be between {least} and {most} inclusive"))
            }
            Self::Choice(words) => {
                let word = words.iter().find(|word| word.eq_ignore_ascii_case(text));
                let error =
                    || format!("argument(s) must be one of the following: {}", words.join(", "));
                word.map(|word| (*word).to_owned()).ok_or_else(error)
            }
            Self::BytesOrPercent => match text.strip_suffix('%').map(str::parse::<u64>) {
                Some(Ok(percent @ ..=100)) => Ok(format!("{percent}%")),
                Some(Ok(_)) => Err("percentage argument must be less or equal to 100".to_owned()),
                _ => size_bytes(text).map(|bytes| bytes.to_string()),
            },
            Self::Bytes(least) => {
                // A text that is no size goes on unchanged, and gets the error of an integer.
                let number = size_bytes(text).map_or_else(|_| text.to_owned(), |it| it.to_string());
                Self::Integer(least, i64::MAX).read(&number)
            }
            Self::Memory => size_bytes(text).map(|bytes| bytes.to_string()),
            Self::Policy => Policy::parse(text.as_bytes()).map(|it| it.name().to_owned()),
            Self::OutputLimits => Ok(OutputLimits::default().with(text)?.to_string()),
            Self::Text | Self::SavePoints if text.len() > SETTING_BYTES_MAX => {
                Err(format!("argument has more than {SETTING_BYTES_MAX} bytes"))
            }
            Self::Text => Ok(text.to_owned()),
            Self::SavePoints => {
                save_points(text).ok_or_else(|| "Invalid save parameters".to_owned())
            }
            Self::Events => events(text)
                .ok_or_else(|| "Invalid event class character. Use 'Ag$lshzxeKEtmdn'.".to_owned()),
        }
    }
}

/// Normalizes the value of `save`. Returns `None` unless the words are pairs of numbers.
fn save_points(text: &str) -> Option<String> {
    let words: Vec<&str> = text.split_whitespace().collect();
    let are_numbers = words.iter().all(|word| word.parse::<u64>().is_ok());
    (are_numbers && words.len().is_multiple_of(2)).then(|| words.join(" "))
}

/// Normalizes event class letters to Redis's order, with `A` for the usual set. Returns `None` for
/// an unknown letter.
fn events(letters: &str) -> Option<String> {
    /// The classes for which `A` stands.
    const MOST: &str = "g$lshzxedt";
    let has =
        |letter: char| letters.contains(letter) || (letters.contains('A') && MOST.contains(letter));
    let known = |letter: char| "AKEmn".contains(letter) || MOST.contains(letter);
    let most = if MOST.chars().all(has) {
        "A".to_owned()
    } else {
        MOST.chars().filter(|it| has(*it)).collect()
    };
    let rest: String = "KEmn".chars().filter(|it| has(*it)).collect();
    letters.chars().all(known).then(|| most + &rest)
}
