//! Keeps a dashboard's users current.

use super::list::{FILE, UserList};
use super::{WebUser, store_copy};
use crate::WebAccess;
use crate::records::HostFiles;
use manage::{Cluster, Result};
use session::records::{Record, Watcher};

/// It needs a session only after a change. Otherwise a call costs one query.
pub struct UserWatcher {
    cluster: Cluster,
    versions: Watcher,
    /// With the version of its file.
    known: Option<(u64, UserList)>,
}

impl UserWatcher {
    pub(super) fn new(cluster: Cluster) -> UserWatcher {
        UserWatcher { versions: Watcher::new(cluster.spec()), cluster, known: None }
    }

    /// Returns the users as the leader has them now, and refreshes this host's copy. A host without a server key has none.
    pub fn current(&mut self) -> Result<Vec<WebUser>> {
        let files = HostFiles::open(self.cluster.name()?)?;
        let version = if files.can_read_cluster { UserList::watch(&mut self.versions, FILE)? } else { None };
        self.known.take_if(|(known, _)| Some(*known) != version);
        if let (Some(version), None) = (version, &self.known) {
            self.known = Some((version, self.cluster.web_users().change(|list| Ok(list.clone()))?));
        }
        let list = UserList::under(files.password.as_ref(), self.known.as_ref().map(|(_, list)| list.clone()));
        // A slow command may have stored an older list. If the copy cannot be written, reading the list has warned of that.
        _ = store_copy(&files, &list);
        Ok(list.users)
    }
}
