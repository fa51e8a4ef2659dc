//! Reads this host's physical location from the configuration files `location` and `host_id`. A chunk server reads them
//! at every start, so a disk moved to another host takes on that host's location.

use crate::repo::CsRepo;
use anyhow::{Context, Result, anyhow, ensure};
use session::cluster::config_dirs;
use std::path::PathBuf;
use wire::server::Site;

/// Maximum length of a room, row, rack or host name, in bytes.
const NAME_MAX: usize = 64;

/// Returns the host name and site of a chunk server. Fails if a configuration file exists but is invalid.
pub fn of(desc: &CsRepo) -> Result<(String, Site)> {
    ensure!(desc.tier < types::TIERS, "invalid `tier` in `cs.json`: {}; expected 0 to 3", desc.tier);
    let own = session::host_name();
    // An explicitly configured host name applies wherever the server runs.
    if !desc.host.is_empty() && desc.host != own {
        return Ok((desc.host.clone(), Site { tier: desc.tier, location: location()?, ..Site::default() }));
    }
    Ok((own, Site { tier: desc.tier, ..of_this_host()? }))
}

/// Returns this host's location and id.
pub fn of_this_host() -> Result<Site> {
    let mut site = Site { location: location()?, ..Site::default() };
    if let Some((path, text)) = read_value("host_id")? {
        ensure!(
            is_name(&text),
            "invalid host id `{text}` in `{}`: expected a single word that is unique to this host",
            path.display()
        );
        site.host_id = text;
    }
    Ok(site)
}

fn location() -> Result<[String; 3]> {
    let Some((path, text)) = read_value("location")? else { return Ok(Default::default()) };
    let wrong =
        || format!("invalid location `{text}` in `{}`: expected ROOM.ROW.RACK, for example 0.0.1", path.display());
    parse_location(&text).with_context(wrong)
}

/// Returns the id of this host, or an empty text if it has no valid one.
pub(crate) fn host_id() -> String {
    read_value("host_id").ok().flatten().map(|(_, text)| text).filter(|text| is_name(text)).unwrap_or_default()
}

/// Returns the path and the value of a configuration file that holds one value.
pub(crate) fn read_value(name: &str) -> Result<Option<(PathBuf, String)>> {
    let Some(path) = config_dirs().into_iter().map(|d| d.join(name)).find(|p| p.exists()) else { return Ok(None) };
    let text = input::config::read(&path).map_err(|why| anyhow!("failed to read `{}`: {why}", path.display()))?;
    Ok(text.as_deref().and_then(input::config::single_value).map(|value| (path, value.to_owned())))
}

fn is_name(text: &str) -> bool {
    (1..=NAME_MAX).contains(&text.len()) && !text.contains(|c: char| c.is_whitespace() || c.is_control())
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
