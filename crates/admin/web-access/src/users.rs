//! The named users of the dashboard. The cluster stores the hashes of their passwords, and each storage host keeps a copy for
//! outages; see `docs/internals/formats/dashboard.md`.

mod list;
mod password;
mod role;
mod watcher;

pub use list::WebUser;
pub use password::{PASSWORD_CHARS, is_password_of};
pub use role::WebRole;
pub use watcher::UserWatcher;

use crate::records::{self, HostFiles};
use crate::tokens::check_name;
use list::UserList;
use manage::events::{Kind, WebEvent};
use manage::{Cluster, ErrorKind, Result};
use password::PasswordHash;
use session::{ensure_as, error_as};

/// In a cluster's configuration directory.
const COPY_FILE: &str = "web-users.json";

/// See [`crate::WebAccess::web_users`]. Changes need a server key, a quorum and feature level 16.
pub struct WebUsers<'a>(pub(crate) &'a Cluster);

impl WebUsers<'_> {
    pub fn add(&self, name: &str, role: WebRole, password: &str) -> Result<WebUser> {
        check_name("user", name)?;
        // Browsers remove these from the path of a request, so the dashboard could not change or remove such a user.
        ensure_as!(InvalidInput, !matches!(name, "." | ".."), "invalid user name `{name}`: add a letter or a digit");
        let (created, hash) = (session::keys::unix_time(), Some(PasswordHash::new(password)?));
        let user = WebUser { name: name.into(), role, created, hash };
        self.change(|list| list.add(user.clone()))?;
        self.log(name, format!("web user `{name}` was added with the role {role}"));
        Ok(user)
    }

    /// By name. Without a quorum, it returns this host's copy.
    pub fn list(&self) -> Result<Vec<WebUser>> {
        match self.change(|list| Ok(list.users.clone())) {
            Err(e) if e.kind() == ErrorKind::NoQuorum => {
                self.0.observer().warn("the cluster has no quorum, so this is the list as this host last saw it");
                self.last_known()
            }
            result => result,
        }
    }

    pub fn get(&self, name: &str) -> Result<WebUser> {
        self.change(|list| list.find(name).cloned())
    }

    /// A new role applies to the user's sessions at once, and a new password ends them.
    pub fn set(&self, name: &str, role: Option<WebRole>, password: Option<&str>) -> Result<WebUser> {
        let hash = password.map(PasswordHash::new).transpose()?;
        let (old_role, user) = self.change(|list| {
            let user = list.find(name)?;
            let old_role = user.role;
            user.role = role.unwrap_or(old_role);
            user.hash = hash.clone().or(user.hash.take());
            Ok((old_role, user.clone()))
        })?;
        if user.role != old_role {
            self.log(name, format!("the role of web user `{name}` was changed from {old_role} to {}", user.role));
        }
        if hash.is_some() {
            self.log(name, format!("web user `{name}` was given a new password"));
        }
        Ok(user)
    }

    /// Sets a password for a user who knows the current one.
    pub fn change_password(&self, name: &str, old: &str, new: &str) -> Result<()> {
        let (hash, checked) = (PasswordHash::new(new)?, self.get(name)?);
        if !is_password_of(Some(&checked), old) {
            Err(error_as!(InvalidInput, "the old password is wrong; an administrator can set a new one without it"))?;
        }
        self.change(|list| {
            let user = list.find(name)?;
            ensure_as!(Busy, user.has_credentials_of(&checked), "the password has just been changed; log in again");
            user.hash = Some(hash.clone());
            Ok(())
        })?;
        self.log(name, format!("web user `{name}` has changed their password"));
        Ok(())
    }

    /// It also ends the user's sessions.
    pub fn remove(&self, name: &str) -> Result<()> {
        self.change(|list| list.remove(name))?;
        self.log(name, format!("web user `{name}` was removed"));
        Ok(())
    }

    pub fn watch(&self) -> UserWatcher {
        UserWatcher::new(self.0.clone())
    }

    /// Returns this host's copy, without contacting the cluster. It may have users that were removed since.
    pub fn last_known(&self) -> Result<Vec<WebUser>> {
        let files = HostFiles::open(self.0.name()?)?;
        // Without a server key, this host would never learn that a user was removed.
        let copy = if files.can_read_cluster { files.read(COPY_FILE)? } else { None };
        Ok(UserList::under(files.password.as_ref(), copy).users)
    }

    fn change<T>(&self, apply: impl Fn(&mut UserList) -> anyhow::Result<T>) -> Result<T> {
        let files = HostFiles::open(self.0.name()?)?;
        let (list, locked, result) = records::update::<UserList, _>(self.0, list::FILE, |stored| {
            let before = stored.clone().unwrap_or_default();
            let mut list = UserList::under(files.password.as_ref(), stored);
            let locked = before.count_unlocked() - list.count_unlocked();
            let result = apply(&mut list)?;
            Ok(((list.users != before.users).then(|| list.clone()), (list, locked, result)))
        })?;
        if locked > 0 {
            self.log("", "all web users were locked by the change of the cluster password".into());
        }
        if let Err(e) = store_copy(&files, &list) {
            self.0.observer().warn(&format!("web users may be unable to log in during an outage: {e:#}"));
        }
        Ok(result)
    }

    fn log(&self, name: &str, text: String) {
        if let Err(e) = self.0.events().log_web(&[WebEvent { kind: Kind::WebUser, subject: name.into(), text }]) {
            self.0.observer().warn(&format!("the change was made, but the event log may lack it: {e:#}"));
        }
    }
}

/// It also replaces a corrupt copy.
fn store_copy(files: &HostFiles, list: &UserList) -> anyhow::Result<()> {
    match files.read::<UserList>(COPY_FILE) {
        Ok(None) if list.users.is_empty() => Ok(()),
        Ok(Some(copy)) if copy == *list => Ok(()),
        _ => files.write(COPY_FILE, list),
    }
}
