//! Mirror peers and mirrors.

use super::{call, complete, names, refused, start};
use anyhow::Result;
use serde_json::json;
use testkit::http::Client;
use testkit::manual_cluster::{ManualCluster, TIMEOUT};
use testkit::process::wait_until;

pub fn site(name: &str) -> Result<(ManualCluster, Client)> {
    let (mut c, anonymous, token) = start(name, "")?;
    c.spawn_command("mirror", c.command(&format!("mirror service --listen {}", c.address(1))))?.wait_for(
        "is listening",
        0,
        TIMEOUT,
    )?;
    Ok((c, anonymous.with_token(&token)))
}

#[test]
fn a_mirror_is_added_promoted_failed_back_and_switched() -> Result<()> {
    let ((mut c, east), (_other, west)) = (site("rest-mirror-east")?, site("rest-mirror-west")?);
    let token = call(&west, r#"POST mirror-peers/east/token {"volumes": ["x"]}"#, 200)["token"].take();
    call(&east, &format!("POST mirror-peers {}", json!({ "name": "west", "token": token })), 200);
    assert_eq!(names(&call(&west, "GET mirror-peers", 200)), ["east"]);
    assert!(!c.process("web")?.output()?.contains("psm1"));
    c.ok("volume create v --size 1M")?;
    let add = r#"POST mirrors {"name": "m", "peer": "west", "volumes": ["v"], "interval": 86400}"#;
    refused(&east, add, 422, "invalid-input");
    call(&west, r#"PATCH mirror-peers/east {"volumes": ["v*"]}"#, 200);
    for status in [201, 200] {
        assert_eq!(call(&east, add, status)["role"], "primary");
    }
    assert_eq!(call(&east, r#"PATCH mirrors/m {"paused": true}"#, 200)["state"], "paused");
    complete(&east, "POST mirrors/m/sync");
    wait_until("the metric", TIMEOUT, || {
        west.get("/metrics").is_ok_and(|page| page.body.contains("pstorage_mirror_lag_seconds{"))
    })?;
    assert_eq!(call(&west, r#"POST mirrors/m/test {"suffix": "t"}"#, 200)["volumes"], json!(["v-t"]));
    c.ok("volume create v2 --size 1M")?;
    assert_eq!(call(&east, r#"PATCH mirrors/m {"volumes": ["v", "v2"]}"#, 200)["joining"], json!(["v2"]));
    assert_eq!(call(&east, r#"PATCH mirrors/m {"volumes": ["v"]}"#, 200)["joining"], json!([]));
    refused(&west, r#"POST mirrors/m/promote {"force": false}"#, 422, "invalid-input");
    complete(&west, r#"POST mirrors/m/promote {"force": true}"#);
    let failback = call(&east, &format!("GET operations/{}", complete(&east, "POST mirrors/m/failback")), 200);
    assert!(failback["results"][0].as_str().is_some_and(|name| name.starts_with("v@unsent-")), "{failback}");
    complete(&west, "POST mirrors/m/switch");
    assert_eq!(call(&west, "GET mirrors", 200)["items"][0]["role"], "copy");
    call(&east, "DELETE mirrors/m", 204);
    call(&east, "DELETE mirror-peers/west", 204);
    refused(&east, "GET mirrors/m", 404, "not-found");
    Ok(())
}
