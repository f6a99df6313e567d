//! The `FT.SUG*` commands: dictionaries that complete a prefix.
//!
//! A dictionary is an ordinary key, and has nothing to do with the indexes of `search`. The crate
//! `flotilla-suggestions` has the data structure. The errors, and the order of the checks, are
//! those of Redis. As there, a dictionary stays when its last suggestion goes.

pub(super) mod table;

use flotilla_resp::encode;
use flotilla_suggestions::{Dictionary, Query, Scoring, Suggestion};

use crate::args::Args;
use crate::execute::event_loop::FRESH_BYTES_PER_ELEMENT;
use crate::execute::{
    Failure, Lookup, ReadCall, WriteCall, check_work, reserve, reserve_reply, work_max,
};
use crate::parse::double::parse_double;

const ADD_ARGUMENTS_MAX: usize = 7;
const GET_ARGUMENTS_MAX: usize = 10;
const PREFIX_BYTES_MAX: usize = 199;
const PREFIX_LETTERS_MAX: usize = 99;
const DEFAULT_COMPLETIONS: usize = 5;

/// `TRIM` drops a completion whose rank is this many times below the best.
const TRIM_FACTOR: f32 = 10.0;

/// This much work of a search costs as much as one element of a collection.
const WORK_PER_ELEMENT: usize = 8;

/// A completion takes at most this many bytes beside its texts: to be ranked, or in a reply.
const COMPLETION_BYTES: usize = 128;

/// `FT.SUGADD key string score [INCR] [PAYLOAD payload]`
fn add(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    if call.args.len() > ADD_ARGUMENTS_MAX {
        return Err(Failure::WrongArity(call.spec));
    }
    let (scoring, payload) = add_options(call.args)?;
    let key = call.arg(1);
    let exists = call.module::<Dictionary>(key)?.is_some();
    let score = parse_double(call.arg(3)).ok_or(Failure::Text(b"ERR invalid score"))? as f32;
    // Redis ignores the score 0, and a text that is empty or too long.
    let suggestion = Suggestion::new(call.arg(2), score, payload).filter(|_| score != 0.0);
    let mut add_to = |dictionary: &mut Dictionary| {
        if let Some(suggestion) = suggestion {
            let place = dictionary.place_of(suggestion.text());
            // The new block is built, and then copied into its piece.
            reserve(2 * (place.block_bytes + suggestion.stored_bytes()))?;
            dictionary.add(place, suggestion, scoring);
        }
        encode::integer(out, dictionary.len() as i64);
        Ok(())
    };
    if exists {
        return call.edit_module(key, add_to).map(drop);
    }
    let mut dictionary = Dictionary::default();
    add_to(&mut dictionary)?;
    call.set_module(key, Box::new(dictionary));
    Ok(())
}

/// The scoring and the payload of an addition.
fn add_options(args: Args<'_>) -> Result<(Scoring, &[u8]), Failure> {
    let mut scoring = Scoring::Replace;
    let mut payload: &[u8] = &[];
    let mut words = args.iter().skip(4);
    while let Some(word) = words.next() {
        if word.eq_ignore_ascii_case(b"incr") {
            scoring = Scoring::Increment;
        } else if word.eq_ignore_ascii_case(b"payload") {
            let missing = b"Invalid payload: Expected an argument, but none provided";
            payload = words.next().ok_or(Failure::Text(missing))?;
        } else {
            return Err(Failure::Rejected([b"Unknown argument `", start_of(word), b"`"].concat()));
        }
    }
    Ok((scoring, payload))
}

/// `FT.SUGDEL key string`
fn delete(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let text = call.arg(2);
    let is_removed = call.edit_module(call.arg(1), |dictionary: &mut Dictionary| {
        let place = dictionary.place_of(text);
        check_work(place.block_bytes / FRESH_BYTES_PER_ELEMENT)?;
        Ok(dictionary.remove(place, text))
    })?;
    encode::integer(out, (is_removed == Some(true)).into());
    Ok(())
}

/// `FT.SUGLEN key`
fn len(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    encode::integer(out, call.module(call.arg(1))?.map_or(0, Dictionary::len) as i64);
    Ok(())
}

