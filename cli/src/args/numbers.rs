//! Sizes, rates and counts in arguments, with errors that say what to write.

use std::num::NonZeroU32;

use bytesize::ByteSize;

pub(crate) fn size(text: &str) -> Result<ByteSize, &'static str> {
    text.parse().or(Err("write a size, such as 500kB or 32MiB"))
}

/// Bytes a second, with or without `/s`.
pub(crate) fn rate(text: &str) -> Result<ByteSize, &'static str> {
    size(text.strip_suffix("/s").unwrap_or(text))
}

pub(crate) fn positive(text: &str) -> Result<NonZeroU32, &'static str> {
    text.parse().or(Err("write a whole number from 1 on"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_rate_may_end_in_seconds() {
        assert_eq!([rate("1MiB/s"), rate("1 MiB"), size("1MiB")], [Ok(ByteSize::mib(1)); 3]);
        assert!([size("1MiB/s"), rate("1MiB/min"), rate("fast")].iter().all(Result::is_err));
    }
}
