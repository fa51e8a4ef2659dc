//! The tokens of the dashboard and its APIs.

use super::keys::{Right, scope_of};
use super::users::UserRole;
use crate::input::{Body, Path, Query};
use crate::output::{Created, Json};
use crate::paging::{Page, Paging};
use crate::values::{Int, LoginName, Time, VolumePattern};
use crate::{Call, Destruction, Error, destructive};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use web_access::WebAccess;
use web_access::tokens::{WebToken, WebTokenOptions};

#[derive(Deserialize, JsonSchema)]
pub struct InToken {
    /// The token's name.
    token: LoginName,
}

#[derive(Serialize, JsonSchema)]
pub struct Token {
    name: String,
    role: UserRole,
    /// The patterns of its volumes, or null if it has no scope.
    volumes: Option<Vec<String>>,
    /// Null if it has no scope.
    rights: Option<Vec<&'static str>>,
    /// `valid`, `expired`, or `local` if only this server's host accepts it.
    state: &'static str,
    created: Time,
    expires: Option<Time>,
    /// The host on which it was created.
    host: String,
}

impl From<WebToken> for Token {
    fn from(token: WebToken) -> Token {
        let (volumes, rights) = token.scope().map(|scope| (scope.volumes.clone(), scope.rights.names())).unzip();
        let (role, state) = (token.role().into(), token.state(Time::now().0));
        let (created, expires) = (Time(token.created), token.expires.map(Time));
        Token { name: token.name, role, volumes, rights, state, created, expires, host: token.host }
    }
}

pub fn list(call: Call, Query(paging): Query<Paging>) -> Result<Json<Page<Token>>, Error> {
    Ok(Json(paging.page(call.cluster.web_tokens().list()?.into_iter().map(Token::from), |token| &token.name)))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewToken {
    name: LoginName,
    /// The default is `administrator`. With `volumes` or `allow`, the rights decide the role.
    role: Option<UserRole>,
    /// In seconds. By default it does not expire.
    expires_in: Option<Int<1, { 100 * 366 * 86_400 }>>,
    /// Limits it to the volumes that match these patterns.
    volumes: Option<Vec<VolumePattern>>,
    /// Limits it to these rights. With `volumes`, the default is `read` and `write`.
    allow: Option<Vec<Right>>,
}

#[derive(Serialize, JsonSchema)]
pub struct CreatedToken {
    /// A secret, which cannot be shown again.
    token: String,
}

pub fn create(call: Call, Body(new): Body<NewToken>) -> Result<Created<CreatedToken>, Error> {
    let options = WebTokenOptions {
        role: new.role.map(Into::into),
        scope: (new.volumes.is_some() || new.allow.is_some()).then(|| scope_of(new.volumes, new.allow)),
        expires: new.expires_in.map(|seconds| Duration::from_secs(seconds.get())),
    };
    let (_, token) = call.cluster.web_tokens().create(&new.name, &options)?;
    Ok(Created { value: CreatedToken { token }, is_new: true })
}

pub fn revocation(Path(at): &Path<InToken>) -> Destruction {
    destructive::access::token_revocation(&at.token)
}

pub fn revoke(call: Call, Path(at): Path<InToken>) -> Result<(), Error> {
    Ok(call.cluster.web_tokens().revoke(&at.token).map(drop)?)
}
