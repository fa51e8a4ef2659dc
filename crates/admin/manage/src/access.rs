//! Join tokens, and the keys of hosts and programs.

use crate::hosts::Host;
use crate::{Cluster, Result};
use anyhow::Context;
use session::access::{Access, redeem};
use session::{bail_as, ensure_as, error_as};
use std::time::Duration;
use trust::identity::is_valid_host_name;
use trust::key::NewKey;
use wire::names::MetaOp;

pub use trust::{Key, Role, Token};
pub use wire::access::{KeyKind, KeyRecord, Refusal, Rights, Scope, TokenId, TokenRecord};

/// Of the token that [`Keys::create`] redeems at once.
const KEY_TOKEN_LIFETIME: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug)]
pub struct TokenOptions {
    /// [`Role::Server`] for a storage host, or [`Role::Client`].
    pub role: Role,
    /// `None` means never.
    pub expires: Option<Duration>,
    /// How many hosts can join with it. `None` means any number.
    pub uses: Option<u32>,
}

impl Default for TokenOptions {
    fn default() -> TokenOptions {
        TokenOptions { role: Role::Server, expires: Some(Duration::from_secs(3600)), uses: None }
    }
}

#[derive(Clone, Debug)]
pub struct TokenInfo {
    pub record: TokenRecord,
    /// Why it admits no more hosts.
    pub ended: Option<Refusal>,
}

/// See [`Cluster::tokens`].
pub struct Tokens<'a>(pub(crate) &'a Cluster);

impl Tokens<'_> {
    /// The cluster does not store the token's secret, so it cannot be shown again.
    pub fn create(&self, options: &TokenOptions) -> Result<Token> {
        let kind = match options.role {
            Role::Server => KeyKind::Server,
            Role::Client => KeyKind::Client,
            Role::Scoped(_) => Err(error_as!(InvalidInput, "a scoped key needs no token; create the key itself"))?,
        };
        Ok(Access::open(&self.0.at)?
            .create_token(kind, options.expires, options.uses)
            .context("cannot create a token")?)
    }

    /// Oldest first, without those that [`Keys::create`] has used.
    pub fn list(&self) -> Result<Vec<TokenInfo>> {
        let (all, now) = Access::open(&self.0.at)?.tokens()?;
        let for_hosts = all.into_iter().filter(|record| !matches!(record.kind, KeyKind::Scoped(_)));
        Ok(for_hosts.map(|record| TokenInfo { ended: record.check(now).err(), record }).collect())
    }

    /// The hosts that have joined with it keep their keys.
    pub fn revoke(&self, id: TokenId) -> Result<()> {
        Ok(Access::open(&self.0.at)?.revoke_token(id)?)
    }
}

/// See [`Cluster::keys`].
pub struct Keys<'a>(pub(crate) &'a Cluster);

impl Keys<'_> {
    /// False in a cluster without a password, which has neither keys nor join tokens.
    pub fn are_used(&self) -> Result<bool> {
        Ok(session::keys::find(self.0.name()?)?.is_some())
    }

    /// Returns a new scoped key, of which the cluster keeps no copy.
    pub fn create(&self, name: &str, scope: Scope) -> Result<Key> {
        Ok(self.try_create(name, scope).with_context(|| format!("cannot create the key `{name}`"))?)
    }

    fn try_create(&self, name: &str, scope: Scope) -> anyhow::Result<Key> {
        self.0.name()?;
        ensure_as!(InvalidInput, is_valid_host_name(name), "a name has 1 to 64 letters, digits, `.`, `-` and `_`");
        scope.check().map_err(|e| error_as!(InvalidInput, "{e}"))?;
        let mut access = Access::open(&self.0.at)?;
        if access.keys()?.iter().any(|key| key.name == name) {
            bail_as!(
                Exists,
                "there is a key with that name; choose another name, or run `pstorage key revoke {name}` first"
            );
        }
        redeem(
            &access.create_token(KeyKind::Scoped(scope), Some(KEY_TOKEN_LIFETIME), Some(1))?,
            name,
            NewKey::generate(),
        )
    }

    /// Returns the keys that have not been revoked, by name. One that was obtained with the password is listed once it is used.
    pub fn list(&self) -> Result<Vec<KeyRecord>> {
        Ok(Access::open(&self.0.at)?.keys()?)
    }

    /// Fails if the key is that of a host with running servers, which the cluster would lose.
    pub fn check_revocation(&self, name: &str) -> Result<()> {
        self.0.require_server_key()?;
        let hosts = self.0.hosts().list()?;
        let has_servers = |host: &Host| host.mds.iter().any(|mds| mds.alive) || host.cs.iter().any(|cs| cs.alive);
        if hosts.iter().any(|host| host.name == name && has_servers(host)) {
            Err(error_as!(
                InUse,
                "host `{name}` runs servers, which would be cut off with their data; use `pstorage host remove {name}`, or add \
                 --force if its key has leaked"
            ))?;
        }
        Ok(())
    }

    /// Makes a listed key or that of a known host invalid, and closes its connections.
    pub fn revoke(&self, name: &str) -> Result<()> {
        let is_listed = self.list()?.iter().any(|key| key.name == name);
        if !is_listed && !self.0.hosts().list()?.iter().any(|host| host.name == name) {
            Err(error_as!(
                NotFound,
                "there is no key `{name}`; `pstorage key list` shows the names, and --force revokes one that is not listed"
            ))?;
        }
        self.revoke_any(name)
    }

    /// Like [`Self::revoke`], also for a key that has not been used yet, or that is newer than restored metadata.
    pub fn revoke_any(&self, name: &str) -> Result<()> {
        self.0.with_link(|link| {
            let is_own = link.key().is_some_and(|key| key.facts.host == name);
            ensure_as!(InvalidInput, !is_own, "`{name}` is the key of this host; revoke it from another one");
            Ok(link.meta(MetaOp::Revoke { host: name.into() })?.map(drop)?)
        })
    }
}
