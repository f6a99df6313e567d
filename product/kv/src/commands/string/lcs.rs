//! `LCS`: the longest common subsequence of two strings.
//!
//! A row of the table of lengths rises by 0 or 1 from column to column, so a row needs one bit for
//! each column, and 64 columns are computed at once [Hyyrö 2004, "Bit-parallel LCS-length
//! computation revisited"].
//!
//! The table has a row for each byte of the first string, `one`, and a column for each byte of
//! `other`. A cell is the length of the longest common subsequence of the two prefixes. If several
//! subsequences are longest, the reply must have the one that Redis finds.
//!
//! The command only reads. [`LCS_CELLS_MAX`] bounds its time and memory.

use crate::execute::number::integer;
use crate::execute::options::Keyword;
use crate::execute::strings::check_read;
use crate::execute::{
    Failure, Lookup, ReadCall, check_lowered_limit, record_work, reply_max, reserve,
};
use crate::limits::LCS_CELLS_MAX;
use crate::values::StringView;
use flotilla_resp::encode;

/// The number of cells that count as the work of one element.
const CELLS_PER_ELEMENT: usize = 1_024;

const NOT_STRINGS: Failure = Failure::Text(b"ERR The specified keys must contain string values");
const LENGTH_AND_INDEXES: Failure =
    Failure::Text(b"ERR If you want both the length and indexes, please just use IDX.");
const TOO_LONG: Failure =
    Failure::Text(b"ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len");

/// `LCS key1 key2 [LEN] [IDX] [MINMATCHLEN length] [WITHMATCHLEN]`
pub(crate) fn lcs(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let string = |at| call.string(call.arg(at)).map_err(|_| NOT_STRINGS);
    let one = string(1)?;
    let other = string(2)?;
    let mut has_length = false;
    let mut has_indexes = false;
    let mut has_match_lengths = false;
    let mut length_min = 0;
    let mut words = call.args.iter().skip(3);
    while let Some(word) = words.next() {
        match Keyword::of(word).as_slice() {
            b"idx" => has_indexes = true,
            b"len" => has_length = true,
            _ if word.eq_ignore_ascii_case(b"withmatchlen") => has_match_lengths = true,
            _ if word.eq_ignore_ascii_case(b"minmatchlen") => {
                length_min = integer(words.next().ok_or(Failure::Syntax)?)?;
            }
            _ => return Err(Failure::Syntax),
        }
    }
    if has_length && has_indexes {
        return Err(LENGTH_AND_INDEXES);
    }
    let one = one.map_or(StringView::EMPTY, |found| found.value);
    let other = other.map_or(StringView::EMPTY, |found| found.value);
    // The table of Redis also has a row and a column for the empty prefixes.
    if (one.len() + 1).saturating_mul(other.len() + 1) > LCS_CELLS_MAX {
        return Err(TOO_LONG);
    }
    let work = one.len() * other.len() / CELLS_PER_ELEMENT;
    // Only a first try on the event loop fails here; the host then repeats the read as a job.
    check_lowered_limit(work)?;
    check_read(one, one.len())?;
    check_read(other, other.len())?;
    record_work(work);
    // The table has a row of bits for each byte of the first string, and up to two for each
    // distinct one.
    let rows = 2 * one.len().min(256) + if has_length { 1 } else { one.len() };
    reserve(one.len() + other.len() + rows * other.len().div_ceil(64) * size_of::<u64>())?;
    let one = &*one.contiguous();
    let other = &*other.contiguous();
    // The length alone needs only the last row.
    let keeps_rows = !has_length;
    let table = Table::new(one, other, keeps_rows);
    if has_length {
        encode::integer(out, table.length as i64);
        return Ok(());
    }
    let matches = table.matches(one, other);
    if !has_indexes {
        let parts = matches.iter().rev().map(|found| &one[found.one..found.one + found.len]);
        encode::bulk(out, parts.collect::<Vec<_>>().concat());
        return Ok(());
    }
    let long = || matches.iter().filter(|found| found.len as i64 >= length_min);
    let start = out.len();
    encode::map_header(out, 2);
    encode::bulk(out, "matches");
    encode::array_header(out, long().count());
    for found in long() {
        encode::array_header(out, 2 + usize::from(has_match_lengths));
        for first in [found.one, found.other] {
            encode::array_header(out, 2);
            encode::integer(out, first as i64);
            encode::integer(out, (first + found.len - 1) as i64);
        }
        if has_match_lengths {
            encode::integer(out, found.len as i64);
        }
        if out.len() - start > reply_max() {
            return Err(Failure::ReplyTooLong);
        }
    }
    encode::bulk(out, "len");
    encode::integer(out, table.length as i64);
    Ok(())
}

