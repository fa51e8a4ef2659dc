//! The JSON of the commands for users, tokens and keys.

use super::with_released_times;
use crate::resources::join_tokens::JoinToken;
use crate::resources::keys::Key;
use crate::resources::tokens::Token;
use crate::resources::users::User;
use manage::access::{KeyRecord, TokenRecord};
use overview::access::{role_name, show_time};
use serde_json::{Value, json};
use web_access::tokens::WebToken;
use web_access::users::WebUser;

pub fn user(user: &WebUser) -> Value {
    with_released_times(User::from(user.clone()), json!({ "created": show_time(user.created) }), &["created"])
}

pub fn token(token: &WebToken) -> Value {
    let released = json!({
        "allow": token.scope().map(|scope| scope.rights.names()),
        "created": show_time(token.created),
        "expires": token.expires.map(show_time),
    });
    with_released_times(Token::from(token.clone()), released, &["created", "expires"])
}

pub fn key(key: &KeyRecord) -> Value {
    with_released_times(Key::from(key.clone()), overview::access::to_json(key), &["since"])
}

/// Unlike the route, the command also lists the tokens whose `state` is not `valid`.
pub fn join_token(record: &TokenRecord, state: &str) -> Value {
    let released = json!({
        "role": role_name(&record.kind),
        "state": state,
        "created": record.created,
        "expires": record.expires,
        "uses": record.uses,
    });
    with_released_times(JoinToken::from(record), released, &["created", "expires"])
}
