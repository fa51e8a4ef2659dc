//! The disks of the chunk servers: their health, their removal and their replacement.

pub mod host_requests;
mod removal;

use crate::jobs::JobReport;
use crate::servers::{CsId, registration};
use crate::{Cluster, Result};
use session::disks::requests::{Action, Reply, Request};
use session::disks::{self, Cache};
use session::link::Link;
use session::records::requests::{self, Outcome};
use session::{bail_as, error_as};
use std::collections::BTreeMap;
use std::mem::replace;
use std::time::{Duration, Instant};
use volume_admin::volumes;
use wire::status::{CsReport, CsState};

pub use host_requests::{CheckedDisk, UnusedDevice};
pub use removal::{NewDisk, is_removable};
pub use session::disks::requests::Candidate;
pub use session::disks::{Device, Health, Record};

/// How long replicas may be without a place before a removal warns.
const STUCK_AFTER: Duration = Duration::from_secs(10);

/// The disk of one chunk server.
#[derive(Clone, Debug)]
pub struct Disk {
    pub server: CsReport,
    /// `None` if its host has published nothing.
    pub record: Option<Record>,
}

impl Disk {
    /// False also if its host has published nothing.
    pub fn is_encrypted(&self) -> bool {
        self.record.as_ref().is_some_and(|record| record.encrypted)
    }

    /// Pairs servers with their records, sorted by host and id.
    pub fn join(servers: &[CsReport], records: &BTreeMap<CsId, Record>) -> Vec<Disk> {
        let disk = |server: &CsReport| Disk { server: server.clone(), record: records.get(&server.id).cloned() };
        let mut all = Vec::from_iter(servers.iter().map(disk));
        all.sort_by(|a, b| (a.host(), a.server.id).cmp(&(b.host(), b.server.id)));
        all
    }

    /// A new leader does not know the host of a server that is down.
    pub fn host(&self) -> &str {
        self.record.as_ref().filter(|_| self.server.host.is_empty()).map_or(&self.server.host, |record| &record.host)
    }

    pub fn devices(&self) -> &[Device] {
        self.record.as_ref().map_or(&[], |record| &record.devices)
    }

    /// Returns the worst health of its devices, and the reason unless that is [`Health::Ok`].
    pub fn health(&self) -> (Health, Option<&str>) {
        let unknown = |reason| (Health::Unknown, Some(reason));
        match (&self.record, self.devices().iter().max_by_key(|device| device.health)) {
            (None, _) => unknown("its host does not run `pstorage disk monitor`"),
            (_, None) => unknown("no block device was found for its directory"),
            (_, Some(worst)) if worst.health != Health::Ok => (worst.health, worst.reason.as_deref()),
            (Some(record), _) if record.is_stale() => unknown("its host has stopped reporting"),
            _ if !self.server.alive || self.server.state == CsState::Failed => {
                unknown("its chunk server is down or has failed")
            }
            _ => (Health::Ok, None),
        }
    }
}

/// See [`Cluster::disks`].
pub struct Disks<'a>(pub(crate) &'a Cluster);

fn list(link: &mut Link) -> anyhow::Result<Vec<Disk>> {
    let mut cache = Cache::default();
    cache.update(link)?;
    Ok(Disk::join(&link.status()?.cs, &cache.records()))
}

fn find(link: &mut Link, id: CsId) -> anyhow::Result<Disk> {
    let found = list(link)?.into_iter().find(|disk| disk.server.id == id);
    found.ok_or_else(|| error_as!(NotFound, "there is no chunk server {id}; `pstorage disk list` shows the ids"))
}

