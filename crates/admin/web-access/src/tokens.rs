//! The tokens of the dashboard and its APIs. The cluster stores their hashes, and each host keeps a copy for outages; see
//! `docs/internals/formats/dashboard.md`.
//!
//! A host without a server key cannot read the cluster's list. Its copy then holds only its own tokens.

mod files;
mod list;
mod record;
mod watcher;

pub(crate) use list::PasswordId;
pub use list::WebToken;
pub use watcher::TokenWatcher;

use crate::users::WebRole;
use files::Files;
use list::{Origin, Refusal, TokenList};
use manage::access::{Rights, Scope};
use manage::{Cluster, ErrorKind, Result};
use session::keys::unix_time;
use session::{ensure_as, error_as};
use std::time::Duration;

/// Lets people and secret scanners recognise a token.
const PREFIX: &str = "pst_";
const NAME_MAX: usize = 64;
/// Limits the wait for a session, and the session.
const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Debug, Default)]
pub struct WebTokenOptions {
    /// The default is administrator. With a scope, the rights decide the role.
    pub role: Option<WebRole>,
    /// `None` allows all that the role does.
    pub scope: Option<Scope>,
    /// `None` means never.
    pub expires: Option<Duration>,
}

/// `what` is "token" or "user".
pub(crate) fn check_name(what: &str, name: &str) -> anyhow::Result<()> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-@".contains(&byte);
    ensure_as!(
        InvalidInput,
        (1..=NAME_MAX).contains(&name.len()) && name.bytes().all(is_allowed),
        "invalid {what} name `{name}`: use 1 to {NAME_MAX} characters from a-z, A-Z, 0-9, `.`, `_`, `-` and `@`"
    );
    Ok(())
}

/// Returns a token that is stored nowhere yet, and its secret.
pub fn generate(name: &str, options: &WebTokenOptions) -> anyhow::Result<(WebToken, String)> {
    check_name("token", name)?;
    ensure_as!(
        InvalidInput,
        !options.scope.as_ref().is_some_and(Scope::has_directories),
        "invalid pattern: a web token cannot reach directories; name only volumes"
    );
    options.scope.iter().try_for_each(Scope::check).map_err(|e| error_as!(InvalidInput, "{e}"))?;
    let (secret, created) = (new_secret()?, unix_time());
    let role = options.role.filter(|role| *role != WebRole::Administrator && options.scope.is_none());
    let token = WebToken {
        name: name.into(),
        created,
        expires: options.expires.map(|lifetime| created.saturating_add(lifetime.as_secs())),
        sha256: hash(&secret),
        scope: options.scope.clone().or(role.map(|_| Scope { volumes: Vec::new(), rights: Rights::MONITOR })),
        role,
        host: session::host_name(),
        origin: Origin::Cluster,
        is_local: false,
    };
    ensure_as!(
        InvalidInput,
        options.role.is_none_or(|role| role == token.role()),
        "a token with these volumes and rights has the role {}; give either a role, or volumes and rights",
        token.role()
    );
    Ok((token, secret))
}

pub fn new_secret() -> anyhow::Result<String> {
    Ok(format!("{PREFIX}{:032x}{:032x}", host::random::nonzero_u128()?, host::random::nonzero_u128()?))
}

/// Secrets are random, so a fast hash is enough, and the timing of a comparison of hashes reveals nothing useful.
pub fn hash(secret: &str) -> String {
    data_encoding::HEXLOWER.encode(&trust::digest(secret.as_bytes()))
}

/// Where a change was made.
enum Reach {
    Cluster,
    /// This host has no server key.
    OwnList,
    /// The cluster has no quorum, so only this host's copy has the change.
    Copy(manage::Error),
}

/// See [`crate::WebAccess::web_tokens`].
pub struct WebTokens<'a>(pub(crate) &'a Cluster);

