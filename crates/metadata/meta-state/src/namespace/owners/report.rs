//! Reads the limits and the use of owners.

use crate::kv::Kv;
use crate::namespace::record::Namespace;
use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Unbounded};
use types::InodeId;
use wire::details::Quota;
use wire::owner_quotas::{Owner, OwnerUse, PAGE_OWNERS_MAX, Page, Subject};

impl Namespace {
    /// Returns an owner's quota in a directory that has quotas per owner.
    pub(super) fn owner_quota<K: Kv>(&self, kv: &K, directory: InodeId, owner: Owner) -> Quota {
        let accounts = &self.owners.directories[&directory];
        Quota { directory, limit: accounts.limit_of(owner), used: accounts.used_by(kv, owner) }
    }

    /// Returns an owner's quotas in a directory and those above it, nearest first.
    pub fn quotas_of_owner<K: Kv>(&self, kv: &K, directory: InodeId, owner: Owner) -> Vec<Quota> {
        self.owner_directories(directory).map(|directory| self.owner_quota(kv, directory, owner)).collect()
    }

    /// Returns `None` if the directory has no quotas per owner.
    pub fn list_owners<K: Kv>(&self, kv: &K, directory: InodeId, after: Option<Owner>) -> Option<Page> {
        let accounts = self.owners.directories.get(&directory)?;
        let range = (after.map_or(Unbounded, Excluded), Unbounded);
        let limited = accounts.limits.range(range).map(|(owner, _)| *owner).take(PAGE_OWNERS_MAX + 1);
        let present = accounts.used.range(range).map(|(owner, _)| *owner).take(PAGE_OWNERS_MAX + 1);
        let next = BTreeSet::from_iter(limited.chain(present));
        let describe = |owner| OwnerUse {
            owner,
            own_limit: accounts.stored_limit(Subject::Owner(owner)),
            limit: accounts.limit_of(owner),
            used: accounts.used_by(kv, owner),
        };
        Some(Page {
            defaults: accounts.defaults,
            uncounted: self.usage.below(directory).files.saturating_sub(accounts.counted),
            is_last: next.len() <= PAGE_OWNERS_MAX,
            owners: next.into_iter().take(PAGE_OWNERS_MAX).map(describe).collect(),
        })
    }
}
