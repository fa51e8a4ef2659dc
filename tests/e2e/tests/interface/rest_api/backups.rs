//! Backup targets, backups and backup schedules.

use super::{call, complete, names, refused, start};
use crate::web::start_web;
use anyhow::Result;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use testkit::http::Client;
use testkit::manual_cluster::{ManualCluster, TIMEOUT};
use testkit::process::wait_until;

const BACKUPS: &str = "backup-targets/nas/backups";

fn target_request(c: &ManualCluster, name: &str, password: &str) -> String {
    format!("PUT backup-targets/{name} {}", json!({ "location": c.path(name), "password": password }))
}

/// Returns the `backup_report` of an operation that succeeds.
#[track_caller]
fn report(client: &Client, line: &str) -> Value {
    call(client, &format!("GET operations/{}", complete(client, line)), 200)["backup_report"].take()
}

#[track_caller]
fn ended(client: &Client, id: &Value) -> Value {
    call(client, &format!("GET operations/{}?wait=60", id.as_str().unwrap()), 200)
}

#[test]
fn backups_are_created_restored_pruned_and_verified() -> Result<()> {
    let (mut c, anonymous, token) = start("rest-backups", "")?;
    let (admin, retrying) = (anonymous.with_token(&token), anonymous.with_token(&token).with("Idempotency-Key: 1"));
    c.sh("mkdir nas; head -c 2M /dev/urandom >image; pstorage volume import a image --iops 5000
         pstorage volume create b --size 1M")?;
    assert_eq!(call(&admin, &target_request(&c, "nas", "hunter2"), 201)["repository_created"], true);
    assert!(!c.path("etc/backup-targets").exists());

    let creation = format!(r#"POST {BACKUPS} {{"volumes": ["a", "b"]}}"#);
    let first = report(&retrying, &creation)["created"].take();
    assert_eq!((&first["read"], &report(&retrying, &creation)["created"]), (&json!(2 << 20), &first));
    let id = first["backup"]["id"].as_str().unwrap();
    let second = report(&admin, &creation)["created"]["backup"].take();
    refused(&admin, &format!(r#"POST {BACKUPS} {{"volumes": ["missing"]}}"#), 404, "not-found");
    let page = call(&admin, &format!("GET {BACKUPS}?limit=1&volume=b"), 200);
    assert_eq!(page["items"], json!([first["backup"]]));
    let page = call(&admin, &format!("GET {BACKUPS}?after={}", page["next"].as_str().unwrap()), 200);
    assert_eq!(page, json!({ "items": [second], "next": null }));
    assert_eq!(call(&admin, &format!("GET {BACKUPS}?volume=other"), 200)["items"], json!([]));
    let (cluster, volume) =
        (second["cluster_id"].as_str().unwrap(), second["volumes"][0]["volume_id"].as_str().unwrap());
    assert_eq!(
        call(&admin, &format!("GET {BACKUPS}?cluster_id={cluster}&volume_id={volume}"), 200)["items"][1],
        second
    );
    assert_eq!(call(&admin, &format!("GET {BACKUPS}?cluster_id={volume}"), 200)["items"], json!([]));
    assert_eq!(call(&admin, &format!("GET {BACKUPS}/{}", &id[..8]), 200), first["backup"]);

    call(&admin, "DELETE volumes/a", 204);
    let restore = |body: &str| format!("POST {BACKUPS}/{id}/restore {body}");
    let slow = call(&admin, &restore(r#"{"volume": "a", "rate": 65536}"#), 202)["id"].take();
    call(&admin, &format!("POST operations/{}/cancel", slow.as_str().unwrap()), 200);
    assert_eq!(ended(&admin, &slow)["state"], "cancelled");
    refused(&admin, "GET volumes/a", 404, "not-found");
    let restoration = restore(r#"{"volume": "a", "name": "c", "access": "exclusive"}"#);
    complete(&retrying, &restoration);
    c.kill("web")?;
    start_web(&mut c, "")?;
    complete(&retrying, &restoration);
    refused(&admin, &restoration, 409, "exists");
    refused(&admin, &restore(r#"{"volume": "other"}"#), 404, "not-found");
    let volume = call(&admin, "GET volumes/c", 200);
    assert_eq!((&volume["iops_limit"], &volume["attachment"]["access"]), (&json!(5000), &json!("exclusive")));
    c.sh("pstorage volume export c - | cmp - image")?;

    for dry_run in [true, false] {
        let line = format!("POST backup-targets/nas/prune {}", json!({ "retention": "1", "dry_run": dry_run }));
        let pruned = report(&admin, &line)["pruned"].take();
        assert_eq!((&pruned["expired"], pruned["freed"].is_null()), (&json!([first["backup"]]), dry_run));
    }
    assert_eq!(call(&admin, "POST backup-targets/nas/unlock", 200), json!({ "removed": [], "kept": [] }));
    assert_eq!(report(&admin, r#"POST backup-targets/nas/verify {"read_data": true}"#)["verified"]["backups"], 1);
    c.sh("find nas/data -type f -size +500k -delete")?;
    let damaged = ended(&admin, &call(&admin, "POST backup-targets/nas/verify", 202)["id"]);
    assert_eq!(damaged["state"], "failed");
    assert_eq!(damaged["backup_report"]["verified"]["unrestorable"][0]["name"], second["id"]);
    for status in [204, 404] {
        call(&admin, &format!("DELETE {BACKUPS}/{}", second["id"].as_str().unwrap()), status);
    }
    Ok(())
}

#[test]
fn a_directory_is_backed_up_and_restored() -> Result<()> {
    let (c, anonymous, token) = start("rest-directory-backups", "")?;
    let admin = anonymous.with_token(&token);
    c.sh("mkdir nas tree; echo text >tree/file; pstorage fs put -r tree /tree")?;
    call(&admin, &target_request(&c, "nas", "hunter2"), 201);
    let backup = report(&admin, &format!(r#"POST {BACKUPS} {{"directories": ["/tree"]}}"#))["created"]["backup"].take();
    let id = backup["directories"][0]["volume_id"].as_str().unwrap();
    let expected =
        json!({ "path": "/tree", "volume_id": id, "size": 5, "files": 1, "damaged": false, "incomplete": false });
    assert_eq!(backup["directories"], json!([expected]));
    let restore = |body: &str| format!("POST {BACKUPS}/{}/restore-path {body}", backup["id"].as_str().unwrap());
    let failed = ended(&admin, &call(&admin, &restore(r#"{"path": "/tree"}"#), 202)["id"]);
    assert_eq!(failed["error"]["kind"], "exists");
    complete(&admin, &restore(r#"{"path": "/tree/file", "destination": "/copy"}"#));
    c.verify("/copy", b"text\n")?;
    let schedule = r#"PUT backup-schedules/s {"target": "nas", "interval": 86400, "patterns": ["/t*"]}"#;
    assert_eq!(call(&admin, schedule, 201)["directories"], json!(["/tree"]));
    complete(&admin, r#"POST backup-targets/nas/restore {"names": ["/t*"], "suffix": "again"}"#);
    c.verify("/tree-again/file", b"text\n")?;

    c.sh("pstorage attr set -p /tree quota-bytes=1G; pstorage backup create --metadata; pstorage fs rm -r /tree")?;
    refused(&admin, "POST backup-targets/nas/restore {}", 422, "invalid-input");
    let too_many = format!("POST backup-targets/nas/restore {}", json!({ "names": vec!["a"; 1025] }));
    call(&admin, &too_many, 400);
    complete(&admin, r#"POST backup-targets/nas/restore {"all": true}"#);
    let id = complete(&admin, "POST backup-targets/nas/restore-definitions {}");
    let results = call(&admin, &format!("GET operations/{id}"), 200)["results"].take();
    assert_eq!(results, json!(["exists: backup-schedule s", "restored: setting /tree: quota"]));
    assert_eq!(c.json("attr get -p /tree")?["quota-bytes"], 1 << 30);
    Ok(())
}

#[test]
fn a_schedule_backs_up_the_volumes_that_name_it() -> Result<()> {
    let (mut c, anonymous, token) = start("rest-backup-schedules", "")?;
    let admin = anonymous.with_token(&token);
    c.sh("mkdir nas; pstorage volume create vm1 --size 1M; pstorage volume create vm2 --size 1M")?;
    let body = json!({
        "target": "nas", "interval": 365 * 86_400, "time_of_day": 9000, "retention": "24h,14d", "patterns": ["vm*"],
        "exclude": ["vm2"],
    });
    let (schedule, volume) = (
        format!("PUT backup-schedules/s {body}"),
        r#"POST volumes {"name": "db", "size": 512, "backup_schedule": "s"}"#,
    );
    refused(&admin, &schedule, 404, "not-found");
    refused(&admin, volume, 422, "invalid-input");
    call(&admin, &target_request(&c, "nas", "hunter2"), 201);
    assert_eq!(call(&admin, &schedule, 201)["state"], "waiting");
    assert_eq!(call(&admin, volume, 201)["backup_schedule"], "s");
    let shown = call(&admin, &schedule, 200);
    body.as_object().unwrap().iter().for_each(|(key, value)| assert_eq!(shown[key], *value, "{key}"));
    assert_eq!(shown["volumes"], json!(["db", "vm1"]));
    let weekly = json!({ "target": "nas", "interval": 7 * 86_400, "time_of_day": 9000 });
    assert_eq!(call(&admin, &format!("PUT backup-schedules/weekly {weekly}"), 201)["time_of_day"], 9000);
    call(&admin, "DELETE backup-schedules/weekly", 204);

    assert_eq!(call(&admin, "POST backup-schedules/s/pause", 200)["problems"][0]["code"], "backup-paused");
    refused(&admin, "POST backup-schedules/s/run", 422, "invalid-input");
    assert_eq!(call(&admin, "POST backup-schedules/s/resume", 200)["paused"], false);
    c.spawn_command("scheduler", c.command("backup scheduler"))?;
    complete(&admin, "POST backup-schedules/s/run");
    assert!(call(&admin, "GET backup-schedules", 200)["items"][0]["last_complete"].is_string());
    let narrower = json!({ "target": "nas", "interval": 365 * 86_400, "retention": "1", "keep_within": 0 });
    complete(&admin, "POST backup-schedules/s/run");
    let preview = call(&admin, &format!("POST backup-schedules/s/preview {narrower}"), 200);
    assert_eq!(
        (&preview["deselected"], &preview["expiring"][0]["volumes"][0]["name"]),
        (&json!(["vm1"]), &json!("db"))
    );
    assert_eq!(call(&admin, "GET backup-schedules/s", 200)["keep_within"], 86_400);
    assert_eq!(call(&admin, r#"PATCH volumes/db {"backup_schedule": "none"}"#, 200)["backup_schedule"], Value::Null);
    assert_eq!(call(&admin, "GET backup-schedules/s", 200)["volumes"], json!(["vm1"]));

    let team = anonymous.with_token(&c.ok("web token create team --volumes * --allow manage,snapshot,monitor")?);
    for line in [
        "GET backup-targets",
        "GET backup-targets/nas/backups?volume=db",
        r#"POST backup-targets/nas/backups {"volumes": ["db"]}"#,
        r#"POST backup-targets/nas/backups/01234567/restore {"volume": "db", "name": "x"}"#,
        "POST backup-targets/nas/restore-definitions {}",
        "POST backup-targets/nas/prune",
        "GET backup-schedules/s",
        &schedule,
        &target_request(&c, "nas", "hunter2"),
    ] {
        refused(&team, line, 403, "permission-denied");
    }
    assert_eq!(call(&team, "GET operations", 200)["items"], json!([]));

    refused(&admin, "DELETE backup-targets/nas", 409, "in-use");
    for path in ["backup-schedules/s", "backup-targets/nas"] {
        [204, 404].iter().for_each(|status| drop(call(&admin, &format!("DELETE {path}"), *status)));
    }
    assert_eq!(call(&admin, &target_request(&c, "nas", "hunter2"), 201)["repository_created"], false);
    assert_eq!(call(&admin, &format!("GET {BACKUPS}?volume=db"), 200)["items"][0]["schedule"], "s");
    Ok(())
}

#[test]
fn the_secrets_of_a_target_come_from_the_request_and_are_never_shown() -> Result<()> {
    let (mut c, anonymous, token) = start("rest-backup-secrets", "")?;
    let (admin, mut shown) = (anonymous.with_token(&token), String::new());
    c.sh("mkdir nas")?;
    let s3 = TcpListener::bind((c.address(1), 0))?;
    let (address, location) = (s3.local_addr()?, format!("s3:http://{}/bucket", s3.local_addr()?));
    let refusing = std::thread::spawn(move || {
        let (mut stream, _) = s3.accept()?;
        let head = Vec::from_iter(BufReader::new(&stream).lines().map_while(Result::ok).take_while(|l| !l.is_empty()));
        let body = "<Error><Code>InvalidAccessKeyId</Code></Error>";
        write!(stream, "HTTP/1.1 403 Forbidden\r\nContent-Length: {}\r\n\r\n{body}", body.len())?;
        anyhow::Ok(head.concat())
    });
    let variables = json!({ "AWS_ACCESS_KEY_ID": "hunter2-id", "AWS_SECRET_ACCESS_KEY": "hunter2-key" });
    let with = |variables: Value| json!({ "location": location, "password": "hunter2", "variables": variables });
    let nas = |password: Value| json!({ "location": c.path("nas"), "password": password });
    for (body, status, text) in [
        (with(variables.clone()), 500, "rejected the credential"),
        (with(Value::Null), 422, "AWS_ACCESS_KEY_ID"),
        (with(json!("AWS_SECRET_ACCESS_KEY=hunter2")), 400, "`variables`"),
        (with(json!({ "AWS_CA_BUNDLE": "hunter2.pem" })), 400, "`variables`"),
        (json!(with(variables).to_string()), 400, "expected an object"),
        (json!({ "location": format!("s3:http://id:hunter2@{address}/b"), "password": "p" }), 422, "credentials"),
        (json!({ "location": "nas", "password": "hunter2" }), 400, "absolute path"),
        (nas(json!(20_270_101)), 400, "`password`"),
        (nas(json!("hunter2")), 201, "nas"),
        (nas(json!("hunter2\n")), 200, "nas"),
        (nas(json!("hunter2-wrong")), 422, "password"),
        (json!({ "location": c.path("other"), "password": "hunter2" }), 409, "remove it first"),
    ] {
        let reply = call(&admin, &format!("PUT backup-targets/nas {body}"), status).to_string();
        assert!(reply.contains(text), "{body}: {reply}");
        shown += &reply;
    }
    assert!(refusing.join().unwrap()?.contains("hunter2-id"));
    let listed = call(&admin, "GET backup-targets", 200);
    assert_eq!((names(&listed), &listed["items"][0]), (vec!["nas"], &call(&admin, "GET backup-targets/nas", 200)));
    shown += &(listed.to_string() + &c.process("web")?.output()? + &c.ok("get-event")?);
    assert!(shown.contains("backup-targets/nas`: done") && !shown.contains("hunter2") && !shown.contains("20270101"));

    if testkit::prerequisite::can_mount() {
        c.kill("web")?;
        let sandbox = format!("mount --bind -o ro nas nas && exec \"$0\" web --listen {}", c.address(1));
        let name = testkit::manual_cluster::NAME;
        c.spawn_command(
            "sandboxed",
            c.shell(&format!("PSTORAGE_NAME={name} exec unshare -m sh -c '{sandbox}' \"$0\"")),
        )?;
        wait_until("the server", TIMEOUT, || admin.get("/api/v2/backup-targets").is_ok_and(|r| r.status == 200))?;
        c.ok("volume create v --size 1M")?;
        let denied = ended(&admin, &call(&admin, &format!(r#"POST {BACKUPS} {{"volumes": ["v"]}}"#), 202)["id"]);
        assert!(denied["error"]["message"].to_string().contains("pstorage-backups"), "{denied}");
    }
    Ok(())
}
