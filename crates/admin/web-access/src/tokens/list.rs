//! The list of web tokens, and the rules by which the cluster's list and a host's copy are merged. Does no I/O.
//!
//! A host gives the cluster only the tokens that are marked as local, never those that it has copied. An outdated copy
//! therefore brings nothing back.

#[cfg(test)]
mod tests;

use crate::users::WebRole;
use manage::ErrorKind;
use manage::access::{Rights, Scope};
use serde::{Deserialize, Serialize};

pub(super) const VERSION: u32 = 1;
/// The size up to which tokens are added. The rest of an extended attribute is for revocations and [`TokenList::changes`].
const BYTES_MAX: usize = wire::names::XATTR_VALUE_MAX - (8 << 10);
/// The revocations that are kept although no host can offer their tokens again. Hosts repeat them after a restore.
const RECENT_REVOCATIONS_MAX: usize = 256;
/// How long an expired token is still listed.
const RETENTION_SECONDS: u64 = 7 * 86_400;
/// How many digits of its hash identify a revoked token.
const ID_DIGITS: usize = 16;
/// How many names one line of [`TokenList::changes`] has.
const NAMES_MAX: usize = 8;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct WebToken {
    pub name: String,
    /// In seconds since 1970.
    pub created: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires: Option<u64>,
    pub sha256: String,
    /// With a `role`, it allows only monitoring. A program that ignores or drops the role then grants less instead of everything.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) scope: Option<Scope>,
    /// It replaces the scope.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) role: Option<WebRole>,
    /// Where it was created.
    #[serde(default)]
    pub host: String,
    #[serde(default)]
    pub(super) origin: Origin,
    /// The cluster does not have it, so only this host accepts it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_local: bool,
}

impl WebToken {
    /// `None` allows all that the role does.
    pub fn scope(&self) -> Option<&Scope> {
        self.scope.as_ref().filter(|_| self.role.is_none())
    }

    /// For a scoped token, it is the least role that includes its rights.
    pub fn role(&self) -> WebRole {
        self.role.unwrap_or(match &self.scope {
            None => WebRole::Administrator,
            Some(scope) if scope.rights == Rights::MONITOR => WebRole::Viewer,
            Some(_) => WebRole::Operator,
        })
    }

    /// For lists: `valid`, `expired` or `local`.
    pub fn state(&self, now: u64) -> &'static str {
        match self.is_local {
            _ if self.has_expired(now) => "expired",
            true => "local",
            false => "valid",
        }
    }

    pub fn has_expired(&self, now: u64) -> bool {
        self.expires.is_some_and(|expires| now >= expires)
    }

    fn id(&self) -> &str {
        self.sha256.get(..ID_DIGITS).unwrap_or(&self.sha256)
    }
}

/// Where a token was stored first.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Origin {
    Cluster,
    /// A host's copy of the list.
    Host,
    /// The file of release 0.3, which does not say under which password a token was created.
    #[default]
    OldFile,
}

/// Identifies a password by the certificate authority that was created with it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct PasswordId {
    pub cluster: String,
    pub authority: String,
    /// The trust version of any key from that authority. The keys of a later password have higher ones.
    pub trust_version: u64,
}

