//! Reads this host's room, row and rack from the configuration file `location`. The room is also the host's site.

use crate::cluster::config_dirs;
use anyhow::{Context, Result, anyhow};
use std::path::PathBuf;
use wire::sites::{Location, SITE_NAME_MAX};

pub const FILE: &str = "location";

/// Returns the room, the row and the rack. They are empty if the file does not exist.
pub fn read() -> Result<[String; 3]> {
    let Some((path, text)) = read_value(FILE)? else { return Ok(Default::default()) };
    let wrong =
        || format!("invalid location `{text}` in `{}`: expected ROOM.ROW.RACK, for example 0.0.1", path.display());
    parse_location(&text).with_context(wrong)
}

/// Returns `None` if the host has no valid location. A chunk server reports an invalid one.
pub fn of_this_host() -> Option<Location> {
    Location::of_room(&read().ok()?[0])
}

/// Whether this host only votes, and runs no services for the cluster.
pub fn is_witness() -> bool {
    of_this_host() == Some(Location::Witness)
}

/// Returns the path and the value of a configuration file that holds one value.
pub fn read_value(name: &str) -> Result<Option<(PathBuf, String)>> {
    let Some(path) = config_dirs().into_iter().map(|d| d.join(name)).find(|p| p.exists()) else { return Ok(None) };
    let text = input::config::read(&path).map_err(|why| anyhow!("failed to read `{}`: {why}", path.display()))?;
    Ok(text.as_deref().and_then(input::config::single_value).map(|value| (path, value.to_owned())))
}

/// Whether the text can name a room, a row, a rack or a host.
pub fn is_name(text: &str) -> bool {
    (1..=SITE_NAME_MAX).contains(&text.len()) && !text.contains(|c: char| c.is_whitespace() || c.is_control())
}

fn parse_location(text: &str) -> Option<[String; 3]> {
    let names: Vec<String> = text.split('.').map(|n| is_name(n).then(|| n.to_owned())).collect::<Option<_>>()?;
    names.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::parse_location;

    #[test]
    fn a_location_has_three_names() {
        assert_eq!(parse_location("cellar.2.r17"), Some(["cellar", "2", "r17"].map(String::from)));
        for bad in ["1", "1.2", "1.2.3.4", "1..3", "1.2.3 4"] {
            assert_eq!(parse_location(bad), None, "{bad}");
        }
    }
}
