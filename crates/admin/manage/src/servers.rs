//! Chunk servers: their removal, their maintenance, and the shutdown of all hosts.

mod planned_stop;
mod power;
pub(crate) mod registration;
mod stop_check;

use crate::disks::NewDisk;
use crate::hosts::with_new_server;
use crate::jobs::{self, Job, JobReport};
use crate::{Cluster, ErrorKind, Result, encoding};
use anyhow::bail;
use session::leader::Leader;
use session::link::Link;
use session::{bail_as, ensure_as};
use std::net::TcpStream;
use std::time::{Duration, Instant};
use terminal::units;
use types::plural;
use volume_admin::budget::guard::{Accuracy, Need, Work};
use volume_admin::budget::{self, Estimate};
use wire::names::{MetaError, MetaOp};
use wire::server::Site;
use wire::space::{ServerState, SpaceReport};
use wire::status::{ClusterReport, CsReport, CsState};

pub use planned_stop::Obstacle;
pub use power::{ShutDown, StartedUp};
pub use stop_check::StopCheck;
pub use types::CsId;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// A server learns of its removal from the reply to its next registration.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
const PROBE_INTERVAL: Duration = Duration::from_millis(200);
/// What to do about any [`Obstacle`].
pub const STOP_REMEDY: &str =
    "Start the servers that are down, end the maintenance of others, or wait for `pstorage jobs wait`";

/// What [`Servers::cancel_drain`] has changed.
#[derive(Clone, Debug, Default)]
pub struct Cancelled {
    pub cancelled: Vec<CsId>,
    pub were_not_draining: Vec<CsId>,
    /// Those that were in maintenance instead.
    pub maintenance_ended: Vec<CsId>,
}

#[derive(Clone, Debug)]
pub struct Maintenance {
    pub servers: Vec<CsId>,
    /// Some chunks or stripes were already degraded, or had only one replica, so stopping a server is a risk.
    pub is_degraded: bool,
}

/// See [`Cluster::servers`].
pub struct Servers<'a>(pub(crate) &'a Cluster);

