//! Lists the cluster's backup schedules.

use crate::leader::Leader;
use crate::monitor::Connection;
use anyhow::Result;
use wire::volume::VolumeMsg;
use wire::volume::backups::ScheduleListing;

impl Connection {
    /// Returns `None` if the server is no longer the leader. A release that does not list them has none.
    pub fn backup_schedules(&mut self) -> Result<Option<ScheduleListing>> {
        if !self.serves_backups() {
            return Ok(Some(ScheduleListing::default()));
        }
        let reply = self.query_volumes(VolumeMsg::ListBackupSchedules)?;
        Ok(if let VolumeMsg::BackupSchedules(listing) = reply { Some(listing) } else { None })
    }
}

impl Leader {
    /// It needs a key that may monitor the cluster.
    pub fn backup_schedules(&mut self) -> Result<ScheduleListing> {
        crate::keys::check_message(self.name(), &VolumeMsg::ListBackupSchedules.into())?;
        self.call(|_| true, Connection::backup_schedules)
    }
}
