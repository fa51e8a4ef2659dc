//! Freezes a file before a salvage reads one of its stripes, so that its users cannot overtake the copy.

use super::EncodingHandler;
use super::salvage::IS_WRITTEN;
use super::scan::Candidate;
use host::node::Effects;
use types::{InodeId, Nanos};

/// With the commit, it is as long as a snapshot's freeze. After 10 s, a waiting write could get an iSCSI gateway fenced.
const FREEZE_MAX: Nanos = Nanos::from_secs(7);

/// It ends when the commit of the copy takes the frozen file over.
#[derive(Clone, Copy)]
pub(super) struct EarlyFreeze {
    pub place: (InodeId, u32),
    until: Nanos,
    /// The holders have left, and the copy has been requested.
    is_copying: bool,
}

impl super::Encoding {
    /// Whether the candidate's file is frozen until it has been copied.
    pub(super) fn is_awaited(&self, candidate: &Candidate) -> bool {
        self.early_freeze.is_some_and(|freeze| freeze.place == (candidate.place.ino, candidate.place.index))
    }
}

impl EncodingHandler<'_> {
    pub(super) fn freeze_early(&mut self, place: (InodeId, u32), fx: &mut Effects) {
        if !self.leases.is_frozen(place.0) {
            self.leases.freeze(self.cx, self.sessions, place.0, fx);
            self.encoding.early_freeze =
                Some(EarlyFreeze { place, until: self.cx.now + FREEZE_MAX, is_copying: false });
        }
    }

    /// Thaws the file if the copy has failed or takes too long. Returns the file if its holders have yet to leave.
    pub fn poll_early_freeze(&mut self) -> Option<InodeId> {
        let super::Encoding { early_freeze, scan, jobs, salvages, .. } = &mut *self.encoding;
        let EarlyFreeze { place, until, is_copying } = (*early_freeze)?;
        let pending = scan.pending().map(|candidate| (candidate.place.ino, candidate.place.index));
        let mut copies = pending.chain(jobs.conversions().map(|job| (job.ino, job.index)));
        if self.cx.now >= until {
            salvages.on_problem(self.cx.now, place.0, IS_WRITTEN);
        } else if !is_copying || copies.any(|other| other == place) {
            return (!is_copying).then_some(place.0);
        }
        *early_freeze = None;
        self.leases.thaw(place.0);
        None
    }

    /// Requests the copy. Call it once the frozen file could be granted to a reader.
    pub fn on_vacated_early(&mut self, fx: &mut Effects) {
        let Some(freeze) = &mut self.encoding.early_freeze else { return };
        freeze.is_copying = true;
        let (ino, index) = freeze.place;
        self.inspect(vec![Candidate::for_salvage(self.cx.state.place(ino, index))], fx);
        self.start_work(fx);
    }
}
