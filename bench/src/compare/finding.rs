//! The result of one part of a benchmark that has targets.

use anyhow::{Result, anyhow};

/// A result line, and whether it meets its targets.
pub type Finding = (String, bool);

/// Prints a finding, and returns it as the result of its part.
pub fn report(part: &str, (line, is_met): Finding) -> Result<String> {
    println!("{part}: {line}");
    if is_met { Ok(line) } else { Err(anyhow!("missed its target: {line}")) }
}
