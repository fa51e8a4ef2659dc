//! The named users of the dashboard.

use crate::input::{Body, Path, Query};
use crate::output::{Created, Json};
use crate::paging::{Page, Paging};
use crate::secrets::UserPassword;
use crate::values::{LoginName, Time};
use crate::{Call, Destruction, Error, destructive};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use web_access::WebAccess;
use web_access::users::{WebRole, WebUser};

/// Each role may do all that the earlier ones may.
#[derive(Clone, Copy, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum UserRole {
    Viewer,
    Operator,
    Administrator,
}

impl From<UserRole> for WebRole {
    fn from(role: UserRole) -> WebRole {
        match role {
            UserRole::Viewer => WebRole::Viewer,
            UserRole::Operator => WebRole::Operator,
            UserRole::Administrator => WebRole::Administrator,
        }
    }
}

impl From<WebRole> for UserRole {
    fn from(role: WebRole) -> UserRole {
        match role {
            WebRole::Viewer => UserRole::Viewer,
            WebRole::Operator => UserRole::Operator,
            WebRole::Administrator => UserRole::Administrator,
        }
    }
}

#[derive(Deserialize, JsonSchema)]
pub struct InUser {
    user: LoginName,
}

#[derive(Serialize, JsonSchema)]
pub struct User {
    name: String,
    role: UserRole,
    created: Time,
    /// The cluster password has changed, so the user needs a new password.
    locked: bool,
}

impl From<WebUser> for User {
    fn from(user: WebUser) -> User {
        User { locked: user.is_locked(), name: user.name, role: user.role.into(), created: Time(user.created) }
    }
}

pub fn list(call: Call, Query(paging): Query<Paging>) -> Result<Json<Page<User>>, Error> {
    Ok(Json(paging.page(call.cluster.web_users().list()?.into_iter().map(User::from), |user| &user.name)))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewUser {
    name: LoginName,
    role: UserRole,
    password: UserPassword,
}

pub fn add(call: Call, Body(new): Body<NewUser>) -> Result<Created<User>, Error> {
    let user = call.cluster.web_users().add(&new.name, new.role.into(), &new.password.0)?;
    Ok(Created { value: user.into(), is_new: true })
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UserChange {
    role: Option<UserRole>,
    password: Option<UserPassword>,
}

pub fn change(call: Call, (Path(at), Body(new)): (Path<InUser>, Body<UserChange>)) -> Result<Json<User>, Error> {
    let password = new.password.map(|password| password.0);
    Ok(Json(call.cluster.web_users().set(&at.user, new.role.map(WebRole::from), password.as_deref())?.into()))
}

pub fn removal(Path(at): &Path<InUser>) -> Destruction {
    destructive::access::user_removal(&at.user)
}

pub fn delete(call: Call, Path(at): Path<InUser>) -> Result<(), Error> {
    Ok(call.cluster.web_users().remove(&at.user)?)
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PasswordChange {
    old_password: UserPassword,
    password: UserPassword,
}

pub fn change_own_password(call: Call, Body(new): Body<PasswordChange>) -> Result<(), Error> {
    let name = call.caller.require_user_name()?;
    Ok(call.cluster.web_users().change_password(name, &new.old_password.0, &new.password.0)?)
}