impl Servers<'_> {
    /// Starts to move all replicas off the servers, which are removed once they are empty. With `force`, it starts even if
    /// the other servers lack the space or are too few, and the observer is only warned of that.
    pub fn drain(&self, ids: &[CsId], force: bool) -> Result<()> {
        if let Some(need) = self.need_of_removal(ids, None)? {
            match force {
                true => _ = need.announce(self.0.observer()),
                false => need.confirm(self.0.observer())?,
            }
        }
        self.drain_confirmed(ids, force)
    }

    /// Returns `None` if the cluster's space is unknown, or if the removal of all these servers has begun. A `new` disk is like
    /// the first of them.
    pub(crate) fn need_of_removal(&self, ids: &[CsId], new: Option<&NewDisk>) -> Result<Option<Need>> {
        let report = self.0.with_link_within(CONNECT_TIMEOUT, |link| Ok(budget::report(link)))?;
        Ok(report.and_then(|report| need_of_removal(&report, ids, new)))
    }

    pub(crate) fn drain_confirmed(&self, ids: &[CsId], force: bool) -> Result<()> {
        let name = self.0.name()?;
        self.0.with_link_within(CONNECT_TIMEOUT, |link| {
            registration::wait(link)?;
            for (i, cs) in ids.iter().enumerate() {
                if let Err(e) = link.meta(MetaOp::ReleaseCs { cs: *cs, force })? {
                    let stripes = Leader::of(link)?.encoding_status()?;
                    let error = explain_refusal(name, *cs, false, e, &*link.status()?, &stripes.schemes);
                    return match &ids[..i] {
                        [] => Err(error),
                        before => Err(error.context(format!(
                            "only chunk servers {} are being drained (cancel with `pstorage -c {name} cs remove -U {}`)",
                            format_ids(before),
                            before.iter().map(|cs| cs.0.to_string()).collect::<Vec<_>>().join(" ")
                        ))),
                    };
                }
            }
            Ok(())
        })
    }

    /// Waits until draining servers have been removed. Fails if the removal of one is cancelled.
    pub fn wait_until_removed(&self, ids: &[CsId], on_progress: impl FnMut(&JobReport)) -> Result<()> {
        let is_done = |report: &ClusterReport, _: &_| match are_removed(report, ids)? {
            true => Ok(true),
            false => self.0.observer().check_cancelled().map(|()| false),
        };
        let follow = |link: &mut Link| jobs::follow(link, &[Job::Release, Job::Trim], is_done, on_progress);
        self.0.with_link_within(CONNECT_TIMEOUT, follow)
    }

    /// Drains servers, and waits until they have been removed and those that were running have exited. One that is still
    /// listening after 30 s gets a warning.
    pub fn remove(&self, ids: &[CsId], force: bool, on_progress: impl FnMut(&JobReport)) -> Result<()> {
        // An empty server leaves the report as soon as it is drained.
        let before = self.0.with_link_within(CONNECT_TIMEOUT, |link| link.status())?;
        self.drain(ids, force)?;
        self.wait_until_removed(ids, on_progress)?;
        let deadline = Instant::now() + EXIT_TIMEOUT;
        for server in before.cs.iter().filter(|server| server.alive && ids.contains(&server.id)) {
            let Ok(address) = server.addr.parse() else { continue };
            while TcpStream::connect_timeout(&address, PROBE_TIMEOUT).is_ok() {
                if Instant::now() >= deadline {
                    let CsReport { id, host, .. } = server;
                    self.0.observer().warn(&format!(
                        "chunk server {id} has not exited; stop it on host {host} before you delete its repository"
                    ));
                    break;
                }
                std::thread::sleep(PROBE_INTERVAL);
            }
        }
        Ok(())
    }

    /// Returns servers to service. Replicas that have moved are not moved back.
    pub fn cancel_drain(&self, ids: &[CsId]) -> Result<Cancelled> {
        let name = self.0.name()?;
        self.0.with_link_within(CONNECT_TIMEOUT, |link| {
            // The cluster accepts the request in any state, so only the report tells what has changed.
            let report = link.status()?;
            let was = |cs: &CsId, state: CsState| report.cs.iter().any(|c| c.id == *cs && c.state == state);
            let (mut cancelled, mut others) = (Vec::new(), Vec::new());
            for cs in ids {
                if let Err(e) = link.meta(MetaOp::KeepCs { cs: *cs })? {
                    let error = explain_refusal(name, *cs, true, e, &report, &[]);
                    return Err(match cancelled[..] {
                        [] => error,
                        _ => error.context(format!(
                            "removal was cancelled only for chunk servers {}",
                            format_ids(&cancelled)
                        )),
                    });
                }
                if was(cs, CsState::Releasing) { cancelled.push(*cs) } else { others.push(*cs) }
            }
            let maintenance_ended = others.iter().copied().filter(|cs| was(cs, CsState::Maintenance)).collect();
            Ok(Cancelled { cancelled, were_not_draining: others, maintenance_ended })
        })
    }

    /// Finds what would be interrupted if these stopped now, along with the servers in maintenance. Each of `which` is the
    /// name of a host or the id of a chunk server. Nothing is changed.
    pub fn check_stop(&self, which: &[&str]) -> Result<StopCheck> {
        self.check_stop_beside(which, &[])
    }

    /// Like [`Self::check_stop`], for a caller that keeps the hosts `staying` from stopping although they are in maintenance.
    pub fn check_stop_beside(&self, which: &[&str], staying: &[&str]) -> Result<StopCheck> {
        self.0.with_link_within(CONNECT_TIMEOUT, registration::wait)?;
        let (name, mut hosts) = (self.0.name()?, self.0.hosts().list()?);
        let servers = hosts.iter_mut().filter(|host| staying.contains(&&*host.name)).flat_map(|host| &mut host.cs);
        for server in servers.filter(|server| server.state == CsState::Maintenance) {
            server.state = if server.trouble.is_empty() { CsState::Active } else { CsState::Failed };
        }
        self.0.with_link_within(CONNECT_TIMEOUT, |link| stop_check::check(link, name, &hosts, which))
    }

    /// Keeps the data of servers from being re-replicated, however long they are offline. It fails if [`Self::check_stop`]
    /// finds that stripes would be unreadable. For any other obstacle, the observer is warned and has to confirm.
    pub fn start_maintenance(&self, which: &[&str]) -> Result<Maintenance> {
        self.change_maintenance(which, true, |cs| MetaOp::MaintainCs { cs })
    }

    /// Like [`Self::start_maintenance`], without the check.
    pub fn force_maintenance(&self, which: &[&str]) -> Result<Maintenance> {
        self.change_maintenance(which, false, |cs| MetaOp::MaintainCs { cs })
    }

    pub fn end_maintenance(&self, which: &[&str]) -> Result<Vec<CsId>> {
        Ok(self.change_maintenance(which, false, |cs| MetaOp::KeepCs { cs })?.servers)
    }

    fn confirm_stop(&self, which: &[&str]) -> Result<()> {
        let (obstacles, observer) = (self.check_stop(which)?.obstacles, self.0.observer());
        if let Some(obstacle) = obstacles.iter().find(|obstacle| obstacle.is_about_stripes()) {
            bail_as!(
                InUse,
                "{obstacle}. {STOP_REMEDY}; to accept the outage, use `pstorage maintenance start --force`"
            );
        } else if obstacles.is_empty() {
            return Ok(());
        }
        let (names, all) = (which.join(", "), Vec::from_iter(obstacles.iter().map(Obstacle::to_string)).join("; "));
        observer.warn(&format!("do not stop {names} now, because {all}. {STOP_REMEDY}"));
        Ok(observer.confirm("Start the maintenance anyway?")?)
    }

    fn change_maintenance(&self, which: &[&str], is_checked: bool, op: fn(CsId) -> MetaOp) -> Result<Maintenance> {
        let name = self.0.name()?;
        let select = |link: &mut Link| select_for_maintenance(name, &*link.status()?, which);
        let ids = self.0.with_link_within(CONNECT_TIMEOUT, select)?;
        // No session is open meanwhile, because it would expire during a question.
        if is_checked {
            self.confirm_stop(which)?;
        }
        self.0.with_link_within(CONNECT_TIMEOUT, |link| {
            let (report, stripes) = (link.status()?, Leader::of(link)?.encoding_status()?);
            for cs in ids.iter().copied() {
                if let Err(e) = link.meta(op(cs))? {
                    return Err(ErrorKind::from(&e).error(format!(
                        "failed to change chunk server {cs}: {e}; run `pstorage -c {name} status` to see the state of all servers"
                    )));
                }
            }
            let weak_chunks = report.single + report.degraded + report.standby + report.blocked;
            Ok(Maintenance { servers: ids, is_degraded: weak_chunks + encoding::incomplete_stripes(&stripes) > 0 })
        })
    }
}

