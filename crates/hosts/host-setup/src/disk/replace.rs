//! Replaces a disk. The new one is added first, because a cluster with as many hosts as replicas has no other place for the data.

use super::add::{AddOptions, Added, add_on_host, usable_bytes};
use super::check::{Disk, check, encrypt};
use super::local_servers;
use anyhow::Result;
use manage::Cluster;
use manage::disks::NewDisk;
use session::cluster::ClusterSpec;
use session::observer::Observer;
use session::{bail_as, ensure_as};
use std::path::Path;
use types::CsId;
use volume_admin::volumes::encryption::KeyName;

/// A replacement that has passed all checks.
pub struct Replacement {
    pub disk: Disk,
    at: ClusterSpec,
    tier: u8,
    /// The host name for placement, if the old server has one of its own.
    host: Option<String>,
    has_separate_journal: bool,
    /// `None` if the cluster has the disk already.
    pub new: Option<NewDisk>,
}

impl Replacement {
    /// Checks that `path` on this host can take the data of the server `old`, and changes nothing. The successor of an
    /// encrypted disk is encrypted too, by default with the same key.
    pub fn check(at: &ClusterSpec, old: CsId, path: &Path, wipe: bool, key: Option<KeyName>) -> Result<Replacement> {
        let (cluster, own_host) = (Cluster::new(at.clone()), session::host_name());
        let (mut disk, local) = (check(at.name()?, &[path.into()], wipe)?.remove(0), local_servers(at.name()?)?);
        let added = local.iter().find(|server| Some(&*server.repository) == disk.repository()).map(|s| CsId(s.id));
        ensure_as!(InvalidInput, added != Some(old), "{disk} is the disk of chunk server {old}; specify another one");
        let all = cluster.disks().list()?;
        let (old_disk, old_entry) = (all.iter().find(|d| d.server.id == old), local.iter().find(|s| s.id == old.0));
        if old_disk.is_none() && added.is_none() {
            bail_as!(NotFound, "there is no chunk server {old}; `pstorage disk list` shows the ids");
        }
        let formatted = daemon::disk_registry::read()?.into_iter();
        let old_luks = formatted
            .filter(|entry| old_entry.is_some_and(|old| old.repository == entry.repository))
            .find_map(|e| e.luks);
        let old_key = old_luks.map(|luks| luks.key.parse()).transpose()?;
        if let Some(key) = key.or(old_key).or(old_disk.is_some_and(|old| old.is_encrypted()).then(KeyName::default)) {
            encrypt(std::slice::from_mut(&mut disk), key)?;
        }
        let host = old_entry.and(old_disk).map(|disk| disk.host()).filter(|host| !host.is_empty() && *host != own_host);
        let host = host.map(String::from);
        let is_running = all.iter().any(|disk| Some(disk.server.id) == added && disk.server.alive);
        let new = (!is_running).then(|| NewDisk { host: host.clone().unwrap_or(own_host), bytes: usable_bytes(&disk) });
        match &new {
            Some(new) => cluster.disks().check_replacement(old, new)?,
            None => cluster.disks().check_removal(&[old])?,
        }
        let tier = old_disk.map_or(0, |disk| disk.server.site.tier);
        let has_separate_journal = old_entry.is_some_and(|entry| !entry.journals.is_empty());
        Ok(Replacement { disk, at: at.clone(), tier, host, has_separate_journal, new })
    }

    /// Adds the new disk on the tier of the old one, which the caller then removes.
    pub fn add_disk(&self, program: &Path, observer: &dyn Observer) -> Result<Added> {
        // The cluster is no more exposed than it was with the old server.
        let options = AddOptions { address: None, tier: self.tier, no_password: true };
        let added = add_on_host(&self.at, &self.disk, &options, self.host.clone(), program, observer)?;
        if self.has_separate_journal && added.is_new {
            observer.warn(
                "the old chunk server has its journal on another device, but the new one does not; see pstorage-ssd(7)",
            );
        }
        Ok(added)
    }
}
