//! The list of web users. Does no I/O.

use super::WebRole;
use super::password::PasswordHash;
use crate::records;
use crate::tokens::PasswordId;
use anyhow::Result;
use serde::{Deserialize, Serialize};
use session::records::{Envelope, Record};
use session::{bail_as, ensure_as, error_as};
use std::time::Duration;
use wire::attributes::{self, Attribute};
use wire::volume::HOSTS_DIRECTORY;

/// The file among the hosts' records that has the list.
pub(super) const FILE: &str = ".web-users";
/// So many fit into an extended attribute, also with the longest names.
const USERS_MAX: usize = 250;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct WebUser {
    pub name: String,
    pub role: WebRole,
    /// In seconds since 1970.
    pub created: u64,
    pub(super) hash: Option<PasswordHash>,
}

impl WebUser {
    /// A change of the cluster password has removed the user's password.
    pub fn is_locked(&self) -> bool {
        self.hash.is_none()
    }

    /// Whether a session that `earlier` has opened is this user's. Every password that is set gets another salt.
    pub fn has_credentials_of(&self, earlier: &WebUser) -> bool {
        self.name == earlier.name && !self.is_locked() && self.hash == earlier.hash
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct UserList {
    /// The cluster password under which the users got theirs. `None` in a cluster without one.
    password: Option<PasswordId>,
    /// By name.
    pub users: Vec<WebUser>,
}

impl Record for UserList {
    type Value = UserList;
    const DIRECTORY: &str = HOSTS_DIRECTORY;
    const ATTRIBUTE: Attribute = attributes::WEB_USERS;
    const ENVELOPE: Envelope = records::ENVELOPE;
    const LEVEL: Option<u16> = Some(records::LEVEL);
    const LOCK_TIMEOUT: Duration = records::TIMEOUT;

    fn title(_: &str) -> String {
        "the list of web users".into()
    }
}

impl UserList {
    /// Returns what remains of a stored list under the `current` cluster password. An attacker who knew an earlier one could
    /// have added users or set their passwords, so a change locks them all.
    pub fn under(current: Option<&PasswordId>, stored: Option<UserList>) -> UserList {
        let cluster_of = |id: Option<&PasswordId>| id.map(|id| id.cluster.clone());
        match stored.filter(|list| cluster_of(list.password.as_ref()) == cluster_of(current)) {
            Some(list) if !PasswordId::has_changed(list.password.as_ref(), current) => list,
            outdated => {
                let users = outdated.unwrap_or_default().users.into_iter();
                let users = users.map(|user| WebUser { hash: None, ..user }).collect();
                UserList { password: current.cloned(), users }
            }
        }
    }

    pub fn count_unlocked(&self) -> usize {
        self.users.iter().filter(|user| !user.is_locked()).count()
    }

    /// Names that differ only in case would be confused in the event log.
    pub fn add(&mut self, user: WebUser) -> Result<()> {
        if let Some(WebUser { name, .. }) = self.users.iter().find(|own| own.name.eq_ignore_ascii_case(&user.name)) {
            bail_as!(Exists, "user `{name}` already exists; choose another name");
        }
        ensure_as!(
            NoSpace,
            self.users.len() < USERS_MAX,
            "there are {USERS_MAX} users already; remove some with `pstorage web user remove`"
        );
        self.users.insert(self.users.partition_point(|own| own.name < user.name), user);
        Ok(())
    }

    pub fn find(&mut self, name: &str) -> Result<&mut WebUser> {
        self.users.iter_mut().find(|user| user.name == name).ok_or_else(|| {
            error_as!(NotFound, "there is no user `{name}`; `pstorage web user list` shows the existing ones")
        })
    }

    pub fn remove(&mut self, name: &str) -> Result<()> {
        self.find(name)?;
        self.users.retain(|user| user.name != name);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(cluster: u8, trust_version: u64) -> PasswordId {
        PasswordId { cluster: format!("{cluster:032}"), authority: format!("{trust_version:064}"), trust_version }
    }

    fn user(name: String, hash: PasswordHash) -> WebUser {
        WebUser { name, role: WebRole::Administrator, created: 9_999_999_999, hash: Some(hash) }
    }

    #[test]
    fn only_a_later_password_of_the_same_cluster_locks_users() {
        let mut list = UserList::under(Some(&id(1, 5)), None);
        list.add(user("a".into(), PasswordHash::default())).unwrap();
        let counts = [Some(id(1, 4)), Some(id(1, 5)), Some(id(1, 6)), Some(id(2, 5)), None]
            .map(|current| UserList::under(current.as_ref(), Some(list.clone())))
            .map(|list| (list.users.len(), list.count_unlocked()));
        assert_eq!(counts, [(1, 1), (1, 1), (1, 0), (0, 0), (0, 0)]);
    }

    #[test]
    fn a_full_list_fits_into_its_attribute() {
        let (mut list, hash) = (UserList::under(Some(&id(1, 1)), None), PasswordHash::new("a password").unwrap());
        assert_eq!((0..).take_while(|n| list.add(user(format!("{n:064}"), hash.clone())).is_ok()).count(), USERS_MAX);
        assert!(serde_json::to_vec(&list).unwrap().len() + 100 < wire::names::XATTR_VALUE_MAX);
    }

    #[test]
    fn the_stored_form_is_unchanged() {
        assert_eq!(FILE, ".web-users");
        let json = r#"{"version":1,"password":{"cluster":"c1","authority":"a1","trust_version":1},"users":[{"name":"olga","role":"operator","created":7,"hash":{"salt":"89","argon2id":"db"}}]}"#;
        session::records::assert_stored_form::<UserList>("/.hosts/.web-users", "system.pstorage.web-users", json);
    }
}
