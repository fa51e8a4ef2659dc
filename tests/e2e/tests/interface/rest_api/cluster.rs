//! Hosts, settings, jobs and upgrades in a cluster that was made by hand.

use super::{call, refused, start};
use anyhow::Result;
use serde_json::{Value, json};

#[test]
fn hosts_settings_and_jobs_agree_with_the_commands() -> Result<()> {
    let (c, anonymous, token) = start("rest-cluster", "")?;
    let admin = anonymous.with_token(&token);
    let summary = call(&anonymous, "GET /api/v1/hosts", 200);
    let hosts = summary["hosts"].as_array().unwrap();
    let all = |key: &str| Value::from_iter(hosts.iter().flat_map(|host| host[key].as_array().unwrap().clone()));
    assert_eq!([all("disks"), all("metadata_servers")], [json!([1025]), json!([1])], "{summary}");
    let host = hosts.iter().find(|host| host["disks"][0] == 1025).unwrap();
    assert_eq!(host["versions"], json!([summary["upgrade"]["newest_version"]]));
    assert_eq!(summary["upgrade"], call(&admin, "GET upgrade", 200));
    assert_eq!(summary["upgrade"]["can_finalize"], false);
    assert_eq!(call(&admin, "POST upgrade/finalize", 200)["message"], c.ok("upgrade finalize")?.trim());

    let host = format!("hosts/{}", host["name"].as_str().unwrap());
    let started = call(&admin, &format!("PUT {host}/maintenance"), 200);
    assert!(started["warnings"].to_string().contains("do not stop"), "{started}");
    assert_eq!(call(&admin, &format!("GET {host}"), 200)["state"], "maintenance");
    call(&admin, &format!("DELETE {host}/maintenance"), 200);
    assert!(!c.ok("host list")?.contains("maintenance"));

    for (method, is_paused) in [("PUT", true), ("DELETE", false)] {
        call(&admin, &format!("{method} jobs/balance/pause"), 200);
        assert_eq!(c.ok("jobs")?.contains("paused"), is_paused);
    }

    assert_eq!(call(&admin, "GET preferred-site", 200), json!({ "site": null, "leading": false, "description": null }));
    refused(&admin, r#"PUT preferred-site {"site": "a"}"#, 404, "not-found");
    assert_eq!(call(&admin, "DELETE preferred-site", 200)["message"], c.ok("site prefer --none")?.trim());

    let before = call(&admin, "GET settings", 200);
    assert_eq!(call(&admin, r#"PUT settings/cs.scrub.days {"value": "2w"}"#, 200)["is_default"], false);
    refused(&admin, r#"PUT settings/cs.scrub.days {"value": "often"}"#, 422, "invalid-input");
    assert_eq!(c.ok("config get cs.scrub.days")?.trim(), "14");
    call(&admin, "DELETE settings/cs.scrub.days", 200);
    assert_eq!(call(&admin, "GET settings", 200), before);
    for setting in before["items"].as_array().unwrap() {
        let line =
            format!("PUT settings/{} {}", setting["name"].as_str().unwrap(), json!({ "value": setting["value"] }));
        assert_eq!(call(&admin, &line, 200)["value"], setting["value"]);
    }

    for line in [
        "GET hosts/none/removal",
        "GET hosts/none/devices",
        "DELETE hosts/none",
        "PUT hosts/none/maintenance",
        "DELETE disks/7",
        "PUT disks/7/drain",
        "DELETE settings/none",
        "PUT jobs/none/pause",
        "POST ha/resources/none/move",
        "PUT ha/nodes/none/standby",
    ] {
        refused(&admin, line, 404, "not-found");
        refused(&anonymous, line, 401, "login");
    }
    Ok(())
}
