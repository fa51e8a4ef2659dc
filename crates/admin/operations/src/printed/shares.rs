//! The JSON of the `share` commands. The operations' outputs have all the released keys.

use crate::resources::share_users::ShareUser;
use crate::resources::shares::{Share, ShareDefinition};
use manage::shares::{self, Listed, Users};
use serde_json::{Value, json};

pub fn share(listed: &Listed) -> Value {
    json!(Share::from(listed))
}

pub fn shares(all: &[Listed]) -> Value {
    json!({ "shares": Vec::from_iter(all.iter().map(Share::from)) })
}

pub fn definition(share: &shares::Share) -> Value {
    json!(ShareDefinition::from(share))
}

pub fn user(name: &str, user: &shares::User) -> Value {
    json!(ShareUser::new(name, user))
}

pub fn users(users: &Users) -> Value {
    json!({ "users": ShareUser::all(users) })
}
