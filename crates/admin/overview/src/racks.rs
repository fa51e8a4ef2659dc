//! Reports racks that the hosts declare but the placement ignores.

use crate::{Verdict, Warning};
use std::collections::{BTreeMap, BTreeSet};
use terminal::escape;
use types::Layout;
use warning_codes::WarningCode;
use wire::status::{CsReport, CsState};

/// The value of [`Layout::domain`] for racks.
pub(crate) const RACK: u8 = 2;

/// Returns a rack with several hosts, if `failure-domain=rack` would spread the replicas better than `layout` does.
fn shared_rack(servers: &[CsReport], layout: &Layout) -> Option<String> {
    let mut racks: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    for cs in servers.iter().filter(|cs| cs.state != CsState::Releasing) {
        let host = if cs.site.host_id.is_empty() { &cs.host } else { &cs.site.host_id };
        racks.entry(&cs.site.location).or_default().insert(host);
    }
    // `site set` declares no racks, and has not reached every host yet.
    let (unset, set): (Vec<&&[String; 3]>, Vec<_>) = racks.keys().partition(|rack| rack[2].is_empty());
    if !unset.is_empty() && set.iter().all(|rack| rack[1..] == ["0", "0"]) {
        return None;
    }
    let hosts: usize = racks.values().map(BTreeSet::len).sum();
    let has_choice = layout.domain < RACK && layout.norm > 1 && racks.len() > 1 && hosts > layout.norm.into();
    let (rack, _) = racks.iter().find(|(_, hosts)| has_choice && hosts.len() > 1)?;
    Some(if rack[2].is_empty() { "the hosts without a location".into() } else { format!("rack {}", rack.join(".")) })
}

pub(crate) fn evaluate(cluster: &str, servers: &[CsReport], layout: &Layout, has_sites: bool, verdict: &mut Verdict) {
    // The placement heeds the sites, so only the racks within each site can be ignored.
    let mut sites: BTreeMap<_, Vec<CsReport>> = BTreeMap::new();
    servers.iter().for_each(|cs| sites.entry(has_sites.then_some(&cs.site.location[0])).or_default().push(cs.clone()));
    let layout = Layout { norm: usize::from(layout.norm).div_ceil(sites.len().max(1)) as u8, ..*layout };
    if let Some(rack) = sites.values().find_map(|servers| shared_rack(servers, &layout)) {
        verdict.warn(Warning::new(
            WarningCode::RacksIgnored,
            format!(
                "the placement ignores the hosts' racks, so several replicas of a chunk can be on {}: run `pstorage \
             -c {cluster} attr set -p -R / failure-domain=rack`",
                escape::text(&rack)
            ),
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shared(racks: &str, domain: u8) -> Option<String> {
        let server = |(n, rack): (usize, char)| {
            let mut cs = CsReport { host: format!("h{n}"), ..CsReport::default() };
            cs.site.location = ["0".into(), "0".into(), rack.into()];
            cs
        };
        shared_rack(&Vec::from_iter(racks.char_indices().map(server)), &Layout { norm: 3, domain, ..Layout::default() })
    }

    #[test]
    fn racks_are_reported_only_if_the_failure_domain_would_change_the_placement() {
        assert_eq!(shared("abbc", 1).as_deref(), Some("rack 0.0.b"));
        assert_eq!(shared("abbc", RACK), None);
        for racks in ["aaaa", "abcd", "aab"] {
            assert_eq!(shared(racks, 1), None, "{racks}");
        }
    }
}
