//! The operations that leaders of earlier releases do not know.

use super::MetaOp;
use crate::file_snapshots;
use crate::volume::attachment::Change;

impl MetaOp {
    /// Whether only a leader with [`crate::hello::Features::ATTACHMENTS`] knows the operation.
    pub fn needs_attachments(&self) -> bool {
        matches!(self, MetaOp::Attachment { .. } | MetaOp::ChangeAttachment { .. })
    }
    /// Whether only a leader with [`crate::hello::Features::FILE_SNAPSHOTS`] knows the operation.
    pub fn needs_file_snapshots(&self) -> bool {
        matches!(self, MetaOp::Snapshots(_) | MetaOp::ChangeSnapshots(_))
    }
    /// Whether only a leader with [`crate::hello::Features::OWNER_EXCHANGE`] knows the operation.
    pub fn needs_owner_exchange(&self) -> bool {
        matches!(self, MetaOp::ChangeAttachment { change, .. } if matches!(**change, Change::BecomeTarget { .. }))
    }
    /// Whether only a leader with [`crate::volume::attachment::SHARED_WRITERS`] knows the operation.
    pub fn needs_shared_writers(&self) -> bool {
        matches!(self, MetaOp::ChangeAttachment { change, .. } if change.is_for_shared_writer())
    }
    /// Whether only a leader with [`crate::hello::Features::DAMAGE`] knows the operation.
    pub fn needs_damage(&self) -> bool {
        match self {
            MetaOp::Snapshots(query) => matches!(**query, file_snapshots::Query::Damage { .. }),
            MetaOp::ChangeSnapshots(change) => matches!(**change, file_snapshots::Change::SetDamage { .. }),
            _ => false,
        }
    }
    /// Whether only a leader with [`crate::volume::backups::BACKUPS`] knows the operation.
    pub fn needs_retention(&self) -> bool {
        match self {
            MetaOp::Snapshots(query) => matches!(**query, file_snapshots::Query::Retention { .. }),
            MetaOp::ChangeSnapshots(change) => matches!(**change, file_snapshots::Change::SetScheduleByAge { .. }),
            _ => false,
        }
    }
}
