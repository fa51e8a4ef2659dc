//! The clusters of these tests, each with a dashboard.

use crate::browser::Browser;
use crate::fixture::program;
use anyhow::{Context, Result};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::process::Command;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;
use testkit::manual_cluster::{ManualCluster, TIMEOUT};
use testkit::multipath::{Action, Commands, Paths};
use testkit::process::wait_until;

/// Of the cluster and of its users.
pub const PASSWORD: &str = "correct horse battery";
/// The pages, each with what it shows in a [`full`] cluster that has a leader.
pub const PAGES: [(&str, &[&str]); 20] = [
    ("overview", &["Is my data safe?", "IOPS", "Throughput", "Latency"]),
    ("volumes", &["debian", "web1", "store-lun0"]),
    ("volumes/db", &["before-upgrade", "host1"]),
    ("volumes/debian", &["installed", "web1", "staging"]),
    ("deleted", &["old-wiki"]),
    ("files", &["Root", "team"]),
    ("files/%2Fteam", &["of 1 GiB", "monday"]),
    ("shares", &["0 shares"]),
    ("hosts", &["host1", "1030", "Leader", "Online"]),
    ("backups", &["nightly", "nas"]),
    ("backups/nas", &["nas"]),
    ("mirrors", &["sends to west", "Paired"]),
    ("iscsi", &["pstorage:initiator1", "Write exclusive, registrants only", "key 0xa1"]),
    ("ha", &["postgres", "Running", "ahead of"]),
    ("jobs", &["replicate", "Scrubbing", "% done"]),
    ("events", &["cs-started", "volume-snapshot"]),
    ("settings", &["volume.keep_deleted"]),
    ("settings/notifications", &["chat"]),
    ("settings/users", &["helpdesk"]),
    ("settings/keys", &["browser", "team-a"]),
];

const CONTENT: &str = "
    pstorage config set volume.keep_deleted=7d volume.access=exclusive
    head -c 24M /dev/urandom >image; truncate -s 64M image
    for name in debian db; do pstorage volume import $name image --format raw; done
    pstorage volume snapshot debian@installed db@before-upgrade
    for name in web1 web2; do pstorage volume clone debian@installed $name; done
    pstorage volume snapshot web1@release debian@patched; pstorage volume clone web1@release staging
    pstorage volume clone db@before-upgrade db-test; pstorage volume schedule db --every 1d --keep 7
    pstorage volume create old-wiki --size 20G; pstorage volume delete old-wiki
    pstorage fs mkdir /team; pstorage attr set -p /team quota-bytes=1G; pstorage fs snapshot /team@monday
    mkdir nas; echo secret | pstorage backup target add nas $PWD/nas -P
    pstorage backup schedule set nightly db 'web*' --every 1d --keep 14d; pstorage backup schedule run nightly
    pstorage mirror add web2 --every 30s
    pstorage key create team-a --volumes 'team-a-*'; pstorage token create
    for name in postgres nginx; do pstorage ha add $name -- sleep 100000; done";

pub fn empty(test: &str) -> Result<ManualCluster> {
    let name = format!("pstorage-test-dashboard-{test}-{}", std::process::id());
    ManualCluster::new(&std::env::temp_dir().join(name), program())
}

fn with_metadata_server(mut c: ManualCluster, replicas: &str) -> Result<ManualCluster> {
    c.sh(&format!("echo {PASSWORD} | pstorage make-mds -I -P --replicas {replicas} -a {} -r mds1", c.address(1)))?;
    c.start("mds1")?;
    // A busy machine must not fail a node.
    c.ok("config set mds.failover.budget=2m")?;
    start_web(&mut c)?;
    Ok(c)
}

/// One server of each kind.
pub fn small(test: &str) -> Result<ManualCluster> {
    start_small(empty(test)?)
}

pub fn start_small(empty: ManualCluster) -> Result<ManualCluster> {
    let mut c = with_metadata_server(empty, "1:1")?;
    c.add_cs(1)?;
    c.wait_healthy(1, 1)?;
    Ok(c)
}

