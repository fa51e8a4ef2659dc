//! Queries and commands for the [details](wire::details) of inodes that involve more than the namespace.

use crate::events::{self, messages};
use crate::kv::Kv;
use crate::router::State;
use crate::{chunks, namespace};
use types::{BLOCK, InodeId};
use wire::details::{AclKind, ByteQuota, Details, LeaseTerms, Quota, Usage};
use wire::names::{Attr, FileKind, MetaError, MetaOutcome};

/// How many directory entries may be examined to name a directory in an event.
const PATH_BUDGET: usize = 4096;

impl<K: Kv> State<K> {
    /// Returns the details of the inode that has these attributes.
    pub fn details(&self, attr: &Attr) -> Details {
        if wire::directory_snapshots::is_in_snapshot(attr.ino) {
            return self.details_in_snapshot(attr.ino);
        }
        let has_acl = self.has_acl(attr.ino, AclKind::Access)
            || (attr.kind == FileKind::Dir && self.has_acl(attr.ino, AclKind::Default));
        Details { allocated: self.sparse_allocation(attr), flags: self.namespace.flags.get(attr.ino), has_acl }
    }
    /// Returns true if the inode has an access control list of this kind.
    pub fn has_acl(&self, ino: InodeId, kind: AclKind) -> bool {
        namespace::has_acl(&self.kv, ino, kind)
    }
    /// Returns the capacity of a file's chunks if one is missing. The last chunk may lie beyond the size, which its writer
    /// reports later.
    fn sparse_allocation(&self, attr: &Attr) -> Option<u64> {
        let later = u64::from(self.chunks.count_after_first(attr.ino)) + self.chunks.count_bare_stripes(attr.ino);
        if attr.kind != FileKind::File || (later == 0 && attr.size <= BLOCK.into()) {
            return None;
        } else if self.snapshots.terms(attr.ino).base.is_some() {
            // Programs take a file with few blocks for sparse, and some skip its content.
            return None;
        }
        let count = later + u64::from(chunks::mapped(&self.kv, attr.ino, 0).is_some());
        let allocated = count.saturating_mul(namespace::live(&self.kv, attr.ino)?.layout.chunk_bytes());
        let has_gap = self.chunks.last_stored(&self.kv, attr.ino).is_some_and(|last| u64::from(last) >= count);
        (has_gap || allocated < attr.size).then_some(allocated)
    }
    /// Returns what is below a directory, or the allocated part of a file.
    pub fn usage(&self, attr: &Attr) -> Usage {
        match attr.kind {
            FileKind::File => {
                Usage { bytes: self.sparse_allocation(attr).unwrap_or(u64::MAX).min(attr.size), files: 0 }
            }
            _ => self.namespace.usage.below(attr.ino),
        }
    }
    /// Returns the quotas of an inode and of the directories above it, nearest first.
    pub fn quotas(&self, ino: InodeId) -> Vec<Quota> {
        self.namespace.quotas(&self.kv, ino)
    }
    /// Returns a test of whether a directory has a quota or lies above one. Creating it takes time for each quota.
    pub fn quota_path_test(&self) -> impl Fn(InodeId) -> bool {
        self.namespace.usage.quota_path_test()
    }
    /// Returns the restrictions that come with a write lease on a file.
    pub fn lease_terms(&self, ino: InodeId) -> LeaseTerms {
        let (flags, snapshots) = (self.namespace.flags.get(ino), self.snapshots.terms(ino));
        LeaseTerms { flags, quota: ByteQuota::of(&self.quotas(ino)), snapshots, owners: self.owner_terms(ino) }
    }
    /// Returns the path of a directory for an event, or its inode number if the path would take too long to find.
    pub fn describe_directory(&self, ino: InodeId) -> String {
        match namespace::path_of(&self.kv, ino, &mut { PATH_BUDGET }) {
            Some(path) if path.is_empty() => "/".into(),
            Some(path) => String::from_utf8_lossy(&path).into_owned(),
            None => format!("inode {ino}"),
        }
    }

    pub(crate) fn set_quota(
        &mut self,
        ino: InodeId,
        bytes: Option<u64>,
        files: Option<u64>,
        time: i64,
    ) -> Result<MetaOutcome, MetaError> {
        let limit = self.namespace.set_quota(&mut self.kv, ino, bytes, files)?;
        let text = |limit: u64| if limit == 0 { "unlimited".to_owned() } else { limit.to_string() };
        let event = messages::quota_set(self.describe_directory(ino), text(limit.bytes), text(limit.files));
        events::record(&mut self.kv, time, event);
        Ok(MetaOutcome::Done)
    }
}
