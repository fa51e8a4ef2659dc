//! Scrubs this metadata server's log on disk, and replaces corrupt files by writing a snapshot and purging the log
//! behind it.

use crate::MetaServer;
use host::node::Effects;
use types::{Nanos, NodeId};
use wire::Msg;
use wire::events::{self, Kind};
use wire::integrity::Care;

/// Interval between checks of all log files. They are few and small compared with a chunk server's data.
const PERIOD: Nanos = Nanos::from_secs(86_400);
/// Delay of the first check after startup.
const FIRST: Nanos = Nanos::from_secs(600);
/// Interval between attempts to purge a corrupt log.
const AGAIN: Nanos = Nanos::from_secs(2);

/// The schedule of log checks and purges.
#[derive(Debug)]
pub(crate) struct Upkeep {
    check: Nanos,
    purge: Nanos,
    /// True while a corrupt file is still part of the log.
    damaged: bool,
    /// The latest manual scrub that this server took part in.
    run: u64,
}
impl Upkeep {
    pub fn new(now: Nanos) -> Upkeep {
        Upkeep { check: now + FIRST, purge: now, damaged: false, run: 0 }
    }
}

impl MetaServer {
    /// Starts a check or purge if one is due. A manual scrub also triggers a check.
    pub(crate) fn step_upkeep(&mut self) {
        let run = self.scrub_run();
        if run > self.upkeep.run || self.now >= self.upkeep.check {
            self.upkeep.run = run;
            self.upkeep.check = self.now + PERIOD;
            self.consensus.check_log();
        }
        if self.upkeep.damaged && self.now >= self.upkeep.purge {
            self.upkeep.purge = self.now + AGAIN;
            let applied = self.state.position().index;
            // This fails while another snapshot is in progress or if nothing new was applied, and is then retried.
            if self.consensus.purge(applied, self.state.snapshot().into()).is_ok() {
                self.last_snapshot = applied;
            }
            self.consensus.check_log();
        }
    }
    /// Handles the result of a log check.
    pub(crate) fn log_checked(&mut self, found: &[consensus::Damage], fx: &mut Effects) {
        let new = !found.is_empty() && !self.upkeep.damaged;
        let over = found.is_empty() && self.upkeep.damaged;
        self.upkeep.damaged = !found.is_empty();
        let me = self.cfg.id;
        if let Some(d) = found.first().filter(|_| new) {
            self.log_news(
                Kind::LogDamaged,
                format!(
                    "metadata server {me}: {} log files are corrupt, starting with `{}` at byte {} ({}); \
                     replacing them with a new snapshot",
                    found.len(),
                    d.file,
                    d.offset,
                    d.what
                ),
                fx,
            );
        } else if over {
            self.log_news(Kind::LogWhole, format!("metadata server {me}: log repaired"), fx);
        }
    }
    /// Adds an event from the host process to the cluster's event log.
    pub fn notice(&mut self, kind: Kind, text: &str, fx: &mut Effects) {
        self.log_news(kind, format!("metadata server {}: {text}", self.cfg.id), fx);
    }
    fn log_news(&mut self, kind: Kind, text: String, fx: &mut Effects) {
        let line = events::line(kind, self.cfg.id, &text);
        self.log.push(text);
        match self.leader_hint.filter(|l| *l != self.cfg.id) {
            Some(leader) => fx.send.push((NodeId::Mds(leader), Msg::Care(Care::News { text: line }))),
            None => self.event_line(line),
        }
    }
}
