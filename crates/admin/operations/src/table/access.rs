//! The operations that decide who has access: users, tokens, keys and join tokens.

use super::{ADMINISTRATOR, OWN_PASSWORD};
use crate::Operation;
use crate::effect::{acts, destroys, reads};
use crate::resources::{join_tokens, keys, tokens, users};

pub fn add(all: &mut Vec<Operation>) {
    operations! { all, "access":
        "GET /users", list_users, ADMINISTRATOR, users::list,
            ["web user list"], reads(),
            "List the users of the dashboard, by name.";
        "POST /users", add_user, ADMINISTRATOR, users::add,
            ["web user add"], acts("Add dashboard user `{name}` with the role {role}"),
            "Add a user, who can log in on every storage host.";
        "PATCH /users/{user}", change_user, ADMINISTRATOR, users::change,
            ["web user set", "web user password"], acts("Change dashboard user `{user}`"),
            "Change a user's role or password. A new password ends the user's sessions, and unlocks the user.";
        "DELETE /users/{user}", delete_user, ADMINISTRATOR, users::delete,
            ["web user remove"], destroys(users::removal),
            "Remove a user, and end the user's sessions.";
        "POST /password", change_password, OWN_PASSWORD, users::change_own_password,
            ["web user password"], acts("Change the user's own password"),
            "Change the caller's own password. It ends all of the user's sessions, including this one.";
        "GET /tokens", list_tokens, ADMINISTRATOR, tokens::list,
            ["web token list"], reads(),
            "List the tokens of the dashboard and its APIs by name, without their secrets.";
        "POST /tokens", create_token, ADMINISTRATOR, tokens::create,
            ["web token create"], acts("Create token `{name}`"),
            "Create a token. Warning: if the response is lost, revoke the token before you repeat the request.";
        "DELETE /tokens/{token}", revoke_token, ADMINISTRATOR, tokens::revoke,
            ["web token revoke"], destroys(tokens::revocation),
            "Revoke the tokens with this name, and end their sessions.";
        "GET /keys", list_keys, ADMINISTRATOR, keys::list,
            ["key list"], reads(),
            "List the keys of hosts and programs, by name.";
        "POST /keys", create_key, ADMINISTRATOR, keys::create,
            ["key create"], acts("Create key `{name}`"),
            "Create a scoped key. Warning: if the response is lost, revoke the key before you repeat the request.";
        "DELETE /keys/{key}", revoke_key, ADMINISTRATOR, keys::revoke,
            ["key revoke"], destroys(keys::revocation),
            "Revoke a key, and close its connections. It refuses the key of the server's host, and that of a host with \
            running servers.";
        "GET /join-tokens", list_join_tokens, ADMINISTRATOR, join_tokens::list,
            ["token list"], reads(),
            "List the join tokens that still admit hosts, by id.";
        "POST /join-tokens", create_join_token, ADMINISTRATOR, join_tokens::create,
            ["token create"], acts("Create a join token for a {role} host"),
            "Create a token with which one host can join within an hour. Warning: each request creates another token.";
        "DELETE /join-tokens/{id}", revoke_join_token, ADMINISTRATOR, join_tokens::revoke,
            ["token revoke"], acts("Revoke join token {id}"),
            "Revoke a join token. The hosts that have joined with it keep their keys.";
    }
}
