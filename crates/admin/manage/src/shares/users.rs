//! The users of an SMB share.

use super::settings::{describe_options, word};
use super::{Server, Share, Shares, User, check_user_name};
use crate::Result;
use session::link::Link;
use session::{bail_as, ensure_as, error_as};
use std::collections::BTreeMap;

/// By name.
pub type Users = BTreeMap<String, User>;

/// What is `None` stays as it is.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct UserChange {
    pub gid: Option<u32>,
    pub groups: Option<Vec<u32>>,
    pub read_only: Option<bool>,
}

impl UserChange {
    pub fn is_empty(&self) -> bool {
        *self == UserChange::default()
    }

    fn apply(&self, user: &mut User) {
        user.gid = self.gid.unwrap_or(user.gid);
        user.read_only = self.read_only.unwrap_or(user.read_only);
        if let Some(groups) = &self.groups {
            user.groups.clone_from(groups);
        }
    }

    fn describe(&self) -> String {
        let list = |groups: &Vec<u32>| match groups.is_empty() {
            true => "(empty)".into(),
            false => Vec::from_iter(groups.iter().map(u32::to_string)).join(","),
        };
        let options = [
            ("gid", self.gid.map(|gid| gid.to_string())),
            ("groups", self.groups.as_ref().map(list)),
            ("read-only", self.read_only.map(word)),
        ];
        Vec::from_iter(describe_options(options)).join(" ")
    }
}

/// Fails for an NFS share.
pub fn users_of(share: &mut Share) -> anyhow::Result<&mut Users> {
    match &mut share.server {
        Server::Smb(smb) => Ok(&mut smb.users),
        Server::Nfs(_) => {
            bail_as!(
                InvalidInput,
                "`{}` is an NFS share, which has no users; see `pstorage share set --help`",
                share.name
            )
        }
    }
}

pub fn find_user<'a>(share: &'a mut Share, user: &str) -> anyhow::Result<&'a mut User> {
    let name = share.name.clone();
    let missing = || error_as!(NotFound, "share `{name}` has no user `{user}`; see `pstorage share user list {name}`");
    users_of(share)?.get_mut(user).ok_or_else(missing)
}

/// Fails if the share cannot get a user with this name.
pub fn check_new_user(share: &mut Share, user: &str) -> anyhow::Result<()> {
    check_user_name(user)?;
    let is_new = !users_of(share)?.contains_key(user);
    ensure_as!(Exists, is_new, "share `{}` already has the user `{user}`; remove that user first", share.name);
    Ok(())
}

impl Shares<'_> {
    pub fn users(&self, share: &str) -> Result<Users> {
        Ok(std::mem::take(users_of(&mut self.get(share)?)?))
    }

    pub fn add_user(&self, share: &str, name: &str, user: User) -> Result<()> {
        let add = |_: &mut Link, share: &mut Share| {
            check_new_user(share, name)?;
            users_of(share)?.insert(name.into(), user);
            Ok(())
        };
        self.change(share, &format!("user {name} was added"), add).map(drop)
    }

    /// The user's sessions end, if anything changes.
    pub fn change_user(&self, share: &str, name: &str, change: &UserChange) -> Result<User> {
        let apply = |_: &mut Link, share: &mut Share| find_user(share, name).map(|user| change.apply(user));
        let mut share = self.change(share, &format!("user {name} was changed: {}", change.describe()), apply)?;
        Ok(find_user(&mut share, name)?.clone())
    }

    /// The user's sessions end.
    pub fn set_password(&self, share: &str, name: &str, password: &str) -> Result<()> {
        let set = |_: &mut Link, share: &mut Share| {
            find_user(share, name)?.nt_hash = super::nt_hash(password);
            Ok(())
        };
        self.change(share, &format!("user {name} was given a new password"), set).map(drop)
    }

    /// The user's sessions end.
    pub fn remove_user(&self, share: &str, name: &str) -> Result<()> {
        let remove = |_: &mut Link, share: &mut Share| {
            find_user(share, name)?;
            users_of(share)?.remove(name);
            Ok(())
        };
        self.change(share, &format!("user {name} was removed"), remove).map(drop)
    }
}
