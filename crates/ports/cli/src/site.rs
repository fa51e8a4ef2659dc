//! Where this host stands, by the files `location` and `host_id` of its configuration. A chunk server reads them at each start,
//! so a disk that was carried to another host counts as that one's.

use crate::cluster::config_folders;
use crate::repo::CsRepo;
use anyhow::{Context, Result, ensure};
use std::path::PathBuf;
use wire::server::Site;

/// Longest name of a room, row, rack or host, bytes.
const NAME_MAX: usize = 64;

/// Name of the host of this chunk server, and its site. Errors: a file is there and cannot be used.
pub fn of(desc: &CsRepo) -> Result<(String, Site)> {
    ensure!(desc.tier < types::TIERS, "`tier` in `cs.json` is {}: make it 0 to 3", desc.tier);
    let mut site = Site { tier: desc.tier, ..Site::default() };
    if let Some((path, text)) = first_line("location")? {
        let wrong = || format!("`{}` says `{text}`: write ROOM.ROW.RACK, as 0.0.1", path.display());
        site.location = location(&text).with_context(wrong)?;
    }
    // A host that was named is that one, wherever the server runs.
    let own = crate::make::host_name();
    if !desc.host.is_empty() && desc.host != own {
        return Ok((desc.host.clone(), site));
    }
    if let Some((path, text)) = first_line("host_id")? {
        ensure!(is_name(&text), "`{}` says `{text}`: write one word that no other host has", path.display());
        site.host_id = text;
    }
    Ok((own, site))
}

/// The first line of a file of the configuration that is neither empty nor a comment.
fn first_line(name: &str) -> Result<Option<(PathBuf, String)>> {
    let Some(path) = config_folders().into_iter().map(|d| d.join(name)).find(|p| p.exists()) else { return Ok(None) };
    let text = std::fs::read_to_string(&path).with_context(|| format!("read `{}`", path.display()))?;
    let mut lines = text.trim_start_matches('\u{feff}').lines().map(str::trim);
    Ok(lines.find(|l| !l.is_empty() && !l.starts_with('#')).map(|l| (path, l.to_owned())))
}

fn is_name(text: &str) -> bool {
    (1..=NAME_MAX).contains(&text.len()) && !text.contains(|c: char| c.is_whitespace() || c.is_control())
}

fn location(text: &str) -> Option<[String; 3]> {
    let names: Vec<String> = text.split('.').map(|n| is_name(n).then(|| n.to_owned())).collect::<Option<_>>()?;
    names.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::location;

    #[test]
    fn a_location_has_three_names() {
        assert_eq!(location("cellar.2.r17"), Some(["cellar", "2", "r17"].map(String::from)));
        for bad in ["1", "1.2", "1.2.3.4", "1..3", "1.2.3 4"] {
            assert_eq!(location(bad), None, "{bad}");
        }
    }
}
