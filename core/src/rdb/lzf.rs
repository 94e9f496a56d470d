//! LZF decompression.

/// Decompresses LZF to exactly `len` bytes. A control byte below 32 starts a literal run of that
/// many bytes plus one; any other starts a back-reference.
pub(super) fn decompress(mut packed: &[u8], len: usize) -> Option<Vec<u8>> {
    let mut out = Vec::new();
    while let [head, rest @ ..] = packed {
        let head = usize::from(*head);
        if head < 32 {
            let (plain, rest) = rest.split_at_checked(head + 1)?;
            out.extend_from_slice(plain);
            packed = rest;
        } else {
            let (more, rest) = match head >> 5 {
                7 => rest
                    .split_first()
                    .map(|(more, rest)| (usize::from(*more), rest))?,
                _ => (0, rest),
            };
            let (low, rest) = rest.split_first()?;
            let back = ((head & 0x1f) << 8 | usize::from(*low)) + 1;
            let from = out.len().checked_sub(back)?;
            // A back-reference may overlap its own output.
            let end = out.len() + (head >> 5) + more + 2;
            while out.len() < end {
                out.extend_from_within(from..out.len().min(from + end - out.len()));
            }
            packed = rest;
        }
        if out.len() > len {
            return None;
        }
    }
    (out.len() == len).then_some(out)
}
