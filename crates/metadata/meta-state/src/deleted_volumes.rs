//! Purges deleted volumes on the leader's own decision. All other steps are ordinary file operations.

use crate::events::{self, messages};
use crate::kv::Kv;
use crate::namespace::{self, ChunkInfo, OpContext};
use crate::router::State;
use serde::{Deserialize, Serialize};
use types::{InodeId, SessionId};
use wire::names::MetaOp;
use wire::volume::deleted::DeletedName;

/// Why the leader purges a deleted volume.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum PurgeReason {
    Expired,
    LowSpace,
}

impl<K: Kv> State<K> {
    /// Returns the directory of the deleted volumes, if it exists.
    pub fn deleted_volumes_directory(&self) -> Option<InodeId> {
        namespace::deleted_volumes_directory(&self.kv)
    }

    /// Whether a file is a deleted volume that can still be restored.
    pub fn is_deleted_volume(&self, ino: InodeId) -> bool {
        self.deleted_volumes_directory().is_some_and(|directory| {
            namespace::live(&self.kv, ino).is_some_and(|inode| inode.parent == directory && inode.nlink > 0)
        })
    }

    /// Applies a purge at log index `index`, and returns the inodes that are gone. Returns `None`, and changes nothing, if the
    /// volume has been restored or purged in the meantime.
    pub(crate) fn purge_volume(
        &mut self,
        name: &DeletedName,
        reason: PurgeReason,
        (index, time): (u64, i64),
    ) -> Option<Vec<InodeId>> {
        let parent = self.deleted_volumes_directory().filter(|ino| self.directory_leases.holder_of(*ino).is_none())?;
        let op = MetaOp::Unlink { parent, name: name.encode(), keep: false };
        let context = OpContext { session: SessionId::NONE, time, chunks: ChunkInfo::default() };
        let mut gone = Vec::new();
        if let Some(ino) = self.namespace.apply(&mut self.kv, &op, &context).ok()?.unlinked {
            self.record_removal(ino, &op, time);
            self.discard(ino, index, &mut gone);
        }
        let volume = String::from_utf8_lossy(&name.volume);
        let event = match reason {
            PurgeReason::Expired => messages::volume_expired(volume),
            PurgeReason::LowSpace => messages::volume_purged_for_space(volume),
        };
        events::record(&mut self.kv, time, event);
        Some(gone)
    }
}
