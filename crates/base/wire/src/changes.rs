//! What a namespace operation changes. The leader and the mount use it to decide which cached state is affected.

use crate::names::{MetaOp, RenameMode};
use types::InodeId;

impl MetaOp {
    /// Returns the directory entries that an operation creates, removes or renames.
    pub fn changed_entries(&self) -> Vec<(InodeId, Vec<u8>)> {
        match self {
            MetaOp::Create { parent, name, .. }
            | MetaOp::Mkdir { parent, name, .. }
            | MetaOp::Mknod { parent, name, .. }
            | MetaOp::MakeNode { parent, name, .. }
            | MetaOp::Symlink { parent, name, .. }
            | MetaOp::Link { parent, name, .. }
            | MetaOp::Unlink { parent, name, .. }
            | MetaOp::Rmdir { parent, name } => vec![(*parent, name.clone())],
            MetaOp::Rename { parent, name, to_parent, to_name, .. } => {
                vec![(*parent, name.clone()), (*to_parent, to_name.clone())]
            }
            _ => vec![],
        }
    }

    /// Returns the entry that no longer refers to its earlier file after the operation.
    pub fn reassigned_entry(&self) -> Option<(InodeId, &[u8])> {
        match self {
            MetaOp::Create { parent, name, .. }
            | MetaOp::Mkdir { parent, name, .. }
            | MetaOp::Mknod { parent, name, .. }
            | MetaOp::MakeNode { parent, name, .. }
            | MetaOp::Symlink { parent, name, .. }
            | MetaOp::Link { parent, name, .. }
            | MetaOp::Unlink { parent, name, .. }
            | MetaOp::Rename {
                to_parent: parent,
                to_name: name,
                mode: RenameMode::Replace | RenameMode::NoReplace,
                ..
            } => Some((*parent, name)),
            _ => None,
        }
    }

    /// Returns the inodes that an operation names, whether it reads or changes them.
    pub fn named_inodes(&self) -> Vec<InodeId> {
        match self {
            MetaOp::Lookup { parent: ino, .. }
            | MetaOp::Tmpfile { parent: ino, .. }
            | MetaOp::MakeTmpfile { parent: ino, .. }
            | MetaOp::Getattr { ino }
            | MetaOp::Parent { ino }
            | MetaOp::Readdir { ino, .. }
            | MetaOp::ReadBody { ino }
            | MetaOp::Open { ino }
            | MetaOp::Forget { ino }
            | MetaOp::Getxattr { ino, .. }
            | MetaOp::Listxattr { ino }
            | MetaOp::SetLayout { ino, .. }
            | MetaOp::SetTier { ino, .. }
            | MetaOp::SetEncoding { ino, .. }
            | MetaOp::SetQuota { ino, .. }
            | MetaOp::SetOwnerQuota { ino, .. }
            | MetaOp::Info { ino }
            | MetaOp::Attachment { ino }
            | MetaOp::ChangeAttachment { ino, .. }
            | MetaOp::Lock { ino, .. } => vec![*ino],
            MetaOp::Snapshots(query) => vec![query.file()],
            MetaOp::ChangeSnapshots(change) => change.files(),
            _ => self.changed_inodes(),
        }
    }

    /// Returns the inodes whose attributes an operation changes, directories first. It also changes
    /// those to which the entries that it removes or renames refer.
    pub fn changed_inodes(&self) -> Vec<InodeId> {
        match self {
            MetaOp::Create { parent, .. }
            | MetaOp::Mkdir { parent, .. }
            | MetaOp::Mknod { parent, .. }
            | MetaOp::MakeNode { parent, .. }
            | MetaOp::Symlink { parent, .. }
            | MetaOp::Unlink { parent, .. }
            | MetaOp::Rmdir { parent, .. } => vec![*parent],
            MetaOp::Rename { parent, to_parent, .. } => vec![*parent, *to_parent],
            MetaOp::Link { ino, parent, .. } => vec![*parent, *ino],
            MetaOp::Setattr { ino, .. }
            | MetaOp::Truncate { ino, .. }
            | MetaOp::SetBody { ino, .. }
            | MetaOp::Unbody { ino, .. }
            | MetaOp::Setxattr { ino, .. }
            | MetaOp::SetAcl { ino, .. }
            | MetaOp::SetFlags { ino, .. }
            | MetaOp::Removexattr { ino, .. } => vec![*ino],
            // No other session can know an unlinked file, and the remaining operations do not change cached attributes.
            MetaOp::Tmpfile { .. } | MetaOp::Forget { .. } | MetaOp::SetLayout { .. } | MetaOp::NewCs { .. } => vec![],
            MetaOp::NewMds { .. } | MetaOp::RmMds { .. } | MetaOp::ReleaseCs { .. } | MetaOp::KeepCs { .. } => vec![],
            MetaOp::MakeTmpfile { .. } | MetaOp::SetQuota { .. } | MetaOp::ReportSizes { .. } => vec![],
            MetaOp::SetOwnerQuota { .. } | MetaOp::OwnerQuotas { .. } => vec![],
            MetaOp::SetTier { .. } | MetaOp::SetEncoding { .. } | MetaOp::MaintainCs { .. } => vec![],
            MetaOp::ChangePassword { .. } | MetaOp::Revoke { .. } | MetaOp::Configure { .. } => vec![],
            MetaOp::Lock { .. } | MetaOp::Unlock { .. } | MetaOp::Unwait { .. } => vec![],
            MetaOp::TestLock { .. } | MetaOp::Waiting { .. } | MetaOp::Share(_) => vec![],
            MetaOp::Attachment { .. } | MetaOp::ChangeAttachment { .. } => vec![],
            MetaOp::Snapshots(_) | MetaOp::ChangeSnapshots(_) => vec![],
            MetaOp::Lockers { .. } | MetaOp::EndSession { .. } => vec![],
            MetaOp::Lookup { .. }
            | MetaOp::Getattr { .. }
            | MetaOp::Parent { .. }
            | MetaOp::Getxattr { .. }
            | MetaOp::Listxattr { .. }
            | MetaOp::Statfs
            | MetaOp::Space { .. }
            | MetaOp::Settings
            | MetaOp::Readdir { .. }
            | MetaOp::ReadBody { .. }
            | MetaOp::Open { .. }
            | MetaOp::Info { .. } => vec![],
        }
    }
}
