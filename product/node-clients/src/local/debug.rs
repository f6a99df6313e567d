//! `DEBUG ERROR` and `DEBUG PROTOCOL`, which the tests of client libraries use, and `LOLWUT`.
//!
//! The values of `DEBUG PROTOCOL` are arbitrary, but must be exactly those of Redis, which the
//! tests compare. No command here reads or changes the node.

use flotilla_kv::command::DebugVerb;
use flotilla_resp::{Value, encode};

use super::session::REDIS_VERSION;
use super::{integer, text};
use crate::connection::{Client, Protocol};

const WRONG_TYPE: &str = "ERR Wrong protocol type name. Please use one of the following: \
     string|integer|double|bignum|null|array|set|map|attrib|push|verbatim|true|false";

/// `DEBUG` and its subcommands, except `HELP`.
pub(super) fn reply(client: &Client, verb: DebugVerb, out: &mut Vec<u8>) {
    let word = client.args().get(2).unwrap_or_default();
    if verb == DebugVerb::Error {
        return encode::error(out, word);
    }
    let numbers = || (0..3).map(Value::Integer);
    let is_resp2 = client.protocol() == Protocol::Resp2;
    match word.to_ascii_lowercase().as_slice() {
        b"string" => encode::bulk(out, b"Hello World"),
        b"integer" => encode::integer(out, 12_345),
        // This is 3.141, which as a literal would look to the lints like a rough pi.
        b"double" => encode::double(out, 3_141.0 / 1_000.0),
        b"bignum" => {
            let digits = "1234567999999999999999999999999999999";
            encode::value(out, &Value::BigNumber(digits.to_owned()));
        }
        b"null" => encode::null(out),
        b"array" => encode::value(out, &Value::Array(numbers().collect())),
        b"set" => encode::value(out, &Value::Set(numbers().collect())),
        b"map" => {
            let pair = |number| (Value::Integer(number), Value::Boolean(number == 1));
            encode::value(out, &Value::Map((0..3).map(pair).collect()));
        }
        b"attrib" => {
            // RESP2 has no attributes.
            if !is_resp2 {
                out.extend_from_slice(
                    b"|1\r\n$14\r\nkey-popularity\r\n*2\r\n$7\r\nkey:123\r\n:90\r\n",
                );
            }
            encode::bulk(out, b"Some real reply following the attribute");
        }
        b"push" if is_resp2 => encode::error(out, b"ERR RESP2 is not supported by this command"),
        b"push" => {
            encode::push_header(out, 2);
            encode::bulk(out, b"server-cpu-usage");
            encode::integer(out, 42);
            encode::bulk(out, b"Some real reply following the push reply");
        }
        b"verbatim" => text(out, "This is a verbatim\nstring"),
        b"true" => encode::boolean(out, true),
        b"false" => encode::boolean(out, false),
        _ => encode::error(out, WRONG_TYPE),
    }
}

/// The most ships in a drawing.
const SHIPS_MAX: i64 = 20;

/// `LOLWUT [VERSION version] [ships]`: some ships, and the version.
pub(super) fn lolwut(client: &Client, out: &mut Vec<u8>) {
    let words: Vec<&[u8]> = client.args().iter().skip(1).collect();
    let options = match words.as_slice() {
        [word, _, rest @ ..] if word.eq_ignore_ascii_case(b"version") => rest,
        all => all,
    };
    let ships = options.first().map_or(Some(3), |count| integer(count));
    let Some(ships) = ships else {
        return encode::error(out, b"ERR value is not an integer or out of range");
    };
    let ships = ships.clamp(1, SHIPS_MAX) as usize;
    let rows = ["    |\\    ", "    | \\   ", "    |__\\  ", " \\__|____/ ", "~~~~~~~~~~"];
    let rows = rows.map(|row| row.repeat(ships).trim_end().to_owned() + "\n");
    let version = env!("CARGO_PKG_VERSION");
    text(out, &format!("{}\nFlotilla {version}, Redis ver. {REDIS_VERSION}\n", rows.concat()));
}
