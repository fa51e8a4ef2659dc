//! HA resources, nodes, scrubs and sites.

use super::{call, complete, names, refused, start};
use anyhow::Result;
use serde_json::json;
use testkit::manual_cluster::{ManualCluster, TIMEOUT};
use testkit::process::wait_until;

pub fn start_agent(c: &mut ManualCluster, node: &str) -> Result<()> {
    let agent = c.command(&format!("agent --simulated --node {node} -a {}", c.address(1)));
    c.spawn_command(node, agent)?.wait_for("has joined", 0, TIMEOUT)?;
    Ok(())
}

#[test]
fn a_service_is_added_stopped_restarted_and_removed() -> Result<()> {
    let (mut c, anonymous, token) = start("rest-ha", "")?;
    let admin = anonymous.with_token(&token);
    assert_eq!(call(&admin, "GET ha/resources", 200)["items"], json!([]));
    start_agent(&mut c, "a")?;
    for body in [
        json!({ "name": "clock" }),
        json!({ "name": "clock", "command": ["./relative"] }),
        json!({ "name": "clock", "command": [""] }),
        json!({ "name": "clock", "command": ["sleep", "1\n"] }),
        json!({ "name": "clock", "addresses": ["10.0.0.1"] }),
        json!({ "name": "clock", "volumes": ["v:/srv"], "check_tcp": "80" }),
    ] {
        refused(&admin, &format!("POST ha/resources {body}"), 422, "invalid-input");
    }
    let creation = r#"POST ha/resources {"name": "clock", "command": ["sleep", "600"], "check_command": "true"}"#;
    assert_eq!(call(&admin, creation, 200)["message"], "clock: running on a");
    refused(&admin, creation, 409, "exists");
    for (action, state) in [("stop", "stopped"), ("start", "running"), ("restart", "running"), ("cleanup", "running")] {
        call(&admin, &format!("POST ha/resources/clock/{action}"), 200);
        assert_eq!(call(&admin, "GET ha/resources", 200)["items"][0]["state"], state, "{action}");
    }
    // What the cluster's state prevents is no fault of the server.
    refused(&admin, "POST ha/resources/clock/move {}", 409, "busy");
    call(&admin, "POST ha/resources/clock/stop", 200);
    refused(&admin, "POST ha/resources/clock/move {}", 409, "busy");
    refused(&admin, "POST ha/resources/clock/restart", 409, "busy");
    refused(&admin, "POST ha/resources/none/stop", 404, "not-found");
    call(&admin, "DELETE ha/resources/clock", 204);
    assert_eq!(c.json("ha status")?["resources"], json!([]));
    // A command can contain a password.
    let mut log = String::new();
    wait_until("the audit record", TIMEOUT, || {
        log = c.ok("event list --audit").unwrap_or_default();
        log.contains("DELETE /api/v2/ha/resources/clock")
    })?;
    assert!(log.contains("Add HA resource `clock`") && !log.contains("sleep"), "{log}");
    Ok(())
}

#[test]
fn a_node_is_fenced_unfenced_and_removed() -> Result<()> {
    let (mut c, anonymous, token) = start("rest-nodes", "")?;
    let admin = anonymous.with_token(&token);
    start_agent(&mut c, "a")?;
    assert_eq!(names(&call(&admin, "GET nodes", 200)), ["a"]);
    assert!(c.json("node list")?["nodes"][0]["state_since"].is_string());
    refused(&admin, "DELETE nodes/a", 409, "in-use");
    call(&admin, "PUT nodes/a/fence", 200);
    let node = call(&admin, "GET nodes", 200)["items"][0].take();
    assert_eq!(json!([node["state"], node["fenced_by_operator"], node["responding"]]), json!(["fenced", true, false]));
    c.kill("a")?;
    call(&admin, "DELETE nodes/a/fence", 200);
    call(&admin, "DELETE nodes/a", 204);
    refused(&admin, "PUT nodes/a/fence", 404, "not-found");
    Ok(())
}

#[test]
fn scrubs_verify_the_cluster_and_a_volume() -> Result<()> {
    let (c, anonymous, token) = start("rest-scrub", "")?;
    let admin = anonymous.with_token(&token);
    c.sh("head -c 1M /dev/urandom >image; pstorage volume import v image")?;
    assert_eq!(call(&admin, "GET scrub", 200)["run"], 0);
    assert_eq!(call(&admin, "POST scrub", 200)["run"], 1);
    wait_until("the scrub", TIMEOUT, || call(&admin, "GET scrub", 200)["complete"] == true)?;
    let scrub = call(&admin, "GET scrub", 200);
    assert_eq!(json!([scrub["healthy"], scrub["percent"]]), json!([true, 100]));
    assert!(scrub["verified_blocks"].as_u64() >= Some(256), "{scrub}");

    let operation = call(&admin, &format!("GET operations/{}", complete(&admin, "POST volumes/v/scrub")), 200);
    assert_eq!(operation["results"], json!(["256 blocks verified, 0 corrupt, 0 repaired"]));
    refused(&admin, "POST volumes/none/scrub", 404, "not-found");
    assert_eq!(call(&admin, "DELETE volumes/v/damage", 200)["damaged"], false);
    refused(&admin, "DELETE volumes/v/damage?id=1", 404, "not-found");

    assert_eq!(names(&call(&admin, "GET sites", 200)).len(), c.json("site list")?["sites"].as_array().unwrap().len());
    let check = call(&admin, "GET hosts/1025/stop-check", 200);
    assert!(check["ok_to_stop"] == false && check["obstacles"][0]["code"].is_string(), "{check}");
    Ok(())
}
