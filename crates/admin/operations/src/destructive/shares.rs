//! The operations that remove shares and their users.

use super::count;
use crate::{Destruction, Impact};
use manage::Cluster;
use manage::shares::{Server, check_removable, find_user};

pub fn removal(name: &str) -> Destruction {
    let action = format!("Remove share `{name}`");
    let name = name.to_owned();
    Destruction::new("remove_share", action, move |cluster: &Cluster| {
        let share = cluster.shares().get(&name)?;
        if let Some(own) = share.select(&name).filter(|_| share.name != name) {
            let loss = format!("share `{name}` at {}, but no user and no file in `{}`", own.location(), own.path);
            return Ok(Impact::new((share.id, own.path), Some(loss)));
        }
        check_removable(&share)?;
        let users = match &share.server {
            Server::Nfs(_) => Vec::new(),
            Server::Smb(smb) => Vec::from_iter(smb.users.keys()),
        };
        let parts = match &share.server {
            Server::Nfs(_) => "the mounts and locks of its clients".into(),
            Server::Smb(_) => count(users.len(), "user"),
        };
        let loss = format!("share `{name}` at {} with {parts}, but no file in `{}`", share.location(), share.path);
        Ok(Impact::new((share.id, users), Some(loss)))
    })
}

pub fn user_removal(share: &str, user: &str) -> Destruction {
    let action = format!("Remove user `{user}` from share `{share}`");
    let name = share.to_owned();
    let user = user.to_owned();
    Destruction::new("remove_share_user", action, move |cluster: &Cluster| {
        let mut share = cluster.shares().get(&name)?;
        let uid = find_user(&mut share, &user)?.uid;
        let loss = format!("the password and the sessions of user `{user}` of share `{name}`, who has the uid {uid}");
        Ok(Impact::new((share.id, uid), Some(loss)))
    })
}
