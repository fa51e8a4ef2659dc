//! Stores the cluster's list of web tokens, as JSON in an extended attribute of an empty file among the hosts' records.

use super::TIMEOUT;
use super::list::{PasswordId, TokenList, VERSION};
use crate::{Cluster, web_files};
use anyhow::{Context, Result, bail};
use session::bail_as;
use session::link::Link;
use types::InodeId;
use volume_admin::volumes::{self, CHANGE_LOCK};
use wire::names::{MetaError, MetaOp, MetaOutcome, XattrMode};
use wire::volume::{WEB_TOKENS_FILE, WEB_TOKENS_XATTR};

fn read(link: &mut Link, ino: InodeId) -> Result<Option<TokenList>> {
    match link.meta(MetaOp::Getxattr { ino, name: WEB_TOKENS_XATTR.into() })? {
        Ok(MetaOutcome::Body(json)) => match serde_json::from_slice::<TokenList>(&json) {
            Ok(mut list) if list.version == VERSION => {
                list.changes.clear();
                Ok(Some(list))
            }
            _ => bail_as!(Unsupported, "cannot read the cluster's web tokens; use the release that wrote them"),
        },
        Ok(other) => bail!("unexpected reply from the cluster: {other:?}"),
        Err(MetaError::NoAttr) => Ok(None),
        Err(e) => Err(e).context("cannot read the cluster's web tokens"),
    }
}

/// Ends the tokens of earlier passwords, applies `change`, and returns the list. An empty list is stored only if it `must_exist`.
pub(super) fn update<T>(
    cluster: &Cluster,
    password: Option<&PasswordId>,
    must_exist: bool,
    change: impl Fn(&mut TokenList) -> Result<T>,
) -> crate::Result<(TokenList, T)> {
    let apply = |stored: Option<TokenList>| {
        let is_missing = stored.is_none() && must_exist;
        let before = stored.unwrap_or_else(|| TokenList::new(password));
        let mut list = before.clone();
        list.follow_password(password);
        let result = change(&mut list)?;
        anyhow::Ok((is_missing || list != before, list, result))
    };
    cluster.clone().with_timeout(3 * TIMEOUT).with_link_within(TIMEOUT, |link| {
        // Most calls change nothing, and then commit nothing and wait for no lock.
        let existing = web_files::find(link, WEB_TOKENS_FILE)?;
        if let (false, list, result) = apply(existing.map_or(Ok(None), |ino| read(link, ino))?)? {
            return Ok((list, result));
        }
        let ino = existing.map_or_else(|| web_files::create(link, WEB_TOKENS_FILE), Ok)?;
        if let Err(holders) = volumes::lock(link, ino, CHANGE_LOCK, TIMEOUT)? {
            bail_as!(Busy, "the web tokens are being changed by {}; try again later", holders.join(", "));
        }
        let (is_changed, list, result) = apply(read(link, ino)?)?;
        if is_changed {
            let value = serde_json::to_vec(&list)?;
            link.meta(MetaOp::Setxattr { ino, name: WEB_TOKENS_XATTR.into(), value, mode: XattrMode::Either })??;
        }
        Ok((list, result))
    })
}
