//! A command's `--json` has every field of its route's response, and names a failure as the route does.

use super::mirrors::site;
use super::{call, start};
use crate::web::cluster;
use anyhow::Result;
use serde_json::{Value, json};
use std::net::TcpListener;
use testkit::manual_cluster::ManualCluster;

/// A route with its command.
struct Case {
    /// The method, and the path as the OpenAPI document has it.
    route: &'static str,
    command: &'static str,
    /// The command's key for the `items` of a page.
    items: Option<&'static str>,
}

const fn one(route: &'static str, command: &'static str) -> Case {
    Case { route, command, items: None }
}

const fn page(route: &'static str, command: &'static str, items: &'static str) -> Case {
    Case { route, command, items: Some(items) }
}

const CASES: &[Case] = &[
    page("get volumes", "volume list", "volumes"),
    one("get volumes/{volume}", "volume info v"),
    one("put volumes/{volume}/attachment", "volume attach owned --to h1"),
    page("get deleted-volumes", "volume deleted", "deleted"),
    page("get retained", "volume retained", "retained"),
    page("get volumes/{volume}/snapshots", "volume snapshots v", "snapshots"),
    page("get backup-targets", "backup target list", "targets"),
    page("get backup-targets/{target}/backups", "backup list", "backups"),
    page("get backup-schedules", "backup schedule list", "schedules"),
    page("get mirror-peers", "mirror peer list", "peers"),
    page("get mirrors", "mirror status", "mirrors"),
    page("get iscsi/targets", "iscsi list", "targets"),
    page("get hosts", "host list", "hosts"),
    one("put hosts/{host}/maintenance", "maintenance start h1 --force"),
    one("delete hosts/{host}/maintenance", "maintenance end h1"),
    page("get users", "web user list", "users"),
    page("get tokens", "web token list", "tokens"),
    page("get notification-channels", "notify list", "channels"),
    page("get settings", "config list", "items"),
    one("get upgrade", "upgrade status"),
];

const CASES_WITH_PASSWORD: &[Case] =
    &[page("get keys", "key list", "keys"), page("get join-tokens", "token list", "tokens")];

struct Comparison<'a> {
    document: &'a Value,
    missing: Vec<String>,
}

