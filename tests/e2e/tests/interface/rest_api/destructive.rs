//! Every destructive operation has an identity, a guard and an audit record, as a command and as a request.

use super::services::start_agent;
use super::{call, refused, send, start};
use crate::web::{cluster, start_web};
use anyhow::Result;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use testkit::http::Client;
use testkit::manual_cluster::{ManualCluster, TIMEOUT};
use testkit::process::wait_until;

struct Case {
    operation: &'static str,
    /// A script that creates the object, also a second time. `$ID` in the other fields stands for its output.
    setup: &'static str,
    command: &'static str,
    request: &'static str,
}

const VOLUMES: &[Case] = &[
    Case {
        operation: "delete_volume",
        setup: "pstorage volume create deleted --size 1M",
        command: "volume delete deleted --purge",
        request: "DELETE volumes/deleted?purge=true",
    },
    Case {
        operation: "purge_volume",
        setup: "pstorage config set volume.keep_deleted=1h
                pstorage volume create purged --size 1M
                pstorage volume delete purged",
        command: "volume purge purged",
        request: "DELETE deleted-volumes/purged",
    },
    Case {
        operation: "resize_volume",
        setup: "pstorage volume resize shrunk --size 4M || pstorage volume create shrunk --size 4M",
        command: "volume resize shrunk --size 2M --shrink",
        request: r#"POST volumes/shrunk/resize {"size": 2097152, "shrink": true}"#,
    },
    Case {
        operation: "import_volume",
        setup: "head -c 1M /dev/urandom >image; pstorage volume import imported image --format raw --yes",
        command: "volume import imported image --format raw",
        request: "PUT volumes/imported/content",
    },
    Case {
        operation: "delete_snapshot",
        setup: "pstorage volume create a --size 1M || :; pstorage volume snapshot a@s",
        command: "volume delete a@s",
        request: "DELETE volumes/a/snapshots/s",
    },
    Case {
        operation: "roll_back",
        setup: "if pstorage volume create b --size 1M; then pstorage volume snapshot b@s; fi",
        command: "volume rollback b@s",
        request: "POST volumes/b/snapshots/s/rollback",
    },
    Case {
        operation: "recover_volumes",
        setup: "pstorage volume create recovered --size 1M || :",
        command: "volume recover recovered --accept-loss",
        request: r#"POST recovery {"volume": "recovered", "accept_loss": true}"#,
    },
    Case {
        operation: "set_schedule",
        setup: "pstorage volume create c --size 1M || :
                pstorage volume schedule c --every 1s --keep 200
                until [ $(pstorage volume snapshots c --json | jq '.snapshots | length') -ge 3 ]; do sleep 0.2; done",
        command: "volume schedule c --every 1s --keep 1",
        request: r#"PUT volumes/c/schedules/1 {"keep": 1}"#,
    },
];

const FILES: &[Case] = &[
    Case {
        operation: "delete_directory_snapshot",
        setup: "pstorage fs mkdir -p /a; pstorage fs snapshot /a@s",
        command: "fs snapshot --delete /a@s",
        request: "DELETE directory/snapshots/s?path=/a",
    },
    Case {
        operation: "roll_back_directory",
        setup: "if pstorage fs mkdir /b; then pstorage fs snapshot /b@s; fi",
        command: "fs rollback /b@s",
        request: "POST directory/snapshots/s/rollback?path=/b",
    },
    Case {
        operation: "set_directory_schedule",
        setup: "pstorage fs mkdir -p /c
                pstorage fs schedule /c --every 1s --keep 200
                until [ $(pstorage fs snapshots /c --json | jq '.snapshots | length') -ge 3 ]; do sleep 0.2; done",
        command: "fs schedule /c --every 1s --keep 1",
        request: r#"PUT directory/schedules/1?path=/c {"keep": 1}"#,
    },
    Case {
        operation: "remove_share",
        setup: "pstorage share add nfs /a --address 127.0.0.50 --allow 127.0.0.1 --no-wait",
        command: "share remove a",
        request: "DELETE shares/a",
    },
    Case {
        operation: "remove_share_user",
        setup: "pstorage share add smb /b --address 127.0.0.51 --no-wait || :
                echo first-secret | pstorage share user add b old --uid 1000 -P",
        command: "share user remove b old",
        request: "DELETE shares/b/users/old",
    },
];

