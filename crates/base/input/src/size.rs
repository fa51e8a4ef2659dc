//! Sizes such as `512`, `10G`, `10 GiB` or `1.5tb`. Every suffix is a power of 1024, as with `qemu-img`.

use crate::{scale, split_number};

const MIB: u64 = 1 << 20;

fn parse(text: &str, bare_unit: u64) -> Option<u64> {
    let text = text.trim().to_ascii_lowercase();
    let (number, unit) = split_number(&text);
    let unit = match unit.trim_start().as_bytes() {
        [] => bare_unit,
        [b'b'] => 1,
        [prefix] | [prefix, b'b' | b'i'] | [prefix, b'i', b'b'] => {
            1 << (10 + 10 * b"kmgtpe".iter().position(|p| p == prefix)?)
        }
        _ => return None,
    };
    scale(number, unit)
}

/// Returns bytes, which is also the unit of a bare number.
pub fn bytes(text: &str) -> Result<u64, String> {
    parse(text, 1).ok_or_else(|| "expected a size such as `500M`, `10G` or `1.5T`".into())
}

/// Like [`bytes`], for a size below 4 GiB.
pub fn small_bytes(text: &str) -> Result<u32, String> {
    let size = parse(text, 1).and_then(|bytes| bytes.try_into().ok());
    size.ok_or_else(|| "expected a size below 4G, such as `512` or `16K`".into())
}

/// Returns MiB, rounded up, which is also the unit of a bare number. The size in bytes fits into a `u64`.
pub fn mebibytes(text: &str) -> Result<u64, String> {
    let size = parse(text, MIB).and_then(|bytes| bytes.checked_next_multiple_of(MIB));
    size.map(|bytes| bytes / MIB).ok_or_else(|| "expected a size such as `500M` or `10G`, or a number of MiB".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_parsed() {
        for text in ["1536M", "1.5g", " 1.5 GiB", "1.50GB", "1.5Gi", "1610612736", "1610612736B"] {
            assert_eq!(bytes(text), Ok(1536 << 20), "{text}");
        }
        for wrong in ["", "G", "-1G", "1,5G", "1.2.3", "10X", "10GG", "16E", "ä"] {
            assert!(bytes(wrong).is_err() && mebibytes(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_bare_number_has_the_unit_of_its_option() {
        assert_eq!(["256", "1G", "1.5 GiB", "1K"].map(mebibytes), [256, 1024, 1536, 1].map(Ok));
        assert_eq!(["512", "16k"].map(small_bytes), [512, 16_384].map(Ok));
        assert!(mebibytes("18446744073709551615B").is_err() && small_bytes("4G").is_err());
    }
}
