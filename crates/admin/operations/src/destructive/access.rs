//! The operations that remove credentials: users, tokens, keys and notification channels.

use super::{missing, time};
use crate::{Destruction, Impact};
use manage::Cluster;
use web_access::WebAccess;

pub fn user_removal(name: &str) -> Destruction {
    let user = name.to_owned();
    let examine = move |cluster: &Cluster| {
        let found = cluster.web_users().get(&user)?;
        let loss = format!("the password and the sessions of user `{user}`, who has the role {}", found.role);
        Ok(Impact::new((found.created, found.role), Some(loss)))
    };
    Destruction::new("delete_user", format!("Remove dashboard user `{name}`"), examine)
}

pub fn token_revocation(name: &str) -> Destruction {
    let token = name.to_owned();
    let examine = move |cluster: &Cluster| {
        let mut all = cluster.web_tokens().list()?;
        all.retain(|found| found.name == token);
        let created = all.first().ok_or_else(|| missing(&format!("token `{token}`")))?.created;
        let loss = format!("token `{token}` of {}, and the access of all programs that use it", time(created));
        Ok(Impact::new(Vec::from_iter(all.iter().map(|found| &found.sha256)), Some(loss)))
    };
    Destruction::new("revoke_token", format!("Revoke token `{name}`"), examine)
}

/// A forced revocation also takes a key that is not listed.
pub fn key_revocation(name: &str, is_forced: bool) -> Destruction {
    let key = name.to_owned();
    let examine = move |cluster: &Cluster| {
        let found = cluster.keys().list()?.into_iter().find(|found| found.name == key);
        if found.is_none() && !is_forced {
            cluster.keys().check_revocation(&key)?;
        }
        let loss = format!("key `{key}`, and the access of all hosts and programs that use it");
        Ok(Impact::new(found.map(|found| (found.since, found.kind)), Some(loss)))
    };
    Destruction::new("revoke_key", format!("Revoke key `{name}`"), examine)
}

pub fn channel_removal(name: &str) -> Destruction {
    let channel = name.to_owned();
    let examine = move |cluster: &Cluster| {
        let found = cluster.notifications().list()?.channels.into_iter().find(|found| found.name == channel);
        let found = found.ok_or_else(|| missing(&format!("notification channel `{channel}`")))?;
        let loss = format!("notification channel `{channel}` to {}, with its secrets", found.destination);
        Ok(Impact::new((found.kind, &found.destination), Some(loss)))
    };
    Destruction::new("delete_notification_channel", format!("Remove notification channel `{name}`"), examine)
}