const BACKUPS: &[Case] = &[
    Case {
        operation: "delete_backup_target",
        setup: "mkdir -p old; echo secret | pstorage backup target add old $PWD/old -P",
        command: "backup target remove old",
        request: "DELETE backup-targets/old",
    },
    Case {
        operation: "delete_backup",
        setup: "pstorage backup create v --json | jq -r .backup.id",
        command: "backup delete $ID",
        request: "DELETE backup-targets/nas/backups/$ID",
    },
    Case {
        operation: "prune_backups",
        setup: "pstorage backup create v; pstorage backup create v",
        command: "backup prune --keep 1",
        request: r#"POST backup-targets/nas/prune {"retention": "1"}"#,
    },
    Case {
        operation: "set_backup_schedule",
        setup: "pstorage backup schedule set daily v --every 1d --keep 9 --yes
                pstorage backup schedule run daily; pstorage backup schedule run daily",
        command: "backup schedule set daily v --every 1d --keep 1",
        request: r#"PUT backup-schedules/daily {"target": "nas", "interval": 86400, "patterns": ["v"], "retention": "1"}"#,
    },
    Case {
        operation: "delete_backup_schedule",
        setup: "pstorage backup schedule set weekly 'none-*' --every 1w",
        command: "backup schedule remove weekly",
        request: "DELETE backup-schedules/weekly",
    },
];

const TARGETS_AND_ACCESS: &[Case] = &[
    Case {
        operation: "delete_target",
        setup: "pstorage iscsi create -n old",
        command: "iscsi delete -t old",
        request: "DELETE iscsi/targets/old",
    },
    Case {
        operation: "delete_lun",
        setup: "pstorage iscsi lun-add -t t -l 1 --volume v",
        command: "iscsi lun-delete -t t -l 1",
        request: "DELETE iscsi/targets/t/luns/1",
    },
    Case {
        operation: "delete_mutual_account",
        setup: "echo initiator-secret | pstorage iscsi account-add -t t -u kept || :
                echo target-secret-1 | pstorage iscsi account-add -t t -u own --mutual",
        command: "iscsi account-delete -t t --mutual",
        request: "DELETE iscsi/targets/t/mutual-account",
    },
    Case {
        operation: "delete_account",
        setup: "echo another-secret | pstorage iscsi account-add -t t -u old",
        command: "iscsi account-delete -t t -u old",
        request: "DELETE iscsi/targets/t/accounts/old",
    },
    Case {
        operation: "delete_user",
        setup: "echo first-secret | pstorage web user add old --role viewer",
        command: "web user remove old",
        request: "DELETE users/old",
    },
    Case {
        operation: "revoke_token",
        setup: "pstorage web token create old",
        command: "web token revoke old",
        request: "DELETE tokens/old",
    },
    Case {
        operation: "delete_notification_channel",
        setup: "pstorage notify add old --webhook http://127.0.0.1:9/hook",
        command: "notify remove old",
        request: "DELETE notification-channels/old",
    },
    Case {
        operation: "delete_mirror_peer",
        setup: "pstorage mirror peer token old --volumes v",
        command: "mirror peer remove old",
        request: "DELETE mirror-peers/old",
    },
];

const KEYS: &[Case] = &[Case {
    operation: "revoke_key",
    setup: "name=$(mktemp -u key-XXXXXX); pstorage key create $name --volumes v >/dev/null; echo $name",
    command: "key revoke $ID",
    request: "DELETE keys/$ID",
}];

const MIRRORS: &[Case] = &[Case {
    operation: "delete_mirror",
    setup: "name=$(mktemp -u v-XXXXXX)
            { pstorage volume create $name --size 1M; pstorage mirror add $name --every 1d; } >/dev/null; echo $name",
    command: "mirror remove $ID",
    request: "DELETE mirrors/$ID",
}];

const SERVICES: &[Case] = &[
    Case {
        operation: "remove_resource",
        setup: "pstorage ha add clock -- sleep 600",
        command: "ha remove clock",
        request: "DELETE ha/resources/clock",
    },
    Case {
        operation: "remove_node",
        setup: r#"pstorage node list --json | jq -r '[.nodes[] | select(.state == "offline")][0].name'"#,
        command: "node remove $ID",
        request: "DELETE nodes/$ID",
    },
];

/// The operations that need a cluster of several hosts, with the test that runs them there.
const ELSEWHERE: &[(&str, &str)] = &[("remove_host", "servers::hosts")];

