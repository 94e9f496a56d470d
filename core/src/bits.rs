//! Counts the set bits of a string.

pub(crate) fn count_ones(bytes: &[u8]) -> i64 {
    #[cfg(target_arch = "x86_64")]
    #[expect(unsafe_code, reason = "the processor has AVX2")]
    if is_x86_feature_detected!("avx2") {
        return unsafe { count_ones_with_avx2(bytes) };
    }
    count_ones_by_words(bytes)
}

/// The baseline of x86-64 has no instruction that counts bits. With AVX2 the compiler vectorizes the loop.
#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx2")]
fn count_ones_with_avx2(bytes: &[u8]) -> i64 {
    count_ones_by_words(bytes)
}

#[inline(always)]
fn count_ones_by_words(bytes: &[u8]) -> i64 {
    let (words, tail) = bytes.as_chunks();
    let mut count: i64 = tail.iter().map(|byte| i64::from(byte.count_ones())).sum();
    for word in words {
        // The sum cannot overflow, and a check would keep the loop from being vectorized.
        count = count.wrapping_add(u64::from_ne_bytes(*word).count_ones().into());
    }
    count
}