impl Disks<'_> {
    pub fn get(&self, id: CsId) -> Result<Disk> {
        self.0.with_link(|link| find(link, id))
    }

    pub fn list(&self) -> Result<Vec<Disk>> {
        self.0.with_link(list)
    }

    /// Fails if the removal of these servers could lose data or reduce its redundancy.
    pub fn check_removal(&self, ids: &[CsId]) -> Result<()> {
        self.0.with_link(|link| check(link, ids, None).map(drop))
    }

    /// Like [`Self::check_removal`], as if `new` had been added.
    pub fn check_replacement(&self, old: CsId, new: &NewDisk) -> Result<()> {
        self.0.with_link(|link| check(link, &[old], Some(new)).map(drop))
    }

    /// Tells the observer what the replicas of these servers need elsewhere, and asks if that is lacking even with a `new` disk.
    pub fn confirm_space(&self, ids: &[CsId], new: Option<&NewDisk>) -> Result<()> {
        let need = self.0.servers().need_of_removal(ids, new)?;
        Ok(need.map_or(Ok(()), |need| need.confirm(self.0.observer()))?)
    }

    /// Starts to drain the servers, dead or alive, or changes nothing if one cannot be removed. Ids that the cluster does not
    /// have are skipped. The disk monitors of their hosts unregister them afterwards. It asks no question; see
    /// [`Self::confirm_space`].
    pub fn start_removal(&self, ids: &[CsId]) -> Result<()> {
        let leaving = self.0.with_link(|link| check(link, ids, None))?;
        let serving = leaving.iter().map(|disk| &disk.server).filter(|server| server.state != CsState::Releasing);
        let serving = Vec::from_iter(serving.map(|server| server.id));
        for (count, id) in serving.iter().enumerate() {
            // The leader also considers tiers and failure domains above the host.
            if let Err(refusal) = self.0.servers().drain_confirmed(&[*id], false) {
                self.0.servers().cancel_drain(&serving[..count])?;
                return Err(refusal);
            }
        }
        self.0.with_link(|link| leaving.iter().try_for_each(|disk| request_release(link, disk)))
    }

    /// Like [`Self::start_removal`], and waits until the servers are gone. It can be repeated after an interruption.
    pub fn remove(&self, ids: &[CsId], mut on_progress: impl FnMut(&JobReport)) -> Result<()> {
        self.start_removal(ids)?;
        let (mut stuck_since, mut has_warned) = (None, false);
        self.0.servers().wait_until_removed(ids, |job| {
            stuck_since = (job.stuck > 0).then(|| stuck_since.unwrap_or_else(Instant::now));
            if stuck_since.is_some_and(|since| since.elapsed() > STUCK_AFTER) && !replace(&mut has_warned, true) {
                self.0.observer().warn(
                    "no other chunk server can take some replicas. Add a disk or a host, or lower the replicas of files and \
                     volumes that have more than `/`. To keep the disks instead, interrupt this, and run `pstorage host remove \
                     --cancel HOST` or `pstorage cs remove --undo ID`",
                );
            }
            on_progress(job);
        })?;
        self.0.with_link(disks::forget_removed)
    }

    /// Has the host of the server `old` check whether its device or mount point `path` can replace that disk.
    pub fn check_on_host(&self, old: CsId, path: &str) -> Result<Candidate> {
        match self.ask_host(old, Action::Check { path: path.into() })? {
            Reply::Checked(candidate) => Ok(candidate),
            other => Err(unexpected(&other)),
        }
    }

    /// Has the host of the server `old` add `path` and start the removal, and returns the id of the new server. `disk` is the
    /// [`Candidate::disk`] that the user has confirmed. A device with a signature is always refused.
    pub fn replace_on_host(&self, old: CsId, path: &str, disk: &str) -> Result<CsId> {
        match self.ask_host(old, Action::Replace { path: path.into(), disk: disk.into() })? {
            Reply::Added(new) => Ok(new),
            other => Err(unexpected(&other)),
        }
    }

    fn ask_host(&self, cs: CsId, action: Action) -> Result<Reply> {
        self.0.require_server_key()?;
        self.0.with_link(|link| {
            let disk = find(link, cs)?;
            let host = disk.host();
            match requests::ask(link, &cs.to_string(), action)? {
                Outcome::Replied(Reply::Failed(why)) => bail_as!(InvalidInput, "host {host}: {why}"),
                Outcome::Replied(reply) => Ok(reply),
                Outcome::Withdrawn => bail_as!(
                    Busy,
                    "the disk monitor on host {host} does not respond, so nothing was changed; run `pstorage disk replace \
                     {cs} PATH` on that host"
                ),
                Outcome::Unfinished => Err(unfinished(host)),
            }
        })
    }
}

/// Asks the disk's monitor, if there is one, to unregister it. The monitor of a joined host may have yet to publish a new disk.
fn request_release(link: &mut Link, disk: &Disk) -> anyhow::Result<()> {
    if disk.record.is_some() || crate::hosts::has_joined(link, disk.host())? {
        Request::submit(link, disk.server.id, Action::Release)?;
    }
    Ok(())
}

fn unfinished(host: &str) -> anyhow::Error {
    error_as!(TimedOut, "host {host} has not finished; see `pstorage disk list`")
}

fn unexpected(reply: &impl std::fmt::Debug) -> crate::Error {
    anyhow::anyhow!("unexpected reply from the disk monitor: {reply:?}").into()
}

/// Returns those of the disks that the cluster has.
fn check(link: &mut Link, ids: &[CsId], new: Option<&NewDisk>) -> anyhow::Result<Vec<Disk>> {
    registration::wait(link)?;
    let layout = volumes::by_inode(link, volume::ROOT)?.layout;
    let stripes = session::leader::Leader::of(link)?.encoding_status()?;
    let all = list(link)?;
    let sites = session::monitor::Monitor::of(&link.at, &link.group).poll()?.sites;
    removal::check_all(&all, ids, new, &layout, link.status()?.offline, Some(&stripes), &sites)?;
    Ok(all.into_iter().filter(|disk| ids.contains(&disk.server.id)).collect())
}
