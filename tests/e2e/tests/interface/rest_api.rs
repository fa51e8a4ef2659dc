//! The REST API on real clusters. The soak test `rest-api` adds generated requests, a generated client, and faults.

mod access;
mod backups;
mod cluster;
mod destructive;
mod files;
mod mirrors;
mod printed;
mod services;

use crate::web::{cluster, start_web};
use anyhow::Result;
use serde_json::{Value, json};
use std::io::Write;
use std::net::{Shutdown, TcpStream};
use std::time::Instant;
use testkit::http::{Client, OPERATION_CHECK_TIMEOUT};
use testkit::manual_cluster::{ManualCluster, TIMEOUT, pattern};
use testkit::process::wait_until;

/// Sends `METHOD PATH [BODY]`, and returns the status and the body. A relative path is below `/api/v2/`.
fn send(client: &Client, line: &str) -> (u16, Value) {
    let mut parts = line.splitn(3, ' ');
    let [method, path, body] = std::array::from_fn(|_| parts.next().unwrap_or_default());
    let prefix = if path.starts_with('/') { "" } else { "/api/v2/" };
    let response = client.send(method, &format!("{prefix}{path}"), body).unwrap();
    (response.status, response.json())
}

#[track_caller]
fn call(client: &Client, line: &str, status: u16) -> Value {
    let (actual, body) = send(client, line);
    assert_eq!(actual, status, "{line}: {body}");
    body
}

#[track_caller]
fn refused(client: &Client, line: &str, status: u16, kind: &str) {
    let started = Instant::now();
    let (actual, mut body) = send(client, line);
    if actual == 202 && started.elapsed() >= OPERATION_CHECK_TIMEOUT {
        body = call(client, &format!("GET operations/{}?wait=60", body["id"].as_str().unwrap()), 200);
    } else {
        assert_eq!(actual, status, "{line}: {body}");
    }
    assert_eq!(body["error"]["kind"], kind, "{line}");
}

#[track_caller]
fn complete(client: &Client, line: &str) -> String {
    let id = call(client, line, 202)["id"].as_str().unwrap().to_owned();
    let operation = call(client, &format!("GET operations/{id}?wait=60"), 200);
    assert_eq!(operation["state"], "succeeded", "{operation}");
    id
}

fn names(page: &Value) -> Vec<&str> {
    page["items"].as_array().unwrap().iter().map(|item| item["name"].as_str().unwrap()).collect()
}

/// Returns a client without a token, and the secret of a token that allows everything.
fn start(test: &str, options: &str) -> Result<(ManualCluster, Client, String)> {
    let mut c = cluster(test)?;
    c.create(1, 1, "1:1")?;
    let (anonymous, token) = (Client::new(start_web(&mut c, options)?), c.ok("web token create admin")?);
    Ok((c, anonymous, token.trim().into()))
}

