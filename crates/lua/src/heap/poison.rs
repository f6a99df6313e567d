//! Tells AddressSanitizer which bytes of the region belong to a block.
//!
//! The sanitizer takes the region for one valid mapping, and would miss every overflow and every
//! use after free in it. Without the feature `sanitize` these functions do nothing.

use std::ops::Range;

use super::UNIT;

/// Whether Lua's C code is built with the sanitizers.
pub(super) const IS_ON: bool = cfg!(feature = "sanitize");

// SAFETY: the functions touch only the sanitizer's own memory, never that at the address.
unsafe extern "C" {
    safe fn __asan_poison_memory_region(start: *const u8, bytes: usize);
    safe fn __asan_unpoison_memory_region(start: *const u8, bytes: usize);
    safe fn __asan_region_is_poisoned(start: *const u8, bytes: usize) -> *const u8;
}

/// Makes every access to these bytes a finding.
pub(super) fn forbid(start: *const u8, bytes: usize) {
    if cfg!(feature = "sanitize") {
        __asan_poison_memory_region(start, bytes);
    }
}

/// Allows access to these bytes.
pub(super) fn allow(start: *const u8, bytes: usize) {
    if cfg!(feature = "sanitize") {
        __asan_unpoison_memory_region(start, bytes);
    }
}

/// The forbidden parts of the first `bytes` of a region.
pub(super) fn forbidden(base: *const u8, bytes: usize) -> Vec<Range<usize>> {
    let mut parts: Vec<Range<usize>> = Vec::new();
    if cfg!(feature = "sanitize") {
        // Blocks begin at multiples of the unit, so a unit is forbidden from some byte to its end.
        for unit in (0..bytes).step_by(UNIT) {
            let first = __asan_region_is_poisoned(base.wrapping_add(unit), UNIT);
            if first.is_null() {
                continue;
            }
            let start = first.addr() - base.addr();
            match parts.last_mut() {
                Some(last) if last.end == start => last.end = unit + UNIT,
                _ => parts.push(start..unit + UNIT),
            }
        }
    }
    parts
}

/// Forbids again what [`forbidden`] has found.
pub(super) fn forbid_all(base: *const u8, parts: &[Range<usize>]) {
    for part in parts {
        forbid(base.wrapping_add(part.start), part.len());
    }
}
