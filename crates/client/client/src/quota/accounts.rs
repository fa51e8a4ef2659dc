//! Names the accounts that the growth of a file is charged to.

use types::InodeId;
use wire::details::{ByteQuota, LeaseTerms};
use wire::names::MetaOutcome;
use wire::owner_quotas::{Owner, OwnerTerms, Reply};

/// The quota of a directory, or that of one owner below it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct AccountId {
    pub directory: InodeId,
    pub owner: Option<Owner>,
}

/// What the leader has said about the quotas of one file.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Figures {
    pub quota: Option<ByteQuota>,
    pub owners: Option<OwnerTerms>,
}

impl From<LeaseTerms> for Figures {
    fn from(LeaseTerms { quota, owners, .. }: LeaseTerms) -> Figures {
        Figures { quota, owners }
    }
}

impl Figures {
    /// Reads the reply to a report of sizes.
    pub fn of_reply(outcome: &MetaOutcome) -> Figures {
        match outcome {
            MetaOutcome::Quotas(all) => Figures { quota: ByteQuota::of(all), owners: None },
            MetaOutcome::OwnerQuotas(reply) => match **reply {
                Reply::Terms { quota, owners } => Figures { quota, owners: Some(owners) },
                _ => Figures::default(),
            },
            _ => Figures::default(),
        }
    }
    /// Returns each account with the bytes that it has left.
    pub fn iter(self) -> impl Iterator<Item = (AccountId, u64)> {
        let of_owners = self.owners.into_iter().flat_map(|terms| terms.quotas).flatten();
        let all = self.quota.map(|quota| (None, quota)).into_iter();
        all.chain(of_owners.map(|(owner, quota)| (Some(owner), quota)))
            .map(|(owner, quota)| (AccountId { directory: quota.directory, owner }, quota.left))
    }
}

/// The accounts of one file.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FileAccounts {
    /// The nearest directory above the file that limits its size.
    directory: Option<InodeId>,
    /// The nearest directory with quotas per owner, even if it does not limit the file's present owners.
    owner_directory: Option<InodeId>,
    /// The accounts of the user and of the group.
    owners: [Option<AccountId>; 2],
}

impl FileAccounts {
    pub fn of(figures: Figures) -> FileAccounts {
        let mut accounts = FileAccounts { directory: figures.quota.map(|q| q.directory), ..FileAccounts::default() };
        figures.owners.into_iter().for_each(|terms| accounts.set_owner_terms(terms));
        accounts
    }
    pub fn iter(self) -> impl Iterator<Item = AccountId> {
        let of_directory = self.directory.map(|directory| AccountId { directory, owner: None });
        of_directory.into_iter().chain(self.owners.into_iter().flatten())
    }
    pub fn is_empty(&self) -> bool {
        self.directory.is_none() && self.owners == [None; 2]
    }
    pub fn has_owner_quotas(&self) -> bool {
        self.owner_directory.is_some()
    }
    pub fn set_directory(&mut self, directory: InodeId) {
        self.directory = Some(directory);
    }
    pub fn set_owner_terms(&mut self, terms: OwnerTerms) {
        let account = |(owner, quota): (Owner, ByteQuota)| AccountId { directory: quota.directory, owner: Some(owner) };
        (self.owner_directory, self.owners) = (Some(terms.directory), terms.quotas.map(|quota| quota.map(account)));
    }
    /// Assumes that the file's new owners are limited. The reply to the next report tells whether they are.
    pub fn set_owners(&mut self, owners: [Owner; 2]) {
        self.owners = owners.map(|owner| Some(AccountId { directory: self.owner_directory?, owner: Some(owner) }));
    }
}