fn need_of_removal(report: &SpaceReport, ids: &[CsId], new: Option<&NewDisk>) -> Option<Need> {
    let old = report.servers.iter().find(|server| ids.contains(&server.cs) && server.state != ServerState::Excluded)?;
    let with_new = new.map(|NewDisk { host, bytes }| {
        let on_host = report.servers.iter().find(|server| server.host == *host).and_then(|server| server.site.clone());
        let tier = old.site.as_ref().map_or(0, |site| site.tier);
        with_new_server(report, host, &Site { tier, ..on_host.unwrap_or_default() }, *bytes)
    });
    let servers = plural::select(ids.len(), "server", "servers");
    Some(Need {
        action: format!("removing chunk {servers} {}", format_ids(ids)),
        work: Work::Removal,
        accuracy: Accuracy::About,
        estimate: Estimate::for_removal(with_new.as_ref().unwrap_or(report), ids),
    })
}

fn select_for_maintenance(name: &str, report: &ClusterReport, which: &[&str]) -> anyhow::Result<Vec<CsId>> {
    let mut ids: Vec<CsId> = vec![];
    for word in which {
        let named: Vec<_> = report.cs.iter().filter(|c| c.host == *word || c.id.0.to_string() == *word).collect();
        ensure_as!(
            NotFound,
            !named.is_empty(),
            "cluster `{name}` has no chunk server or host `{word}`; see `pstorage -c {name} stat`"
        );
        let before = ids.len();
        ids.extend(named.iter().filter(|c| c.state != CsState::Releasing).map(|c| c.id));
        ensure_as!(
            InUse,
            ids.len() > before,
            "`{word}` is being removed; cancel that first with `pstorage -c {name} cs remove -U {}`",
            named[0].id
        );
    }
    Ok(ids)
}

