//! Obtains this host's key with a join token.

use anyhow::{Context, Result};
use session::cluster::ClusterSpec;
use session::error::ErrorKind;
use session::probe::ProbeIdentity;
use session::{access, bail_as, find, keys, known};
use std::time::Duration;
use trust::identity::is_valid_host_name;
use trust::key::{NewKey, write_secret};
use trust::{Key, Token};

/// Holds the private key until it is certified, so that a repetition does not use the token again.
const PENDING_FILE: &str = "join.key";
const FIND_TIMEOUT: Duration = Duration::from_secs(10);

/// Stores a key for this host under the name `host`, and remembers the cluster's addresses. It does nothing more if the host has
/// a valid key of that cluster for the token's role.
pub fn redeem(token: &Token, host: &str) -> Result<()> {
    let name = &token.cluster_name;
    let at =
        ClusterSpec { bootstrap: token.addresses.iter().map(|a| a.to_string()).collect(), ..ClusterSpec::named(name) };
    let path = keys::key_path(at.name()?)?;
    let remember = || {
        let group = find::find(&at, ProbeIdentity::with_key(keys::client_id(name)?), FIND_TIMEOUT)?;
        known::remember(name, group.cluster, &group.mds);
        anyhow::Ok(())
    };
    let is_enough =
        |key: &Key| token.is_for(key) && (key.facts.role == token.role || key.facts.role == trust::Role::Server);
    let old = keys::find(name)?;
    // A key that has been revoked fails here, and is replaced.
    if old.as_ref().is_some_and(is_enough) && remember().is_ok() {
        return Ok(());
    } else if !is_valid_host_name(host) {
        bail_as!(InvalidInput, "the host name `{host}` must have 1 to 64 letters, digits, `.`, `-` and `_`; change it");
    }
    let pending = path.with_file_name(PENDING_FILE);
    let new =
        std::fs::read(&pending).ok().and_then(|bytes| NewKey::decode(&bytes).ok()).unwrap_or_else(NewKey::generate);
    write_secret(&pending, &new.encode()).with_context(|| format!("failed to write `{}`", pending.display()))?;
    let key = access::redeem(token, host, new).map_err(|e| match ErrorKind::of(&e) {
        ErrorKind::Exists => ErrorKind::Exists.error(format!(
            "cannot join as `{host}`: {e}. If that is this host's earlier key, run `pstorage key revoke {host}` on a storage \
             host first. Otherwise give this host another name, or remove the other one with `pstorage host remove {host}`"
        )),
        ErrorKind::PermissionDenied => ErrorKind::PermissionDenied
            .error(format!("cannot join cluster `{name}`: {e}. Get a new one with `pstorage token create` on a storage host")),
        _ => e,
    })?;
    if old.is_some_and(|old| old.facts.cluster != key.facts.cluster) {
        bail_as!(
            Exists,
            "this host has the key of another cluster named `{name}` in `{}`; remove that file if the cluster no longer exists",
            path.display()
        );
    }
    keys::write(name, &key)?;
    std::fs::remove_file(&pending).with_context(|| format!("failed to remove `{}`", pending.display()))?;
    remember()
}
