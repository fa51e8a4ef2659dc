//! Scrubs this metadata server's log on disk, and replaces corrupt files by writing a snapshot and purging the log
//! behind it.

use crate::MetaServer;
use host::node::Effects;
use meta_state::messages;
use types::{Nanos, NodeId};
use wire::Msg;
use wire::events::{self, Kind};
use wire::integrity::IntegrityMsg;

/// Interval between checks of all log files. They are few and small compared with a chunk server's data.
const CHECK_INTERVAL: Nanos = Nanos::from_secs(86_400);
/// Delay of the first check after startup.
const FIRST_CHECK_DELAY: Nanos = Nanos::from_secs(600);
/// Interval between attempts to purge a corrupt log.
const PURGE_RETRY_INTERVAL: Nanos = Nanos::from_secs(2);

/// The schedule of log checks and purges.
#[derive(Debug)]
pub(crate) struct LogScrub {
    check: Nanos,
    purge: Nanos,
    /// True while a corrupt file is still part of the log.
    corrupt: bool,
    /// The latest manual scrub that this server took part in.
    run: u64,
}
impl LogScrub {
    pub fn new(now: Nanos) -> LogScrub {
        LogScrub { check: now + FIRST_CHECK_DELAY, purge: now, corrupt: false, run: 0 }
    }
}

impl MetaServer {
    /// Starts a check or purge if one is due. A manual scrub also triggers a check.
    pub(crate) fn step_log_scrub(&mut self) {
        let run = self.scrub_run();
        if run > self.log_scrub.run || self.now >= self.log_scrub.check {
            self.log_scrub.run = run;
            self.log_scrub.check = self.now + CHECK_INTERVAL;
            self.consensus.check_log();
        }
        if self.log_scrub.corrupt && self.now >= self.log_scrub.purge {
            self.log_scrub.purge = self.now + PURGE_RETRY_INTERVAL;
            // If nothing was applied since the last snapshot, the purge waits for the next entry.
            self.snapshots.request_purge(self.state.position().index);
            self.consensus.check_log();
        }
    }
    /// Handles the result of a log check.
    pub(crate) fn on_log_checked(&mut self, found: &[consensus::Corruption], fx: &mut Effects) {
        let new = !found.is_empty() && !self.log_scrub.corrupt;
        let over = found.is_empty() && self.log_scrub.corrupt;
        self.log_scrub.corrupt = !found.is_empty();
        let me = self.cfg.id;
        if let Some(d) = found.first().filter(|_| new) {
            self.report_event(messages::log_corrupt(me, found.len(), &d.file, d.offset, &d.what), fx);
        } else if over {
            self.report_event(messages::log_repaired(me), fx);
        }
    }
    /// Adds an event from the host process to the cluster's event log.
    pub fn notice(&mut self, kind: Kind, text: &str, fx: &mut Effects) {
        self.report_text(kind, format!("metadata server {}: {text}", self.cfg.id), fx);
    }
    /// Logs an event about this server, and passes it to the leader for the cluster's event log.
    pub(crate) fn report_event(&mut self, record: meta_state::EventRecord, fx: &mut Effects) {
        let record = record.about(self.cfg.id);
        self.log.push(record.text());
        match self.leader_hint.filter(|l| *l != self.cfg.id) {
            Some(leader) => {
                fx.send.push((NodeId::Mds(leader), Msg::Integrity(IntegrityMsg::Event { text: record.line() })))
            }
            None => self.propose_event(record),
        }
    }
    fn report_text(&mut self, kind: Kind, text: String, fx: &mut Effects) {
        let line = events::format_line(kind, self.cfg.id, &text);
        self.log.push(text);
        match self.leader_hint.filter(|l| *l != self.cfg.id) {
            Some(leader) => fx.send.push((NodeId::Mds(leader), Msg::Integrity(IntegrityMsg::Event { text: line }))),
            None => self.event_line(line),
        }
    }
}
