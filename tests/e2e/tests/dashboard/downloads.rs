//! Downloads of volumes and snapshots, and their tickets.

use crate::can_run;
use crate::cluster;
use anyhow::{Context, Result};
use serde_json::{Value, json};
use testkit::http::Client;
use testkit::manual_cluster::TIMEOUT;
use testkit::process::wait_until;

const CONTENT: &str = "/api/v2/volumes/db/content";

#[test]
fn an_image_is_saved_with_a_ticket_that_works_once() -> Result<()> {
    if !can_run() {
        return Ok(());
    }
    let c = cluster::small("downloads")?;
    let mut b = cluster::browse(&c)?;
    c.sh("yes | head -c 1M >data; pstorage volume import db data --format raw; pstorage volume snapshot db@monday")?;
    c.ok("volume resize db --size 2M")?;
    b.go("volumes/db")?;
    for name in ["db@monday", "db"] {
        b.act(&format!("Download: {name}"), &[], "is downloading")?;
        wait_until("the download", TIMEOUT, || b.dir.join(format!("{name}.img")).exists())?;
    }
    c.sh("cmp data browser/db@monday.img; truncate -s 2M data; cmp data browser/db.img")?;

    let anonymous = Client::new(cluster::address(&c));
    let with_token = |options: &str| -> Result<Client> {
        Ok(Client::new(cluster::address(&c)).with_token(c.ok(&format!("web token create {options}"))?.trim()))
    };
    let ask =
        |client: &Client, path: &str| client.send("POST", "/api/v1/downloads", &json!({ "path": path }).to_string());
    let operator_token = c.ok("web token create operator --role operator")?;
    let operator = Client::new(cluster::address(&c)).with_token(operator_token.trim());
    assert_eq!(ask(&anonymous, CONTENT)?.status, 401);
    assert_eq!(ask(&with_token("viewer --role viewer")?, CONTENT)?.status, 403);
    assert_eq!(ask(&with_token("other --volumes web --allow read")?, CONTENT)?.status, 403);
    assert_eq!(ask(&operator, "/api/v2/volumes/db")?.status, 400);
    let new_address = || -> Result<String> {
        // The client of the tests speaks HTTP/1.0, over which a download is refused.
        let issued: Value = serde_json::from_str(&c.sh(&format!(
            "curl -sSf --noproxy '*' -H 'Authorization: Bearer {}' --json '{}' http://{}/api/v1/downloads",
            operator_token.trim(),
            json!({ "path": CONTENT }),
            cluster::address(&c)
        ))?)?;
        Ok(format!("/api/v1/downloads/{}", issued["ticket"].as_str().context("no ticket")?))
    };
    let used = new_address()?;
    let outlived = new_address()?;
    c.sh(&format!("curl -sSf --noproxy '*' http://{}{used} | cmp - data", cluster::address(&c)))?;
    assert_eq!(anonymous.get(&used)?.status, 404);
    c.ok("web token revoke operator --yes")?;
    assert_eq!(anonymous.get(&outlived)?.status, 401);
    Ok(())
}
