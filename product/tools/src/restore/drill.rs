//! `flotilla backup --verify URL --drill`: all steps of a restore that need no cluster.
//!
//! The drill reads the files and replays the changes with the code of a real restore, and counts
//! the keys instead of writing them. So its success shows that the store can be restored now.

use std::io::Write as _;
use std::time::Instant;

use flotilla_cli::progress::{Progress, mib};
use flotilla_kv::KeySums;
use flotilla_server::wall_ms;
use serde_json::json;

use super::advice;
use super::contents::Contents;
use crate::archive::store::Store;

/// Rebuilds the end of an archive, or reads a single backup, and prints what a restore would write.
pub(crate) fn drill(store: &Store, as_json: bool) -> anyhow::Result<()> {
    let began = Instant::now();
    let mut progress = Progress::new();
    // A refusal offers restores, so its advice needs such a command, and not that of the drill.
    let command = ["flotilla", "restore", "--from", &store.shown].map(str::to_owned);
    let mut contents = Contents::read(store, None, &mut progress)
        .map_err(|error| advice::with_commands(error, command))?;
    let users = contents.metadata()?.users.len();
    let now_ms = wall_ms();
    let mut live = KeySums::default();
    let mut expired = 0_u64;
    contents.each_key(&mut |item| {
        if item.expires_at_ms().is_some_and(|at_ms| at_ms <= now_ms) {
            expired += 1;
        } else {
            live.add_item(item);
        }
        Ok(())
    })?;
    progress.clear();
    let seconds = began.elapsed().as_secs_f64();
    let mut out = std::io::stdout().lock();
    if as_json {
        let done = json!({
            "keys": live.keys,
            "bytes": live.bytes,
            "expired_keys": expired,
            "users": users,
            "reached": contents.reached(),
            "seconds": seconds,
            "warnings": contents.warnings(),
        });
        return Ok(writeln!(out, "{}", serde_json::to_string_pretty(&done)?)?);
    }
    writeln!(
        out,
        "the drill rebuilt {} keys, {}, in {seconds:.1} s; {expired} have expired since",
        live.keys,
        mib(live.bytes)
    )?;
    Ok(write!(out, "{}", contents.remarks())?)
}
