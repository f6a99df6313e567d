//! All code of the vector search that depends on the processor. No result does: the loops over
//! floats keep their order (`lanes.rs`), and the kernels here sum integers exactly.
//!
//! The program is built for the baseline of its architecture, which on arm64 includes NEON. On
//! x86-64 these functions use AVX2 if the processor has it. Wider vectors would gain little, since
//! a scan waits for memory.

#[cfg(target_arch = "x86_64")]
use fearless_simd::{Level, Simd};
use prefetch_index::prefetch_index;

const CACHE_LINE_BYTES: usize = 64;

/// The bytes of one register of AVX2. A code (`codes.rs`) is padded to a whole number of such
/// groups.
pub(super) const GROUP_BYTES: usize = 32;

/// Runs a loop with the widest vector instructions. Mark the closure `#[inline(always)]`, since
/// only inlined code is compiled for these instructions.
#[inline(always)]
pub(super) fn vectorized<R>(hot_loop: impl FnOnce() -> R) -> R {
    /// Keeps the loop in a function of its own. If a loop is inlined, the code around it decides
    /// whether the compiler uses SIMD.
    #[inline(never)]
    fn with_baseline<R>(hot_loop: impl FnOnce() -> R) -> R {
        hot_loop()
    }

    #[cfg(target_arch = "x86_64")]
    if let Some(avx2) = Level::new().as_avx2() {
        return avx2.vectorize(hot_loop);
    }
    with_baseline(hot_loop)
}

/// The dot product of `weights` with the low four bits of each byte of `code`, followed by the high
/// four bits of each.
#[inline]
pub(super) fn code_product(code: &[u8], weights: &[i8]) -> i32 {
    assert_eq!(2 * code.len(), weights.len(), "a space has one length");
    let (low_weights, high_weights) = weights.split_at(code.len());
    let (code, _) = code.as_chunks();
    let (low_weights, _) = low_weights.as_chunks();
    let (high_weights, _) = high_weights.as_chunks();
    #[cfg(target_arch = "x86_64")]
    if let Some(avx2) = Level::new().as_avx2() {
        return x86::code_product(avx2, code, low_weights, high_weights);
    }
    portable_code_product(code, low_weights, high_weights)
}

/// Asks the processor to begin loading `bytes` into its cache.
#[inline]
pub(crate) fn prefetch(bytes: &[u8]) {
    (0..bytes.len()).step_by(CACHE_LINE_BYTES).for_each(|offset| prefetch_index(bytes, offset));
}

/// [`code_product`] for any processor.
#[inline(never)]
fn portable_code_product(
    code: &[[u8; GROUP_BYTES]],
    low_weights: &[[i8; GROUP_BYTES]],
    high_weights: &[[i8; GROUP_BYTES]],
) -> i32 {
    let weights = low_weights.as_flattened().iter().zip(high_weights.as_flattened());
    let mut sum: i32 = 0;
    // No sum overflows, and a check for overflow would prevent SIMD.
    for (byte, (low_weight, high_weight)) in code.as_flattened().iter().zip(weights) {
        let low = i16::from(byte & 0xf).wrapping_mul(i16::from(*low_weight));
        let high = i16::from(byte >> 4).wrapping_mul(i16::from(*high_weight));
        sum = sum.wrapping_add(low.wrapping_add(high).into());
    }
    sum
}

#[cfg(target_arch = "x86_64")]
mod x86 {
    use std::arch::x86_64::{
        __m256i, _mm256_add_epi16, _mm256_add_epi32, _mm256_and_si256, _mm256_madd_epi16,
        _mm256_maddubs_epi16, _mm256_set1_epi8, _mm256_set1_epi16, _mm256_setzero_si256,
        _mm256_srli_epi16,
    };

    use fearless_simd::{SimdBase, SimdFrom, i8x32, i32x8, kernel, u8x32};

    use super::GROUP_BYTES;

    /// A group adds four products of at most 15 × 128 to a lane of 16 bits, so four groups fit.
    const GROUPS_PER_WIDENING: usize = 4;

    kernel!(
        #[inline]
        pub(super) fn code_product(
            avx2: Avx2,
            code: &[[u8; GROUP_BYTES]],
            low_weights: &[[i8; GROUP_BYTES]],
            high_weights: &[[i8; GROUP_BYTES]],
        ) -> i32 {
            let four_bits = _mm256_set1_epi8(0xf);
            let ones = _mm256_set1_epi16(1);
            let products = |group: usize| {
                let bytes: __m256i = u8x32::load_array_ref(avx2, &code[group]).into();
                let low = _mm256_and_si256(bytes, four_bits);
                let high = _mm256_and_si256(_mm256_srli_epi16::<4>(bytes), four_bits);
                let low_weights = i8x32::load_array_ref(avx2, &low_weights[group]).into();
                let high_weights = i8x32::load_array_ref(avx2, &high_weights[group]).into();
                _mm256_add_epi16(
                    _mm256_maddubs_epi16(low, low_weights),
                    _mm256_maddubs_epi16(high, high_weights),
                )
            };
            // Equal lengths let the compiler drop the bounds checks of the weights.
            assert!(low_weights.len() == code.len() && high_weights.len() == code.len());
            let mut sums = _mm256_setzero_si256();
            let mut group = 0;
            while group + GROUPS_PER_WIDENING <= code.len() {
                let mut narrow = products(group);
                for further in 1..GROUPS_PER_WIDENING {
                    narrow = _mm256_add_epi16(narrow, products(group + further));
                }
                sums = _mm256_add_epi32(sums, _mm256_madd_epi16(narrow, ones));
                group += GROUPS_PER_WIDENING;
            }
            for group in group..code.len() {
                sums = _mm256_add_epi32(sums, _mm256_madd_epi16(products(group), ones));
            }
            i32x8::simd_from(avx2, sums).to_array().into_iter().fold(0, i32::wrapping_add)
        }
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::DIMENSIONS_MAX;

    #[test]
    fn all_kernels_give_the_exact_product() {
        let mut random = fastrand::Rng::with_seed(1);
        let code = (0..224).map(|_| random.u8(..)).collect();
        let weights = (0..448).map(|_| random.i8(..)).collect();
        let largest = (vec![u8::MAX; DIMENSIONS_MAX / 2], vec![i8::MIN; DIMENSIONS_MAX]);
        for (code, weights) in [(code, weights), largest] {
            let levels = code.iter().map(|byte| byte & 0xf).chain(code.iter().map(|it| it >> 4));
            let products = levels.zip(&weights).map(|(a, b)| i32::from(a) * i32::from(*b));
            let expected: i32 = products.sum();
            assert_eq!(code_product(&code, &weights), expected);
            let (low, high) = weights.as_chunks().0.split_at(code.len() / GROUP_BYTES);
            assert_eq!(portable_code_product(code.as_chunks().0, low, high), expected);
        }
    }
}
