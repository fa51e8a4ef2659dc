//! Lists the deleted volumes that can still be restored.

use crate::leader::Leader;
use crate::monitor::Connection;
use anyhow::Result;
use std::collections::BTreeMap;
use types::InodeId;
use wire::volume::VolumeMsg;
use wire::volume::deleted::DeletedSummary;

impl Connection {
    /// Returns `None` if the server is no longer the leader. A release that does not list them keeps none.
    pub fn deleted_volumes(&mut self) -> Result<Option<Vec<DeletedSummary>>> {
        let (mut all, mut position) = (Vec::new(), self.serves_deleted_volumes().then(Vec::new));
        while let Some(after) = position {
            let VolumeMsg::Deleted { volumes, next } = self.query_volumes(VolumeMsg::ListDeleted { after })? else {
                return Ok(None);
            };
            all.extend(volumes);
            position = next;
        }
        Ok(Some(all))
    }
}

impl Leader {
    /// Returns the deleted volumes in the key's scope, oldest first.
    pub fn deleted_volumes(&mut self) -> Result<Vec<DeletedSummary>> {
        self.call(|_| true, Connection::deleted_volumes)
    }

    /// Returns the names that the deleted volumes had.
    pub fn deleted_volume_names(&mut self) -> Result<BTreeMap<InodeId, String>> {
        let all = self.deleted_volumes()?.into_iter();
        Ok(all.map(|volume| (volume.ino, String::from_utf8_lossy(&volume.name.volume).into())).collect())
    }
}
