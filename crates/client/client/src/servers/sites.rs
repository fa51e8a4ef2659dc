//! The sites of the chunk servers, as the leader has last reported them. They affect only the speed.

use replica::sequencer::OWN_SITE;
use std::collections::{BTreeMap, BTreeSet};
use types::CsId;
use wire::sites::SiteMap;

#[derive(Debug, Default)]
pub(crate) struct Sites {
    /// The site in this host's configuration. The leader's answer wins, because it follows a change without a restart.
    pub configured: Option<String>,
    /// The servers in other sites, with the numbers of those sites.
    remote: BTreeMap<CsId, u8>,
    lost: BTreeSet<CsId>,
}

impl Sites {
    pub fn update(&mut self, map: &SiteMap) {
        let own = map.own.as_ref().or(self.configured.as_ref());
        let others = map.sites.iter().filter(|site| Some(&site.name) != own).zip(OWN_SITE + 1..=u8::MAX);
        self.remote = others.flat_map(|(site, number)| site.servers.iter().map(move |cs| (*cs, number))).collect();
        self.lost = map.sites.iter().filter(|site| site.is_lost).flat_map(|site| &site.servers).copied().collect();
    }

    pub fn number_of(&self, cs: CsId) -> u8 {
        self.remote.get(&cs).copied().unwrap_or(OWN_SITE)
    }

    /// Whether the server's whole site is lost. Every chunk has members there, so a timeout for each chunk would add up.
    pub fn is_lost(&self, cs: CsId) -> bool {
        self.lost.contains(&cs)
    }

    pub fn lost(&self) -> impl Iterator<Item = &CsId> {
        self.lost.iter()
    }
}
