//! The queries and the command for [quotas per user and group](wire::owner_quotas).

use crate::events::{self, messages};
use crate::kv::Kv;
use crate::namespace;
use crate::router::State;
use types::InodeId;
use wire::details::{ByteQuota, Quota};
use wire::names::{MetaError, MetaOutcome};
use wire::owner_quotas::{Owner, OwnerTerms, Query, Reply, Subject, UNLIMITED};

impl<K: Kv> State<K> {
    /// Whether an inode, or a directory above it, has a quota of any kind.
    pub fn is_under_quota(&self, ino: InodeId) -> bool {
        let has_owner_quotas = |directory| self.namespace.owner_directories(directory).next().is_some();
        !self.quotas(ino).is_empty()
            || (!self.namespace.owners.is_empty() && self.covering_directory(ino).is_some_and(has_owner_quotas))
    }

    /// Returns the number of directories whose existing inodes [`crate::Command::Reap`] has yet to count.
    pub fn pending_owner_counts(&self) -> usize {
        self.namespace.owners.counting()
    }

    /// Returns the quotas of an inode's user and of its group, each nearest first. Returns `None` if it is under no such quotas.
    pub fn quotas_of_owners(&self, ino: InodeId) -> Option<[(Owner, Vec<Quota>); 2]> {
        let inode = if self.namespace.owners.is_empty() { None } else { namespace::live(&self.kv, ino) }?;
        self.namespace.owner_directories(inode.parent).next()?;
        Some(
            Owner::both(inode.uid, inode.gid)
                .map(|owner| (owner, self.namespace.quotas_of_owner(&self.kv, inode.parent, owner))),
        )
    }

    /// Returns how much a file may grow within the quotas of its owners.
    pub fn owner_terms(&self, ino: InodeId) -> Option<OwnerTerms> {
        let both = self.quotas_of_owners(ino)?;
        let directory = both[0].1.first()?.directory;
        Some(OwnerTerms { directory, quotas: both.map(|(owner, quotas)| Some((owner, ByteQuota::of(&quotas)?))) })
    }

    /// Returns all quotas of a file, for a client that knows only those of directories. Such a client keeps one account for all
    /// files that name the same directory. The quotas of the owners therefore name the file itself, so that they hold up no other
    /// owner's writes.
    pub fn quotas_for_older_client(&self, ino: InodeId) -> Vec<Quota> {
        let of_owners = self.quotas_of_owners(ino).into_iter().flatten().flat_map(|(_, quotas)| quotas);
        of_owners.map(|quota| Quota { directory: ino, ..quota }).chain(self.quotas(ino)).collect()
    }

    pub(crate) fn query_owner_quotas(&self, ino: InodeId, query: Query) -> Result<MetaOutcome, MetaError> {
        let directory = self.covering_directory(ino).ok_or(MetaError::NotFound)?;
        Ok(MetaOutcome::OwnerQuotas(Box::new(match query {
            Query::List { after } => Reply::Page(self.namespace.list_owners(&self.kv, ino, after)),
            Query::Of(owner) => Reply::Quotas(self.namespace.quotas_of_owner(&self.kv, directory, owner)),
        })))
    }

    pub(crate) fn set_owner_quota(
        &mut self,
        ino: InodeId,
        subject: Subject,
        (bytes, files): (Option<u64>, Option<u64>),
        time: i64,
    ) -> Result<MetaOutcome, MetaError> {
        let limit = self.namespace.set_owner_quota(&mut self.kv, ino, subject, bytes, files)?;
        let text = |limit: u64| match limit {
            0 => "none".to_owned(),
            UNLIMITED => "unlimited".to_owned(),
            limit => limit.to_string(),
        };
        let directory = self.describe_directory(ino);
        let event = messages::owner_quota_set(subject, directory, text(limit.bytes), text(limit.files));
        events::record(&mut self.kv, time, event);
        Ok(MetaOutcome::Done)
    }
}
