//! Records each claim on its volume or directory, and keeps that record current.

use super::Controller;
use crate::error::Result;
use crate::operations::{repeat, step};
use crate::plan::claims;
use crate::plan::names::{DIRECTORIES, Storage};
use crate::plan::release::items;
use kube_api::Api;
use manage::Cluster;
use manage::volumes::Claim;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_secs(60);

pub fn claim_of(cluster: &Cluster, storage: Storage) -> manage::Result<Option<Claim>> {
    match storage {
        Storage::Volume(name) => cluster.volumes().claim(name),
        Storage::Directory(name) => cluster.files().subdirectory_claim(DIRECTORIES, name),
    }
}

impl Controller {
    /// A repeated request leaves the record alone, which may have been completed since.
    pub(super) fn record_new_claim(&self, storage: Storage, claim: Claim) -> Result<()> {
        if claim_of(&self.cluster, storage)?.is_none_or(|old| old.persistent_volume != claim.persistent_volume) {
            self.record_claim(storage, claim)?;
        }
        self.has_new_claim.store(true, Ordering::Relaxed);
        Ok(())
    }

    fn record_claim(&self, storage: Storage, claim: Claim) -> Result<()> {
        let claim = Claim { recorded: session::keys::unix_time(), ..claim };
        match storage {
            Storage::Volume(name) => self.cluster.volumes().record_claim(name, &claim)?,
            Storage::Directory(name) => self.cluster.files().record_subdirectory_claim(DIRECTORIES, name, &claim)?,
        }
        step(format_args!("recorded the claim {claim} of {}", storage.name()));
        Ok(())
    }

    pub fn watch_claims(&self, api: &Api) -> ! {
        let (mut recorded, mut due, mut failures) = (BTreeMap::new(), Instant::now(), Vec::new());
        repeat("claims", || {
            if Instant::now() >= due {
                failures = self.update_claims(api, &mut recorded).unwrap_or_else(|e| vec![format!("{e:#}")]);
                due = Instant::now() + INTERVAL;
            }
            // The PersistentVolume should exist by the next round.
            if self.has_new_claim.swap(false, Ordering::Relaxed) {
                due = Instant::now();
            }
            failures.clone()
        })
    }

    /// A record is never removed, because an empty list is also what a rebuilt Kubernetes returns. `recorded` has the claims that
    /// the cluster is known to have, by volume id. Returns the failures.
    fn update_claims(&self, api: &Api, recorded: &mut BTreeMap<String, Claim>) -> anyhow::Result<Vec<String>> {
        let volumes = api.get("/api/v1/persistentvolumes?resourceVersion=0")?;
        let (before, mut failures) = (std::mem::take(recorded), Vec::new());
        for (id, claim) in claims::from_persistent_volumes(self.driver.as_str(), items(&volumes["items"])) {
            let Some(storage) = self.prefix.storage(id) else { continue };
            let update = || {
                let changed = claims::update(claim_of(&self.cluster, storage)?, &claim);
                changed.map_or(Ok(()), |claim| self.record_claim(storage, claim))
            };
            if before.get(id) != Some(&claim)
                && let Err(e) = update()
            {
                failures.push(format!("cannot record the claim of {id}: {}", e.message));
            } else {
                recorded.insert(id.into(), claim);
            }
        }
        Ok(failures)
    }
}
