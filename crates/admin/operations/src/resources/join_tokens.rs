//! The tokens with which hosts join the cluster.

use super::keys::require_password;
use crate::input::{Body, Path, Query};
use crate::output::{Created, Json};
use crate::paging::{Page, Paging};
use crate::values::{JoinTokenId, Time};
use crate::{Call, Error};
use manage::access::{KeyKind, Role, TokenOptions, TokenRecord};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum JoinRole {
    Storage,
    Client,
}

#[derive(Deserialize, JsonSchema)]
pub struct InJoinToken {
    id: JoinTokenId,
}

#[derive(Serialize, JsonSchema)]
pub struct JoinToken {
    id: String,
    role: JoinRole,
    created: Time,
    expires: Option<Time>,
    /// The number of hosts that have joined with it.
    used: u32,
    /// Null if any number of hosts can join with it.
    uses_left: Option<u32>,
}

impl From<&TokenRecord> for JoinToken {
    fn from(record: &TokenRecord) -> JoinToken {
        JoinToken {
            id: record.id().to_string(),
            role: if record.kind == KeyKind::Server { JoinRole::Storage } else { JoinRole::Client },
            created: Time(record.created),
            expires: record.expires.map(Time),
            used: record.used,
            uses_left: record.uses.map(|uses| uses.saturating_sub(record.used)),
        }
    }
}

pub fn list(call: Call, Query(paging): Query<Paging>) -> Result<Json<Page<JoinToken>>, Error> {
    let all = if call.cluster.keys().are_used()? { call.cluster.tokens().list()? } else { Vec::new() };
    let valid = all.iter().filter(|token| token.ended.is_none()).map(|token| JoinToken::from(&token.record));
    Ok(Json(paging.page(valid, |token| &token.id)))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewJoinToken {
    role: JoinRole,
}

#[derive(Serialize, JsonSchema)]
pub struct CreatedJoinToken {
    id: String,
    /// A secret, which cannot be shown again.
    token: String,
    /// What to run on the new host.
    command: String,
}

pub fn create(call: Call, Body(new): Body<NewJoinToken>) -> Result<Created<CreatedJoinToken>, Error> {
    require_password(&call)?;
    let (role, disk) = match new.role {
        JoinRole::Storage => (Role::Server, " --disk PATH"),
        JoinRole::Client => (Role::Client, ""),
    };
    let token = call.cluster.tokens().create(&TokenOptions { role, uses: Some(1), ..TokenOptions::default() })?;
    let (id, command) = (token.id().to_string(), format!("pstorage join {token}{disk}"));
    Ok(Created { value: CreatedJoinToken { id, token: token.to_string(), command }, is_new: true })
}

pub fn revoke(call: Call, Path(at): Path<InJoinToken>) -> Result<(), Error> {
    require_password(&call)?;
    Ok(call.cluster.tokens().revoke(at.id.parse().map_err(|e| Error::malformed(format!("invalid id: {e}")))?)?)
}
