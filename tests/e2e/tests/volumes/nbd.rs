//! NBD clients while servers fail, and on a full cluster.

use crate::{MIB, cluster, empty_cluster, used};
use anyhow::{Result, ensure};
use nix::sys::signal::Signal;
use std::time::Duration;
use testkit::block_client::{BlockClient, NbdClient, Request};
use testkit::http::Client;
use testkit::manual_cluster::{TIMEOUT, pattern};
use testkit::process::wait_until;

const URI: &str = "'nbd+unix:///disk?socket=nbd.sock'";

#[test]
fn clients_see_no_error_while_servers_die_and_the_gateway_stalls() -> Result<()> {
    let mut c = cluster("volume-faults", 3, 3, "3:2")?;
    std::fs::write(c.path("source.img"), [pattern(1, 8 * MIB), vec![0; 56 * MIB], pattern(2, 8 * MIB)].concat())?;
    c.ok("volume create disk --size 72M")?;
    c.start_gateway("nbd", "nbd --socket nbd.sock")?;
    let info = c.sh(&format!("nbdinfo {URI}"))?;
    for feature in ["can_fua", "can_trim", "can_fast_zero", "can_multi_conn"] {
        assert!(info.contains(&format!("{feature}: true")), "{info}");
    }

    let fio = "fio --name=v --ioengine=nbd --rw=randwrite --bsrange=512-64k --iodepth=16 --offset=60M --size=8M \
               --verify=crc32c --verify_fatal=1 --verify_state_save=0 --fsync=32";
    let script = format!("while ! test -e stop; do {fio} --uri={URI} > fio.log; echo round; done");
    c.spawn_command("load", c.shell(&script))?;
    let next_round = |c: &mut testkit::manual_cluster::ManualCluster| -> Result<()> {
        let load = c.process("load")?;
        let rounds = load.output()?.matches("round").count();
        Ok(load.wait_for("round", rounds, TIMEOUT)?)
    };
    next_round(&mut c)?;
    let leader = format!("mds{}", c.json("status")?["report"]["answered_by"]);
    c.kill(&format!("cs1 {leader}"))?;
    next_round(&mut c)?;
    // With one chunk server left, writes must wait.
    c.kill("cs2")?;
    std::thread::sleep(Duration::from_secs(1));
    ["cs1", "cs2", &leader].iter().try_for_each(|name| c.start(name))?;
    next_round(&mut c)?;
    c.process("nbd")?.signal(Signal::SIGSTOP)?;
    std::thread::sleep(Duration::from_secs(3));
    c.process("nbd")?.signal(Signal::SIGCONT)?;
    next_round(&mut c)?;
    std::fs::write(c.path("stop"), "")?;
    ensure!(c.process("load")?.wait(TIMEOUT)?.success(), "{}", std::fs::read_to_string(c.path("fio.log"))?);

    c.sh(&format!("qemu-img convert -n -O raw source.img {URI}; qemu-img compare source.img {URI}"))?;
    let map = c.sh(&format!("qemu-img map -f raw --output=json {URI}"))?;
    let extents: Vec<serde_json::Value> = serde_json::from_str(&map)?;
    let data: u64 = extents.iter().filter(|e| e["data"] == true).filter_map(|e| e["length"].as_u64()).sum();
    assert_eq!((data, used(&c, "disk")?), (16 << 20, Some(16 << 20)), "{map}");
    c.sh(&format!("nbdcopy {URI} copy.img; cmp source.img copy.img"))?;
    c.refused("nbd --listen 192.0.2.1", "--insecure")?;
    c.stop("nbd")
}

#[test]
fn threads_divide_the_volumes_and_stop_together() -> Result<()> {
    let mut c = cluster("volume-threads", 1, 1, "1:1")?;
    let (names, metrics) = (["a", "b", "c"], testkit::loopback::free_port(c.address(1))?);
    names.iter().try_for_each(|name| c.ok(&format!("volume create {name} --size 8M --access exclusive")).map(drop))?;
    c.start_gateway("nbd", &format!("nbd --socket nbd.sock --threads 3 --metrics {metrics}"))?;
    let mut guests = Vec::new();
    for (seed, name) in (1..).zip(names) {
        // An exclusive volume admits the second connection only on the thread of the first.
        for offset in [0, MIB] {
            let (mut guest, data) = (NbdClient::connect(&c.path("nbd.sock"), name)?, pattern(seed, MIB));
            guest.run(Request::Write { offset: offset as u64, data: &data, fua: false })?;
            guests.push(guest);
        }
    }
    let page = Client::new(metrics).get("/metrics")?.body;
    let values = |name: &str| -> Vec<_> {
        let lines = page.lines().filter(|line| line.starts_with(&format!("pstorage_{name}{{")));
        lines.filter_map(|line| line.rsplit(' ').next()?.parse::<usize>().ok()).collect()
    };
    assert_eq!(["gateway_threads", "gateway_connections", "process_leases"].map(values), [[3], [6], [3]], "{page}");
    assert_eq!(values("process_shared_memory_connections"), [3], "each thread writes through its own connection");
    assert_eq!(values("gateway_bytes_total").iter().sum::<usize>(), 6 * MIB, "{page}");
    assert!(c.ok("status")?.contains("gateways: 1"));

    c.stop("nbd")?;
    for (seed, name) in (1..).zip(names) {
        c.ok(&format!("volume export {name} {name}.img"))?;
        ensure!(std::fs::read(c.path(&format!("{name}.img")))?[..2 * MIB] == pattern(seed, MIB).repeat(2));
    }
    Ok(())
}

#[test]
fn a_low_limit_of_open_files_reduces_the_threads() -> Result<()> {
    let mut c = cluster("volume-few-files", 1, 1, "1:1")?;
    c.ok("volume create disk --size 1M")?;
    let gateway = c.shell("ulimit -n 40; pstorage nbd --socket nbd.sock --threads 8 --exit-with-parent");
    c.spawn_command("nbd", gateway)?.wait_for("Serving", 0, TIMEOUT)?;
    assert!(c.process("nbd")?.output()?.contains("40 open files allow only 1 of"));
    c.sh(&format!("qemu-io -f raw {URI} -c 'write -P 5 0 4k' -c 'read -P 5 0 4k'")).map(drop)
}

#[test]
fn a_full_cluster_reports_no_space_until_a_discard_frees_some() -> Result<()> {
    let mut c = empty_cluster("volume-full")?;
    c.limit_disk("cs1", 256)?;
    c.create(1, 1, "1:1")?;
    c.ok("volume create disk --size 1G")?;
    c.start_gateway("nbd", "nbd --socket nbd.sock")?;
    let io = |commands: &str| c.sh(&format!("qemu-io -f raw -d unmap {URI} {commands} 2>&1"));
    io("-c 'write -P 5 0 1M'")?;
    let error = io("-c 'write -P 6 1M 300M'").unwrap_err().to_string();
    assert!(error.contains("No space left on device"), "{error}");
    io("-c 'read -P 5 0 1M' -c 'discard 1M 300M' -c flush")?;
    wait_until("free space", TIMEOUT, || io("-c 'write -P 7 512M 16M' -c 'read -P 7 512M 16M'").is_ok())?;
    Ok(())
}
