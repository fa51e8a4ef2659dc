//! The keys with which hosts and programs connect to the cluster.

use super::mirror_peers::texts;
use crate::input::{Body, Path, Query};
use crate::output::{Created, Json};
use crate::paging::{Page, Paging};
use crate::values::{KeyName, Time, VolumePattern};
use crate::{Call, Destruction, Error, destructive};
use manage::ErrorKind;
use manage::access::{KeyKind, KeyRecord, Rights, Scope};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Right {
    Read,
    Write,
    Snapshot,
    Manage,
    Monitor,
}

pub(super) fn scope_of(volumes: Option<Vec<VolumePattern>>, allow: Option<Vec<Right>>) -> Scope {
    let rights = allow.unwrap_or_else(|| vec![Right::Write]).into_iter().map(|right| match right {
        Right::Read => Rights::READ,
        Right::Write => Rights::WRITE,
        Right::Snapshot => Rights::SNAPSHOT,
        Right::Manage => Rights::MANAGE,
        Right::Monitor => Rights::MONITOR,
    });
    Scope { volumes: texts(volumes.unwrap_or_default()), rights: rights.fold(Rights::NONE, Rights::with) }
}

#[derive(Deserialize, JsonSchema)]
pub struct InKey {
    key: KeyName,
}

#[derive(Serialize, JsonSchema)]
pub struct Key {
    name: String,
    /// `storage`, `client` or `scoped`.
    role: &'static str,
    /// The patterns of a scoped key's volumes.
    volumes: Option<Vec<String>>,
    /// The patterns of a scoped key's directories.
    directories: Option<Vec<String>>,
    /// Those of a scoped key.
    rights: Option<Vec<&'static str>>,
    /// When it was issued, or first used.
    since: Time,
    /// The id of the token with which its host has joined.
    join_token: Option<String>,
}

impl From<KeyRecord> for Key {
    fn from(KeyRecord { name, kind, since, redemption }: KeyRecord) -> Key {
        let scope = if let KeyKind::Scoped(scope) = &kind { Some(scope) } else { None };
        Key {
            name,
            role: overview::access::role_name(&kind),
            volumes: scope.map(|scope| texts(scope.volume_patterns().collect())),
            directories: scope.map(|scope| texts(scope.directory_patterns().collect())),
            rights: scope.map(|scope| scope.rights.names()),
            since: Time(since),
            join_token: redemption.filter(|_| scope.is_none()).map(|(token, _)| token.to_string()),
        }
    }
}

pub fn list(call: Call, Query(paging): Query<Paging>) -> Result<Json<Page<Key>>, Error> {
    let all = if call.cluster.keys().are_used()? { call.cluster.keys().list()? } else { Vec::new() };
    Ok(Json(paging.page(all.into_iter().map(Key::from), |key| &key.name)))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewKey {
    name: KeyName,
    /// The patterns of its volumes. Only a key with just the right `monitor` needs none.
    volumes: Option<Vec<VolumePattern>>,
    /// The default is `read` and `write`.
    allow: Option<Vec<Right>>,
}

#[derive(Serialize, JsonSchema)]
pub struct KeyFile {
    file_name: String,
    /// In base64. It is a secret, which cannot be shown again. Store the file with mode 600.
    content: String,
}

/// For changes. The lists of a cluster without a password are just empty.
pub(super) fn require_password(call: &Call) -> Result<(), Error> {
    let refusal = || Error::of(ErrorKind::InvalidInput, manage::access::Refusal::NoPassword.to_string());
    if call.cluster.keys().are_used()? { Ok(()) } else { Err(refusal()) }
}

pub fn create(call: Call, Body(new): Body<NewKey>) -> Result<Created<KeyFile>, Error> {
    require_password(&call)?;
    let key = call.cluster.keys().create(&new.name, scope_of(new.volumes, new.allow))?;
    let content = data_encoding::BASE64.encode(key.to_text(call.cluster.name()?).as_bytes());
    Ok(Created { value: KeyFile { file_name: format!("{}.key", new.name.0), content }, is_new: true })
}

pub fn revocation(Path(at): &Path<InKey>) -> Destruction {
    destructive::access::key_revocation(&at.key, false)
}

pub fn revoke(call: Call, Path(at): Path<InKey>) -> Result<(), Error> {
    require_password(&call)?;
    let (keys, name) = (call.cluster.keys(), &*at.key);
    keys.check_revocation(name).and_then(|()| keys.revoke(name)).map_err(|e| match e.kind() {
        ErrorKind::InUse | ErrorKind::NotFound => {
            Error::of(e.kind(), format!("{e:#}. Only the command `pstorage key revoke` has that option"))
        }
        _ => e.into(),
    })
}
