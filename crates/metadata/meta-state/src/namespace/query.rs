//! Read-only queries on directory entries and inodes.

use super::ops::{dir, find};
use super::record::{Dirent, Inode, dirent_prefix, live};
use super::{READDIR_BYTES_MAX, READDIR_ENTRIES_MAX, xattr};
use crate::kv::Kv;
use crate::table::{self, prefix_end};
use types::{InodeId, NAME_MAX};
use wire::names::{DirEntry, FileKind, MetaError, MetaOp, MetaOutcome};

/// Evaluates a read-only operation. For `Info`, the caller fills in the chunks.
pub fn query<K: Kv>(kv: &K, op: &MetaOp) -> Result<MetaOutcome, MetaError> {
    match op {
        MetaOp::Lookup { parent, name } => find(kv, *parent, name).map(|(ino, inode)| inode.outcome(ino)),
        MetaOp::Getattr { ino } | MetaOp::Open { ino } => {
            live(kv, *ino).map(|i| i.outcome(*ino)).ok_or(MetaError::NotFound)
        }
        MetaOp::Readdir { ino, after, limit } => readdir(kv, *ino, after, *limit),
        MetaOp::ReadBody { ino } => {
            let inode = live(kv, *ino).ok_or(MetaError::NotFound)?;
            match inode.inline_data {
                Some(body) => Ok(MetaOutcome::Body(body.0)),
                None if inode.kind == FileKind::Dir => Err(MetaError::IsDir),
                None => Err(MetaError::Invalid),
            }
        }
        MetaOp::Info { ino } => {
            let i = live(kv, *ino).ok_or(MetaError::NotFound)?;
            Ok(MetaOutcome::Info {
                attr: i.attr(*ino),
                layout: i.layout,
                inline: i.inline_data.is_some(),
                chunks: Vec::new(),
            })
        }
        MetaOp::Parent { ino } => {
            let above = dir(kv, *ino)?.parent;
            Ok(dir(kv, above)?.outcome(above))
        }
        MetaOp::Getxattr { ino, name } => xattr::value(kv, *ino, name).map(MetaOutcome::Body),
        MetaOp::Listxattr { ino } => xattr::list(kv, *ino).map(MetaOutcome::List),
        // Disk usage of the chunk servers is not part of the replicated state.
        MetaOp::Statfs | MetaOp::Space { .. } => Err(MetaError::Unsupported),
        MetaOp::Create { .. }
        | MetaOp::Attachment { .. }
        | MetaOp::ChangeAttachment { .. }
        | MetaOp::Snapshots(_)
        | MetaOp::ChangeSnapshots(_)
        | MetaOp::Mknod { .. }
        | MetaOp::Tmpfile { .. }
        | MetaOp::MakeNode { .. }
        | MetaOp::MakeTmpfile { .. }
        | MetaOp::SetAcl { .. }
        | MetaOp::SetFlags { .. }
        | MetaOp::SetQuota { .. }
        | MetaOp::SetOwnerQuota { .. }
        | MetaOp::OwnerQuotas { .. }
        | MetaOp::ReportSizes { .. }
        | MetaOp::Forget { .. }
        | MetaOp::Truncate { .. }
        | MetaOp::SetBody { .. }
        | MetaOp::Unbody { .. }
        | MetaOp::Setxattr { .. }
        | MetaOp::Removexattr { .. }
        | MetaOp::Mkdir { .. }
        | MetaOp::Symlink { .. }
        | MetaOp::Link { .. }
        | MetaOp::Unlink { .. }
        | MetaOp::Rmdir { .. }
        | MetaOp::Rename { .. }
        | MetaOp::Setattr { .. }
        | MetaOp::SetLayout { .. }
        | MetaOp::Lock { .. }
        | MetaOp::Unlock { .. }
        | MetaOp::Unwait { .. }
        | MetaOp::Share(_)
        | MetaOp::TestLock { .. }
        | MetaOp::Waiting { .. }
        | MetaOp::Lockers { .. }
        | MetaOp::EndSession { .. }
        | MetaOp::NewCs { .. }
        | MetaOp::NewMds { .. }
        | MetaOp::RmMds { .. }
        | MetaOp::ReleaseCs { .. }
        | MetaOp::KeepCs { .. }
        | MetaOp::MaintainCs { .. }
        | MetaOp::SetTier { .. }
        | MetaOp::SetEncoding { .. }
        | MetaOp::ChangePassword { .. }
        | MetaOp::Revoke { .. }
        | MetaOp::Settings
        | MetaOp::Configure { .. } => Err(MetaError::Invalid),
    }
}

/// Approximate size of a readdir entry, excluding its name.
pub(super) const ENTRY_BYTES: usize = 64;

fn readdir<K: Kv>(kv: &K, ino: InodeId, after: &[u8], limit: u32) -> Result<MetaOutcome, MetaError> {
    dir(kv, ino)?;
    if after.len() > NAME_MAX {
        return Err(MetaError::BadName);
    }
    let names = dirent_prefix(ino);
    let mut from = names.to_vec();
    from.extend_from_slice(after);
    if !after.is_empty() {
        // The smallest key greater than `after`.
        from.push(0);
    }
    let limit = limit.min(READDIR_ENTRIES_MAX) as usize;
    let mut rows = kv.range(&from, prefix_end(&names).as_deref());
    let mut entries = Vec::new();
    let mut bytes = 0;
    while entries.len() < limit && bytes < READDIR_BYTES_MAX {
        let Some((k, v)) = rows.next() else { return Ok(MetaOutcome::Names { entries, end: true }) };
        // An entry without an inode occurs only in a corrupt state. Skip it and list the others.
        if let Ok(Dirent { ino, .. }) = table::decode::<Dirent>(&k, &v)
            && let Some(inode) = live(kv, ino)
        {
            bytes += k.len() - names.len() + ENTRY_BYTES;
            let bare = xattr::attributes(kv, ino).next().is_none();
            entries.push(DirEntry { name: k[names.len()..].to_vec(), attr: inode.attr(ino), certain: true, bare });
        }
    }
    let end = rows.next().is_none();
    Ok(MetaOutcome::Names { entries, end })
}

/// Returns an inode and whether it is a regular file.
pub fn view<K: Kv>(kv: &K, ino: InodeId) -> Option<(Inode, bool)> {
    let inode = live(kv, ino)?;
    let regular = inode.kind == FileKind::File;
    Some((inode, regular))
}
