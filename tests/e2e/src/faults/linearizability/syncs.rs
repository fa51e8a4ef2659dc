//! Determines which writes a successful fsync covers and which losses a failed fsync has reported.

use super::history::History;
use super::record::{Answer, NEVER, What};
use std::collections::BTreeMap;

/// The errno with which fsync reports lost writes.
const LOSS: i32 = nix::libc::EIO;

/// Start and end times of the fsyncs of one file on one mount.
#[derive(Default)]
struct OfFile {
    done: Vec<(u64, u64)>,
    told: Vec<(u64, u64)>,
}

/// All fsyncs, by mount and file.
pub struct Syncs(BTreeMap<(usize, u16), OfFile>);

impl Syncs {
    /// Collects the fsyncs of a history.
    pub fn of(h: &History) -> Syncs {
        let mut all: BTreeMap<(usize, u16), OfFile> = BTreeMap::new();
        for o in &h.ops {
            let What::Fsync(file) = o.what else { continue };
            let f = all.entry((h.players[&o.player].mount, file)).or_default();
            match o.answer {
                Some(Answer::Done) => f.done.push((o.start, o.end)),
                // An fsync that never returned may also have consumed the error.
                Some(Answer::Error(LOSS)) | None => f.told.push((o.start, o.end)),
                _ => {}
            }
        }
        for f in all.values_mut() {
            f.done.sort_unstable();
        }
        Syncs(all)
    }
    /// Returns whether a successful fsync covers a write that returned at `answered`. It does not if a failed fsync
    /// could have reported the write's loss first.
    pub fn cover(&self, file: (usize, u16), answered: u64) -> bool {
        let Some(f) = self.0.get(&file) else { return false };
        let first = f.done.partition_point(|s| s.0 <= answered);
        // Only the first successful fsync to end matters: a failure that precedes it also precedes all later ones.
        let failed_first = |done: &(u64, u64)| f.told.iter().any(|t| t.1 > answered && t.0 < done.1);
        f.done[first..].iter().min_by_key(|s| s.1).is_some_and(|s| !failed_first(s))
    }
    /// Returns whether a failed fsync ended after the time `after`.
    pub fn told(&self, file: (usize, u16), after: u64) -> bool {
        self.0.get(&file).is_some_and(|f| f.told.iter().any(|t| t.1 > after))
    }
    /// Returns the number of fsyncs that reported a loss.
    pub fn losses(&self) -> usize {
        self.0.values().flat_map(|f| &f.told).filter(|t| t.1 != NEVER).count()
    }
}