/// Three hosts with two disks each, and something to show on every page. It comes with its mirror peer.
pub fn full(test: &str) -> Result<(ManualCluster, ManualCluster)> {
    let (mut c, mut peer) = (with_metadata_server(empty(test)?, "3:2")?, small(&format!("{test}-peer"))?);
    (2..=3).try_for_each(|n| c.add_mds(n, ""))?;
    (1..=6).try_for_each(|n| add_disk(&mut c, n, &format!("host{}", n.div_ceil(2))))?;
    c.wait_healthy(3, 6)?;
    let mut initiator = Paths::new(&mut c)?.connect("initiator1", 0)?;
    initiator.change(0, Action::Register(0xa1))?;
    initiator.change(0xa1, Action::Reserve)?;
    // The target would end an idle session.
    std::thread::spawn(move || {
        while initiator.write(0, &[1; 512]).is_ok() {
            std::thread::sleep(Duration::from_secs(1));
        }
    });
    c.spawn_command("scheduler", c.command("backup scheduler"))?;
    [&mut c, &mut peer].into_iter().try_for_each(start_mirror_service)?;
    c.ok(&format!("mirror peer add west {}", peer.ok("mirror peer token east --volumes *")?.trim()))?;
    // The time limit applies to each call.
    for line in CONTENT.lines().skip(1) {
        c.sh(line)?;
    }
    c.ok(&format!("notify add chat --webhook http://{}/hook", serve_other_site(&c)?.0))?;
    for (user, role) in [("admin", "administrator"), ("helpdesk", "viewer")] {
        c.sh(&format!("echo {PASSWORD} | pstorage web user add {user} --role {role}"))?;
    }
    Ok((c, peer))
}

/// Adds chunk server `csN`, which gets the id 1024 + N. Each two share an address.
pub fn add_disk(c: &mut ManualCluster, n: usize, host: &str) -> Result<()> {
    c.limit_disk(&format!("cs{n}"), 1024)?;
    let sizes = "-s 72M --segment 16M --ring 4M --cache 4M";
    c.sh(&format!("pstorage make-cs -a {} -r cs{n} --host '{host}' {sizes}", c.address(n.div_ceil(2))))?;
    c.start(&format!("cs{n}"))
}

pub fn address(c: &ManualCluster) -> SocketAddr {
    (c.address(1), 2520).into()
}

pub fn start_web(c: &mut ManualCluster) -> Result<()> {
    c.start_gateway("web", &format!("web --listen {}", address(c)))
}

pub fn start_mirror_service(c: &mut ManualCluster) -> Result<()> {
    let command = c.command(&format!("mirror service --listen {}", c.address(1)));
    Ok(c.spawn_command("mirror", command)?.wait_for("is listening", 0, TIMEOUT)?)
}

/// Reads and writes through the gateway at `nbd.sock`, as the process `guest-VOLUME`.
pub fn start_guest(c: &mut ManualCluster, volume: &str, iops: u32) -> Result<()> {
    let load = format!("--rw=randrw --bs=16k --size=8M --rate_iops={iops},{} --rate_process=poisson", iops / 3);
    let uri = format!("nbd+unix:///{volume}?socket=nbd.sock");
    let fio = format!("exec fio --name=guest --thread --ioengine=nbd --uri='{uri}' {load} --time_based --runtime=1h");
    c.spawn_command(&format!("guest-{volume}"), c.shell(&fio)).map(drop)
}

/// Returns a browser that is logged in as an administrator.
pub fn browse(c: &ManualCluster) -> Result<Browser> {
    let mut browser = Browser::start(Command::new("sh"), &c.path("browser"))?;
    browser.open(&format!("http://{}/#token={}", address(c), c.ok("web token create browser")?.trim()))?;
    browser.wait_for_text("aside", &["Administrator"])?;
    Ok(browser)
}

/// Waits until the JSON of a command satisfies a filter of jq.
pub fn check(c: &ManualCluster, command: &str, filter: &str) -> Result<()> {
    let script = format!("pstorage {command} --json | jq '{filter}' | grep -x true");
    let waited = wait_until(&script, TIMEOUT, || c.sh(&script).is_ok());
    waited.map(drop).with_context(|| c.json(command).unwrap_or_default())
}

/// Serves an empty page on another port of the dashboard's address until the process ends, and passes on the requests.
pub fn serve_other_site(c: &ManualCluster) -> Result<(SocketAddr, Receiver<String>)> {
    let (listener, (sender, requests)) = (TcpListener::bind((c.address(1), 0))?, channel());
    let address = listener.local_addr()?;
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let mut start = [0; 16];
            _ = stream.read_exact(&mut start);
            _ = sender.send(String::from_utf8_lossy(&start).into_owned());
            _ = stream.write_all(
                b"HTTP/1.1 200 OK\r\nContent-Type: text/html\r\nContent-Length: 0\r\nConnection: close\r\n\r\n",
            );
            std::thread::spawn(move || std::io::copy(&mut stream, &mut std::io::sink()));
        }
    });
    Ok((address, requests))
}
