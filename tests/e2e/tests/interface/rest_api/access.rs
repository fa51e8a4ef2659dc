//! Users, roles and the audit events, and the routes that manage access.

use super::{call, complete, names, refused, send, start};
use crate::web::{cluster, start_web};
use anyhow::Result;
use serde_json::{Value, json};
use testkit::http::Client;
use testkit::manual_cluster::{ManualCluster, TIMEOUT};
use testkit::process::wait_until;

const ROLES: [&str; 3] = ["viewer", "operator", "administrator"];
/// The actions of `/api/v1`, each with the least role.
const ACTIONS: [(&str, &str); 15] = [
    ("POST volumes", "operator"),
    ("POST volumes/x/resize", "operator"),
    ("POST volumes/x/snapshots", "operator"),
    ("POST ha/resources/x/move", "operator"),
    ("POST ha/nodes/x/standby", "operator"),
    ("DELETE ha/nodes/x/standby", "operator"),
    ("POST maintenance/x", "operator"),
    ("DELETE maintenance/x", "operator"),
    ("POST jobs/x/pause", "operator"),
    ("DELETE jobs/x/pause", "operator"),
    ("POST chunk-servers/1025/drain", "administrator"),
    ("DELETE chunk-servers/1025/drain", "administrator"),
    ("POST disks/1025/check", "administrator"),
    ("POST disks/1025/replace", "administrator"),
    ("POST join-tokens", "administrator"),
];

#[track_caller]
fn log_in(anonymous: &Client, user: &str, password: &str) -> Client {
    let line = format!("POST /api/v1/session {}", json!({ "user": user, "password": password }));
    anonymous.with_token(call(anonymous, &line, 200)["token"].as_str().unwrap())
}

fn add_user(c: &ManualCluster, anonymous: &Client, name: &str, role: &str) -> Result<Client> {
    c.sh(&format!("echo first-secret | pstorage web user add {name} --role {role}"))?;
    Ok(log_in(anonymous, name, "first-secret"))
}

/// States the policy independently of the server's tables. `None` allows any role.
fn expected_role(method: &str, path: &[&str]) -> Option<&'static str> {
    Some(match (method, path) {
        (_, ["users" | "tokens" | "keys" | "join-tokens", ..]) => "administrator",
        (_, ["password"]) => "viewer",
        ("GET", [.., "content" | "stream"]) => "operator",
        ("GET", ["volumes" | "backup-targets" | "mirrors" | "iscsi" | "operations", ..]) => "viewer",
        ("GET", ["directories" | "directory" | "shares", ..]) => "viewer",
        ("GET", _) => return None,
        (_, ["ha", "resources"] | ["ha", "resources", _]) => "administrator",
        // It creates HA resources.
        (_, [.., "restore-definitions"]) => "administrator",
        (_, ["scrub"]) => "operator",
        (_, ["directories" | "directory", ..] | ["shares"] | ["shares", _]) => "operator",
        (_, ["volumes" | "deleted-volumes" | "snapshot-groups" | "recovery" | "operations" | "previews", ..])
        | (_, ["backup-schedules" | "mirrors" | "iscsi" | "ha" | "jobs", ..])
        | (_, ["backup-targets", _, _, ..] | [.., "maintenance"]) => "operator",
        _ => "administrator",
    })
}

