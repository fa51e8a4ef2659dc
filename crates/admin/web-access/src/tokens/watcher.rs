//! Keeps a dashboard's web tokens current.

use super::list::{TokenList, WebToken};
use super::record;
use crate::WebAccess;
use manage::{Cluster, Result};
use session::records::{Record, Watcher};
use wire::volume::{HOSTS_DIRECTORY, WEB_TOKENS_FILE};

/// The result of a synchronisation, and what it depends on.
struct Known {
    version: Option<u64>,
    /// It differs from `current` if the copy could not be written.
    on_disk: TokenList,
    current: TokenList,
}

/// It needs a session only after a change. Otherwise a call costs one query.
pub struct TokenWatcher {
    cluster: Cluster,
    versions: Watcher,
    known: Option<Known>,
}

impl TokenWatcher {
    pub(super) fn new(cluster: Cluster) -> TokenWatcher {
        TokenWatcher { versions: Watcher::new(cluster.spec()), cluster, known: None }
    }

    /// Returns the tokens that are not revoked now. It also gives this host's own tokens to the cluster, and refreshes the copy.
    pub fn current(&mut self) -> Result<&[WebToken]> {
        let files = self.cluster.web_tokens().files()?;
        let version = if files.can_read_cluster { self.version()? } else { None };
        let on_disk = files.read()?;
        if let Some(known) = self.known.take().filter(|known| known.version == version && known.on_disk == on_disk) {
            return Ok(&self.known.insert(known).current.tokens);
        }
        let mut current = on_disk.clone();
        let stored = if files.can_read_cluster {
            let merge = |list: &mut TokenList| {
                list.merge(&on_disk);
                Ok(())
            };
            let password = files.password.as_ref();
            let list = match version.is_none() && on_disk == TokenList::new(password) {
                true => on_disk.clone(),
                false => record::update(&self.cluster, password, false, merge)?.0,
            };
            current.refresh(&list);
            files.store(&list)
        } else {
            // This records the password to which the tokens of an earlier release belong.
            files.update(|_| Ok(())).map(|(copy, ())| copy)
        };
        let known = match stored {
            Ok(copy) => Known { version, on_disk: copy.clone(), current: copy },
            Err(e) => {
                self.cluster.observer().warn(&format!("web tokens may not work during an outage: {e:#}"));
                Known { version, on_disk, current }
            }
        };
        Ok(&self.known.insert(known).current.tokens)
    }

    /// A leader of release 0.3 has no version for the file, but counts it as part of its directory.
    fn version(&mut self) -> anyhow::Result<Option<u64>> {
        match TokenList::watch(&mut self.versions, WEB_TOKENS_FILE)? {
            None => self.versions.version(HOSTS_DIRECTORY),
            version => Ok(version),
        }
    }
}
