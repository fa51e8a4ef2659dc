//! Reads the health and the load of volumes from the leader.

use super::health::{self, Health};
use super::{Load, VolumeSummary};
use anyhow::Result;
use session::monitor::Connection;
use std::collections::BTreeMap;
use types::InodeId;
use types::snapshots::StoreId;
use wire::volume::StoreSummary;
use wire::volume::status::{Part, VolumeStatus};

#[derive(Clone, PartialEq, Debug)]
pub struct Status {
    pub health: Health,
    /// A sentence that says why the volume is not healthy.
    pub reason: Option<String>,
    /// `None` if it is unknown, for example because a gateway of release 0.3 has the volume open.
    pub load: Option<Load>,
}

/// The status of some volumes at one moment. The default knows nothing.
#[derive(Default)]
pub struct Statuses {
    pub(super) volumes: BTreeMap<InodeId, VolumeStatus>,
    /// The csnap stores, by their ids.
    pub(super) stores: BTreeMap<u128, StoreSummary>,
    is_leader_old: bool,
}

/// Returns a name that sorts before `name`, with no valid name between them.
pub(super) fn name_before(name: &[u8]) -> Vec<u8> {
    name.split_last().map(|(last, start)| [start, &[last.saturating_sub(1), u8::MAX]].concat()).unwrap_or_default()
}

impl Statuses {
    /// The volumes must be sorted by name. After an error, the connection must not be used again.
    pub fn read(leader: &mut Connection, volumes: &[VolumeSummary]) -> Result<Statuses> {
        let mut all = Statuses { is_leader_old: !leader.serves_volume_status(), ..Statuses::default() };
        if let Some((first, last)) = volumes.first().zip(volumes.last()).filter(|_| !all.is_leader_old) {
            all.volumes = leader.volume_statuses(&name_before(&first.name), Some(&last.name))?;
        }
        if all.volumes.values().any(|volume| !volume.stores.is_empty()) {
            let with_id = |store: StoreSummary| Some((StoreId::parse(str::from_utf8(&store.name).ok()?)?.0, store));
            all.stores = leader.stores()?.into_iter().filter_map(with_id).collect();
        }
        Ok(all)
    }

    pub fn of(&self, volume: &VolumeSummary) -> Status {
        let Some(status) = self.volumes.get(&volume.ino) else {
            let reason = match self.is_leader_old {
                true => {
                    "The release of the metadata leader does not report the health of volumes; upgrade the metadata servers."
                }
                false => "The volume or the metadata leader has just changed; try again.",
            };
            return Status { health: Health::Unknown, reason: Some(reason.into()), load: None };
        };
        let name = || String::from_utf8_lossy(&volume.name);
        let of_stores = status.stores.iter().filter_map(|(id, part)| health::of_store(self.stores.get(id), *part));
        let has_csnap_store = status.stores.iter().any(|(_, part)| *part == Part::Store);
        let (health, reason) = of_stores
            .chain(status.incomplete.as_ref().map(|operation| health::of_interruption(&name(), operation)))
            .chain(status.fault.map(|fault| health::of_fault(&name(), fault, has_csnap_store)))
            .max_by_key(|(health, _)| *health)
            .unzip();
        Status { health: health.unwrap_or(Health::Healthy), reason, load: status.load.map(Load::from) }
    }
}
