//! Tells `status` which shares of this server have no directory. See [`session::unserved_shares`].

use super::Repeated;
use super::target::Target;
use crate::store;
use anyhow::Result;
use session::files;
use session::link::Link;
use session::unserved_shares::UnservedShare;
use std::collections::BTreeSet;
use types::InodeId;
use wire::file_shares::SHARES_DIRECTORY;
use wire::names::{FileKind, MetaError, MetaOp};

pub struct UnservedShares {
    parent: InodeId,
    /// What the cluster has.
    stored: BTreeSet<UnservedShare>,
    /// The one whose file is being created or removed.
    changing: Option<UnservedShare>,
    update: Repeated,
}

impl UnservedShares {
    pub fn load(link: &mut Link, server: &str) -> Result<UnservedShares> {
        let parent = files::create_directory(link, SHARES_DIRECTORY)?;
        let stored = store::unserved(link, server)?.into_iter().collect();
        Ok(UnservedShares { parent, stored, changing: None, update: Repeated::new() })
    }

    /// Creates or removes one file at a time, without waiting for the cluster.
    pub fn poll(&mut self, link: &mut Link, Target { share, directories }: &Target) {
        let next = || {
            let missing = share.paths().filter(|(name, _)| !directories.contains_key(*name));
            let unserved = |(name, _): (&str, _)| UnservedShare { server: share.name.clone(), share: name.into() };
            let wanted = BTreeSet::from_iter(missing.map(unserved));
            self.changing = wanted.symmetric_difference(&self.stored).next().cloned();
            let changing = self.changing.as_ref()?;
            let (parent, name) = (self.parent, changing.file_name().into());
            Some(match wanted.contains(changing) {
                true => MetaOp::Mknod { parent, name, new: files::new_inode(0o600), kind: FileKind::File, rdev: 0 },
                false => MetaOp::Unlink { parent, name, keep: false },
            })
        };
        let Some(Ok(_) | Err(MetaError::Exists | MetaError::NotFound)) = self.update.poll(link, next) else { return };
        let Some(changed) = self.changing.take() else { return };
        if !self.stored.remove(&changed) {
            self.stored.insert(changed);
        }
        self.update.hasten();
    }
}
