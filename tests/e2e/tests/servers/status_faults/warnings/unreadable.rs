//! The warning for an HA configuration that no command of this release would store.

use crate::fixture::program;
use anyhow::{Result, ensure};
use connect::cluster::{parse_bootstrap, peer_address};
use connect::monitor::Connection;
use serde_json::Value;
use testkit::manual_cluster::{ManualCluster, NAME};
use wire::admin::BackupToken;
use wire::ha::{Edit, HaMsg, Revision};

fn configuration(resources: &str) -> String {
    format!(
        "<cib validate-with=\"pacemaker-3.9\"><configuration><crm_config/><nodes/><resources>{resources}</resources>\
         <constraints/></configuration></cib>"
    )
}

fn message(status: &Value) -> Option<&str> {
    status["warnings"].as_array()?.iter().find(|warning| warning["code"] == "ha-unreadable")?["message"].as_str()
}

#[test]
fn an_unreadable_configuration_is_reported_and_can_be_replaced() -> Result<()> {
    let dir = std::env::temp_dir().join(format!("pstorage-test-ha-unreadable-{}", std::process::id()));
    let mut c = ManualCluster::new(&dir, program())?;
    c.create(1, 1, "1:1")?;
    let token = std::fs::read_to_string(c.path("mds1").join(connect::leader::TOKEN_FILE))?;
    let token = BackupToken(u128::from_str_radix(token.trim(), 16)?);
    let xml = configuration("<of-a-later-release id=\"app\"/>");
    let edit = Edit { parent: Revision(0), id: 1, xml, requests: Vec::new(), summary: "it was replaced".into() };
    let server = peer_address(parse_bootstrap(&[c.address(1).to_string()])?[0]);
    let reply = Connection::open(NAME, &[server], None)?.query_ha(HaMsg::Edit { token, edit })?;
    ensure!(matches!(reply, HaMsg::Accepted), "{reply:?}");

    let status = c.wait_status("the warning", |status| message(status).is_some())?;
    ensure!(message(&status).is_some_and(|advice| advice.contains("ha import --replace FILE`")), "{status:#}");
    std::fs::write(c.path("cib.xml"), configuration(""))?;
    c.ok("ha import --replace cib.xml --no-wait")?;
    c.wait_status("the end of the warning", |status| status["quorum"] != false && message(status).is_none()).map(drop)
}
