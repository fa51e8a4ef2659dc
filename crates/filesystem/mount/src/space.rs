//! Free space, for statfs(2) and fallocate(2).

use crate::pending::Continuation;
use crate::system::{FileSystem, Shell};
use client::ClientAnswer;
use fuse::Errno;
use fuse::reply::StatFs;
use fuse::request::{Request, UNKNOWN_ID};
use types::InodeId;
use wire::details::{Quota, Space, Usage};
use wire::names::{MetaOp, MetaOutcome};
use wire::owner_quotas::{self, Owner, OwnerKind};

/// Block size reported by statfs, in bytes.
const BLOCK: u64 = 4096;
/// Free inode count reported by statfs. The cluster has no separate inode limit.
const INODES_FREE: u64 = 1 << 40;

impl FileSystem {
    /// SMB has no other way to show a quota, so the users of a share get their own as the size of the file system.
    pub(crate) fn statfs_request(&mut self, r: &Request<'_>, sh: &mut impl Shell) {
        let ino = InodeId(r.nodeid);
        let caller = || if r.uid == UNKNOWN_ID { sh.caller_uid(r.unique) } else { Some(r.uid) };
        match self.settings.is_smb_share.then(caller).flatten().filter(|uid| *uid != 0) {
            Some(id) => {
                let query = owner_quotas::Query::Of(Owner { kind: OwnerKind::User, id });
                self.submit_meta(sh, r.unique, MetaOp::OwnerQuotas { ino, query }, Continuation::UserQuotas(ino));
            }
            None => self.submit_meta(sh, r.unique, MetaOp::Space { ino }, Continuation::StatFs(ino)),
        }
    }

    pub(crate) fn continue_user_statfs(
        &mut self,
        unique: u64,
        ino: InodeId,
        answer: Option<ClientAnswer>,
        sh: &mut impl Shell,
    ) {
        let mut then = Continuation::StatFs(ino);
        if let Some(ClientAnswer::Meta(MetaOutcome::OwnerQuotas(reply))) = answer
            && let owner_quotas::Reply::Quotas(quotas) = *reply
        {
            then = Continuation::UserStatFs(quotas);
        }
        self.submit_meta(sh, unique, MetaOp::Space { ino }, then);
    }
}

/// Returns the space in the reply of a leader of any release.
pub(crate) fn of(outcome: MetaOutcome) -> Option<Space> {
    match outcome {
        MetaOutcome::Space(space) => Some(space),
        MetaOutcome::Statfs { total, free, files } => {
            Some(Space { total, free, files, used: Usage::default(), quotas: vec![] })
        }
        _ => None,
    }
}

/// The nearest quota gives the size and the use. The quotas above it and the cluster may leave less available.
pub(crate) fn statfs(space: &Space) -> StatFs {
    let nearest_bytes = space.quotas.iter().find_map(|q| Some((q.limit.bytes, q.bytes_left()?)));
    let (total, free) = nearest_bytes.unwrap_or((space.total, space.free));
    let available = space.quotas.iter().filter_map(Quota::bytes_left).fold(space.free, u64::min);
    // FUSE has no separate count of available inodes, so an outer quota lowers the total.
    let files_used = space.quotas.iter().find(|q| q.limit.files > 0).map_or(space.files, |q| q.used.files);
    let files_free = space.quotas.iter().filter_map(Quota::files_left).min().unwrap_or(INODES_FREE);
    let files = files_used.saturating_add(files_free);
    let [blocks, free, available] = [total, free, available].map(|bytes| bytes / BLOCK);
    StatFs { block_size: BLOCK as u32, blocks, free, available, files, files_free, name_max: 255 }
}

/// Fails if `length` bytes of a file cannot all be written now, even if its allocated part lies within them. `growth` is by how
/// much they extend the file.
pub(crate) fn check_allocation(space: &Space, length: u64, growth: u64) -> Result<(), Errno> {
    if space.quotas.iter().filter_map(Quota::bytes_left).any(|left| growth > left) {
        return Err(Errno::DQUOT);
    }
    let needed = length.saturating_sub(space.used.bytes).max(growth.min(length));
    if needed > space.free { Err(Errno::NOSPC) } else { Ok(()) }
}
