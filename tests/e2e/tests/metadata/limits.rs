//! The memory limit and the budget for the contents of small files.

use crate::{cluster, warning};
use anyhow::{Result, ensure};
use std::fs;
use std::io::ErrorKind;
use testkit::manual_cluster::pattern;

#[test]
fn small_files_go_to_chunks_beyond_the_budget() -> Result<()> {
    let mut c = cluster("budget")?;
    c.create(1, 1, "1:1")?;
    let mount = c.mount("m")?;
    fs::write(mount.join("before"), pattern(1, 2000))?;
    c.ok("set-config mds.memory.inline_budget=0")?;
    fs::write(mount.join("written"), pattern(2, 2000))?;
    c.put("/put", &pattern(3, 2000))?;
    for (seed, name, is_inline) in [(1, "before", true), (2, "written", false), (3, "put", false)] {
        ensure!(c.json(&format!("fs info /{name}"))?["inline"] == is_inline, "{name}");
        c.verify(&format!("/{name}"), &pattern(seed, 2000))?;
    }
    ensure!(c.json("status")?["metadata"]["usage"]["inline"] == 2000);
    Ok(())
}

#[test]
fn only_creation_fails_at_the_memory_limit() -> Result<()> {
    let mut c = cluster("memory")?;
    c.create(1, 1, "1:1")?;
    let mount = c.mount("m")?;
    c.ok("set-config mds.memory.limit=1")?;
    let create = |n: usize| fs::write(mount.join(n.to_string()), pattern(1, 2000)).err().map(|e| (n, e.kind()));
    let refused = (0..2000).find_map(create);
    ensure!(matches!(refused, Some((300..600, ErrorKind::StorageFull))), "{refused:?}");
    let status = c.json("status")?;
    ensure!(status["healthy"] == false && warning(&status, "metadata-full").is_some(), "{status}");
    fs::write(mount.join("0"), pattern(2, 100_000))?;
    c.verify("/0", &pattern(2, 100_000))?;

    (1..40).try_for_each(|n| fs::remove_file(mount.join(n.to_string())))?;
    fs::write(mount.join("new"), "fits")?;
    let status = c.json("status")?;
    ensure!(status["healthy"] == true && warning(&status, "metadata-memory").is_some(), "{status}");
    Ok(())
}
