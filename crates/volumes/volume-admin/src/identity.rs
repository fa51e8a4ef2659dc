//! Ties a change to the volume and the snapshot that a user has seen. Names can be swapped while a question is open.

use crate::volumes::VolumeFile;
use anyhow::Result;
use session::ensure_as;
use types::InodeId;
use types::snapshots::Snapshot;

/// What a name must still refer to. The default accepts anything.
#[derive(Clone, Copy, Debug, Default)]
pub struct Identity {
    pub volume: Option<InodeId>,
    /// The UUID of a snapshot. It does not imply the volume, because a received snapshot keeps its UUID.
    pub snapshot: Option<u128>,
}

impl Identity {
    pub fn of_snapshot(file: &VolumeFile, snapshot: &Snapshot) -> Identity {
        Identity { volume: Some(file.ino), snapshot: Some(snapshot.uuid) }
    }

    /// The caller must hold the volume's change lock, or the result could be outdated.
    pub fn check_volume(&self, file: &VolumeFile) -> Result<()> {
        ensure_as!(
            NotFound,
            self.volume.is_none_or(|ino| ino == file.ino),
            "`{}` is now another volume than the one that was chosen, so nothing was changed",
            file.name
        );
        Ok(())
    }

    /// Like [`Self::check_volume`], and also checks the snapshot.
    pub fn check_snapshot(&self, file: &VolumeFile, snapshot: &Snapshot) -> Result<()> {
        self.check_volume(file)?;
        ensure_as!(
            NotFound,
            self.snapshot.is_none_or(|uuid| uuid == snapshot.uuid),
            "`{}@{}` is now another snapshot than the one that was chosen, so nothing was changed",
            file.name,
            snapshot.name
        );
        Ok(())
    }
}
