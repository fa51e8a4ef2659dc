//! Stores the cluster's list of web tokens, as JSON in an extended attribute of an empty file among the hosts' records.

use super::TIMEOUT;
use super::list::{PasswordId, TokenList, VERSION};
use anyhow::Result;
use manage::Cluster;
use session::records::{Envelope, Record};
use std::time::Duration;
use wire::attributes::{self, Attribute};
use wire::volume::{HOSTS_DIRECTORY, WEB_TOKENS_FILE};

impl Record for TokenList {
    type Value = TokenList;
    const DIRECTORY: &str = HOSTS_DIRECTORY;
    const ATTRIBUTE: Attribute = attributes::WEB_TOKENS;
    const ENVELOPE: Envelope = Envelope::Inside(VERSION);
    const LOCK_TIMEOUT: Duration = TIMEOUT;

    fn title(_: &str) -> String {
        "the cluster's list of web tokens".into()
    }
}

/// Ends the tokens of earlier passwords, applies `change`, and returns the list. An empty list is stored only if it `must_exist`.
pub(super) fn update<T>(
    cluster: &Cluster,
    password: Option<&PasswordId>,
    must_exist: bool,
    change: impl Fn(&mut TokenList) -> Result<T>,
) -> manage::Result<(TokenList, T)> {
    let apply = |stored: Option<TokenList>| {
        let is_missing = stored.is_none() && must_exist;
        let mut before = stored.unwrap_or_else(|| TokenList::new(password));
        // The leader has logged the stored changes already.
        before.changes.clear();
        let mut list = before.clone();
        list.follow_password(password);
        let result = change(&mut list)?;
        let changed = (is_missing || list != before).then(|| list.clone());
        Ok((changed, (list, result)))
    };
    let cluster = cluster.clone().with_timeout(3 * TIMEOUT);
    cluster.with_link_within(TIMEOUT, |link| TokenList::update(link, WEB_TOKENS_FILE, apply))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_is_unchanged() {
        let json = r#"{"version":1,"password":{"cluster":"c1","authority":"a1","trust_version":1},"has_password_changed":false,"tokens":[{"name":"admin","created":7,"sha256":"74ea","host":"host1","origin":"cluster"}],"revoked":[{"id":"d600"}],"changes":["text"]}"#;
        session::records::assert_stored_form::<TokenList>("/.hosts/.web-tokens", "system.pstorage.web-tokens", json);
    }
}