/// `FT.SUGGET key prefix [FUZZY] [WITHSCORES] [WITHPAYLOADS] [TRIM] [MAX max]`
fn complete(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    if call.args.len() > GET_ARGUMENTS_MAX {
        return Err(Failure::WrongArity(call.spec));
    }
    let prefix = call.arg(2);
    if prefix.len() > PREFIX_BYTES_MAX {
        return Err(Failure::Text(b"Invalid query length"));
    }
    let options = Options::parse(call.args)?;
    let Some(dictionary) = call.module::<Dictionary>(call.arg(1))? else {
        encode::null(out);
        return Ok(());
    };
    let query = Query {
        prefix,
        is_fuzzy: options.is_fuzzy,
        count_max: options.count_max,
        // A search that stops has done more work than the check below allows.
        work_max: (work_max() + 1) * WORK_PER_ELEMENT,
    };
    if query.letters() > PREFIX_LETTERS_MAX {
        return Err(Failure::Text(b"Invalid query"));
    }
    reserve(query.count_max.min(dictionary.len()) * COMPLETION_BYTES)?;
    let mut completions = dictionary.complete(query);
    check_work(completions.work / WORK_PER_ELEMENT)?;
    if options.trims
        && let Some(&(_, best)) = completions.ranked.first()
    {
        completions.ranked.retain(|(_, rank)| *rank >= best.min(best / TRIM_FACTOR));
    }
    options.write(&completions.ranked, out)
}

/// The options of `FT.SUGGET`.
#[derive(Default)]
struct Options {
    is_fuzzy: bool,
    trims: bool,
    shows_scores: bool,
    shows_payloads: bool,
    count_max: usize,
}

impl Options {
    fn parse(args: Args<'_>) -> Result<Self, Failure> {
        let mut options = Self { count_max: DEFAULT_COMPLETIONS, ..Self::default() };
        let mut words = args.iter().skip(3);
        while let Some(word) = words.next() {
            let is = |keyword: &str| word.eq_ignore_ascii_case(keyword.as_bytes());
            match word {
                _ if is("fuzzy") => options.is_fuzzy = true,
                _ if is("trim") => options.trims = true,
                _ if is("withscores") => options.shows_scores = true,
                _ if is("withpayloads") => options.shows_payloads = true,
                _ if is("max") => options.count_max = parse_count(words.next())?,
                unknown => {
                    let text = [b"Unrecognized argument: ", start_of(unknown)].concat();
                    return Err(Failure::Rejected(text));
                }
            }
        }
        Ok(options)
    }

    fn write(&self, ranked: &[(Suggestion<'_>, f32)], out: &mut Vec<u8>) -> Result<(), Failure> {
        let shown_bytes = |suggestion: &Suggestion<'_>| {
            if self.shows_payloads { suggestion.stored_bytes() } else { suggestion.text().len() }
        };
        reserve_reply(ranked.iter().map(|(it, _)| shown_bytes(it) + COMPLETION_BYTES).sum())?;
        let width = 1 + usize::from(self.shows_scores) + usize::from(self.shows_payloads);
        encode::array_header(out, ranked.len() * width);
        for &(suggestion, rank) in ranked {
            encode::bulk(out, suggestion.text());
            if self.shows_scores {
                encode::double(out, rank.into());
            }
            match suggestion.payload() {
                _ if !self.shows_payloads => {}
                [] => encode::null(out),
                payload => encode::bulk(out, payload),
            }
        }
        Ok(())
    }
}

/// Parses the operand of `MAX`. As in Redis, the number may have a fraction.
fn parse_count(text: Option<&[u8]>) -> Result<usize, Failure> {
    let text = text.ok_or(Failure::Text(b"MAX: Expected an argument, but none provided"))?;
    match parse_double(text).map(|count| count as u64) {
        None => Err(Failure::Text(b"MAX: Could not convert argument to expected type")),
        Some(count) if (1..=u32::MAX.into()).contains(&count) => Ok(count as usize),
        Some(_) => Err(Failure::Text(b"MAX: Value is outside acceptable bounds")),
    }
}

/// The part of an argument that an error echoes.
fn start_of(word: &[u8]) -> &[u8] {
    &word[..word.len().min(128)]
}
