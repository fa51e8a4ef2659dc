//! Delays a change of a file's owner until the leader knows the file's size, which it checks against the new owner's quota.
//! Archivers change the owner of a file that they have just written and still have open.

use super::Growth;
use std::collections::BTreeMap;
use types::{InodeId, Nanos};
use wire::names::MetaOp;

/// How long a change waits for buffered data to be sent. Another thread may keep adding more.
const WRITE_OUT_TIMEOUT: Nanos = Nanos::from_secs(5);

#[derive(Debug)]
struct Delayed {
    ino: InodeId,
    op: MetaOp,
    deadline: Nanos,
    is_reported: bool,
}

/// The delayed changes, by the ticket of their operation.
#[derive(Debug, Default)]
pub(crate) struct OwnerChanges(BTreeMap<u64, Delayed>);

impl OwnerChanges {
    pub fn delay(&mut self, ticket: u64, ino: InodeId, op: MetaOp, now: Nanos) {
        self.0.insert(ticket, Delayed { ino, op, deadline: now + WRITE_OUT_TIMEOUT, is_reported: false });
    }
    /// Returns the reports to send now, each with the ticket of its change.
    pub fn due_reports(&mut self, now: Nanos, growth_of: impl Fn(InodeId) -> Option<Growth>) -> Vec<(u64, MetaOp)> {
        let mut reports = Vec::new();
        for (ticket, change) in self.0.iter_mut().filter(|(_, change)| !change.is_reported) {
            let Growth { end, unsent } = growth_of(change.ino).unwrap_or(Growth { end: None, unsent: 0 });
            if unsent == 0 || now >= change.deadline {
                change.is_reported = true;
                reports.push((*ticket, MetaOp::ReportSizes { ino: change.ino, ends: Vec::from_iter(end) }));
            }
        }
        reports
    }
    /// Returns the change whose report has been answered.
    pub fn take(&mut self, ticket: u64) -> Option<MetaOp> {
        self.0.remove(&ticket).map(|change| change.op)
    }
}
