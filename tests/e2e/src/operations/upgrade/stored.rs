//! Opens the servers' directories of an earlier release, which was killed under load.

use super::content::{Content, Release};
use anyhow::{Context, Result};
use std::path::Path;
use std::time::Duration;
use testkit::manual_cluster::{ManualCluster, pattern};
use testkit::snapshots::Writer;

const SERVERS: [&str; 6] = ["mds1", "mds2", "mds3", "cs1", "cs2", "cs3"];

/// The cluster's program is that of `release`.
pub fn run(mut c: ManualCluster, release: Release, new: &Path) -> Result<String> {
    c.create(3, 3, "3:2")?;
    start_clients(&mut c, "old")?;
    let mut content = Content::create(&mut c, release, "old", "old.sock")?;
    c.ok("volume create busy --size 8M")?;
    let writer = Writer::start(&c.path("old.sock"), "busy", 8 << 20, Duration::from_millis(1))?;
    writer.wait_for_progress()?;
    let mut busy = writer.around(|| c.kill(&format!("{} old old-gateway", SERVERS.join(" "))))?;

    c.use_program(new);
    for stage in ["opened", "finalized", "restarted"] {
        SERVERS.iter().try_for_each(|server| c.start(server))?;
        c.wait_healthy(3, 3)?;
        if stage == "finalized" {
            c.ok("upgrade finalize")?;
            content.verify_records(&mut c)?;
        }
        start_clients(&mut c, stage)?;
        let socket = format!("{stage}.sock");
        content.verify(&c, stage, &socket).context(stage)?;
        busy.verify(&c.path(&socket), "busy").context(stage)?;
        content.overwrite(&c, &socket, "plain", &pattern(stage.len() as u8, 70_144))?;
        c.stop(&format!("{stage}-gateway"))?;
        c.stop(stage)?;
        c.kill(&SERVERS.join(" "))?;
    }
    Ok("files, volumes and records are whole before and after the feature level is raised".into())
}

/// Starts the mount `name`, and a gateway on `NAME.sock`.
pub fn start_clients(c: &mut ManualCluster, name: &str) -> Result<()> {
    c.mount(name)?;
    c.start_gateway(&format!("{name}-gateway"), &format!("nbd --socket {name}.sock"))
}
