//! Decides whether all stripes stay readable while some chunk servers are stopped.

use super::{EncodingStatus, stripe_count};
use crate::files::{Location, tree};
use crate::servers::Obstacle;
use anyhow::Result;
use session::leader::Leader;
use session::link::Link;
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::time::{Duration, Instant};
use types::CsId;
use wire::status::{CsReport, CsState};
use wire::stripes::StripeLocation;

/// After this long, the stripes that have not been found are judged by the number of hosts or disks.
const SEARCH_TIME: Duration = Duration::from_secs(5);

/// Returns an obstacle if a stripe that can be read now could not be without the servers `ids` and those in maintenance.
pub(crate) fn check_stop(
    link: &mut Link,
    status: &EncodingStatus,
    servers: &[CsReport],
    ids: &[CsId],
) -> Result<Option<Obstacle>> {
    let running = || servers.iter().filter(|server| server.alive);
    let stopped =
        Vec::from_iter(running().filter(|server| ids.contains(&server.id) || server.state == CsState::Maintenance));
    let Some(survives) = status.survives.map(usize::from).filter(|survives| stopped.len() > *survives) else {
        return Ok(None);
    };
    let hosts = BTreeSet::from_iter(stopped.iter().map(|server| &server.host)).len();
    let outage = Outage {
        running: running().map(|server| server.id).collect(),
        stopped: stopped.iter().map(|server| server.id).collect(),
        added: ids,
        // A listing does not show the shards that a running server lacks.
        spare_max: if status.shards_to_rebuild > 0 || status.is_counting { survives } else { usize::MAX },
    };
    let (mut leader, started, mut left) = (Leader::of(link)?, Instant::now(), stripe_count(status));
    let (mut has_disk_domain, mut broken) = (false, None);
    let root = Location { path: "/", inode: None }.entry(link)?;
    crate::holders::walk(link, root, |_, entries| {
        for file in leader.file_encodings(&tree::inodes(entries), None)?.iter().filter(|file| file.encoded > 0) {
            left = left.saturating_sub(file.encoded.into());
            has_disk_domain |= file.layout.domain == 0;
            let is_safe = file.layout.domain > 0 && hosts <= survives;
            if !is_safe && leader.stripes(file.ino)?.iter().any(|stripe| outage.breaks(stripe)) {
                let path = entries.iter().find(|entry| entry.ino == file.ino).map_or("?", |entry| &entry.path);
                broken = Some(Obstacle::Stripes { file: path.into() });
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(if left == 0 || started.elapsed() > SEARCH_TIME {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        })
    })?;
    // With `failure-domain=disk`, one host may have several shards of a stripe.
    let (lost, unit) = if has_disk_domain { (stopped.len(), "disk") } else { (hosts, "host") };
    let is_safe = left == 0 || lost <= survives || !stopped.iter().any(|server| ids.contains(&server.id));
    Ok(broken.or((!is_safe).then_some(Obstacle::UncheckedStripes { lost, unit, survives })))
}

struct Outage<'a> {
    running: BTreeSet<CsId>,
    stopped: BTreeSet<CsId>,
    /// Those that are being asked about.
    added: &'a [CsId],
    spare_max: usize,
}

impl Outage<'_> {
    fn breaks(&self, stripe: &StripeLocation) -> bool {
        let readable = || stripe.servers.iter().filter(|cs| self.running.contains(cs));
        let spare = readable().count().checked_sub(stripe.geometry.scheme.data.into());
        let lost = readable().filter(|cs| self.stopped.contains(cs)).count();
        spare.is_some_and(|spare| lost > spare.min(self.spare_max)) && readable().any(|cs| self.added.contains(cs))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{ChunkId, Scheme};
    use wire::stripes::Geometry;

    #[test]
    fn an_outage_breaks_a_stripe_only_beyond_its_spare_shards() {
        let geometry = Geometry { scheme: Scheme { data: 2, parity: 2 }, unit: 1 };
        let servers = (1..=4).map(CsId).collect();
        let stripe = StripeLocation { index: 0, stripe: ChunkId(1), geometry, servers, hides_ops_before: None };
        // The last of the stopped servers is the one that is asked about.
        for (running, stopped, spare_max, breaks) in [
            (1..6, &[1, 2][..], 9, false),
            (1..6, &[1, 2, 3], 9, true),
            (1..6, &[1, 2, 3, 5], 9, false),
            (2..6, &[2, 3], 9, true),
            (1..6, &[1, 2], 1, true),
            (4..6, &[4], 9, false),
        ] {
            let ids = Vec::from_iter(stopped.iter().copied().map(CsId));
            let (running, added) = (running.map(CsId).collect(), &ids[ids.len() - 1..]);
            let outage = Outage { running, stopped: ids.iter().copied().collect(), added, spare_max };
            assert_eq!(outage.breaks(&stripe), breaks, "{stopped:?}");
        }
    }
}
