//! The sizes of volumes.

use volume_admin::copy::SECTOR;
use volume_admin::volumes;

/// A smaller number without a unit is almost surely a mistake.
const PLAUSIBLE_BYTES_MIN: f64 = 1_048_576.0;

/// In bytes. The result is rounded up to whole sectors.
#[derive(Clone, Copy, Debug)]
pub enum NewSize {
    Absolute(u64),
    Increase(u64),
}

impl NewSize {
    pub fn starting_from(self, old: u64) -> u64 {
        match self {
            NewSize::Absolute(size) => round_up(size),
            NewSize::Increase(increase) => round_up(old.saturating_add(increase)),
        }
    }
}

pub(super) fn round_up(size: u64) -> u64 {
    size.min(1 << 62).next_multiple_of(SECTOR)
}

/// Parses the size of a volume, rounded up to whole sectors.
pub fn parse_size(text: &str) -> Result<u64, String> {
    match input::size::bytes(text)? {
        size @ 1..=volumes::SIZE_MAX => Ok(size.next_multiple_of(SECTOR)),
        _ => Err("a volume must have between 1 byte and 1 PiB".into()),
    }
}

/// Parses a size, or with `+` an amount to add.
pub fn parse_new_size(text: &str) -> Result<NewSize, String> {
    match text.strip_prefix('+') {
        Some(increase) => input::size::bytes(increase).map(NewSize::Increase),
        None => parse_size(text).map(NewSize::Absolute),
    }
}

/// Returns a warning if a size has no unit, and is too small to be meant as bytes. Other tools take such a number as MiB or GiB.
pub fn missing_unit(text: &str) -> Option<String> {
    let number = text.trim().trim_start_matches('+');
    let value = number.parse::<f64>().ok()?;
    (value > 0.0 && value < PLAUSIBLE_BYTES_MIN).then(|| {
        format!("the size `{number}` has no unit, so it means bytes; for mebibytes or gibibytes, write `{number}M` or `{number}G`")
    })
}

/// Parses a limit in bytes per second, where 0 means none.
pub fn parse_bandwidth(text: &str) -> Result<u64, String> {
    match input::size::bytes(text.strip_suffix("/s").unwrap_or(text))? {
        1..4096 => Err("the limit is in bytes per second and must be at least 4K; for megabytes, add M".into()),
        bytes => Ok(bytes),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_small_number_without_a_unit_is_suspicious() {
        for text in ["10", "+10", " 1.5 ", "102400"] {
            assert!(missing_unit(text).is_some(), "{text}");
        }
        for text in ["10G", "+10M", "512B", "4k", "1048576", "+0"] {
            assert_eq!(missing_unit(text), None, "{text}");
        }
    }
}
