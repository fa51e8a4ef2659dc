//! Determines which writes a successful fsync covers and which losses a failed fsync has reported.

use super::history::History;
use super::record::{NEVER, Outcome, Request};
use std::collections::BTreeMap;

/// The errno with which fsync reports lost writes.
const LOSS: i32 = nix::libc::EIO;

/// Start and end times of the fsyncs of one file on one mount.
#[derive(Default)]
struct FileSyncs {
    succeeded: Vec<(u64, u64)>,
    failed: Vec<(u64, u64)>,
}

/// All fsyncs, by mount and file.
pub struct Syncs(BTreeMap<(usize, u16), FileSyncs>);

impl Syncs {
    /// Collects the fsyncs of a history.
    pub fn new(h: &History) -> Syncs {
        let mut all: BTreeMap<(usize, u16), FileSyncs> = BTreeMap::new();
        for o in &h.ops {
            let Request::Fsync(file) = o.request else { continue };
            let f = all.entry((h.workers[&o.worker].mount, file)).or_default();
            match o.outcome {
                Some(Outcome::Done) => f.succeeded.push((o.start, o.end)),
                // An fsync that never returned may also have consumed the error.
                Some(Outcome::Error(LOSS)) | None => f.failed.push((o.start, o.end)),
                _ => {}
            }
        }
        for f in all.values_mut() {
            f.succeeded.sort_unstable();
        }
        Syncs(all)
    }
    /// Returns whether a successful fsync covers a write that returned at `answered`. It does not if a failed fsync
    /// could have reported the write's loss first.
    pub fn is_covered(&self, file: (usize, u16), answered: u64) -> bool {
        let Some(f) = self.0.get(&file) else { return false };
        let first = f.succeeded.partition_point(|s| s.0 <= answered);
        // Only the first successful fsync to end matters: a failure that precedes it also precedes all later ones.
        let failed_first = |done: &(u64, u64)| f.failed.iter().any(|t| t.1 > answered && t.0 < done.1);
        f.succeeded[first..].iter().min_by_key(|s| s.1).is_some_and(|s| !failed_first(s))
    }
    /// Returns whether a failed fsync ended after the time `after`.
    pub fn has_failed_after(&self, file: (usize, u16), after: u64) -> bool {
        self.0.get(&file).is_some_and(|f| f.failed.iter().any(|t| t.1 > after))
    }
    /// Returns the number of fsyncs that reported a loss.
    pub fn losses(&self) -> usize {
        self.0.values().flat_map(|f| &f.failed).filter(|t| t.1 != NEVER).count()
    }
}
