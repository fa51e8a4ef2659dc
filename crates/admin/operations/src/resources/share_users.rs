//! The users of an SMB share.

use super::shares::InShare;
use crate::input::{Body, Path, Query};
use crate::output::{Created, Json};
use crate::paging::{Page, Paging};
use crate::secrets::UserPassword;
use crate::values::{Int, ShareName, ShareUserName};
use crate::{Call, Destruction, Error, destructive};
use manage::ErrorKind;
use manage::shares::{User, UserChange, Users, nt_hash};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Samba derives a 32-bit number from twice the id.
type SambaId = Int<1, 2_000_000_000>;

#[derive(Deserialize, JsonSchema)]
pub struct InShareUser {
    share: ShareName,
    user: ShareUserName,
}

#[derive(Serialize, JsonSchema)]
pub struct ShareUser {
    name: String,
    uid: u32,
    gid: u32,
    /// The ids of further groups.
    groups: Vec<u32>,
    /// The user can change nothing, whatever the permissions say.
    read_only: bool,
}

impl ShareUser {
    pub fn new(name: &str, user: &User) -> ShareUser {
        let User { uid, gid, read_only, .. } = *user;
        ShareUser { name: name.into(), uid, gid, groups: user.groups.clone(), read_only }
    }

    pub fn all(users: &Users) -> Vec<ShareUser> {
        users.iter().map(|(name, user)| ShareUser::new(name, user)).collect()
    }
}

pub fn list(
    call: Call,
    (Path(at), Query(paging)): (Path<InShare>, Query<Paging>),
) -> Result<Json<Page<ShareUser>>, Error> {
    let users = call.cluster.shares().users(&at.share)?;
    Ok(Json(paging.page(ShareUser::all(&users), |user| &user.name)))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewShareUser {
    name: ShareUserName,
    password: UserPassword,
    /// The user id that owns the user's files. No other user of the share may have it.
    uid: SambaId,
    /// The primary group id. By default, it is `uid`.
    gid: Option<SambaId>,
    /// The ids of further groups.
    #[serde(default)]
    groups: Vec<SambaId>,
    /// Lets the user change nothing, whatever the permissions say.
    #[serde(default)]
    read_only: bool,
}

pub fn add(
    call: Call,
    (Path(at), Body(new)): (Path<InShare>, Body<NewShareUser>),
) -> Result<Created<ShareUser>, Error> {
    let user = User {
        uid: new.uid.get(),
        gid: new.gid.unwrap_or(new.uid).get(),
        groups: new.groups.into_iter().map(Int::get).collect(),
        read_only: new.read_only,
        nt_hash: nt_hash(&new.password.0),
    };
    let value = ShareUser::new(&new.name, &user);
    call.cluster.shares().add_user(&at.share, &new.name, user)?;
    Ok(Created { value, is_new: true })
}

/// What is absent stays as it is.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ShareUserChange {
    /// The primary group id.
    gid: Option<SambaId>,
    /// The ids of further groups. The list replaces the previous one.
    groups: Option<Vec<SambaId>>,
    /// Lets the user change nothing, whatever the permissions say.
    read_only: Option<bool>,
}

pub fn change(
    call: Call,
    (Path(at), Body(to)): (Path<InShareUser>, Body<ShareUserChange>),
) -> Result<Json<ShareUser>, Error> {
    let change = UserChange {
        gid: to.gid.map(Int::get),
        groups: to.groups.map(|groups| groups.into_iter().map(Int::get).collect()),
        read_only: to.read_only,
    };
    if change.is_empty() {
        return Err(Error::of(ErrorKind::InvalidInput, "the body names nothing to change"));
    }
    let user = call.cluster.shares().change_user(&at.share, &at.user, &change)?;
    Ok(Json(ShareUser::new(&at.user, &user)))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SharePassword {
    password: UserPassword,
}

pub fn set_password(call: Call, (Path(at), Body(new)): (Path<InShareUser>, Body<SharePassword>)) -> Result<(), Error> {
    Ok(call.cluster.shares().set_password(&at.share, &at.user, &new.password.0)?)
}

pub fn removal(Path(at): &Path<InShareUser>) -> Destruction {
    destructive::shares::user_removal(&at.share, &at.user)
}

pub fn remove(call: Call, Path(at): Path<InShareUser>) -> Result<(), Error> {
    Ok(call.cluster.shares().remove_user(&at.share, &at.user)?)
}
