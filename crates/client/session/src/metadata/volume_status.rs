//! Asks for the health, the load, the placement and the events of single volumes.
//!
//! Each call needs [`Connection::serves_volume_status`], and fails if the server is no longer the leader.

use crate::ensure_as;
use crate::monitor::Connection;
use anyhow::{Result, bail};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use types::{CsId, InodeId};
use wire::status::EventReport;
use wire::volume::VolumeMsg;
use wire::volume::status::{
    AUDIT_LEVEL, Holdings, PlacementCursor, StatusReply, StatusRequest, VolumeLoad, VolumeStatus,
};

/// If the leader needs longer to examine the chunks, the health is unknown. The next listing continues the work.
const SCAN_TIMEOUT: Duration = Duration::from_secs(2);
const UNEXPECTED: &str = "unexpected reply from the cluster: expected the status of volumes";

impl Connection {
    fn query_status(&mut self, request: StatusRequest) -> Result<StatusReply> {
        match self.query_volumes(VolumeMsg::StatusRequest(request))? {
            VolumeMsg::StatusReply(reply) => Ok(reply),
            _ => bail!("the metadata leader has changed; try again"),
        }
    }

    /// Lists the volumes whose names sort after `after`, up to and including `last`.
    pub fn volume_statuses(&mut self, after: &[u8], last: Option<&[u8]>) -> Result<BTreeMap<InodeId, VolumeStatus>> {
        let (mut all, mut position, started) = (BTreeMap::new(), Some(after.to_vec()), Instant::now());
        while let Some(after) = position.clone() {
            let may_repeat = started.elapsed() < SCAN_TIMEOUT;
            match self.query_status(StatusRequest::List { after, last: last.map(Vec::from), may_repeat })? {
                StatusReply::Pending if may_repeat => {}
                StatusReply::Volumes { volumes, next } => {
                    all.extend(volumes.into_iter().map(|volume| (volume.ino, volume)));
                    position = next;
                }
                _ => bail!(UNEXPECTED),
            }
        }
        Ok(all)
    }

    /// Returns the busy volumes, and with `None` those whose load is unknown. All others are idle.
    pub fn volume_loads(&mut self) -> Result<Vec<(InodeId, Option<VolumeLoad>)>> {
        let (mut all, mut position) = (Vec::new(), Some(InodeId::NONE));
        while let Some(after) = position {
            let StatusReply::Loads { loads, next } = self.query_status(StatusRequest::ListLoads { after })? else {
                bail!(UNEXPECTED);
            };
            all.extend(loads);
            position = next;
        }
        Ok(all)
    }

    /// Returns the number of a volume's own chunks, and what each server stores of it.
    pub fn volume_placement(&mut self, ino: InodeId) -> Result<(u32, BTreeMap<CsId, Holdings>)> {
        let (mut all, mut from) = (BTreeMap::<CsId, Holdings>::new(), PlacementCursor::default());
        loop {
            let reply = self.query_status(StatusRequest::Placement { ino, from })?;
            let StatusReply::Placement { chunks, servers, next } = reply else { bail!(UNEXPECTED) };
            for (cs, more) in servers {
                let sum = all.entry(cs).or_default();
                sum.replicas += more.replicas;
                sum.shards += more.shards;
                sum.inherited += more.inherited;
            }
            let Some(next) = next else { return Ok((chunks, all)) };
            from = next;
        }
    }

    /// Returns a volume's events with sequence numbers above `after`. A follower answers this too.
    pub fn volume_events(&mut self, volume: &str, after: u64) -> Result<Vec<EventReport>> {
        match self.query_status(StatusRequest::Events { volume: volume.into(), after })? {
            StatusReply::Events(events) => Ok(events),
            _ => bail!(UNEXPECTED),
        }
    }

    /// Returns the records of the audit log with numbers above `after`, oldest first. It reads backwards, and stops once the
    /// records so far satisfy `is_enough`. It needs [`Self::serves_audit_log`], and a follower answers it too.
    pub fn audit_log(
        &mut self,
        volume: Option<&str>,
        after: u64,
        is_enough: impl Fn(&[EventReport]) -> bool,
    ) -> Result<Vec<EventReport>> {
        let mut all = Vec::new();
        let mut position = Some(u64::MAX);
        while let Some(before) = position {
            let reply = self.query_status(StatusRequest::Audit { volume: volume.map(Into::into), before })?;
            ensure_as!(
                Unsupported,
                reply != StatusReply::NoAuditLog,
                "the audit log needs feature level {AUDIT_LEVEL}; upgrade all servers and run `pstorage upgrade finalize`"
            );
            let StatusReply::Audit { events, next } = reply else { bail!(UNEXPECTED) };
            all.splice(..0, events.into_iter().filter(|event| event.seq > after));
            position = next.filter(|next| *next > after && !is_enough(&all));
        }
        Ok(all)
    }
}
