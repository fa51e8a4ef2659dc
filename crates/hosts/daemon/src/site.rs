//! Reads this host's physical location from the configuration files `location` and `host_id`. A chunk server reads them
//! at every start, so a disk moved to another host takes on that host's location.

use crate::repo::CsRepo;
use anyhow::{Result, ensure};
use session::location::{self, is_name, read_value};
use wire::server::Site;

/// Returns the host name and site of a chunk server. Fails if a configuration file exists but is invalid.
pub fn of(desc: &CsRepo) -> Result<(String, Site)> {
    ensure!(desc.tier < types::TIERS, "invalid `tier` in `cs.json`: {}; expected 0 to 3", desc.tier);
    let own = session::host_name();
    // An explicitly configured host name applies wherever the server runs.
    if !desc.host.is_empty() && desc.host != own {
        return Ok((desc.host.clone(), Site { tier: desc.tier, location: location::read()?, ..Site::default() }));
    }
    Ok((own, Site { tier: desc.tier, ..of_this_host()? }))
}

/// Returns this host's location and id.
pub fn of_this_host() -> Result<Site> {
    let mut site = Site { location: location::read()?, ..Site::default() };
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

/// Returns the id of this host, or an empty text if it has no valid one.
pub(crate) fn host_id() -> String {
    read_value("host_id").ok().flatten().map(|(_, text)| text).filter(|text| is_name(text)).unwrap_or_default()
}