#[test]
fn every_route_checks_the_role_before_it_reads_the_request() -> Result<()> {
    let (c, anonymous, _) = start("rest-roles", "")?;
    let mut routes = Vec::from_iter(ACTIONS.map(|(line, role)| (line.replace(' ', " /api/v1/") + " [", role)));
    let document = anonymous.get("/api/v2/openapi.json")?.json();
    for (path, methods) in document["paths"].as_object().unwrap() {
        for (method, operation) in methods.as_object().unwrap() {
            let (method, role) = (method.to_uppercase(), operation["x-role"].as_str().unwrap());
            let expected = expected_role(&method, &Vec::from_iter(path.split('/').skip(3)));
            assert_eq!(expected.unwrap_or(role), role, "{method} {path}");
            // No route has this parameter, so an allowed request ends as invalid and does nothing.
            routes.push((format!("{method} {}?unknown=1", path.replace(['{', '}'], "")), role));
        }
    }
    assert!(routes.len() > 120, "{routes:?}");
    routes.iter().for_each(|(line, _)| refused(&anonymous, line, 401, "login"));
    for (rank, role) in ROLES.into_iter().enumerate() {
        let token = anonymous.with_token(&c.ok(&format!("web token create {role} --role {role}"))?);
        for (client, name) in [(add_user(&c, &anonymous, role, role)?, json!(role)), (token, Value::Null)] {
            let session = call(&client, "GET /api/v1/session", 200);
            assert_eq!(json!([session["role"], session["user_name"], session["has_users"]]), json!([role, name, true]));
            for (line, needed) in &routes {
                call(&client, line, if ROLES[..=rank].contains(needed) { 400 } else { 403 });
            }
            for path in ["volumes", "iscsi/targets", "operations", "/api/v1/volumes", "/api/v1/events"] {
                call(&client, &format!("GET {path}"), 200);
            }
            call(&client, r#"POST volumes/x/snapshots {"name": "s"}"#, if role == "viewer" { 403 } else { 404 });
        }
    }
    // A program that does not know roles sees tokens that may only monitor.
    let stored =
        c.sh("jq -c '[.tokens[] | select(.role) | .scope] | unique' etc/clusters/manual/web-token-list.json")?;
    assert_eq!(stored.trim(), r#"[{"volumes":[],"rights":16}]"#);
    Ok(())
}

/// Returns the `web-request` events, once one of them contains `last`.
fn events_until(c: &ManualCluster, last: &str) -> Result<String> {
    let mut events = String::new();
    wait_until(last, TIMEOUT, || {
        events = c.ok("event list --kind web-request --lines 1024").unwrap_or_default();
        events.contains(last)
    })?;
    Ok(events)
}

#[test]
fn every_change_is_an_event_that_names_its_user() -> Result<()> {
    let (mut c, anonymous, token) = start("rest-audit", "")?;
    let (olga, vera) = (add_user(&c, &anonymous, "olga", "operator")?, add_user(&c, &anonymous, "vera", "viewer")?);
    let admin = anonymous.with_token(&token);
    call(&olga, r#"POST volumes {"name": "a", "size": 4096}"#, 201);
    call(&olga, r#"POST /api/v1/volumes {"name": "b", "size": "1M"}"#, 200);
    call(&olga, r#"POST volumes/a/snapshots {"name": "s"}"#, 201);
    call(&olga, r#"POST volumes/a/snapshots/s/clones {"name": "b"}"#, 409);
    complete(&olga, "POST volumes/a/snapshots/s/rollback");
    call(&olga, &format!("PUT volumes/up/content {}", "upload-secret...".repeat(32)), 200);
    call(&olga, "POST /api/v1/chunk-servers/1025/drain", 403);
    call(&olga, &format!("DELETE volumes/%0Aweb-user%09{}", "%C3%A4".repeat(1000)), 400);
    call(&admin, r#"POST users {"name": "x", "role": "viewer", "password": "new-secret"}"#, 201);
    call(&admin, r#"POST users {"name": "y", "role": "swapped-secret", "typo": "typo-secret"}"#, 400);
    call(&vera, r#"POST password {"old_password": "wrong-secret", "password": "next-secret"}"#, 422);
    (0..300).for_each(|_| refused(&vera, "DELETE volumes/a", 403, "permission-denied"));
    std::thread::scope(|scope| {
        for thread in 0..8 {
            let olga = &olga;
            let cancel = move |n| call(olga, &format!("POST operations/{thread:012}{n:012}/cancel"), 404);
            scope.spawn(move || (0..25).map(cancel).for_each(drop));
        }
    });
    call(&olga, "DELETE volumes/b", 204);
    // The last batch is still waiting.
    c.stop("web")?;

    let events = events_until(&c, "DELETE /api/v2/volumes/b: done")?;
    for (count, user, text) in [
        (1, "user olga", " for /volumes/a: done"),
        (1, "user olga", ": POST /api/v1/volumes (volume create --size=1M -- b) for /volumes/b: done"),
        (1, "user olga", " for /volumes/b: failed: "),
        (1, "user olga", "/volumes/a/snapshots/s/rollback: done"),
        (1, "user olga", "/volumes/up/content: started"),
        (1, "user olga", "/volumes/up/content: done"),
        (1, "user olga", "/drain: refused: this needs the role `administrator`"),
        (1, "user olga", "...: refused: the request is invalid"),
        (2, "token admin", "POST /api/v2/users"),
        (20, "user vera", ""),
        // Three of her 32 single failures came before.
        (29, "user olga", "/cancel: failed: there is no operation"),
        (1, "user olga", "}/cancel: failed, 171 times, for /operations/0"),
    ] {
        let found = events.lines().filter(|line| line.contains(&format!("{user} from 127.")) && line.contains(text));
        assert_eq!(found.count(), count, "{user}, {text}: {events}");
    }
    assert!(!events.contains("-secret") && !events.contains("GET "), "{events}");
    assert_eq!(c.ok("event list --kind web-user")?.matches("was added with the role").count(), 3);
    Ok(())
}

#[test]
fn only_logins_without_a_scope_see_who_has_done_what() -> Result<()> {
    let (c, anonymous, token) = start("rest-private-events", "")?;
    let admin = anonymous.with_token(&token);
    let monitor = anonymous.with_token(c.ok("web token create prometheus --allow monitor")?.trim());
    // The start of a chunk server is logged with a delay, and the request below must be the newest event.
    wait_until("the chunk server's event", TIMEOUT, || {
        c.ok("event list").is_ok_and(|all| all.contains("has started"))
    })?;
    call(&admin, r#"POST users {"name": "private-name", "role": "viewer", "password": "long-password"}"#, 201);
    events_until(&c, "private-name")?;
    for path in ["/", "/status.json", "/api/v1/status", "/api/v1/events", "/api/v1/events?lines=1"] {
        wait_until(path, TIMEOUT, || admin.get(path).is_ok_and(|page| page.body.contains("private-name")))?;
        for reader in [&anonymous, &monitor] {
            let body = reader.get(path)?.body;
            assert!(!body.contains("private-name") && (path.contains('?') || body.contains("prometheus")), "{body}");
        }
    }
    assert!(call(&anonymous, "GET /api/v1/events?lines=1", 200)["events"][0].is_object());
    Ok(())
}

#[test]
fn an_administrator_manages_users_tokens_and_keys() -> Result<()> {
    let mut c = cluster("rest-access")?;
    c.sh(&format!("echo secret | pstorage make-mds -I -P -a {} -r mds1", c.address(1)))?;
    c.start("mds1")?;
    c.wait_status("a leader", |status| status["quorum"] == true)?;
    let anonymous = Client::new(start_web(&mut c, "")?);
    let session = call(&anonymous, "GET /api/v1/session", 200);
    assert_eq!(json!([session["role"], session["has_users"]]), json!([null, false]));
    let admin = add_user(&c, &anonymous, "root", "administrator")?;

    call(&admin, r#"POST users {"name": "ann", "role": "viewer", "password": " pässword "}"#, 201);
    refused(&admin, r#"POST users {"name": "ANN", "role": "viewer", "password": "password"}"#, 409, "exists");
    refused(&admin, r#"POST users {"name": "..", "role": "viewer", "password": "password"}"#, 422, "invalid-input");
    refused(&admin, r#"PATCH users/ann {"password": "short"}"#, 400, "invalid-input");
    assert_eq!(names(&call(&admin, "GET users", 200)), ["ann", "root"]);
    let ann = log_in(&anonymous, "Ann", " pässword ");
    let change = r#"POST password {"old_password": " pässword ", "password": "another one"}"#;
    call(&ann, change, 204);
    refused(&ann, "GET volumes", 401, "login");
    let ann = log_in(&anonymous, "ann", "another one");
    assert_eq!([(); 10].map(|()| send(&ann, change).0), [422, 422, 422, 422, 422, 422, 422, 422, 422, 403]);
    call(&admin, r#"PATCH users/ann {"role": "administrator"}"#, 200);
    call(&ann, "DELETE users/ann", 204);
    refused(&admin, "DELETE users/ann", 404, "not-found");

    let token = call(&admin, r#"POST tokens {"name": "t", "volumes": ["a*"], "expires_in": 3600}"#, 201);
    let script = anonymous.with_token(token["token"].as_str().unwrap());
    call(&script, "GET volumes", 200);
    [change, "GET tokens"].iter().for_each(|line| refused(&script, line, 403, "permission-denied"));
    for scope in [r#""role": "viewer", "volumes": ["*"]"#, r#""volumes": []"#, r#""allow": []"#] {
        refused(&admin, &format!(r#"POST tokens {{"name": "u", {scope}}}"#), 422, "invalid-input");
    }
    let listed = &call(&admin, "GET tokens", 200)["items"][0];
    assert!(listed["rights"] == json!(["read", "write"]) && listed["expires"].is_string(), "{listed}");
    call(&admin, "DELETE tokens/t", 204);
    refused(&script, "GET volumes", 401, "login");

    let own_key = names(&call(&admin, "GET keys", 200))[0].to_owned();
    assert!(matches!(send(&admin, &format!("DELETE keys/{own_key}")).0, 409 | 422));
    let key = call(&admin, r#"POST keys {"name": "k", "volumes": ["a*"], "allow": ["read"]}"#, 201);
    c.sh(&format!("umask 077; echo {} | base64 -d > {}", key["content"], key["file_name"]))?;
    let use_key = "export PSTORAGE_KEY=$PWD/k.key; pstorage volume list";
    c.sh(use_key)?;
    call(&admin, "DELETE keys/k", 204);
    assert!(c.sh(use_key).is_err());
    refused(&admin, "DELETE keys/k", 404, "not-found");

    let id = &call(&admin, r#"POST join-tokens {"role": "client"}"#, 201)["id"];
    let listed = &call(&admin, "GET join-tokens", 200)["items"][0];
    assert_eq!(json!([listed["id"], listed["role"], listed["uses_left"]]), json!([id, "client", 1]));
    call(&admin, &format!("DELETE join-tokens/{}", id.as_str().unwrap()), 204);
    assert_eq!(call(&admin, "GET join-tokens", 200)["items"], json!([]));
    refused(&admin, "DELETE join-tokens/0123456789abcdef", 404, "not-found");
    Ok(())
}
