//! Directories with their quotas and snapshots, and shares. The cluster has no nodes, so no share runs.

use super::{call, complete, names, refused, start};
use anyhow::Result;
use serde_json::{Value, json};
use testkit::http::Client;
use testkit::manual_cluster::TIMEOUT;
use testkit::process::wait_until;

/// Returns the `expect` of a request without a body.
fn expectation(client: &Client, method: &str, route: &str) -> String {
    let planned = json!({ "method": method, "path": format!("/api/v2/{route}") });
    call(client, &format!("POST previews {planned}"), 200)["expect"].as_str().unwrap().into()
}

#[test]
fn directories_are_created_listed_and_limited() -> Result<()> {
    let (c, anonymous, token) = start("rest-directories", "")?;
    let admin = anonymous.with_token(&token);
    let operator = anonymous.with_token(c.ok("web token create operator --role operator")?.trim());
    call(&operator, r#"POST directories {"path": "/team"}"#, 201);
    let created = call(&operator, r#"POST directories {"path": "/team//a b/", "uid": 1200, "mode": "770"}"#, 201);
    assert_eq!(created["path"], "/team/a b");
    let listing = c.ok("fs ls -l /team")?;
    assert!(listing.contains("rwxrwx---") && listing.contains("1200"), "{listing}");
    c.sh(r#"pstorage volume create v --size 1M; head -c 5000 /dev/zero >file; pstorage fs put file /team/file
            mkdir -p tree/z "tree/$(printf 'b\377')"; pstorage fs put -rT tree /team"#)?;

    assert_eq!(names(&call(&admin, "GET directories?path=/", 200)), ["team"]);
    let mut paths = Vec::new();
    let mut next = json!("");
    while let Some(after) = next.as_str() {
        let mut page = call(&admin, &format!("GET directories?path=/team&limit=1&after={after}"), 200);
        paths.push(page["items"][0]["path"].take());
        next = page["next"].take();
    }
    assert_eq!(paths, [json!("/team/a b"), Value::Null, json!("/team/z")]);

    let limited = call(&operator, r#"PATCH directory/quota?path=/team {"quota_bytes": 4096, "quota_files": 9}"#, 200);
    assert_eq!(limited["used_bytes"], 5000);
    assert!(limited["warnings"].to_string().contains("over its quota"), "{limited}");
    assert_eq!(call(&admin, "GET directory?path=/team/a%20b", 200)["available_files"], 5);
    call(&operator, r#"PATCH directory/quota?path=/team {"quota_bytes": 0}"#, 200);
    let printed = c.json("attr get -p /team")?;
    assert_eq!(json!([printed["quota-bytes"], printed["quota-files"], printed["quota_files"]]), json!([null, 9, 9]));

    complete(&operator, r#"PATCH directory/layout?path=/team {"durability": "sync"}"#);
    assert_eq!(call(&admin, "GET directory?path=/team", 200)["durability"], "sync");
    assert_eq!(c.json("attr get -p /team/file")?["durability"], "flush");
    complete(&operator, r#"PATCH directory/layout?path=/team {"durability": "sync", "recursive": true}"#);
    assert_eq!(c.json("attr get -p /team/file")?["durability"], "sync");

    refused(&operator, r#"PATCH directory/quota?path=/./ {"quota_files": 1}"#, 403, "permission-denied");
    refused(&operator, r#"PATCH directory/layout?path=/ {"tier": 1}"#, 403, "permission-denied");
    complete(&admin, r#"PATCH directory/layout?path=/ {"durability": "sync"}"#);
    for line in [r#"POST directories {"path": "/team"}"#, r#"POST directories {"path": "/"}"#] {
        refused(&admin, line, 409, "exists");
    }
    for line in ["GET directory?path=/none", "GET directories?path=/no/ne", r#"POST directories {"path": "/no/ne"}"#] {
        refused(&admin, line, 404, "not-found");
    }
    for line in [
        "GET directory?path=/team/file",
        "GET directory?path=/team/file/below",
        "GET directories?path=//.volumes",
        "GET directories?path=/team/../.volumes",
        r#"POST directories {"path": "/.volumes/x"}"#,
        r#"PATCH directory/quota?path=/.hosts {"quota_files": 1}"#,
        r#"PATCH directory/layout?path=/.volumes {"tier": 1}"#,
        r#"PATCH directory/layout?path=/team {"encoding": "4+2"}"#,
        "PATCH directory/layout?path=/team",
    ] {
        refused(&admin, line, 422, "invalid-input");
    }
    for line in ["GET directory", "GET directory?path=team", "GET directories?path=/&after=abc"] {
        refused(&admin, line, 400, "invalid-input");
    }
    let scoped = anonymous.with_token(c.ok("web token create scoped --volumes * --allow manage")?.trim());
    refused(&scoped, "GET directories?path=/", 403, "permission-denied");
    Ok(())
}

#[test]
fn a_directory_is_rolled_back_to_the_snapshot_that_was_shown() -> Result<()> {
    let (c, anonymous, token) = start("rest-directory-snapshots", "")?;
    let admin = anonymous.with_token(&token);
    let write = |text: &str| c.sh(&format!("echo {text} >file; pstorage fs put file /team/file"));
    c.ok("fs mkdir /team")?;
    write("first")?;
    let take = r#"POST directory/snapshots?path=/team {"name": "s"}"#;
    assert_eq!(call(&admin, take, 201)["size"], 6);
    refused(&admin, take, 409, "exists");
    refused(&admin, r#"POST directory/snapshots?path=/team/file {"name": "s"}"#, 422, "invalid-input");
    refused(&admin, "GET directories?path=/team/.snapshots/s", 422, "invalid-input");

    let rollback = "directory/snapshots/s/rollback?path=/team";
    let outdated = expectation(&admin, "POST", rollback);
    call(&admin, "DELETE directory/snapshots/s?path=/team", 204);
    write("second")?;
    call(&admin, take, 201);
    write("third")?;
    refused(&admin, &format!("POST {rollback}&expect={outdated}"), 404, "not-found");
    refused(&admin, &format!("DELETE directory/snapshots/s?path=/team&expect={outdated}"), 404, "not-found");

    // The user answers only after a colleague has given the name to another snapshot.
    let replace = "pstorage fs snapshot --delete /team@t --yes; pstorage fs snapshot /team@t";
    let answer = format!("until grep -qF '[y/N]' asked; do sleep 0.1; done; ({replace}) >&2; echo y");
    c.ok("fs snapshot /team@t")?;
    let asked = c.sh(&format!(": >asked; ({answer}) | script -qfc \"$0 -c manual fs rollback /team@t\" asked || :"))?;
    assert!(asked.contains("replaced or changed after it was shown"), "{asked}");
    assert_eq!(c.ok("fs cat /team/file")?, "third\n");
    complete(&admin, &format!("POST {rollback}&expect={}", expectation(&admin, "POST", rollback)));
    assert_eq!(c.ok("fs cat /team/file")?, "second\n");

    let schedule = call(&admin, r#"PUT directory/schedules/86400?path=/team {"retention": "7d,4w"}"#, 200);
    assert_eq!(schedule, json!({ "interval": 86400, "keep": 11, "retention": "7d,4w" }));
    let list = || call(&admin, "GET directory/snapshots?path=/team", 200);
    wait_until("the first scheduled snapshot", TIMEOUT, || list()["snapshots"][2]["schedule"] == 86400)?;
    assert_eq!(list()["schedules"], json!([schedule]));
    let printed = c.json("fs snapshots /team")?;
    assert_eq!(json!([printed["schedules"][0]["every"], printed["snapshots"][2]["schedule"]]), json!(["1d", 86400]));
    refused(&admin, "PUT directory/schedules/86400?path=/team", 422, "invalid-input");
    call(&admin, "DELETE directory/schedules/86400?path=/team", 204);
    refused(&admin, "DELETE directory/schedules/86400?path=/team", 404, "not-found");
    assert_eq!(list()["snapshots"].as_array().unwrap().len(), 3);
    Ok(())
}

#[test]
fn shares_agree_with_the_commands_and_no_log_has_a_password() -> Result<()> {
    let (mut c, anonymous, token) = start("rest-shares", "")?;
    let admin = anonymous.with_token(&token);
    let add = |fields: &str| format!(r#"POST shares {{"path": "/data", {fields}}}"#);
    c.ok("fs mkdir /data")?;
    let nfs = add(r#""protocol": "nfs", "address": "127.0.0.50", "prefix": 8, "allow": ["127.0.0.0/24"]"#);
    assert_eq!(call(&admin, &nfs, 201)["location"], "127.0.0.50:/data");
    refused(&admin, &nfs, 409, "exists");
    let smb = add(r#""protocol": "smb", "address": "127.0.0.51", "name": "docs""#);
    assert_eq!(call(&admin, &smb, 201)["port"], 445);
    for (fields, text) in [
        (r#""protocol": "nfs", "address": "127.0.0.52""#, "with `allow` or `allow_read`"),
        (r#""protocol": "nfs", "address": "127.0.0.52", "allow": ["127.0.0.7/24"]"#, "127.0.0.0/24"),
        (r#""protocol": "smb", "address": "127.0.0.52", "lease_seconds": 5"#, "`lease_seconds` applies"),
        (r#""protocol": "smb", "address": "127.0.0.255", "prefix": 24"#, "not the address of a host"),
        (r#""protocol": "smb", "address": "127.0.0.52", "prefix": 33"#, "not the address of a host"),
        (r#""protocol": "smb", "address": "127.0.0""#, "not an IP address"),
    ] {
        let refusal = call(&admin, &add(fields), 422);
        assert!(refusal["error"]["message"].as_str().unwrap().contains(text), "{refusal}");
    }
    let changed = call(&admin, r#"PATCH shares/data {"allow_read": ["127.0.1.7"], "root_squash": false}"#, 200);
    assert_eq!(json!([changed["allow"], changed["allow_read"]]), json!([["127.0.0.0/24"], ["127.0.1.7"]]));
    refused(&admin, r#"PATCH shares/docs {"root_squash": false}"#, 422, "invalid-input");
    refused(&admin, r#"PATCH shares/none {"root_squash": false}"#, 404, "not-found");

    let user = r#"{"name": "editor", "uid": 1000, "password": "first-secret"}"#;
    assert_eq!(call(&admin, &format!("POST shares/docs/users {user}"), 201)["gid"], 1000);
    refused(&admin, &format!("POST shares/docs/users {user}"), 409, "exists");
    refused(&admin, &format!("POST shares/data/users {user}"), 422, "invalid-input");
    refused(&admin, r#"PUT shares/docs/users/editor/password {"password": ["listed-secret"]}"#, 400, "invalid-input");
    refused(&admin, r#"PUT shares/docs/users/none/password {"password": "other-secret"}"#, 404, "not-found");
    call(&admin, r#"PUT shares/docs/users/editor/password {"password": "second-secret"}"#, 204);
    let changed = call(&admin, r#"PATCH shares/docs/users/editor {"groups": [7], "read_only": true}"#, 200);
    assert_eq!(changed, c.json("share user set docs editor --gid 1000")?);
    assert_eq!(json!([changed["groups"], changed["read_only"]]), json!([[7], true]));
    let changed = call(&admin, r#"PATCH shares/docs/options {"set": ["Veto Files = /*.tmp/"]}"#, 200);
    assert_eq!(json!([changed["options"], changed["profile"]]), json!([{ "veto files": "/*.tmp/" }, "desktop"]));
    refused(&admin, r#"PATCH shares/docs/options {"set": ["root preexec=id"]}"#, 422, "invalid-input");
    refused(&admin, &add(r#""protocol": "smb", "name": "sales", "server": "docs", "port": 446"#), 422, "invalid-input");
    let attached = call(&admin, &add(r#""protocol": "smb", "name": "sales", "server": "docs""#), 201);
    assert_eq!(json!([attached["location"], attached["server"]]), json!(["//127.0.0.51/sales", "docs"]));
    assert_eq!(call(&admin, "GET shares/docs/users", 200)["items"], c.json("share user list docs")?["users"]);
    assert_eq!(call(&admin, "GET shares", 200)["items"], c.json("share list")?["shares"]);

    let outdated = expectation(&admin, "DELETE", "shares/data");
    call(&admin, "DELETE shares/data", 204);
    call(&admin, &nfs, 201);
    refused(&admin, &format!("DELETE shares/data?expect={outdated}"), 404, "not-found");
    call(&admin, "DELETE shares/docs/users/editor", 204);
    assert_eq!(names(&call(&admin, "GET shares", 200)), ["data", "docs", "sales"]);

    let mut events = String::new();
    wait_until("the last audit record", TIMEOUT, || {
        events = c.ok("event list --lines 1000").unwrap_or_default();
        events.contains("Remove user `editor` from share `docs`")
    })?;
    let log = c.process("web")?.output()?;
    assert!(log.contains("users/editor/password"), "{log}");
    assert!(!events.contains("-secret") && !log.contains("-secret"), "{events}\n{log}");
    Ok(())
}
