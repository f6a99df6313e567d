//! `INCREX` of Redis 8.8: an increment with bounds and an expiry.
//!
//! Every replica runs the command from its log, and must compute the same digits. So `BYFLOAT` uses
//! [`LongDouble`], which emulates the `long double` of Redis in software. [`Number`] lets both
//! kinds of increments share their rules:
//!
//! | the sum is | without `SATURATE` | with `SATURATE` |
//! |---|---|---|
//! | within the bounds | stored | stored |
//! | beyond a bound, or beyond the type | nothing changes, not even the expiry; the applied increment is 0 | the bound is stored |
//!
//! All errors precede the write, so a command that fails changes nothing.

use flotilla_resp::encode;

use crate::execute::options::{Expiry, Keyword, Unit};
use crate::execute::{Failure, Lookup, WriteCall};
use crate::parse::long_double::LongDouble;
use crate::parse::parse_i64;

/// A number, or a value beyond the range of its type.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Extended<N> {
    Below,
    Finite(N),
    Above,
}

/// The type in which `INCREX` calculates.
trait Number: Copy + Ord {
    const ZERO: Self;
    /// The lowest and the highest finite number, which are the default bounds.
    const RANGE: [Self; 2];
    /// The keyspace event of a change.
    const EVENT: &str;
    /// The end of the error for a text that is no such number.
    const INVALID: &str;
    /// The error for an applied increment that is out of range.
    const OUT_OF_RANGE: &[u8];
    /// The first byte of a reply.
    const REPLY_TYPE: u8;

    /// Returns `None` if the text is no number of this type.
    fn parse(text: &[u8]) -> Option<Extended<Self>>;
    fn checked_add(self, other: Self) -> Option<Self>;
    fn checked_sub(self, other: Self) -> Option<Self>;
    fn text(self) -> String;
}

impl Number for i64 {
    const ZERO: Self = 0;
    const RANGE: [Self; 2] = [Self::MIN, Self::MAX];
    const EVENT: &str = "incrby";
    const INVALID: &str = "is not an integer or out of range";
    const OUT_OF_RANGE: &[u8] = b"ERR applied increment would overflow";
    const REPLY_TYPE: u8 = b':';

    fn parse(text: &[u8]) -> Option<Extended<Self>> {
        parse_i64(text).map(Extended::Finite)
    }

    fn checked_add(self, other: Self) -> Option<Self> {
        self.checked_add(other)
    }

    fn checked_sub(self, other: Self) -> Option<Self> {
        self.checked_sub(other)
    }

    fn text(self) -> String {
        self.to_string()
    }
}

impl Number for LongDouble {
    const ZERO: Self = Self::ZERO;
    const RANGE: [Self; 2] = [Self::MAX.negated(), Self::MAX];
    const EVENT: &str = "incrbyfloat";
    const INVALID: &str = "is not a valid float";
    const OUT_OF_RANGE: &[u8] = b"ERR applied increment would be Infinity";
    const REPLY_TYPE: u8 = b',';

    fn parse(text: &[u8]) -> Option<Extended<Self>> {
        let infinite = if text.starts_with(b"-") { Extended::Below } else { Extended::Above };
        Some(Self::parse(text)?.map_or(infinite, Extended::Finite))
    }

    fn checked_add(self, other: Self) -> Option<Self> {
        self.plus(other).ok()
    }

    fn checked_sub(self, other: Self) -> Option<Self> {
        self.plus(other.negated()).ok()
    }

    fn text(self) -> String {
        self.to_text()
    }
}

/// Parses a number; an error calls the number `name`.
fn parse<N: Number>(name: &str, text: &[u8]) -> Result<Extended<N>, Failure> {
    N::parse(text).ok_or_else(|| Failure::Rejected(format!("ERR {name} {}", N::INVALID).into()))
}

/// Parses a number that must be finite, or fails with the text `infinite`.
fn finite<N: Number>(name: &str, text: &[u8], infinite: &'static [u8]) -> Result<N, Failure> {
    match parse(name, text)? {
        Extended::Finite(number) => Ok(number),
        Extended::Below | Extended::Above => Err(Failure::Text(infinite)),
    }
}

#[derive(Clone, Copy, Debug)]
enum Increment {
    Integer(i64),
    Float(LongDouble),
}

/// The options of `INCREX`, each of which may be given once.
#[derive(Debug, Default)]
struct Options<'a> {
    increment: Option<Increment>,
    /// `LBOUND` and `UBOUND`. They are parsed later, since the increment decides their type.
    lower: Option<&'a [u8]>,
    upper: Option<&'a [u8]>,
    /// `SATURATE`: a sum beyond a bound becomes that bound, and is not rejected.
    saturates: bool,
    expiry: Expiry<'a>,
    /// `ENX`: a key that has an expiry keeps it.
    keeps_expiry: bool,
}

