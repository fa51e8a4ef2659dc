//! Progress reports and cancellation.

use crate::parallel::Shared;
use crate::{Error, Result};
use std::ops::ControlFlow;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Counts the seconds of [`crate::Options::lock_wait`].
    WaitForLock,
    /// Counts index files.
    LoadIndex,
    /// Counts snapshots.
    ScanSnapshots,
    /// Counts the bytes that are read from one source. The phase starts again for each image.
    BackUp,
    /// Counts the bytes of the files that have been dealt with, including unchanged ones and holes.
    BackUpFiles,
    /// Counts the bytes that a backup of directories is about to read. It alternates with [`Self::BackUpFiles`].
    ReadFiles,
    /// Counts the bytes of the image or the files, without the blobs of zeros. For files, the total grows as they are found.
    Restore,
    /// Counts the bytes that an interrupted restore of an image has left, as they are compared with the backup.
    CompareRestored,
    /// Counts packs.
    VerifyPacks,
    /// Counts the bytes of the packs that a verification downloads.
    ReadPacks,
    /// Counts packs.
    Repack,
    /// Counts objects.
    Delete,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    pub phase: Phase,
    pub done: u64,
    pub total: u64,
}

pub trait Monitor: Sync {
    /// `Break` cancels the operation, once the requests in flight and their retries have ended. Calls never overlap, so a
    /// monitor that sleeps limits the rate of all threads.
    fn report(&self, progress: Progress) -> ControlFlow<()>;

    /// Called when the operation starts to wait for a lock, and again whenever another process holds the lock.
    /// `conflict` is the [`Error::Locked`] that names the holder.
    fn waiting_for(&self, _conflict: &Error) {}

    /// Whether a verification of a [share](crate::Depth::Share) should leave its remaining downloads to the next one.
    fn should_stop_reading(&self) -> bool {
        false
    }
}

impl<F: Fn(Progress) -> ControlFlow<()> + Sync> Monitor for F {
    fn report(&self, progress: Progress) -> ControlFlow<()> {
        self(progress)
    }
}

pub struct Unmonitored;

impl Monitor for Unmonitored {
    fn report(&self, _: Progress) -> ControlFlow<()> {
        ControlFlow::Continue(())
    }
}

/// Adds up the progress of one phase.
pub struct Meter<'a> {
    monitor: &'a dyn Monitor,
    progress: Shared<Progress>,
}

impl<'a> Meter<'a> {
    pub fn start(monitor: &'a dyn Monitor, phase: Phase, total: usize) -> Result<Self> {
        let meter = Self { monitor, progress: Shared::new(Progress { phase, done: 0, total: total as u64 }) };
        meter.advance(0)?;
        Ok(meter)
    }

    pub fn advance(&self, amount: usize) -> Result<()> {
        let mut progress = self.progress.lock();
        progress.done += amount as u64;
        self.monitor.report(*progress).continue_value().ok_or(Error::Cancelled)
    }
}
