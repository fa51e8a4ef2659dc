//! Tests the memory budget of `init`, `disk add` and `host memory`. The soak `small-hosts` tests it under real limits.

use crate::fixture::{Fixture, program};
use anyhow::Result;
use serde_json::json;
use testkit::hosts::Operator;
use testkit::prerequisite::has_root;

fn wait_for_log(o: &mut Operator, servers: usize, text: &str) -> Result<()> {
    o.retry(1, &format!("test $(grep -rlF '{text}' /var/log/pstorage | wc -l) = {servers}")).map(drop)
}

#[test]
fn running_servers_follow_the_budget_and_the_number_of_disks() -> Result<()> {
    if !has_root() {
        return Ok(());
    }
    let files = Fixture::new("memory-budget");
    let mut o = Operator::with_system_directories(program(), &files.path(""), 1)?;
    o.expect_output(1, "pstorage init mycl --memory 2 --disk /srv/a", 2, "a size of at least 128M")?;
    let first = o.json(1, "pstorage init mycl --memory 1448M --disk /srv/a --json")?["memory"].take();
    assert_eq!(json!([first["sizing"], first["budget"], first["disks"]]), json!(["reduced", 1448 << 20, 1]));
    assert!(first["needed"].as_u64() <= first["budget"].as_u64(), "{first}");
    assert_eq!(o.json(1, "pstorage host memory --json")?, first);
    let status = o.run_ok(1, "pstorage status --json || :")?;
    assert!(status.contains(&format!("\"memory_limit\":{}", first["metadata_limit"])), "{status}");

    let second = o.json(1, "pstorage disk add /srv/b --json")?["memory"].take();
    let caches = [&first, &second].map(|plan| plan["chunk_server"]["caches"].as_f64().unwrap() / 1024.0 / 1024.0);
    assert!(caches[1] < caches[0] && second["metadata_limit"] == first["metadata_limit"], "{second}");
    wait_for_log(&mut o, 2, &format!("{:.1} MiB for caches", caches[1]))?;

    o.expect_output(1, "pstorage host memory 512M", 0, "too little memory for 2 disks")?;
    o.expect_output(1, "echo lots >/etc/pstorage/memory; pstorage host memory", 1, "invalid value `lots`")?;
    o.expect_output(1, "pstorage host memory off", 0, "default sizes")?;
    wait_for_log(&mut o, 2, "1.1 GiB for caches")?;

    // A host from an earlier release has no such file.
    let repeated = o.json(1, "rm /etc/pstorage/memory; pstorage init mycl --disk /srv/a --json")?["memory"].take();
    assert_eq!(json!([repeated["setting"], repeated["sizing"]]), json!(["off", "defaults"]));
    Ok(())
}
