//! The parsers for what people type: [sizes](size), [durations](duration), [addresses](address) and
//! [configuration files](config). Every option and file of one kind goes through the same parser.
//!
//! An error says what was expected. The caller adds the option or the line.
#![forbid(unsafe_code)]

pub mod address;
pub mod config;
pub mod duration;
pub mod size;

/// Multiplies a decimal number such as `1.5` by `unit`, rounding up.
fn scale(number: &str, unit: u64) -> Option<u64> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits = u128::from(format!("{whole}{fraction}").parse::<u64>().ok()?);
    let divisor = 10u128.checked_pow(u32::try_from(fraction.len()).ok()?)?;
    u64::try_from((digits * u128::from(unit)).div_ceil(divisor)).ok()
}

/// Splits `text` after its leading number.
fn split_number(text: &str) -> (&str, &str) {
    text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len()))
}