impl WebTokens<'_> {
    /// Returns the token and its secret, which cannot be recovered later. Without a quorum, the token works only on this host
    /// until the cluster is back.
    pub fn create(&self, name: &str, options: &WebTokenOptions) -> Result<(WebToken, String)> {
        let (token, secret) = generate(name, options)?;
        let (token, reach) = self.change(|list, is_local| {
            let origin = if is_local { Origin::Host } else { Origin::Cluster };
            let token = WebToken { origin, is_local, ..token.clone() };
            list.add(token.clone()).map(|()| token)
        })?;
        match reach {
            Reach::Cluster => {}
            Reach::OwnList => {
                self.0.observer().note("this host has no server key, so only its own dashboard accepts the token")
            }
            Reach::Copy(_) => self.0.observer().warn(
                "the cluster has no quorum, so only this host's dashboard accepts the token until the cluster is back",
            ),
        }
        Ok((token, secret))
    }

    /// Oldest first, with those that have expired. Without a quorum, it returns this host's copy.
    pub fn list(&self) -> Result<Vec<WebToken>> {
        if let ((), Reach::Copy(_)) = self.change(|_, _| Ok(()))? {
            self.0.observer().warn("the cluster has no quorum, so this is the list as this host last saw it");
        }
        Ok(self.files()?.read()?.tokens)
    }

    /// Revokes the tokens with this name, and returns them. Hosts may have brought several into the cluster.
    pub fn revoke(&self, name: &str) -> Result<Vec<WebToken>> {
        match self.change(|list, _| list.revoke(name))? {
            (revoked, Reach::Copy(outage)) if revoked.iter().any(|token| !token.is_local) => Err(error_as!(
                NoQuorum,
                "token `{name}` is revoked only on this host so far, whose dashboard passes that on when the cluster is back; \
                 check `pstorage web token list` then. The cause is: {outage:#}"
            ))?,
            (revoked, _) => Ok(revoked),
        }
    }

    /// Deletes a token from the file of release 0.3, without contacting the cluster.
    pub fn discard_old(&self, name: &str) -> Result<()> {
        Ok(self.files()?.retain_old(|token| token.name != name)?)
    }

    /// Records in the cluster which password is current, and ends the tokens of earlier ones. Call it before and after a
    /// password change. Otherwise a cluster without a list would later accept the old tokens of its hosts.
    pub fn record_password(&self) -> Result<()> {
        let files = self.files()?;
        // A corrupt file on this host must not keep the cluster's tokens alive.
        let (list, ()) = record::update(self.0, files.password.as_ref(), true, |_| Ok(()))?;
        if let Ok(copy) = files.store(&list) {
            self.prune_old_file(&files, &copy);
        }
        Ok(())
    }

    pub fn watch(&self) -> TokenWatcher {
        TokenWatcher::new(self.0.clone())
    }

    /// Returns this host's copy, without contacting the cluster. It may have tokens that were revoked since.
    pub fn last_known(&self) -> Result<Vec<WebToken>> {
        Ok(self.files()?.read()?.tokens)
    }

    /// Whether this host's tokens are only its own, because it has no server key.
    pub fn are_local(&self) -> Result<bool> {
        Ok(!self.files()?.can_read_cluster)
    }

    fn files(&self) -> Result<Files> {
        Ok(Files::open(self.0.name()?)?)
    }

    /// Applies a change to the cluster's list or, with `true` as its second argument, to this host's copy.
    fn change<T>(&self, apply: impl Fn(&mut TokenList, bool) -> std::result::Result<T, Refusal>) -> Result<(T, Reach)> {
        let files = self.files()?;
        let reach = if files.can_read_cluster {
            let local = files.read()?;
            let merge_and_apply = |list: &mut TokenList| {
                list.merge(&local);
                Ok(apply(list, false)?)
            };
            match record::update(self.0, files.password.as_ref(), false, merge_and_apply) {
                Ok((list, result)) => {
                    match files.store(&list) {
                        Ok(copy) => self.prune_old_file(&files, &copy),
                        Err(e) => self.0.observer().warn(&format!("{e:#}")),
                    }
                    return Ok((result, Reach::Cluster));
                }
                Err(outage) if outage.kind() == ErrorKind::NoQuorum => Reach::Copy(outage),
                Err(e) => return Err(e),
            }
        } else {
            Reach::OwnList
        };
        let (copy, result) = files.update(|copy| Ok(apply(copy, true)?))?;
        self.prune_old_file(&files, &copy);
        Ok((result, reach))
    }

    /// Keeps a rollback to release 0.3 from bringing tokens back.
    fn prune_old_file(&self, files: &Files, copy: &TokenList) {
        if let Err(e) = files.retain_old(|token| copy.has(token)) {
            self.0.observer().warn(&format!("{e:#}"));
        }
    }
}