/// The table of subsequence lengths, stored as the positions where they rise.
struct Table {
    /// Number of 64-bit words per row.
    width: usize,
    /// The rows, one for each byte of the first string: a 0 where the length rises.
    rows: Vec<u64>,
    /// The length of the longest common subsequence.
    length: usize,
}

/// A run of bytes that is contiguous in both strings.
struct Match {
    /// The run's offset in the first string, and in the second.
    one: usize,
    other: usize,
    len: usize,
}

impl Table {
    /// Computes all rows, and keeps them if `keeps_rows` is set.
    fn new(one: &[u8], other: &[u8], keeps_rows: bool) -> Self {
        let width = other.len().div_ceil(64);
        // For each distinct byte of the first string, a bit set of the columns that hold that byte.
        // `starts` has the set's offset in `columns`, or `usize::MAX` for any other byte.
        let mut starts = [usize::MAX; 256];
        let mut columns = Vec::new();
        for &byte in one {
            if starts[usize::from(byte)] == usize::MAX {
                starts[usize::from(byte)] = columns.len();
                columns.resize(columns.len() + width, 0);
            }
        }
        for (column, &byte) in other.iter().enumerate() {
            let start = starts[usize::from(byte)];
            if start != usize::MAX {
                columns[start + column / 64] |= 1 << (column % 64);
            }
        }
        // Before the first byte, the length rises nowhere.
        let mut row = vec![u64::MAX; width];
        let mut rows = Vec::with_capacity(if keeps_rows { one.len() * width } else { 0 });
        for &byte in one {
            let start = starts[usize::from(byte)];
            // Hyyrö's step, on one integer of `width` words: row = (row + (row & same)) | (row &
            // !same).
            let mut carry = false;
            for (word, same) in row.iter_mut().zip(&columns[start..start + width]) {
                let matching = *word & same;
                let (sum, first) = word.overflowing_add(matching);
                let (sum, second) = sum.overflowing_add(u64::from(carry));
                *word = sum | (*word & !same);
                carry = first || second;
            }
            if keeps_rows {
                rows.extend_from_slice(&row);
            }
        }
        let rises = (0..other.len()).filter(|&column| row[column / 64] >> (column % 64) & 1 == 0);
        Self { width, rows, length: rises.count() }
    }

    /// Whether the length rises at a column of a row, both counted from 0.
    fn rises(&self, row: usize, column: usize) -> bool {
        self.rows[row * self.width + column / 64] >> (column % 64) & 1 == 0
    }

    /// The runs of the longest subsequence that Redis finds, last run first. Needs the kept rows.
    fn matches(&self, one: &[u8], other: &[u8]) -> Vec<Match> {
        let mut row = one.len();
        let mut column = other.len();
        let mut matches: Vec<Match> = Vec::new();
        // Whether the previous step was a match, so that the next match extends its run.
        let mut is_open = false;
        while row > 0 && column > 0 {
            if one[row - 1] == other[column - 1] {
                row -= 1;
                column -= 1;
                if is_open && let Some(last) = matches.last_mut() {
                    *last = Match { one: row, other: column, len: last.len + 1 };
                } else {
                    matches.push(Match { one: row, other: column, len: 1 });
                }
                is_open = true;
            } else {
                is_open = false;
                // Move to the neighbour with the greater length, which equals this cell's.
                if self.rises(row - 1, column - 1) { row -= 1 } else { column -= 1 }
            }
        }
        matches
    }
}