fn preview(client: &Client, request: &str) -> Value {
    let mut parts = request.splitn(3, ' ');
    let [method, path, body] = std::array::from_fn(|_| parts.next().unwrap_or_default());
    let body = serde_json::from_str(body).unwrap_or(Value::Null);
    let planned = json!({ "method": method, "path": format!("/api/v2/{path}"), "body": body });
    call(client, &format!("POST previews {planned}"), 200)
}

fn expecting(request: &str, id: &str) -> String {
    let mut parts = request.splitn(3, ' ');
    let [method, path, body] = std::array::from_fn(|_| parts.next().unwrap_or_default());
    let separator = if path.contains('?') { '&' } else { '?' };
    // An upload has data instead of a JSON body.
    let body = if path.ends_with("/content") { &"data".repeat(128) } else { body };
    format!("{method} {path}{separator}expect={id} {body}")
}

fn audit_log(c: &ManualCluster, kind: &str) -> Vec<Value> {
    let text = c.ok(&format!("event list --audit --kind {kind} --lines 1000 --json")).unwrap();
    serde_json::Deserializer::from_str(&text).into_iter().map(Result::unwrap).collect()
}

/// A command does not wait until its record is committed.
fn wait_for_record(c: &ManualCluster, volume: &str, text: &str) -> Result<()> {
    let list = format!("event list --audit --volume {volume}");
    wait_until(text, TIMEOUT, || c.ok(&list).is_ok_and(|records| records.contains(text)))?;
    Ok(())
}

fn check_command(c: &ManualCluster, admin: &Client, case: &Case) -> Result<()> {
    let id = c.sh(case.setup)?;
    let command = case.command.replace("$ID", id.trim());
    let request = case.request.replace("$ID", id.trim());
    let is_own = |record: &Value| record["subject"] == case.operation;
    let count_records = || audit_log(c, "command").into_iter().filter(is_own).count();
    let before = preview(admin, &request);
    let earlier_records = count_records();

    let asked = c.sh(&format!("echo n | script -qc \"$0 -c manual {command}\" /dev/null || :"))?;
    assert!(asked.contains("[y/N]") && asked.contains("nothing was changed"), "{command}: {asked}");
    assert_eq!(preview(admin, &request)["expect"], before["expect"], "{command}");

    let output = c.run(&command)?;
    assert!(output.status.success() && output.stderr.contains("pstorage: warning: "), "{command}: {}", output.stderr);
    wait_until(&format!("the audit record of `{command}`"), TIMEOUT, || count_records() > earlier_records)?;
    let record = audit_log(c, "command").into_iter().rfind(is_own).unwrap();
    assert!(record["text"].as_str().unwrap().contains(": user root"), "{record}");
    Ok(())
}

fn check_request(c: &ManualCluster, admin: &Client, case: &Case) -> Result<()> {
    let request = case.request.replace("$ID", c.sh(case.setup)?.trim());
    let shown = preview(admin, &request);
    assert!(shown["loss"].is_string(), "{request}: {shown}");

    refused(admin, &expecting(&request, &"0".repeat(32)), 404, "not-found");
    let (status, body) = send(admin, &expecting(&request, shown["expect"].as_str().unwrap()));
    assert!((200..300).contains(&status), "{request}: {body}");
    let start = format!("{}: token admin from ", shown["action"].as_str().unwrap());
    let is_done = |text: &str| text.starts_with(&start) && text.ends_with(": done");
    wait_until(&format!("the audit record of `{request}`"), TIMEOUT, || {
        audit_log(c, "web-request").iter().any(|record| record["text"].as_str().is_some_and(is_done))
    })?;
    Ok(())
}

fn check_all(c: &ManualCluster, admin: &Client, cases: &[Case]) -> Result<()> {
    for case in cases {
        check_command(c, admin, case)?;
        check_request(c, admin, case)?;
    }
    Ok(())
}

#[test]
fn every_destructive_operation_has_a_case() -> Result<()> {
    let document: Value = serde_json::from_str(&cluster("destructive-cases")?.ok("web openapi")?)?;
    let routes = document["paths"].as_object().unwrap().values();
    let operations = routes.flat_map(|methods| methods.as_object().unwrap().values());
    let destructive = operations.filter(|operation| operation["x-destructive"] == true);
    let declared = BTreeSet::from_iter(destructive.map(|operation| operation["operationId"].as_str().unwrap()));
    let cases = [VOLUMES, FILES, BACKUPS, TARGETS_AND_ACCESS, KEYS, MIRRORS, SERVICES]
        .into_iter()
        .flatten()
        .map(|case| case.operation);
    assert_eq!(declared, BTreeSet::from_iter(cases.chain(ELSEWHERE.iter().map(|(operation, _)| *operation))));
    Ok(())
}

