//! Authentication state of a password-protected cluster: the certificate authority, the password verifier and the
//! revoked hosts. This module treats the secrets as opaque bytes.

use crate::kv::Kv;
use crate::table::{self, Counter, KeyBuf, REVOKED, Row, RowError, system, system_key};
use serde::{Deserialize, Serialize};
use wire::names::MetaError;
use wire::trust::Secret;

/// Maximum number of revoked hosts.
pub const REVOKED_MAX: usize = 1024;
/// Maximum length of a secret, in bytes.
const SECRET_MAX: usize = 4096;
/// Maximum length of a host name, in bytes.
pub(crate) const HOST_MAX: usize = 64;

/// The current authentication state of a password-protected cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Trust {
    /// The trust version. It starts at 1 and increases with every change. A certificate contains the version at which
    /// it was issued.
    pub version: u64,
    /// The trust version at which the current password was set.
    pub password_since: u64,
    /// Key and certificate of the certificate authority.
    pub authority: Secret,
    /// The verifier against which password proofs are checked.
    pub password: Secret,
}
impl Row for Trust {}

/// The trust state from before the last password change.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PreviousTrust {
    /// The trust version at which the previous password was set.
    pub since: u64,
    /// The previous authority, for as long as its certificates remain valid.
    pub authority: Option<Secret>,
}
impl Row for PreviousTrust {}

fn key(host: &str) -> KeyBuf {
    KeyBuf::table(REVOKED).raw(host.as_bytes())
}
fn is_valid(secret: &Secret) -> bool {
    (1..=SECRET_MAX).contains(&secret.0.len())
}
fn put<K: Kv>(kv: &mut K, t: &Trust) {
    table::put(kv, &system_key(system::TRUST), t);
}

/// Returns the trust state, or `None` if the cluster has no password.
pub fn get<K: Kv>(kv: &K) -> Option<Trust> {
    table::get(kv, &system_key(system::TRUST))
}
/// Returns the trust version without decoding the whole row, or 0 if the cluster has no password.
pub fn version<K: Kv>(kv: &K) -> u64 {
    // It is the first field after the row's version byte.
    let row = kv.get(&system_key(system::TRUST));
    row.and_then(|v| postcard::take_from_bytes::<u64>(v.get(1..)?).ok().map(|(n, _)| n)).unwrap_or(0)
}
/// Returns the previous trust state, or `None` if the password was never changed.
pub fn previous<K: Kv>(kv: &K) -> Option<PreviousTrust> {
    table::get(kv, &system_key(system::PREVIOUS_TRUST))
}
fn put_previous<K: Kv>(kv: &mut K, b: &PreviousTrust) {
    table::put(kv, &system_key(system::PREVIOUS_TRUST), b);
}
/// Returns the revoked hosts, each with the trust version of its revocation.
pub fn revoked<K: Kv>(kv: &K) -> impl Iterator<Item = (String, u64)> {
    table::scan::<Counter, K>(kv, &[REVOKED]).map(|(k, n)| (String::from_utf8_lossy(&k[1..]).into_owned(), n.0))
}

/// Sets the first password. Returns false if there already is one or a secret is invalid.
pub fn init<K: Kv>(kv: &mut K, authority: &Secret, password: &Secret) -> bool {
    let fits = get(kv).is_none() && is_valid(authority) && is_valid(password);
    if fits {
        put(kv, &Trust { version: 1, password_since: 1, authority: authority.clone(), password: password.clone() });
    }
    fits
}

/// Replaces the password and the authority. Certificates from the previous authority remain valid until
/// [`finish_change`].
pub fn change<K: Kv>(kv: &mut K, authority: &Secret, password: &Secret) -> Result<(), MetaError> {
    let t = get(kv).ok_or(MetaError::NoPassword)?;
    if !is_valid(authority) || !is_valid(password) {
        return Err(MetaError::Invalid);
    }
    // The previous change must finish first. Otherwise hosts that are two authorities behind could not talk to
    // up-to-date hosts.
    if previous(kv).is_some_and(|b| b.authority.is_some()) {
        return Err(MetaError::Changing);
    }
    // Keep the revocations made under the outgoing password: a revoked host may still be connected to a server that
    // learns of the revocation and of this change at the same time. Older revocations can be dropped, because no server
    // renews a certificate issued before the outgoing password was set.
    let old: Vec<String> = revoked(kv).filter(|(_, n)| *n < t.password_since).map(|(h, _)| h).collect();
    for host in old {
        kv.delete(&key(&host));
    }
    let version = t.version + 1;
    put_previous(kv, &PreviousTrust { since: t.password_since, authority: Some(t.authority) });
    put(kv, &Trust { version, password_since: version, authority: authority.clone(), password: password.clone() });
    Ok(())
}

/// Finishes the password change made at version `since`, once every host has renewed its key or the grace period has
/// expired. Returns false if that is not the latest change or it was already finished.
pub fn finish_change<K: Kv>(kv: &mut K, since: u64) -> bool {
    let (Some(t), Some(b)) = (get(kv), previous(kv)) else { return false };
    if t.password_since != since || b.authority.is_none() {
        return false;
    }
    put_previous(kv, &PreviousTrust { authority: None, ..b });
    let version = t.version + 1;
    put(kv, &Trust { version, ..t });
    true
}

