//! Refuses sizes that would evict nearly all keys, as after a forgotten unit.
//!
//! The client's node checks before a change reaches the log, so stored entries replay as they ran.

use flotilla_kv::Args;
use flotilla_kv::cache_settings::Policy;
use flotilla_kv::command::{Family, Spec};
use flotilla_node_base::facts::Facts;

use crate::growth::Growth;

/// An empty node needs more memory than this, so a lower limit leaves room for no key.
const EVICTING_LIMIT_MIN: u64 = 1 << 20;

/// The reason to refuse a command for the meta shard, if that is a harmful `FLOTILLA CACHE`. `None`
/// also for a malformed command, which gets its error when it is executed.
#[cold]
pub fn refusal_of_change(
    facts: &Facts,
    growth: &Growth,
    spec: &Spec,
    args: Args<'_>,
) -> Option<String> {
    // The commands are `FLOTILLA CACHE DATABASE <number> <bytes>` and `… POLICY <name>`.
    let subject = args.get(2).filter(|_| spec.family == Family::Server)?;
    let evicts = if subject.eq_ignore_ascii_case(b"database") {
        let budget: u64 = str::from_utf8(args.get(4)?).ok()?.parse().ok()?;
        let least = facts.options.cache_bytes_min;
        if (1..least).contains(&budget) {
            return Some(format!(
                "a budget of {budget} bytes would evict nearly all keys: give at least {least} \
                 bytes, or 0 for no cache"
            ));
        }
        budget > 0
    } else {
        subject.eq_ignore_ascii_case(b"policy")
            && Policy::parse(args.get(3)?).ok()? != Policy::default()
    };
    // Turning eviction on is harmful under a tiny memory limit. Only a client can have set one: the
    // limit at startup has a minimum of its own.
    let is_of_client = growth.has_limit_of_client();
    refusal_of_limit(growth.memory().filter(|_| evicts && is_of_client)?.max_bytes)
}

/// The reason to refuse a memory limit while keys may be evicted. Without eviction any limit is
/// harmless, and test suites provoke `OOM` with 1.
pub fn refusal_of_limit(max_bytes: u64) -> Option<String> {
    (1..EVICTING_LIMIT_MIN).contains(&max_bytes).then(|| {
        format!("a maxmemory of {max_bytes} bytes would evict all keys: set a size such as 500mb")
    })
}
