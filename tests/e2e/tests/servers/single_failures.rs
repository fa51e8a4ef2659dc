//! Tests that `status` names the disks, hosts and networks that the cluster depends on.

use crate::fixture::program;
use anyhow::Result;
use serde_json::{Value, json};
use testkit::manual_cluster::{ManualCluster, pattern};

fn add_cs(c: &mut ManualCluster, n: usize, host: usize) -> Result<()> {
    let sizes = "--journal 72 --segment 8 --ring 1 --cache 1";
    c.ok(&format!("make-cs -a {} -r cs{n} --host h{host} {sizes}", c.address(host)))?;
    c.start(&format!("cs{n}"))
}

/// Lists the hosts whose failure would have an effect, with that effect.
fn hosts(status: &Value) -> Value {
    let points = status["failures"]["single_points"].as_array().into_iter().flatten();
    points.filter(|point| point["disk"].is_null()).map(|point| json!([point["host"], point["effect"]])).collect()
}

fn warning(status: &Value) -> &str {
    let mut all = status["warnings"].as_array().into_iter().flatten();
    all.find(|w| w["code"] == "single-point-of-failure").and_then(|w| w["message"].as_str()).unwrap_or_default()
}

#[test]
fn status_names_the_host_whose_loss_would_block_writes_or_lose_data() -> Result<()> {
    let dir = std::env::temp_dir().join(format!("pstorage-test-single-failures-{}", std::process::id()));
    let mut c = ManualCluster::new(&dir, program())?;
    c.add_mds(1, "-I --replicas 3:2")?;
    (2..=3).try_for_each(|n| c.add_mds(n, ""))?;
    [(1, 1), (2, 1), (3, 2)].into_iter().try_for_each(|(n, host)| add_cs(&mut c, n, host))?;
    // The warning does not wait for the first data.
    let status = c.wait_healthy(3, 3)?;
    assert!(warning(&status).contains("the loss of host h1"), "{status}");
    c.put("/file", &pattern(1, 1 << 20))?;
    // The two replicas on h1 count as one, so a write needs h2 as well.
    let both = json!([["h1", "blocks-writes"], ["h2", "blocks-writes"]]);
    c.wait_status("a warning about both hosts", |s| hosts(s) == both)?;
    c.ok("config set mds.alloc.strict_domains=0")?;
    let status = c.wait_status("a warning about h1", |s| hosts(s) == json!([["h1", "blocks-writes"]]))?;
    assert!(warning(&status).contains("would block writes to 1 chunk") && status["level"] == "warning", "{status}");
    assert!(c.ok("status")?.contains("the loss of host h1 would block writes"));

    // With two servers each, either host may get two replicas of a chunk.
    add_cs(&mut c, 4, 2)?;
    c.wait_status("both hosts", |s| hosts(s) == both)?;

    c.ok("config set mds.alloc.strict_domains=1")?;
    add_cs(&mut c, 5, 3)?;
    c.wait_status("a replica on each host", |s| s["level"] == "healthy" && hosts(s) == json!([]))?;

    c.ok("set-attr -p /file replicas=1")?;
    c.wait_status("the only replica", |s| warning(s).contains("would lose 1 chunk"))?;
    c.ok("fs rm /file")?;
    c.wait_status("no warning", |s| s["level"] == "healthy").map(drop)
}

#[test]
fn status_warns_while_a_redundant_network_is_down() {
    if testkit::prerequisite::has_root() {
        crate::host_services::run("failed-network", include_str!("failed_network.sh"));
    }
}
