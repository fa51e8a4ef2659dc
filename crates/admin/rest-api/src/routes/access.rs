//! The routes that decide who has access: users, tokens, keys and join tokens.

use super::ADMINISTRATOR;
use crate::caller::Needs;
use crate::resources::{join_tokens, keys, tokens, users};
use crate::route::Route;

const OWN_PASSWORD: Needs = Needs::OwnPassword;

pub fn add(all: &mut Vec<Route>) {
    routes! { all, "access":
        "GET /users", list_users, ADMINISTRATOR, users::list,
            "List the users of the dashboard, by name.";
        "POST /users", add_user, ADMINISTRATOR, users::add,
            "Add a user, who can log in on every storage host.";
        "PATCH /users/{user}", change_user, ADMINISTRATOR, users::change,
            "Change a user's role or password. A new password ends the user's sessions, and unlocks the user.";
        "DELETE /users/{user}", delete_user, ADMINISTRATOR, users::delete,
            "Remove a user, and end the user's sessions.";
        "POST /password", change_password, OWN_PASSWORD, users::change_own_password,
            "Change the caller's own password. It ends all of the user's sessions, including this one.";
        "GET /tokens", list_tokens, ADMINISTRATOR, tokens::list,
            "List the tokens of the dashboard and its APIs by name, without their secrets.";
        "POST /tokens", create_token, ADMINISTRATOR, tokens::create,
            "Create a token. Warning: if the response is lost, revoke the token before you repeat the request.";
        "DELETE /tokens/{token}", revoke_token, ADMINISTRATOR, tokens::revoke,
            "Revoke the tokens with this name, and end their sessions.";
        "GET /keys", list_keys, ADMINISTRATOR, keys::list,
            "List the keys of hosts and programs, by name.";
        "POST /keys", create_key, ADMINISTRATOR, keys::create,
            "Create a scoped key. Warning: if the response is lost, revoke the key before you repeat the request.";
        "DELETE /keys/{key}", revoke_key, ADMINISTRATOR, keys::revoke,
            "Revoke a key, and close its connections. It refuses the key of the server's host, and that of a host with \
            running servers.";
        "GET /join-tokens", list_join_tokens, ADMINISTRATOR, join_tokens::list,
            "List the join tokens that still admit hosts, by id.";
        "POST /join-tokens", create_join_token, ADMINISTRATOR, join_tokens::create,
            "Create a token with which one host can join within an hour. Warning: each request creates another token.";
        "DELETE /join-tokens/{id}", revoke_join_token, ADMINISTRATOR, join_tokens::revoke,
            "Revoke a join token. The hosts that have joined with it keep their keys.";
    }
}
