//! Join tokens, and the list of the keys that have been issued. This module verifies no signature.

use crate::events::{self, messages};
use crate::kv::Kv;
use crate::router::State;
use crate::table::{self, KEY, KeyBuf, Row, RowError, TOKEN};
use crate::trust;
use serde::{Deserialize, Serialize};
use wire::access::{
    DIRECTORY_SCOPE_LEVEL, KEYS_MAX, KeyKind, KeyRecord, NewToken, PublicKey, Refusal, TOKENS_MAX, TokenId, TokenRecord,
};

/// A token that has ended is kept this long after its creation or expiry, so that its holder is told why it fails.
const RETENTION_SECONDS: u64 = 7 * 86_400;

impl Row for TokenRecord {}
impl Row for KeyRecord {}

/// A change that [`State::check_access`] refuses has no effect.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum AccessChange {
    CreateToken(NewToken),
    RevokeToken(TokenId),
    Redeem {
        token: TokenId,
        name: String,
        public: PublicKey,
    },
    /// Lists a key that was obtained with the password. `number` is the trust version in its certificate.
    RecordKey {
        name: String,
        is_server: bool,
        number: u64,
    },
}

/// What an accepted change does.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AccessProgress {
    Due,
    /// The state has it already.
    Applied,
}

fn token_key(id: TokenId) -> KeyBuf {
    KeyBuf::table(TOKEN).u64(id.0)
}

fn key_key(name: &str) -> KeyBuf {
    KeyBuf::table(KEY).raw(name.as_bytes())
}

fn seconds(time: i64) -> u64 {
    u64::try_from(time / 1_000_000_000).unwrap_or(0)
}

fn describe(kind: &KeyKind) -> String {
    match kind {
        KeyKind::Server => "storage".into(),
        KeyKind::Client => "client".into(),
        KeyKind::Scoped(scope) => format!("scoped ({}: {})", scope.rights.names().join(","), scope.volumes.join(" ")),
    }
}

pub(crate) fn forget_key<K: Kv>(kv: &mut K, name: &str) {
    if kv.get(&key_key(name)).is_some() {
        kv.delete(&key_key(name));
    }
}

/// Removes all tokens. A password change must, because they name the authority that it replaces.
pub(crate) fn forget_tokens<K: Kv>(kv: &mut K) {
    table::delete_prefix(kv, &[TOKEN]);
}

/// Validates every row of this module.
pub(crate) fn open<K: Kv>(kv: &K) -> Result<(), RowError> {
    table::read_all::<TokenRecord, K>(kv, TOKEN, |mut key, token| (key.u64()? == token.id().0).then_some(()))?;
    table::read_all::<KeyRecord, K>(kv, KEY, |key, record| (key.rest() == record.name.as_bytes()).then_some(()))
}

impl<K: Kv> State<K> {
    pub fn token(&self, id: TokenId) -> Option<TokenRecord> {
        table::get(&self.kv, &token_key(id))
    }

    pub fn tokens(&self) -> impl Iterator<Item = TokenRecord> {
        table::scan::<TokenRecord, K>(&self.kv, &[TOKEN]).map(|(_, token)| token)
    }

    /// Returns a key that has not been revoked.
    pub fn key(&self, name: &str) -> Option<KeyRecord> {
        (name.len() <= trust::HOST_MAX).then(|| table::get(&self.kv, &key_key(name))).flatten()
    }

    /// In the order of their names.
    pub fn keys(&self) -> impl Iterator<Item = KeyRecord> {
        table::scan::<KeyRecord, K>(&self.kv, &[KEY]).map(|(_, key)| key)
    }

