//! Reads of a whole string or of a long range, within the limits of the running command.
//!
//! A string in pieces may be longer than the reply to a write, and a scan of it may hold the event
//! loop. So these reads check the limits of `work.rs` first. Flat strings meet only the limit of
//! the event loop, since older entries must replay as they ran.

use std::ops::Range;

use flotilla_resp::encode;

use super::event_loop::check_step;
use super::{BYTES_PER_ELEMENT, Failure, check_lowered_limit, full_reply_max, reserve_reply};
use crate::values::StringView;

/// Fails if reading so many bytes of a string exceeds a lowered limit.
pub(crate) fn check_read(string: StringView<'_>, bytes: usize) -> Result<(), Failure> {
    match string {
        StringView::Flat(_) => check_step(bytes / BYTES_PER_ELEMENT),
        StringView::Pieces(_) => check_lowered_limit(bytes / BYTES_PER_ELEMENT),
    }
}

/// Appends a range of a string as a bulk string.
#[inline]
pub(crate) fn write_range(
    string: StringView<'_>,
    range: Range<usize>,
    out: &mut Vec<u8>,
) -> Result<(), Failure> {
    match string {
        StringView::Flat(text) => {
            reserve_reply(range.len())?;
            encode::bulk(out, &text[range]);
            Ok(())
        }
        StringView::Pieces(_) => write_pieces(string, range, out),
    }
}

#[cold]
fn write_pieces(
    string: StringView<'_>,
    range: Range<usize>,
    out: &mut Vec<u8>,
) -> Result<(), Failure> {
    if range.len() > full_reply_max() {
        return Err(Failure::ReplyTooLong);
    }
    check_read(string, range.len())?;
    reserve_reply(range.len())?;
    encode::bulk_with(out, range.len(), |out| {
        string.parts(range).for_each(|part| out.extend_from_slice(part));
    });
    Ok(())
}