/// Joins ids as they appear in messages.
pub fn format_ids(ids: &[CsId]) -> String {
    ids.iter().map(|cs| cs.0.to_string()).collect::<Vec<_>>().join(", ")
}

fn explain_refusal(
    name: &str,
    cs: CsId,
    undo: bool,
    e: MetaError,
    r: &ClusterReport,
    schemes: &[(encoding::Scheme, u64)],
) -> anyhow::Error {
    let stays = |c: &&CsReport| c.id != cs && c.state == CsState::Active;
    let run = r.cs.iter().filter(stays).count();
    let kind = ErrorKind::from(&e);
    let shards = schemes.iter().map(|(scheme, _)| scheme.shards()).max().unwrap_or(0);
    kind.error(match e {
        MetaError::NoCs => {
            format!("cluster `{name}` has no chunk server {}; `pstorage -c {name} status` lists its servers", cs.0)
        }
        MetaError::TooFewCs if shards > 0 => format!(
            "cannot remove chunk server {}: stripes need up to {shards} failure domains, and files need {} on \
             separate hosts, but too few would remain with the {}. Add one first with `pstorage -c \
             {name} cs create -r DIR`, set a scheme with fewer shards, or use -f to leave on it what cannot be moved yet", cs.0, plural::count(r.norm, "replica"), plural::count(run, "other chunk server")),
        MetaError::TooFewCs => format!(
            "cannot remove chunk server {}: files need {} on separate hosts, but only \
             {} running. Add one first with `pstorage -c {name} cs create -r DIR`, or use -f to \
             leave the replicas that cannot be moved on it until they can", cs.0, plural::count(r.norm, "replica"), plural::phrase(run, "other chunk server is", "other chunk servers are")),
        MetaError::CsFull => {
            let holds = r.cs.iter().find(|c| c.id == cs).map_or(0, |c| c.allocated);
            let free: u64 = r.cs.iter().filter(stays).map(|c| c.capacity.saturating_sub(c.allocated)).sum();
            format!(
                "cannot remove chunk server {}: it holds {}, but the other servers have only {} free, and 5 \
                 % of each disk is reserved. Add a server first with `pstorage -c {name} cs create -r DIR`, or \
                 delete files",
                cs.0,
                units::bytes(holds),
                units::bytes(free)
            )
        }
        e if undo => format!("cannot cancel the removal of chunk server {}: {e}", cs.0),
        e => format!("cannot remove chunk server {}: {e}", cs.0),
    })
}

/// Whether all of these servers have been removed. Fails if the removal of one was cancelled.
fn are_removed(r: &ClusterReport, ids: &[CsId]) -> anyhow::Result<bool> {
    let mut there = r.cs.iter().filter(|c| ids.contains(&c.id));
    if let Some(c) = there.clone().find(|c| c.state != CsState::Releasing) {
        bail!("the removal of chunk server {} was cancelled by another command", c.id);
    }
    Ok(there.next().is_none())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hosts::replicas::tests::space;

    #[test]
    fn a_removal_counts_a_new_disk_and_is_announced_only_once() {
        let mut report = space("h1:30/50 h1:30/50 h2:60/500 h3:60/500");
        let lacking =
            |report: &SpaceReport, new| need_of_removal(report, &[CsId(0)], new).map(|need| need.estimate.lacking());
        let on = |host: &str| NewDisk { host: host.into(), bytes: 10 };
        let own = on("h1");
        let other = on("h2");
        assert_eq!([None, Some(&own), Some(&other)].map(|new| lacking(&report, new)), [Some(10), Some(0), Some(10)]);
        report.servers[0].state = ServerState::Excluded;
        assert_eq!(lacking(&report, None), None);
    }
}