    /// Decides what a change would do at `time`, in nanoseconds since 1970.
    pub fn check_access(&self, change: &AccessChange, time: i64) -> Result<AccessProgress, Refusal> {
        let ensure = |holds: bool, refusal| if holds { Ok(()) } else { Err(refusal) };
        let has_room_for = |name: &str| {
            ensure((1..=trust::HOST_MAX).contains(&name.len()), Refusal::Invalid)?;
            ensure(self.keys().count() < KEYS_MAX, Refusal::TooManyKeys)
        };
        ensure(self.trust_version() > 0, Refusal::NoPassword)?;
        match change {
            AccessChange::CreateToken(new) => {
                if let Some(old) = self.token(TokenId::of(&new.public)) {
                    return ensure(old.public == new.public, Refusal::Invalid).map(|()| AccessProgress::Applied);
                }
                let has_valid_scope = !matches!(&new.kind, KeyKind::Scoped(scope) if scope.check().is_err());
                ensure(has_valid_scope && new.uses != Some(0) && new.lifetime != Some(0), Refusal::Invalid)?;
                // Earlier releases take a directory pattern for an invalid one.
                let has_directories = matches!(&new.kind, KeyKind::Scoped(scope) if scope.has_directories());
                ensure(!has_directories || self.feature_level() >= DIRECTORY_SCOPE_LEVEL, Refusal::Invalid)?;
                let valid = self.tokens().filter(|token| token.check(seconds(time)).is_ok());
                ensure(valid.count() < TOKENS_MAX, Refusal::TooManyTokens)?;
            }
            AccessChange::RevokeToken(id) if self.token(*id).ok_or(Refusal::Unknown)?.is_revoked => {
                return Ok(AccessProgress::Applied);
            }
            AccessChange::RevokeToken(_) => {}
            AccessChange::Redeem { token: id, name, public } => {
                let (token, key) = (self.token(*id).ok_or(Refusal::Unknown)?, self.key(name));
                if key.as_ref().is_some_and(|key| key.redemption == Some((*id, *public))) {
                    return ensure(!token.is_revoked, Refusal::Revoked).map(|()| AccessProgress::Applied);
                }
                token.check(seconds(time))?;
                ensure(key.is_none(), Refusal::NameInUse)?;
                has_room_for(name)?;
                let can_revoke = || self.revoked().filter(|(host, _)| host != name).count() < trust::REVOKED_MAX;
                ensure(!self.may_have_lost_key(&token.kind) || can_revoke(), Refusal::TooManyKeys)?;
            }
            AccessChange::RecordKey { name, is_server, number } => match self.key(name) {
                Some(key) if key.kind != KeyKind::Client || !is_server => return Ok(AccessProgress::Applied),
                key => {
                    ensure(!self.revoked().any(|(host, since)| host == *name && *number < since), Refusal::Revoked)?;
                    key.map_or_else(|| has_room_for(name), |_| Ok(()))?;
                }
            },
        }
        Ok(AccessProgress::Due)
    }

    pub(crate) fn change_access(&mut self, change: &AccessChange, time: i64) {
        if self.check_access(change, time) != Ok(AccessProgress::Due) {
            return;
        }
        let now = seconds(time);
        match change.clone() {
            AccessChange::CreateToken(NewToken { public, kind, lifetime, uses }) => {
                self.forget_ended_tokens(now);
                let expires = lifetime.map(|lifetime| now.saturating_add(lifetime));
                let token = TokenRecord { public, kind, created: now, expires, uses, used: 0, is_revoked: false };
                table::put(&mut self.kv, &token_key(token.id()), &token);
                events::record(&mut self.kv, time, messages::token_created(token.id(), describe(&token.kind)));
            }
            AccessChange::RevokeToken(id) => {
                let Some(token) = self.token(id) else { return };
                table::put(&mut self.kv, &token_key(id), &TokenRecord { is_revoked: true, ..token });
                events::record(&mut self.kv, time, messages::token_revoked(id));
            }
            AccessChange::Redeem { token: id, name, public } => {
                let Some(token) = self.token(id) else { return };
                if self.may_have_lost_key(&token.kind) && trust::revoke(&mut self.kv, &name).is_err() {
                    return;
                }
                events::record(&mut self.kv, time, messages::token_redeemed(&name, describe(&token.kind), id));
                let key = KeyRecord { name, kind: token.kind.clone(), since: now, redemption: Some((id, public)) };
                table::put(&mut self.kv, &key_key(&key.name), &key);
                table::put(&mut self.kv, &token_key(id), &TokenRecord { used: token.used.saturating_add(1), ..token });
            }
            AccessChange::RecordKey { name, is_server, .. } => {
                let kind = if is_server { KeyKind::Server } else { KeyKind::Client };
                table::put(&mut self.kv, &key_key(&name), &KeyRecord { name, kind, since: now, redemption: None });
            }
        }
    }

    /// Whether an unlisted key may have the name of a new one. It would get its scope, which is looked up by name.
    fn may_have_lost_key(&self, kind: &KeyKind) -> bool {
        matches!(kind, KeyKind::Scoped(_)) && self.restore().is_some()
    }

    /// Removes those that are past their retention, and the oldest if the table is full.
    fn forget_ended_tokens(&mut self, now: u64) {
        let (mut count, ended) = (self.tokens().count(), self.tokens().filter(|token| token.check(now).is_err()));
        let mut ended = Vec::from_iter(ended.map(|token| (token.expires.unwrap_or(token.created), token.id())));
        ended.sort_unstable();
        for (time, id) in ended {
            if count >= TOKENS_MAX || now.saturating_sub(time) > RETENTION_SECONDS {
                self.kv.delete(&token_key(id));
                count -= 1;
            }
        }
    }
}
