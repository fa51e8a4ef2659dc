//! Keeps this host's copies of the cluster's targets current.
//!
//! Reading the targets needs a session, which costs a commit. The event log shows without one whether they may have changed.

use anyhow::{Context, Result};
use backup_volumes::Targets;
use session::cluster::ClusterSpec;
use session::leader::Leader;
use session::observer::Unattended;
use std::sync::Arc;
use std::time::{Duration, Instant};
use wire::events::Kind;
use wire::status::EventReport;

const EVENTS_MAX: u32 = 256;
const RETRY_DELAY: Duration = Duration::from_secs(300);

#[derive(Default)]
pub(crate) struct TargetCopies {
    /// The sequence number of the newest event that the copies reflect.
    seen: Option<u64>,
    failed_at: Option<Instant>,
}

impl TargetCopies {
    /// A failure must not stop the schedules, so it is only logged.
    pub fn poll(&mut self, at: &ClusterSpec, leader: &mut Leader) {
        if self.failed_at.is_some_and(|time| time.elapsed() < RETRY_DELAY) {
            return;
        }
        let result = self.refresh(at, leader).context("cannot update this host's copies of the backup targets");
        self.failed_at = result.inspect_err(|e| tracing::warn!("{e:#}")).err().map(|_| Instant::now());
    }

    fn refresh(&mut self, at: &ClusterSpec, leader: &mut Leader) -> Result<()> {
        let events = leader.newest_events(self.seen.unwrap_or(0).saturating_sub(1), EVENTS_MAX)?;
        if may_have_changed(self.seen, &events) {
            Targets::new(at, Arc::new(Unattended)).refresh_copies()?;
        }
        self.seen = events.last().map(|event| event.seq);
        Ok(())
    }
}

/// `events` starts with the event `seen`, unless some were missed or the metadata has been restored.
fn may_have_changed(seen: Option<u64>, events: &[EventReport]) -> bool {
    let is_continuous = seen.is_some() && events.first().map(|event| event.seq) == seen;
    !is_continuous || events[1..].iter().any(|event| event.kind == Kind::Backup.name())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_event_about_backups_or_a_gap_in_the_log_causes_a_refresh() {
        let event = |seq, kind: Kind| EventReport { kind: kind.name().into(), ..EventReport::new(seq, 0, "") };
        let events = [event(7, Kind::Backup), event(8, Kind::BackupFailed), event(9, Kind::Backup)];
        assert!(!may_have_changed(Some(7), &events[..2]));
        assert!(may_have_changed(Some(7), &events));
        assert!(may_have_changed(Some(6), &events[1..2]));
        assert!(may_have_changed(Some(7), &[]) && may_have_changed(None, &[]));
    }
}
