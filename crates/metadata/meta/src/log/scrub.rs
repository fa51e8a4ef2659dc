//! Scrubs this metadata server's log on disk, and replaces corrupt files by writing a snapshot and purging the log
//! behind it.

use super::RaftLog;
use crate::context::Context;
use host::node::Effects;
use meta_state::messages;
use types::Nanos;

/// Interval between checks of all log files. They are few and small compared with a chunk server's data.
const CHECK_INTERVAL: Nanos = Nanos::from_secs(86_400);
/// Delay of the first check after startup.
const FIRST_CHECK_DELAY: Nanos = Nanos::from_secs(600);
/// Interval between attempts to purge a corrupt log.
const PURGE_RETRY_INTERVAL: Nanos = Nanos::from_secs(2);

/// The schedule of log checks and purges.
#[derive(Debug)]
pub(super) struct LogScrub {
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

impl RaftLog {
    /// Starts a check or purge if one is due. A manual scrub also triggers a check.
    pub(super) fn step_scrub(&mut self, cx: &Context) {
        let run = cx.scrub_run();
        if run > self.scrub.run || cx.now >= self.scrub.check {
            self.scrub.run = run;
            self.scrub.check = cx.now + CHECK_INTERVAL;
            self.consensus.check_log();
        }
        if self.scrub.corrupt && cx.now >= self.scrub.purge {
            self.scrub.purge = cx.now + PURGE_RETRY_INTERVAL;
            // If nothing was applied since the last snapshot, the purge waits for the next entry.
            self.snapshots.request_purge(cx.state.position().index);
            self.consensus.check_log();
        }
    }

    /// Handles the result of a log check.
    pub(super) fn on_log_checked(&mut self, cx: &Context, found: &[consensus::Corruption], fx: &mut Effects) {
        let is_new = !found.is_empty() && !self.scrub.corrupt;
        let is_repaired = found.is_empty() && self.scrub.corrupt;
        self.scrub.corrupt = !found.is_empty();
        let me = cx.id;
        if let Some(first) = found.first().filter(|_| is_new) {
            self.report_event(cx, messages::log_corrupt(me, found.len(), &first.file, first.offset, &first.what), fx);
        } else if is_repaired {
            self.report_event(cx, messages::log_repaired(me), fx);
        }
    }
}
