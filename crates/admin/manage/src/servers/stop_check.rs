//! Checks whether hosts or chunk servers may stop now.

use super::planned_stop::{Obstacle, PlannedStop};
use crate::files::Location;
use crate::hosts::Host;
use crate::{encoding, holders, layout};
use anyhow::{Result, bail};
use session::leader::Leader;
use session::link::Link;
use std::ops::ControlFlow;
use std::time::{Duration, Instant};
use types::{CsId, MdsId};
use wire::names::{FileKind, MetaError, MetaOp, MetaOutcome};
use wire::status::CsReport;

/// After this long, the remaining files count as unchecked.
const SEARCH_TIME: Duration = Duration::from_secs(5);

/// See [`Servers::check_stop`](super::Servers::check_stop).
#[derive(Clone, Debug)]
pub struct StopCheck {
    pub chunk_servers: Vec<CsId>,
    pub metadata_servers: Vec<MdsId>,
    /// Empty if all data stays readable and writable.
    pub obstacles: Vec<Obstacle>,
}

pub(super) fn check(link: &mut Link, cluster: &str, hosts: &[Host], which: &[&str]) -> Result<StopCheck> {
    let stop = PlannedStop::new(cluster, hosts, which)?;
    let mut leader = Leader::of(link)?;
    let (stripes, snapshot) = (leader.encoding_status()?, leader.monitor().poll()?);
    let chunk_servers = Vec::from_iter(stop.cs.iter().copied());
    let as_given =
        |cs: &CsReport| hosts.iter().flat_map(|host| &host.cs).find(|given| given.id == cs.id).unwrap_or(cs).clone();
    let servers = Vec::from_iter(snapshot.report.cs.iter().map(as_given));
    // The leader's count can be older than the failure that has left chunks without a spare replica.
    let risks = snapshot.risks.as_ref().filter(|_| snapshot.report.urgent + snapshot.report.standby == 0);
    let obstacles = [
        stop.check_quorum(),
        if stop.is_covered_by(risks) { None } else { search_replicas(link, &stop)? },
        stop.check_new_chunks(&layout::get(link, volume::ROOT)?.1),
        encoding::check_stop(link, &stripes, &servers, &chunk_servers)?,
    ];
    let metadata_servers = stop.mds.into_iter().collect();
    Ok(StopCheck { chunk_servers, metadata_servers, obstacles: obstacles.into_iter().flatten().collect() })
}

/// Looks for a file with a chunk that needs one of the stopping servers.
fn search_replicas(link: &mut Link, stop: &PlannedStop<'_>) -> Result<Option<Obstacle>> {
    let (stopping, usable, started, mut found) = (stop.stopping(), stop.usable(), Instant::now(), None);
    let root = Location { path: "/", inode: None }.entry(link)?;
    holders::walk(link, root, |link, entries| {
        for entry in entries {
            if found.is_none() && started.elapsed() > SEARCH_TIME {
                found = Some(Obstacle::UncheckedReplicas);
            }
            if found.is_some() {
                break;
            } else if entry.kind != FileKind::File {
                continue;
            }
            let (needed, chunks) = match link.meta(MetaOp::Info { ino: entry.ino })? {
                Ok(MetaOutcome::Info { layout, chunks, .. }) => (layout.min, chunks),
                Ok(other) => bail!("unexpected reply from the cluster: {other:?}"),
                Err(MetaError::NotFound) => continue,
                Err(e) => return Err(e.into()),
            };
            let members = chunks.iter().map(|(_, _, view)| &view.members);
            let affected = members.filter(|members| members.iter().any(|member| stopping.contains(&member.cs)));
            let fewest =
                affected.map(|members| members.iter().filter(|member| usable.contains(&member.cs)).count()).min();
            found = (fewest.filter(|remaining| *remaining < needed.into())).map(|remaining| Obstacle::Replicas {
                file: entry.path.clone(),
                remaining,
                needed,
            });
        }
        Ok(if found.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })?;
    Ok(found)
}
