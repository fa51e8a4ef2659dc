//! The configuration file `memory`, which says how much memory pstorage may use on this host.

use anyhow::{Context, Result, anyhow};
use std::fmt;
use std::path::Path;
use std::str::FromStr;

/// A smaller size is a mistake, such as `2` for `2G`.
const MIN_MIB: u64 = 128;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Budget {
    /// The host's memory, less a share for everything else.
    Auto,
    Bytes(u64),
    /// All limits have their defaults.
    Off,
}

impl Budget {
    pub const FILE: &str = "memory";

    /// Returns `None` if the host has no such file, as after an upgrade.
    pub fn read() -> Result<Option<Budget>> {
        let Some((path, text)) = session::location::read_value(Budget::FILE)? else { return Ok(None) };
        text.parse().map(Some).map_err(|why| anyhow!("invalid value `{text:.80}` in `{}`: {why}", path.display()))
    }

    /// Writes the file in the configuration directory `dir`, for the service user to read.
    pub fn write(self, dir: &Path) -> Result<()> {
        let path = dir.join(Budget::FILE);
        lifecycle::create_dirs(dir)?;
        session::service_user::replace_file(&path, format!("{self}\n").as_bytes(), 0o644)
            .with_context(|| format!("failed to write `{}`", path.display()))
    }
}

impl FromStr for Budget {
    type Err = String;

    fn from_str(text: &str) -> Result<Budget, String> {
        match input::size::mebibytes(text) {
            Ok(mib) if mib >= MIN_MIB => Ok(Budget::Bytes(mib << 20)),
            _ if text.trim().eq_ignore_ascii_case("auto") => Ok(Budget::Auto),
            _ if input::config::boolean(text) == Some(false) => Ok(Budget::Off),
            _ => Err(format!("expected `auto`, `off`, or a size of at least {MIN_MIB}M, such as `1.5G`")),
        }
    }
}

impl fmt::Display for Budget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Budget::Auto => f.write_str("auto"),
            Budget::Bytes(bytes) => write!(f, "{}M", bytes >> 20),
            Budget::Off => f.write_str("off"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn budgets_are_read_as_they_are_written() {
        for (text, budget) in [("Auto", Budget::Auto), ("no", Budget::Off), ("1.5 GiB", Budget::Bytes(1536 << 20))] {
            assert_eq!((text.parse(), budget.to_string().parse()), (Ok(budget), Ok(budget)));
        }
        assert!(["", "2", "50%", "on", "-1G", "99E"].iter().all(|text| text.parse::<Budget>().is_err()));
    }
}
