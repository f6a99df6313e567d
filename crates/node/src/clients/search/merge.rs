//! Merges the shards' parts of a search into the client's reply.

use flotilla_kv::execute::reply_too_long;
use flotilla_search::{Error, Request};

use super::{Env, Progress, refusal};
use crate::event::ConnId;

/// The work of merging one byte of a part.
const WORK_PER_BYTE: u64 = 20;

/// A merge, with all that it needs.
#[derive(Debug)]
pub(crate) struct MergeJob {
    conn: ConnId,
    request: Request,
    parts: Vec<Vec<u8>>,
    /// The size of the parts before the merge.
    pub(super) part_bytes: usize,
    is_resp3: bool,
    reply_bytes_max: usize,
    reply: Vec<u8>,
}

impl MergeJob {
    pub(super) fn new(
        env: &Env<'_>,
        request: Request,
        parts: Vec<Vec<u8>>,
        is_resp3: bool,
    ) -> Self {
        let reply_bytes_max = env.cx.reply_max();
        let part_bytes = parts.iter().map(Vec::len).sum();
        Self {
            conn: env.conn,
            request,
            parts,
            part_bytes,
            is_resp3,
            reply_bytes_max,
            reply: Vec::new(),
        }
    }

    /// Merges at once, unless that takes more than `work_max`.
    pub(super) fn start(self, work_max: u64) -> Progress {
        // An error may be that of the lower limit; the job finds out.
        if self.part_bytes as u64 * WORK_PER_BYTE <= work_max
            && let Ok(reply) = self.merge(&self.request.limited_to(work_max))
        {
            return Progress::Done(reply);
        }
        Progress::Merges(Box::new(self))
    }

    pub(crate) fn run(&mut self) {
        self.reply = self.merge(&self.request).unwrap_or_else(refusal);
        self.parts.clear();
    }

    fn merge(&self, request: &Request) -> Result<Vec<u8>, Error> {
        let parts: Vec<&[u8]> = self.parts.iter().map(Vec::as_slice).collect();
        let mut reply = Vec::new();
        request.merge(&parts, self.is_resp3, &mut reply)?;
        if reply.len() > self.reply_bytes_max {
            return Ok(reply_too_long(self.reply_bytes_max));
        }
        Ok(reply)
    }

    pub(crate) fn conn(&self) -> ConnId {
        self.conn
    }

    pub(crate) fn into_reply(self) -> Vec<u8> {
        self.reply
    }
}