#[test]
fn volumes_and_snapshots() -> Result<()> {
    let (c, anonymous, token) = start("destructive-volumes", "")?;
    check_all(&c, &anonymous.with_token(&token), VOLUMES)
}

#[test]
fn directories_and_shares() -> Result<()> {
    let (c, anonymous, token) = start("destructive-files", "")?;
    check_all(&c, &anonymous.with_token(&token), FILES)
}

#[test]
fn backups() -> Result<()> {
    let (mut c, anonymous, token) = start("destructive-backups", "")?;
    let admin = anonymous.with_token(&token);
    let (targets, others) = BACKUPS.split_at(1);
    check_all(&c, &admin, targets)?;
    c.sh("rm -rf etc/backup-targets; mkdir nas; echo secret | pstorage backup target add nas $PWD/nas -P")?;
    c.ok("volume create v --size 1M")?;
    c.spawn_command("scheduler", c.command("backup scheduler"))?;
    check_all(&c, &admin, others)
}

#[test]
fn iscsi_targets_and_credentials() -> Result<()> {
    let (c, anonymous, token) = start("destructive-access", "")?;
    c.sh("pstorage volume create v --size 1M; pstorage iscsi create -n t")?;
    check_all(&c, &anonymous.with_token(&token), TARGETS_AND_ACCESS)
}

#[test]
fn keys() -> Result<()> {
    let mut c = cluster("destructive-keys")?;
    c.sh(&format!("echo secret | pstorage make-mds -I -P -a {} -r mds1", c.address(1)))?;
    c.start("mds1")?;
    c.wait_status("a leader", |status| status["quorum"] == true)?;
    let admin = Client::new(start_web(&mut c, "")?).with_token(c.ok("web token create admin")?.trim());
    check_all(&c, &admin, KEYS)
}

