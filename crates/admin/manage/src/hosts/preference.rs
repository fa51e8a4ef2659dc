//! Names the site that continues when only the link between the sites fails.

use super::Hosts;
use crate::Result;
use session::bail_as;
use session::leader::{self, Leader};
use std::time::{Duration, Instant};
use terminal::escape;
use wire::admin::{Reply, Request};
use wire::failover::PREFERRED_SITE_LEVEL;

const COMMIT_TIMEOUT: Duration = Duration::from_secs(30);

impl Hosts<'_> {
    /// Names the preferred site, or none. Returns once that is committed. The leadership moves afterwards, if the site is current.
    pub fn prefer_site(&self, site: Option<&str>) -> Result<()> {
        leader::require_server_key(self.0.name()?)?;
        let snapshot = self.sites()?;
        let is_supported = snapshot.metadata.is_some_and(|status| u16::from(status.level) >= PREFERRED_SITE_LEVEL);
        let names = Vec::from_iter(snapshot.sites.sites.iter().map(|site| site.name.as_str()));
        match site {
            None if !is_supported => return Ok(()),
            Some(_) if !is_supported => bail_as!(
                Unsupported,
                "a preferred site needs feature level {PREFERRED_SITE_LEVEL}; upgrade all hosts, and run `pstorage upgrade finalize`"
            ),
            Some(_) if names.is_empty() => {
                bail_as!(NotFound, "the cluster has no sites; to add them, run `pstorage site set NAME` on each host")
            }
            Some(name) if !names.contains(&name) => bail_as!(
                NotFound,
                "site `{}` does not exist; the sites are {}",
                escape::text(name),
                escape::text(&names.join(", "))
            ),
            _ => {}
        }
        let mut leader = Leader::open(&self.0.at)?;
        let (request, started) = (Request::PreferSite { site: site.map(String::from) }, Instant::now());
        while leader.request(&request)? == Reply::Pending {
            if started.elapsed() > COMMIT_TIMEOUT {
                bail_as!(
                    TimedOut,
                    "timed out waiting for the change to be committed; check `pstorage status` and try again"
                );
            }
            std::thread::sleep(leader::POLL_INTERVAL);
        }
        Ok(())
    }
}