#[test]
fn creations_can_be_repeated_and_errors_have_their_kinds() -> Result<()> {
    let (mut c, anonymous, token) = start("rest-volumes", "")?;
    let (admin, document) = (anonymous.with_token(&token), anonymous.get("/api/v2/openapi.json")?.body);
    assert!(document.contains("\"create_volume\"") && document == c.ok("web openapi")?);
    refused(&anonymous, "GET volumes", 401, "login");

    let (first, other) = (admin.with("Idempotency-Key: 1"), admin.with("Idempotency-Key: 2"));
    let creations = [
        r#"POST volumes {"name": "b", "size": 1000000, "access": "exclusive", "iops_limit": 500}"#,
        r#"POST volumes/b/snapshots {"name": "s"}"#,
        r#"POST volumes/b/snapshots/s/clones {"name": "c"}"#,
        r#"POST snapshot-groups {"snapshots": ["c@g", "b@g"]}"#,
    ];
    for line in creations {
        let mut statuses = std::thread::scope(|scope| {
            [(); 4].map(|()| scope.spawn(|| send(&first, line).0)).map(|thread| thread.join().unwrap())
        });
        statuses.sort();
        assert_eq!(statuses, [200, 200, 200, 201], "{line}");
    }
    c.kill("web")?;
    start_web(&mut c, "")?;
    for line in creations {
        call(&first, line, 200);
        [&admin, &other].iter().for_each(|client| refused(client, line, 409, "exists"));
    }
    refused(&first, r#"POST volumes {"name": "b", "size": 512}"#, 409, "exists");
    let volume = call(&admin, "GET volumes/b", 200);
    assert_eq!((&volume["size"], &volume["iops_limit"]), (&json!(1_000_448), &json!(500)));

    refused(&admin, r#"PATCH volumes/b {"encoding": "4+2"}"#, 422, "invalid-input");
    refused(&admin, r#"PATCH volumes/b {"encoding": "1+1"}"#, 400, "invalid-input");
    assert_eq!(call(&admin, "GET volumes/b/encoding", 200)["encoded_chunks"], 0);
    complete(&admin, "POST volumes/b/encode");
    // A blank body counts as none, but other text must be JSON.
    complete(&admin, "POST volumes/b/encode \r\n");
    refused(&admin, "POST volumes/b/encode \0", 400, "invalid-input");

    let page = call(&admin, "GET volumes?limit=1", 200);
    assert_eq!((names(&page), &page["next"]), (vec!["b"], &json!("b")));
    call(&admin, r#"POST volumes {"name": "a", "size": 4096}"#, 201);
    let page = call(&admin, "GET volumes?limit=1&after=b", 200);
    assert_eq!((names(&page), &page["next"]), (vec!["c"], &Value::Null));

    assert_eq!(call(&admin, r#"PUT volumes/b/attachment {"owner": "h1"}"#, 200)["owner"], "h1");
    refused(&admin, r#"PUT volumes/b/attachment {"owner": "h2"}"#, 409, "in-use");
    refused(&admin, "POST volumes/b/snapshots/s/rollback", 409, "in-use");
    refused(&admin, "DELETE volumes/b?with_snapshots=true", 409, "in-use");
    assert_eq!(call(&admin, r#"PUT volumes/b/migration {"owner": "h2"}"#, 200)["migrating_to"], "h2");
    assert_eq!(call(&admin, "POST volumes/b/migration/finish", 200)["owner"], "h2");
    assert_eq!(call(&admin, "DELETE volumes/b/attachment", 200)["owner"], Value::Null);

    assert_eq!(call(&admin, r#"PUT volumes/b/schedules/86400 {"keep": 2}"#, 200)["schedules"][0]["keep"], 2);
    let by_age = &call(&admin, r#"PUT volumes/b/schedules/86400 {"retention": "7d,4w"}"#, 200)["schedules"];
    assert_eq!(*by_age, json!([{ "interval": 86400, "keep": 11, "retention": "7d,4w" }]));
    for body in ["{}", r#"{"keep": 1, "retention": "1d"}"#, r#"{"retention": "1d,2d"}"#] {
        refused(&admin, &format!("PUT volumes/b/schedules/86400 {body}"), 422, "invalid-input");
    }
    assert_eq!(call(&admin, r#"PATCH volumes/b/snapshot-policy {"when_full": "drop"}"#, 200)["when_full"], "drop");
    assert_eq!(call(&admin, r#"PATCH volumes/b/snapshots/s {"priority": -3}"#, 200)["priority"], -3);
    refused(&admin, r#"POST volumes/a/resize {"size": 512}"#, 422, "invalid-input");
    assert_eq!(call(&admin, r#"POST volumes/a/resize {"size": 512, "shrink": true}"#, 200)["size"], 512);
    for line in [
        "GET volumes/b%40s",
        "GET volumes/..%2F.hosts",
        "DELETE volumes/a?forse=true",
        r#"DELETE volumes/b/attachment {"force": true}"#,
        r#"POST volumes ["x", 512]"#,
        r#"POST volumes {"name": "x\n", "size": 512}"#,
    ] {
        refused(&admin, line, 400, "invalid-input");
    }
    refused(&admin, &format!("POST volumes {}", " ".repeat(17_000)), 413, "invalid-input");
    refused(&admin, "PUT volumes", 405, "invalid-input");
    call(&admin, "DELETE volumes/b?with_snapshots=true", 204);
    refused(&admin, "GET volumes/b", 404, "not-found");
    call(&first, creations[2], 200);

    c.stop("mds1")?;
    wait_until("the outage", TIMEOUT, || send(&anonymous, "GET /api/v1/status").1["level"] == "critical")?;
    refused(&first, creations[0], 503, "no-quorum");
    Ok(())
}

#[test]
fn a_scoped_token_reaches_only_its_volumes() -> Result<()> {
    let (c, anonymous, token) = start("rest-scopes", "--require-login")?;
    let create = |arguments: &str| c.ok(&format!("web token create {arguments}"));
    let (admin, secret) = (anonymous.with_token(&token), create("team --volumes a-* --allow manage,snapshot")?);
    let session = call(&anonymous, &format!("POST /api/v1/session {}", json!({ "token": secret })), 200);
    let (team, reader) =
        (anonymous.with_token(&secret), anonymous.with_token(&create("reader --volumes * --allow read")?));
    let monitor = anonymous.with_token(&create("monitor --allow monitor")?);
    c.refused("web token create wrong --allow manage", "at least one pattern")?;
    assert_eq!(c.json("web token list")?["tokens"][1]["volumes"], json!(["a-*"]));
    // An earlier release would ignore the scope or the expiry of a token in this file.
    assert!(!c.path("etc/clusters/manual/web-tokens.json").exists());

    c.sh("pstorage volume create secret --size 1M; pstorage volume snapshot secret@s; pstorage volume clone secret@s a-1")?;
    call(&team, r#"POST volumes/a-1/snapshots {"name": "s"}"#, 201);
    c.ok("volume clone a-1@s secret-clone")?;
    let id = complete(&admin, "POST volumes/secret/snapshots/s/rollback");
    refused(&team, &format!("GET operations/{id}"), 404, "not-found");
    assert_eq!(call(&admin, "GET volumes/a-1", 200)["clone_of"], "secret@s");
    assert_eq!(names(&call(&team, "GET volumes?limit=1", 200)), ["a-1"]);
    for path in ["volumes?limit=1", "volumes/a-1", "volumes/a-1/snapshots", "volumes/a-1/snapshot-policy", "operations"]
    {
        let body = call(&team, &format!("GET {path}"), 200).to_string();
        assert!(!body.contains("secret"), "{path}: {body}");
    }

    let browser = anonymous.with_token(session["token"].as_str().unwrap());
    for line in [
        "GET volumes/secret",
        "GET volumes/missing",
        "GET volumes/secret/snapshots/s/changes",
        r#"POST volumes {"name": "b", "size": 512}"#,
        r#"POST volumes/a-1/rename {"name": "b"}"#,
        r#"POST volumes/secret/rename {"name": "a-2"}"#,
        r#"POST volumes/secret/snapshots/s/clones {"name": "a-2"}"#,
        r#"POST volumes/a-1/snapshots/s/clones {"name": "b"}"#,
        r#"POST snapshot-groups {"snapshots": ["a-1@t", "secret@t"]}"#,
        "PUT volumes/secret/content data",
        "POST volumes/a-1/convert",
        "POST recovery",
        "GET iscsi/targets",
        "PUT iscsi/targets/t",
        "GET /api/v1/volumes",
        "GET /api/v1/volumes/secret/snapshots",
        "GET /api/v1/events",
        "GET /api/v1/status",
        "GET /api/v1/iscsi/targets",
        r#"POST /api/v1/volumes {"name": "b", "size": "1G"}"#,
        r#"POST /api/v1/join-tokens {"role": "storage"}"#,
        "GET /metrics",
        "GET /status.json",
    ] {
        [&team, &browser].iter().for_each(|client| drop(call(client, line, 403)));
    }
    assert!(!team.get("/")?.body.contains("secret"));
    call(&reader, "GET volumes/secret", 200);
    for line in [r#"POST volumes/secret/snapshots {"name": "t"}"#, "DELETE volumes/secret-clone"] {
        refused(&reader, line, 403, "permission-denied");
    }
    for (line, status) in [
        ("GET /metrics", 200),
        ("GET /api/v1/events", 200),
        ("GET volumes", 403),
        ("POST /api/v1/jobs/balance/pause", 403),
    ] {
        call(&monitor, line, status);
    }

    c.sh("pstorage set-config volume.keep_deleted=1d; pstorage volume delete secret-clone")?;
    call(&team, "DELETE volumes/a-1?with_snapshots=true", 204);
    assert_eq!(names(&call(&team, "GET deleted-volumes", 200)), ["a-1"]);
    assert!(admin.get("/metrics")?.body.contains("pstorage_deleted_volumes"));
    for line in [
        "DELETE deleted-volumes/secret-clone",
        r#"POST deleted-volumes/secret-clone/undelete {"name": "a-2"}"#,
        r#"POST deleted-volumes/a-1/undelete {"name": "b"}"#,
    ] {
        refused(&team, line, 403, "permission-denied");
    }
    assert_eq!(call(&team, "POST deleted-volumes/a-1/undelete {}", 200)["name"], "a-1");
    call(&team, "DELETE volumes/a-1?with_snapshots=true&purge=true", 204);
    call(&admin, "DELETE deleted-volumes/secret-clone", 204);
    assert!(names(&call(&admin, "GET deleted-volumes", 200)).is_empty());
    Ok(())
}

#[test]
fn data_is_copied_through_connections_and_in_the_background() -> Result<()> {
    let (c, anonymous, token) = start("rest-data", "")?;
    let (admin, address) = (anonymous.with_token(&token), (c.address(1), 2520));
    let prelude = format!(
        "api() {{ p=$1; shift; curl -sSf --noproxy '*' -H 'Authorization: Bearer {token}' http://{}:2520/api/v2/volumes/$p \"$@\"; }}",
        address.0
    );
    let curl = |script: &str| c.sh(&format!("{prelude}; {script}"));
    std::fs::write(c.path("image"), pattern(1, 3 << 20))?;
    curl("api v/content -T image; pstorage volume snapshot v@one")?;
    c.sh("head -c 1M /dev/urandom > new; pstorage volume create plain --size 1M")?;
    curl("api plain/content -T - < new; api plain/content | cmp - new")?;

    let mut cut = TcpStream::connect(address)?;
    write!(
        cut,
        "PUT /api/v2/volumes/plain/content HTTP/1.1\r\nAuthorization: Bearer {token}\r\nContent-Length: 9999\r\n\r\n"
    )?;
    cut.write_all(&[7; 8192]).and_then(|()| cut.shutdown(Shutdown::Write))?;
    assert!(std::io::read_to_string(cut)?.contains("nothing was imported"));
    for header in [
        "Content-Range: bytes 4-7/8",
        "Content-Encoding: gzip",
        "Content-Type: multipart/form-data",
        "If-None-Match: *",
    ] {
        refused(&admin.with(header), "PUT volumes/plain/content data", 400, "invalid-input");
    }
    refused(&admin.with("If-Match: \"1\""), "DELETE volumes/plain", 400, "invalid-input");
    curl("api plain/content | cmp - new")?;

    call(&admin, r#"POST volumes/v/resize {"size": 4194304}"#, 200);
    curl("api v/snapshots/one/stream | api copy/stream -X POST -T -; api copy/snapshots/one/content | cmp - image")?;
    assert_eq!(call(&admin, "GET volumes/v/snapshots/one/changes", 200)["size"], 4 << 20);
    refused(&admin, "POST volumes/x/stream not a stream", 422, "invalid-input");
    assert!(curl("api v/snapshots/one/stream -o stream; head -c -9 stream | api half/stream -X POST -T -").is_err());
    refused(&admin, r#"POST volumes/half/snapshots {"name": "s"}"#, 409, "in-use");
    assert!(curl("api half/content").is_err_and(|e| format!("{e:#}").contains("409")));
    refused(&admin, r#"POST volumes/plain/snapshots {"name": "s", "engine": "csnap"}"#, 422, "invalid-input");
    assert!(curl("api v/snapshots/none/content").is_err_and(|e| format!("{e:#}").contains("404")));

    call(&admin, r#"POST volumes/v/snapshots/one/clones {"name": "clone"}"#, 201);
    let retrying = admin.with("Idempotency-Key: 1");
    assert_eq!(complete(&retrying, "POST volumes/clone/flatten"), complete(&retrying, "POST volumes/clone/flatten"));
    assert_eq!(call(&admin, "GET volumes/clone", 200)["is_clone"], false);
    curl("api clone/content | cmp - image").map(drop)
}

#[test]
fn a_target_is_set_up_and_started() -> Result<()> {
    let (mut c, anonymous, token) = start("rest-targets", "")?;
    let (admin, host) = (anonymous.with_token(&token), c.address(1));
    let agent = c.command(&format!("agent --simulated --node a -a {host}"));
    c.spawn_command("agent", agent)?.wait_for("has joined", 0, TIMEOUT)?;
    c.ok("volume create v --size 8M")?;
    let portal = format!("t/portals/a/{host}:3260");
    for part in ["t", r#"t/luns/1 {"volume": "v"}"#, "t/initiators/iqn.2026-01.org.example:a", &portal] {
        [201, 200].iter().for_each(|status| drop(call(&admin, &format!("PUT iscsi/targets/{part}"), *status)));
    }
    refused(&admin, r#"PUT iscsi/targets/t {"iqn": "iqn.2026-01.org.example:t"}"#, 409, "exists");
    refused(&admin, r#"PUT iscsi/targets/t/luns/1 {"volume": "v", "read_only": true}"#, 409, "exists");
    for secret in ["the-first-secret", "the-second-secret"] {
        call(&admin, &format!("PUT iscsi/targets/t/accounts/user {}", json!({ "secret": secret })), 200);
    }
    assert_eq!(call(&admin, "POST iscsi/targets/t/start", 200)["ports"][0]["state"], "running");
    let url = format!("iscsi://user%the-second-secret@{host}/iqn.2014-06.com.pstorage:t/1");
    assert!(c.sh(&format!("iscsi-readcapacity16 -i iqn.2026-01.org.example:a {url}"))?.contains("8388608"));
    let (listed, log) = (call(&admin, "GET iscsi/targets", 200).to_string(), c.process("web")?.output()?);
    assert!(log.contains("accounts/user`: done") && !(log + &listed).contains("-secret"));
    refused(&admin, "DELETE iscsi/targets/t", 409, "in-use");
    refused(&admin, "DELETE volumes/v", 409, "in-use");
    call(&admin, "POST iscsi/targets/t/stop", 200);
    for part in [&portal, "t/luns/1", "t/accounts/user", "t"] {
        [204, 404].iter().for_each(|status| drop(call(&admin, &format!("DELETE iscsi/targets/{part}"), *status)));
    }
    Ok(())
}

#[test]
fn volumes_are_encrypted_with_the_keys_of_the_servers_host() -> Result<()> {
    let (c, anonymous, token) = start("rest-encryption", "")?;
    let (admin, creation) =
        (anonymous.with_token(&token), r#"POST volumes {"name": "a", "size": 512, "encryption_key": "k"}"#);
    assert!(call(&admin, creation, 422)["error"]["message"].to_string().contains("has no encryption key `k`"));
    c.sh("umask 077; mkdir etc/encryption-keys; openssl rand -hex 32 >etc/encryption-keys/k")?;
    assert_eq!(call(&admin, creation, 201)["encryption_key"], "k");
    call(&admin, r#"POST volumes/a/snapshots {"name": "s"}"#, 201);
    assert_eq!(call(&admin, r#"POST volumes/a/snapshots/s/clones {"name": "b"}"#, 201)["encryption_key"], "k");
    assert_eq!(call(&admin, "PUT volumes/c/content?encryption_key=k text", 200)["encryption_key"], "k");
    c.sh("umask 077; openssl rand -hex 32 >etc/encryption-keys/new")?;
    assert_eq!(call(&admin, r#"POST volumes/c/rekey {"encryption_key": "new"}"#, 200)["encryption_key"], "new");
    assert!(c.ok("volume export c -")?.starts_with("text\0"));
    Ok(())
}
