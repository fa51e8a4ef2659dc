//! The queries with which a backup scheduler polls the cluster.

use crate::leader::Leader;
use crate::monitor::Connection;
use anyhow::Result;
use wire::status::EventReport;
use wire::volume::VolumeMsg;
use wire::volume::backups::ScheduleListing;
use wire::{FromMds, Msg, ToMds};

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
    /// Returns the newest events, oldest first, of those whose sequence numbers are above `after`.
    pub fn newest_events(&mut self, after: u64, limit: u32) -> Result<Vec<EventReport>> {
        let parse = |reply| match reply {
            Msg::FromMds(FromMds::Events { current, events, .. }) => Some(current.then_some(events)),
            _ => None,
        };
        self.call(|_| true, |leader| leader.call(Msg::ToMds(ToMds::Events { id: 1, after, limit }), parse))
    }

    /// It needs a key that may monitor the cluster.
    pub fn backup_schedules(&mut self) -> Result<ScheduleListing> {
        crate::keys::check_message(self.name(), &VolumeMsg::ListBackupSchedules.into())?;
        self.call(|_| true, Connection::backup_schedules)
    }
}