/// Revokes a host, which invalidates the certificates issued to it at earlier trust versions.
pub fn revoke<K: Kv>(kv: &mut K, host: &str) -> Result<(), MetaError> {
    let t = get(kv).ok_or(MetaError::NoPassword)?;
    if host.is_empty() || host.len() > HOST_MAX {
        return Err(MetaError::Invalid);
    }
    if kv.get(&key(host)).is_none() && revoked(kv).count() >= REVOKED_MAX {
        return Err(MetaError::RevokedFull);
    }
    let version = t.version + 1;
    put(kv, &Trust { version, ..t });
    table::put(kv, &key(host), &Counter(version));
    Ok(())
}

/// Repeats a revocation of a lost history, with the version that it had there. Returns false if it changes nothing. It may
/// exceed [`REVOKED_MAX`], because the lost history may have dropped older revocations.
pub(crate) fn revoke_below<K: Kv>(kv: &mut K, host: &str, version: u64) -> bool {
    let is_new = |kv: &K| table::get::<Counter, K>(kv, &key(host)).is_none_or(|old| old.0 < version);
    let is_due = (1..=HOST_MAX).contains(&host.len()) && is_new(kv) && revoked(kv).count() < 2 * REVOKED_MAX;
    let Some(t) = get(kv).filter(|_| is_due && version < table::COUNTER_END) else { return false };
    put(kv, &Trust { version: t.version.max(version) + 1, ..t });
    table::put(kv, &key(host), &Counter(version));
    true
}

/// Raises the version to at least `lowest`, so that later revocations cover the certificates of a lost history.
pub(crate) fn skip_versions<K: Kv>(kv: &mut K, lowest: u64) {
    if let Some(t) = get(kv) {
        put(kv, &Trust { version: lowest.max(t.version + REVOKED_MAX as u64), ..t });
    }
}

/// Validates every row of this module.
pub fn open<K: Kv>(kv: &K) -> Result<(), RowError> {
    let key = system_key(system::TRUST);
    if let Some(v) = kv.get(&key) {
        table::decode::<Trust>(&key, &v)?;
    }
    let key = system_key(system::PREVIOUS_TRUST);
    if let Some(v) = kv.get(&key) {
        table::decode::<PreviousTrust>(&key, &v)?;
    }
    table::read_all::<Counter, K>(kv, REVOKED, |k, _| {
        let host = k.rest();
        (!host.is_empty() && host.len() <= HOST_MAX && str::from_utf8(host).is_ok()).then_some(())
    })
}

/// Checks that the trust versions in all rows are consistent.
pub fn check<K: Kv>(kv: &K) -> Result<(), String> {
    let (number, password) = get(kv).map_or((0, 0), |t| (t.version, t.password_since));
    if previous(kv).is_some_and(|b| b.since >= password) {
        return Err(format!("password set at trust version {password} is not newer than the previous password"));
    }
    match revoked(kv).find(|(_, n)| *n > number) {
        Some((host, n)) => {
            Err(format!("host {host} was revoked at trust version {n}, which is above the current version"))
        }
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::MemoryKv;

    fn secret(n: u8) -> Secret {
        Secret(vec![n; 8])
    }

    #[test]
    fn version_increases_and_old_revocations_are_dropped() {
        let mut kv = MemoryKv::default();
        assert_eq!(revoke(&mut kv, "h"), Err(MetaError::NoPassword));
        assert_eq!(change(&mut kv, &secret(1), &secret(2)), Err(MetaError::NoPassword));
        assert!(init(&mut kv, &secret(1), &secret(2)) && !init(&mut kv, &secret(3), &secret(4)));
        revoke(&mut kv, "a").unwrap();
        change(&mut kv, &secret(3), &secret(4)).unwrap();
        assert_eq!(previous(&kv), Some(PreviousTrust { since: 1, authority: Some(secret(1)) }));
        assert_eq!(change(&mut kv, &secret(5), &secret(6)), Err(MetaError::Changing));
        assert!(!finish_change(&mut kv, 2) && finish_change(&mut kv, 3) && !finish_change(&mut kv, 3));
        assert_eq!(previous(&kv), Some(PreviousTrust { since: 1, authority: None }));
        assert_eq!(revoked(&kv).collect::<Vec<_>>(), [("a".to_string(), 2)], "the revoked host may still be connected");
        revoke(&mut kv, "b").unwrap();
        change(&mut kv, &secret(5), &secret(6)).unwrap();
        assert_eq!(revoked(&kv).collect::<Vec<_>>(), [("b".to_string(), 5)]);
        assert_eq!(previous(&kv).map(|b| b.since), Some(3), "revocations from this version on are kept");
        let t = get(&kv).unwrap();
        assert_eq!((t.version, t.password_since, t.authority), (6, 6, secret(5)));
        assert_eq!((version(&kv), version(&MemoryKv::default())), (6, 0));
        open(&kv).unwrap();
        check(&kv).unwrap();
    }

    #[test]
    fn invalid_host_names_and_secrets_are_rejected() {
        let mut kv = MemoryKv::default();
        assert!(!init(&mut kv, &Secret(vec![]), &secret(1)));
        assert!(init(&mut kv, &secret(1), &secret(1)));
        assert_eq!(change(&mut kv, &Secret(vec![0; SECRET_MAX + 1]), &secret(1)), Err(MetaError::Invalid));
        assert_eq!(revoke(&mut kv, &"x".repeat(HOST_MAX + 1)), Err(MetaError::Invalid));
        for n in 0..REVOKED_MAX {
            revoke(&mut kv, &format!("h{n}")).unwrap();
        }
        assert_eq!(revoke(&mut kv, "more"), Err(MetaError::RevokedFull));
        revoke(&mut kv, "h0").unwrap();
        check(&kv).unwrap();
    }
}