impl<'a> Options<'a> {
    fn parse(call: &WriteCall<'a>) -> Result<Self, Failure> {
        const INFINITE: &[u8] = b"ERR BYFLOAT increment cannot be Infinity";
        let mut options = Self::default();
        let mut words = call.args.iter().skip(2);
        while let Some(word) = words.next() {
            let mut value = || words.next().ok_or(Failure::Syntax);
            let keyword = Keyword::of(word);
            let has_expiry = options.expiry != Expiry::Unspecified;
            match (keyword.as_slice(), Unit::of(&keyword)) {
                (b"byint", _) if options.increment.is_none() => {
                    let number = finite("Increment", value()?, INFINITE)?;
                    options.increment = Some(Increment::Integer(number));
                }
                (b"byfloat", _) if options.increment.is_none() => {
                    let number = finite("Increment", value()?, INFINITE)?;
                    options.increment = Some(Increment::Float(number));
                }
                (b"lbound", _) if options.lower.is_none() => options.lower = Some(value()?),
                (b"ubound", _) if options.upper.is_none() => options.upper = Some(value()?),
                (b"saturate", _) if !options.saturates => options.saturates = true,
                (b"enx", _) if !options.keeps_expiry && options.expiry != Expiry::Persist => {
                    options.keeps_expiry = true;
                }
                (b"persist", _) if !has_expiry && !options.keeps_expiry => {
                    options.expiry = Expiry::Persist;
                }
                (_, Some(unit)) if !has_expiry => options.expiry = Expiry::New(unit, value()?),
                _ => return Err(Failure::Syntax),
            }
        }
        Ok(options)
    }

    /// The lowest and the highest result.
    fn bounds<N: Number>(&self) -> Result<[Extended<N>; 2], Failure> {
        let [lowest, highest] = N::RANGE.map(Extended::Finite);
        let lower = self.lower.map_or(Ok(lowest), |text| parse("LBOUND", text))?;
        let upper = self.upper.map_or(Ok(highest), |text| parse("UBOUND", text))?;
        if lower > upper {
            return Err(Failure::Text(b"ERR LBOUND can't be greater than UBOUND"));
        }
        Ok([lower, upper])
    }
}

/// `INCREX key [BYFLOAT increment | BYINT increment] [SATURATE] [LBOUND bound] [UBOUND bound]
/// [EX … | PX … | EXAT … | PXAT … | PERSIST] [ENX]`: replies with the value and the applied
/// increment.
pub(crate) fn increx(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let options = Options::parse(call)?;
    match options.increment.unwrap_or(Increment::Integer(1)) {
        Increment::Integer(increment) => add(call, &options, increment, out),
        Increment::Float(increment) => add(call, &options, increment, out),
    }
}

/// Adds `increment` to the key's number; a missing key counts as 0.
fn add<N: Number>(
    call: &mut WriteCall<'_>,
    options: &Options<'_>,
    increment: N,
    out: &mut Vec<u8>,
) -> Result<(), Failure> {
    let [lower, upper] = options.bounds::<N>()?;
    let given_ms = super::new_expiry(call, options.expiry)?;
    if options.keeps_expiry && given_ms.is_none() {
        return Err(Failure::Text(b"ERR ENX flag requires an expiration"));
    }
    let key = call.arg(1);
    let found = call.string(key)?;
    // A long string is no number, just as the empty one.
    let text = found.map(|found| found.value.short_text().unwrap_or_default());
    let before = text.map(|text| finite("value", &text, b"ERR value cannot be Infinity"));
    let before = before.unwrap_or(Ok(N::ZERO))?;
    // A sum can only overflow in the direction of the increment.
    let beyond = if increment < N::ZERO { Extended::Below } else { Extended::Above };
    let sum = before.checked_add(increment).map_or(beyond, Extended::Finite);
    let is_within = matches!(sum, Extended::Finite(_)) && (lower..=upper).contains(&sum);
    if !is_within && !options.saturates {
        reply([before, N::ZERO], out);
        return Ok(());
    }
    // An infinite bound can't be stored.
    let Extended::Finite(after) = sum.clamp(lower, upper) else {
        return Err(Failure::Text(N::OUT_OF_RANGE));
    };
    // A jump to a distant bound can be larger than the type allows.
    reply([after, after.checked_sub(before).ok_or(Failure::Text(N::OUT_OF_RANGE))?], out);

    let existed = found.is_some();
    let old_ms = found.and_then(|found| found.expires_at_ms);
    let (at_ms, event) = match (options.expiry, old_ms) {
        (Expiry::Persist, Some(_)) => (None, Some("persist")),
        (Expiry::New(..), _) if !options.keeps_expiry || old_ms.is_none() => {
            (given_ms, Some("expire"))
        }
        _ => (old_ms, None),
    };
    call.set_string(key, after.text().as_bytes(), at_ms);
    // An expiry in the past has removed the key.
    if call.entry(key).is_some() {
        [N::EVENT].into_iter().chain(event).for_each(|event| call.report(event));
    } else if existed {
        call.report("del");
    }
    Ok(())
}

fn reply<N: Number>(numbers: [N; 2], out: &mut Vec<u8>) {
    encode::array_header(out, numbers.len());
    for number in numbers {
        // A long double has more digits than the encoder of doubles would write.
        out.push(N::REPLY_TYPE);
        out.extend_from_slice(number.text().as_bytes());
        out.extend_from_slice(b"\r\n");
    }
}
