//! Measures the commands that list many volumes.

use anyhow::{Result, ensure};
use std::time::Instant;
use testkit::arguments::Arguments;
use testkit::block_client::{BlockClient, NbdClient, Request};
use testkit::figure::{self, Target};
use testkit::manual_cluster::ManualCluster;
use testkit::product::parse_json;
use testkit::statistics::median;
use testkit::work_dir::WorkDir;

const ROUNDS: u64 = 5;
const VOLUMES: usize = 1000;
const SECONDS: Target = Target::Below(1.0);

/// Runs the benchmark and returns its result line. Each time is the median of `--rounds`.
pub fn run(a: &Arguments) -> Result<String> {
    let work_dir = WorkDir::create(a)?;
    let mut c =
        ManualCluster::new(&work_dir.dir().join("cluster"), &std::env::current_exe()?.with_file_name("pstorage"))?;
    c.create(3, 3, "3:2")?;
    c.start_gateway("gateway", "nbd --socket nbd.sock")?;
    for guest in 0..VOLUMES {
        let name = format!("fast.vm-{guest}-disk-0");
        c.ok(&format!("volume create {name} --size 10G --access exclusive"))?;
        // The used space of an empty volume takes no query to a chunk server.
        NbdClient::connect(&c.path("nbd.sock"), &name)?.run(Request::Write {
            offset: 0,
            data: &[1; 4096],
            fua: false,
        })?;
    }
    let rounds = a.rounds.unwrap_or(ROUNDS);
    let parts = [
        ("volume list", measure(&c, "volume list --json", "volumes", rounds)),
        ("proxmox list", measure(&c, "proxmox --storage fast list --json", "disks", rounds)),
    ];
    drop(c);
    work_dir.finish(&parts)
}

fn measure(c: &ManualCluster, command: &str, key: &str, rounds: u64) -> Result<String> {
    let round = |_| {
        let started = Instant::now();
        let output = c.command(command).output()?;
        let seconds = started.elapsed().as_secs_f64();
        let count = parse_json(&String::from_utf8_lossy(&output.stdout))?[key].as_array().map(Vec::len);
        ensure!(
            count == Some(VOLUMES),
            "`{command}` has listed {count:?}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        Ok(seconds)
    };
    let seconds = median((0..rounds).map(round).collect::<Result<Vec<_>>>()?);
    figure::report(&format!("`{command}` with {VOLUMES} volumes"), seconds, "s", SECONDS);
    Ok(format!("{VOLUMES} volumes in {seconds:.3} s"))
}