impl PasswordId {
    /// Whether `current` has replaced `stored`. During a change, a host may still have a key of the earlier password.
    pub fn has_changed(stored: Option<&PasswordId>, current: Option<&PasswordId>) -> bool {
        match (stored, current) {
            (Some(stored), Some(current)) if stored.cluster == current.cluster => {
                stored.authority != current.authority && stored.trust_version <= current.trust_version
            }
            _ => current.is_some(),
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Revocation {
    id: String,
    /// A host may offer the token again, so this is kept until the password changes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_permanent: bool,
    /// With release 0.3, a user had one token per host. Those of this name on hosts that are offline are revoked too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    old_name: Option<String>,
}

impl Revocation {
    fn of(token: &WebToken) -> Revocation {
        let old_name = (token.origin == Origin::OldFile).then(|| token.name.clone());
        Revocation { id: token.id().into(), is_permanent: token.origin != Origin::Cluster, old_name }
    }

    fn covers(&self, token: &WebToken) -> bool {
        self.id == token.id() || token.origin == Origin::OldFile && self.old_name.as_ref() == Some(&token.name)
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Refusal {
    Exists(String),
    Unknown(String),
    Full,
}

impl From<Refusal> for anyhow::Error {
    fn from(refusal: Refusal) -> anyhow::Error {
        match refusal {
            Refusal::Exists(name) => {
                ErrorKind::Exists.error(format!("token `{name}` already exists; revoke it, or choose another name"))
            }
            Refusal::Unknown(name) => ErrorKind::NotFound
                .error(format!("there is no token `{name}`; `pstorage web token list` shows the existing ones")),
            Refusal::Full => {
                ErrorKind::NoSpace.error("the list of web tokens is full; revoke some with `pstorage web token revoke`")
            }
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct TokenList {
    pub version: u32,
    /// The password to which the tokens belong. `None` in a cluster without one.
    password: Option<PasswordId>,
    /// No token from a file of release 0.3 is accepted any more.
    has_password_changed: bool,
    /// Oldest first.
    pub tokens: Vec<WebToken>,
    /// Oldest first.
    revoked: Vec<Revocation>,
    /// What was done since the list was read. The leader logs each line as an event.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub changes: Vec<String>,
}

impl TokenList {
    pub fn new(password: Option<&PasswordId>) -> TokenList {
        let (tokens, revoked, changes) = Default::default();
        TokenList {
            version: VERSION,
            password: password.cloned(),
            has_password_changed: false,
            tokens,
            revoked,
            changes,
        }
    }

    pub fn has(&self, token: &WebToken) -> bool {
        self.tokens.iter().any(|own| own.sha256 == token.sha256)
    }

    /// Ends all tokens if `current` is a later password.
    pub fn follow_password(&mut self, current: Option<&PasswordId>) {
        let Some(current) = current else { return };
        match self.password.as_ref().filter(|own| own.cluster == current.cluster) {
            Some(own) if !PasswordId::has_changed(Some(own), Some(current)) => {}
            Some(_) => {
                let ended = std::mem::take(&mut self.tokens);
                *self = TokenList { has_password_changed: true, ..TokenList::new(Some(current)) };
                self.note("ended by the password change", &ended);
            }
            // This is the copy of an earlier cluster with the same name.
            None => *self = TokenList::new(Some(current)),
        }
    }

    /// Adds a new token. It replaces an expired one with its name.
    pub fn add(&mut self, token: WebToken) -> Result<(), Refusal> {
        let now = token.created;
        if self.tokens.iter().any(|own| own.name == token.name && !own.has_expired(now)) {
            return Err(Refusal::Exists(token.name));
        }
        self.remove(|own| own.name == token.name || own.has_expired(now.saturating_sub(RETENTION_SECONDS)));
        // A host's own list is no extended attribute.
        if !token.is_local && !self.has_space_for(&token) {
            return Err(Refusal::Full);
        }
        self.note("created", std::slice::from_ref(&token));
        self.insert(token);
        Ok(())
    }

    pub fn revoke(&mut self, name: &str) -> Result<Vec<WebToken>, Refusal> {
        let revoked = self.remove(|token| token.name == name);
        self.note("revoked", &revoked);
        if revoked.is_empty() { Err(Refusal::Unknown(name.into())) } else { Ok(revoked) }
    }

    /// Adds tokens that only this host has to its copy.
    pub fn add_local(&mut self, tokens: impl IntoIterator<Item = WebToken>) {
        for token in tokens {
            if self.admits(&token) {
                self.insert(WebToken { is_local: true, ..token });
            }
        }
    }

    /// Takes a host's revocations and local tokens into the cluster's list. A token that does not fit stays local.
    pub fn merge(&mut self, copy: &TokenList) {
        self.has_password_changed |= copy.has_password_changed && self.has_password_of(copy);
        let revoked = self.remove(|token| copy.is_revoked(token));
        self.note("revoked", &revoked);
        // The cluster may never have had their tokens, which other hosts can still offer.
        for revocation in copy.revoked.iter().filter(|revocation| revocation.is_permanent) {
            if self.has_password_of(copy) && !self.revoked.contains(revocation) && self.has_space_for(revocation) {
                self.revoked.push(revocation.clone());
            }
        }
        let mut imported = Vec::new();
        for token in copy.local_tokens_for(self) {
            let token = WebToken { is_local: false, ..token };
            if self.admits(&token) && self.has_space_for(&token) {
                self.insert(token.clone());
                imported.push(token);
            }
        }
        self.note("imported from a host", &imported);
    }

    /// Makes a host's copy equal to the cluster's list, apart from the host's revocations and local tokens.
    pub fn refresh(&mut self, cluster: &TokenList) {
        let local = self.local_tokens_for(cluster);
        let mut revoked = std::mem::take(&mut self.revoked);
        revoked.extend(Vec::from_iter(cluster.revoked.iter().filter(|new| !revoked.contains(new)).cloned()));
        *self = TokenList { revoked, changes: Vec::new(), tokens: Vec::new(), ..cluster.clone() };
        self.tokens = cluster.tokens.iter().filter(|token| !self.is_revoked(token)).cloned().collect();
        self.add_local(local);
        // With less, each refresh would drop revocations that the next one copies again.
        self.forget_revocations(2 * RECENT_REVOCATIONS_MAX);
    }

    fn local_tokens_for(&self, cluster: &TokenList) -> Vec<WebToken> {
        self.tokens.iter().filter(|token| token.is_local && self.has_password_of(cluster)).cloned().collect()
    }

    fn has_password_of(&self, other: &TokenList) -> bool {
        self.password.as_ref().map(|id| &id.authority) == other.password.as_ref().map(|id| &id.authority)
    }

    fn is_revoked(&self, token: &WebToken) -> bool {
        self.revoked.iter().any(|revocation| revocation.covers(token))
    }

    fn admits(&self, token: &WebToken) -> bool {
        let has_ended = token.origin == Origin::OldFile && self.has_password_changed;
        !has_ended && !self.has(token) && !self.is_revoked(token)
    }

    fn has_space_for(&self, entry: &impl Serialize) -> bool {
        serde_json::to_vec(&(self, entry)).is_ok_and(|json| json.len() <= BYTES_MAX)
    }

    fn insert(&mut self, token: WebToken) {
        self.tokens.insert(self.tokens.partition_point(|own| own.created <= token.created), token);
    }

    fn remove(&mut self, is_affected: impl Fn(&WebToken) -> bool) -> Vec<WebToken> {
        let removed = Vec::from_iter(self.tokens.extract_if(.., |token| is_affected(token)));
        if !removed.is_empty() {
            self.revoked.extend(removed.iter().map(Revocation::of));
            self.forget_revocations(RECENT_REVOCATIONS_MAX);
        }
        removed
    }

    fn forget_revocations(&mut self, limit: usize) {
        let mut count = self.revoked.iter().filter(|revocation| !revocation.is_permanent).count();
        self.revoked.retain(|revocation| {
            let is_kept = revocation.is_permanent || count <= limit;
            count -= usize::from(!is_kept);
            is_kept
        });
    }

    fn note(&mut self, action: &str, tokens: &[WebToken]) {
        let names = Vec::from_iter(tokens.iter().take(NAMES_MAX).map(|token| format!("`{}`", token.name))).join(", ");
        self.changes.extend(match tokens.len() {
            0 => None,
            1 => Some(format!("web token {names} was {action}")),
            2..=NAMES_MAX => Some(format!("web tokens {names} were {action}")),
            count => Some(format!("web tokens {names} and {} more were {action}", count - NAMES_MAX)),
        });
    }
}
