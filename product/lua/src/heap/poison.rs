//! Tells AddressSanitizer which bytes of the region belong to a block.
//!
//! Otherwise the sanitizer would treat the region as one valid mapping, and miss every overflow and
//! use after free inside. Without the feature `sanitize` these functions do nothing.

use std::ops::Range;

use super::UNIT;

/// Whether Lua's C code is built with the sanitizers.
pub(super) const IS_ON: bool = cfg!(feature = "sanitize");

// SAFETY: the functions touch only the sanitizer's shadow memory, never the given addresses.
unsafe extern "C" {
    safe fn __asan_poison_memory_region(start: *const u8, bytes: usize);
    safe fn __asan_unpoison_memory_region(start: *const u8, bytes: usize);
    safe fn __asan_region_is_poisoned(start: *const u8, bytes: usize) -> *const u8;
}

/// Poisons these bytes, so that the sanitizer reports every access.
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

/// The poisoned ranges in the first `bytes` of a region.
pub(super) fn forbidden(base: *const u8, bytes: usize) -> Vec<Range<usize>> {
    let mut parts: Vec<Range<usize>> = Vec::new();
    if cfg!(feature = "sanitize") {
        // Blocks begin at multiples of the unit, so poison always extends to the end of a unit.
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

/// Poisons again the ranges that [`forbidden`] returned.
pub(super) fn forbid_all(base: *const u8, parts: &[Range<usize>]) {
    for part in parts {
        forbid(base.wrapping_add(part.start), part.len());
    }
}