#[test]
fn mirrors() -> Result<()> {
    let (c, east) = super::mirrors::site("destructive-east")?;
    let (_other, west) = super::mirrors::site("destructive-west")?;
    let token = call(&west, r#"POST mirror-peers/east/token {"volumes": ["v-*"]}"#, 200)["token"].take();
    call(&east, &format!("POST mirror-peers {}", json!({ "name": "west", "token": token })), 200);
    check_all(&c, &east, MIRRORS)
}

#[test]
fn ha_resources_and_nodes() -> Result<()> {
    let (mut c, anonymous, token) = start("destructive-services", "")?;
    for node in ["old1", "old2"] {
        start_agent(&mut c, node)?;
        c.stop(node)?;
    }
    start_agent(&mut c, "a")?;
    check_all(&c, &anonymous.with_token(&token), SERVICES)
}

/// The user answers only after a colleague has given the name to another object.
#[test]
fn a_question_covers_only_the_object_that_it_has_shown() -> Result<()> {
    let (c, ..) = start("destructive-identity", "")?;
    c.sh("pstorage volume create a --size 1M; pstorage volume create b --size 2M; pstorage web token create t")?;
    for (command, replace) in [
        ("volume delete a --purge", "pstorage volume rename a old; pstorage volume rename b a"),
        ("web token revoke t", "pstorage web token revoke t --yes; pstorage web token create t"),
    ] {
        let answer = format!("until grep -qF '[y/N]' asked; do sleep 0.1; done; ({replace}) >&2; echo y");
        let asked = c.sh(&format!(": >asked; ({answer}) | script -qfc \"$0 -c manual {command}\" asked || :"))?;
        assert!(asked.contains("replaced or changed after it was shown"), "{command}: {asked}");
    }
    c.sh("pstorage volume info a; pstorage volume info old; pstorage web token list | grep '^t '")?;
    let confirmed = c.run("volume delete a --purge --yes")?;
    assert!(confirmed.status.success() && confirmed.stderr.is_empty(), "{}", confirmed.stderr);
    wait_for_record(&c, "a", "Delete volume `a` for good: user root")
}

#[test]
fn several_volumes_are_deleted_after_one_question_and_despite_failures() -> Result<()> {
    let (c, ..) = start("destructive-several", "")?;
    c.sh("for name in a1 a2 a3 a4 b; do pstorage volume create $name --size 1M; done; pstorage volume snapshot a3@s")?;
    let names_of = |all: &Value| Value::from_iter(all.as_array().unwrap().iter().map(|item| item["name"].clone()));
    let listed = |pattern: &str| names_of(&c.json(&format!("volume list {pattern}")).unwrap()["volumes"]);

    let declined = c.sh("echo n | script -qc \"$0 -c manual volume delete a1 a2\" /dev/null || :")?;
    assert!(declined.contains("lose volume `a1`") && declined.contains("lose volume `a2`"), "{declined}");
    assert_eq!(listed("a*"), json!(["a1", "a2", "a3", "a4"]));

    // A colleague gives the name `a1` to another volume before the answer.
    let replace = "pstorage volume rename a1 old; pstorage volume rename b a1";
    let answer = format!("until grep -qF '[y/N]' asked; do sleep 0.1; done; ({replace}) >&2; echo y");
    let asked = c.sh(&format!(": >asked; ({answer}) | script -qfc \"$0 -c manual volume delete a1 a2\" asked || :"))?;
    assert!(asked.matches("[y/N]").count() == 1 && asked.contains("replaced or changed"), "{asked}");
    assert_eq!(listed("*"), json!(["a1", "a3", "a4", "old"]));

    let output = c.run("volume delete missing a3@s a3 a4 a4 --json")?;
    let printed: Value = serde_json::from_str(&output.stdout)?;
    assert_eq!(output.status.code(), Some(1));
    assert_eq!(names_of(&printed["deleted"]), json!(["a3@s", "a3", "a4"]));
    assert_eq!(names_of(&printed["failed"]), json!(["missing"]));
    assert_eq!(printed["failed"][0]["cause"], "not-found");
    wait_for_record(&c, "a4", "Delete volume `a4`: user root")?;
    c.refused("volume undelete a4", "volume.keep_deleted=1d")
}

#[test]
fn a_schedule_has_the_same_fields_in_json_rest_and_openapi() -> Result<()> {
    let (c, anonymous, token) = start("schedule-fields", "")?;
    c.sh("mkdir nas; echo secret | pstorage backup target add nas $PWD/nas -P; pstorage backup schedule set d v --every 1d")?;
    let listed = call(&anonymous.with_token(&token), "GET backup-schedules", 200)["items"][0].take();
    let printed: Value = serde_json::from_str(&c.ok("backup schedule list --json")?)?;
    let document = anonymous.get("/api/v2/openapi.json")?.json();
    let declared = document["components"]["schemas"]["BackupSchedule"]["properties"].as_object().unwrap();
    assert!(declared.keys().eq(listed.as_object().unwrap().keys()));
    for field in declared.keys() {
        assert!(printed["schedules"][0].get(field).is_some(), "--json lacks `{field}`");
    }
    assert_eq!(printed["schedules"][0]["every"], "1d");
    Ok(())
}

#[test]
fn a_preview_does_not_confirm_a_larger_loss() -> Result<()> {
    let (c, anonymous, token) = start("rest-larger-loss", "")?;
    let admin = anonymous.with_token(&token);
    c.sh("pstorage volume create v --size 2M; pstorage volume snapshot v@first; pstorage fs mkdir /team")?;
    let more_snapshots = "pstorage fs schedule /team --every 1s --keep 20
        until test $(pstorage fs snapshots /team --json | jq '.snapshots | length') -gt 1; do sleep 0.2; done";
    for (method, route, body, change) in [
        ("POST", "volumes/v/resize?", json!({ "size": 1 << 20, "shrink": true }), "pstorage volume resize v --size 9M"),
        ("DELETE", "volumes/v?with_snapshots=true&purge=true&", json!({}), "pstorage volume snapshot v@second"),
        ("PUT", "directory/schedules/1?path=/team&", json!({ "keep": 1 }), more_snapshots),
    ] {
        let path = format!("/api/v2/{}", route.trim_end_matches(['?', '&']));
        let preview =
            call(&admin, &format!("POST previews {}", json!({ "method": method, "path": path, "body": body })), 200);
        c.sh(change)?;
        let expect = preview["expect"].as_str().unwrap();
        refused(&admin, &format!("{method} {route}expect={expect} {body}"), 404, "not-found");
    }
    assert!(c.json("fs snapshots /team")?["snapshots"][0]["created_rfc3339"].is_string());
    Ok(())
}