impl<'a> Comparison<'a> {
    /// Follows references, and takes the first alternative, which is the one that is not null.
    fn resolve(&self, schema: &'a Value) -> &'a Value {
        match (schema["$ref"].as_str(), schema["anyOf"].get(0)) {
            (Some(reference), _) => self.resolve(self.document.pointer(&reference[1..]).unwrap()),
            (None, Some(first)) => self.resolve(first),
            (None, None) => schema,
        }
    }

    fn compare(&mut self, schema: &'a Value, printed: &Value, path: &str) {
        let schema = self.resolve(schema);
        if printed.is_null() {
            return;
        }
        for item in printed.as_array().into_iter().flatten() {
            self.compare(&schema["items"], item, &format!("{path}[]"));
        }
        for field in schema["required"].as_array().into_iter().flatten().filter_map(Value::as_str) {
            self.compare_field(&schema["properties"][field], printed, field, path);
        }
    }

    fn compare_field(&mut self, schema: &'a Value, printed: &Value, field: &str, path: &str) {
        let Some(value) = printed.get(field) else { return self.missing.push(format!("{path}.{field}")) };
        let standard_key = format!("{field}_rfc3339");
        let time = printed.get(&standard_key).unwrap_or(value);
        let is_standard = time.as_str().is_some_and(|time| time.contains('T') && time.ends_with('Z'));
        if schema["format"] == "date-time" && !value.is_null() && !is_standard {
            self.missing.push(format!("{path}.{standard_key}"));
        }
        self.compare(schema, value, &format!("{path}.{field}"));
    }

    fn check(&mut self, c: &ManualCluster, case: &Case) -> Result<()> {
        let (method, path) = case.route.split_once(' ').unwrap();
        let response = &self.document["paths"][format!("/api/v2/{path}")][method]["responses"]["200"];
        let schema = self.resolve(&response["content"]["application/json"]["schema"]);
        assert!(schema["required"].is_array(), "{} has no schema", case.route);
        let mut printed: Value = serde_json::from_str(&c.ok(&format!("{} --json", case.command))?)?;
        if let Some(key) = case.items {
            assert!(printed[key][0].is_object(), "`{}` lists nothing: {printed}", case.command);
            printed["items"] = printed[key].take();
            // A command prints everything at once.
            printed["next"] = Value::Null;
        }
        self.compare(schema, &printed, &format!("{}: ", case.command));
        Ok(())
    }
}

fn check_all(c: &ManualCluster, cases: &[Case]) -> Result<()> {
    let document = serde_json::from_str(&c.ok("web openapi")?)?;
    let mut comparison = Comparison { document: &document, missing: Vec::new() };
    for case in cases {
        comparison.check(c, case)?;
    }
    assert!(comparison.missing.is_empty(), "--json lacks these fields: {:#?}", comparison.missing);
    Ok(())
}

#[test]
fn json_has_the_fields_of_the_routes() -> Result<()> {
    let (c, east) = site("printed-east")?;
    let (_other, west) = site("printed-west")?;
    let token = call(&west, r#"POST mirror-peers/east/token {"volumes": ["*"]}"#, 200)["token"].take();
    call(&east, &format!("POST mirror-peers {}", json!({ "name": "west", "token": token })), 200);
    let webhook = TcpListener::bind("127.0.0.1:0")?;
    c.ok(&format!("notify add chat --webhook http://{}/", webhook.local_addr()?))?;
    for script in [
        "pstorage config set volume.keep_deleted=1d",
        "for name in v gone base lun; do pstorage volume create $name --size 1M; done",
        "pstorage volume create owned --size 1M --access exclusive; pstorage volume delete gone",
        "pstorage volume snapshot v@s base@s; pstorage volume clone base@s clone",
        "pstorage volume delete base --with-snapshots --purge",
        "mkdir nas; echo secret | pstorage backup target add nas $PWD/nas -P; pstorage backup create v",
        "pstorage backup schedule set daily v --every 1d",
        "pstorage mirror add v --every 1d; pstorage mirror sync v",
        "pstorage iscsi create -n t; pstorage iscsi lun-add -t t -l 1 --volume lun",
        "echo first-secret | pstorage web user add ann --role viewer; pstorage web token create brief --expires 1h",
    ] {
        c.sh(script)?;
    }
    check_all(&c, CASES)?;

    let mut c = cluster("printed-keys")?;
    c.sh(&format!("echo secret | pstorage make-mds -I -P -a {} -r mds1", c.address(1)))?;
    c.start("mds1")?;
    c.wait_status("a leader", |status| status["quorum"] == true)?;
    c.ok("token create")?;
    check_all(&c, CASES_WITH_PASSWORD)
}

#[test]
fn a_failure_has_the_cause_that_the_route_names() -> Result<()> {
    let (c, anonymous, token) = start("printed-causes", "")?;
    let admin = anonymous.with_token(&token);
    c.ok("volume create v --size 1M")?;
    for (command, request, status) in [
        ("volume show missing", "GET volumes/missing", 404),
        ("volume delete v@missing", "DELETE volumes/v/snapshots/missing", 404),
        ("volume create v --size 1M", r#"POST volumes {"name": "v", "size": 512}"#, 409),
        ("iscsi lun-delete -t missing -l 1", "DELETE iscsi/targets/missing/luns/1", 404),
    ] {
        let printed: Value = serde_json::from_str(&c.run(&format!("{command} --json"))?.stdout)?;
        let error = &printed["error"];
        assert_eq!(error["kind"], "failure", "{command}");
        assert_eq!(error["cause"], call(&admin, request, status)["error"]["kind"], "{command}");
    }
    Ok(())
}
