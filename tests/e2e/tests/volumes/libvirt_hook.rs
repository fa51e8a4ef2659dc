//! Calls the packaged hook as libvirt does, with `qemu-io` as the guests and two gateways as their hosts.

use crate::cluster;
use anyhow::{Result, ensure};
use serde_json::Value;
use testkit::manual_cluster::{ManualCluster, TIMEOUT};
use testkit::process::wait_until;
use testkit::qemu_io::QemuIo;

const SCRIPT: &str = include_str!("../../../../package/libvirt/pstorage");
const UUID: &str = "12345678-1234-4234-8234-123456789012";
const BOOT: &str = "prepare start";
const INCOMING: &str = "migrate prepare start";
const END: &str = "stopped release";

/// The hosts `one` and `two`. The domain has the exclusive volume `v`, a shared one, and a disk of another server.
struct Hosts(ManualCluster);

impl Hosts {
    fn start(test: &str) -> Result<Hosts> {
        let mut c = cluster(test, 1, 1, "1:1")?;
        c.sh("pstorage volume create v --size 8M --access exclusive; pstorage volume create shared --size 1M")?;
        std::fs::write(c.path("hook"), SCRIPT.replace("/usr/bin/pstorage", &c.program().display().to_string()))?;
        for host in ["one", "two"] {
            c.start_gateway(host, &format!("nbd --socket {host}.sock --owner {host}"))?;
        }
        let hosts = Hosts(c);
        ["one", "two"].iter().try_for_each(|host| hosts.define(host, host, &["shared", "v"]))?;
        Ok(hosts)
    }

    fn define(&self, file: &str, gateway: &str, volumes: &[&str]) -> Result<()> {
        let disk = |name: &str, socket: &str| {
            let host = format!("<host transport='unix' socket='{}.sock'/>", self.0.path(socket).display());
            format!("<disk type='network' device='disk'><source protocol='nbd' name='{name}'>{host}</source></disk>")
        };
        let disks = disk("v", "foreign") + &String::from_iter(volumes.iter().map(|name| disk(name, gateway)));
        let xml = format!("<domain><name>-vm</name><uuid>{UUID}</uuid><devices>{disks}</devices></domain>");
        Ok(std::fs::write(self.0.path(&format!("{file}.xml")), xml)?)
    }

    /// libvirt would take any output for the domain's new XML.
    fn call(&self, host: &str, operations: &str) -> Result<()> {
        let output = self.0.sh(&format!("for op in {operations}; do sh hook -vm $op begin - <{host}.xml; done"))?;
        ensure!(output.is_empty(), "the hook printed {output}");
        Ok(())
    }

    fn launch(&self, host: &str, operations: &str) -> Result<QemuIo> {
        self.call(host, operations)?;
        let guest = QemuIo::open(&self.0.path(&format!("{host}.sock")), "v");
        self.call(host, if guest.is_ok() { "started" } else { END })?;
        guest
    }

    /// Checks the owner and the target of `v`.
    fn expect(&self, owner: Option<&str>, target: Option<&str>) -> Result<()> {
        let info = self.0.json("volume info v")?;
        ensure!((info["owner"].as_str(), info["migrating_to"].as_str()) == (owner, target), "{info}");
        Ok(())
    }
}

#[test]
fn a_guest_migrates_and_stays_when_that_fails() -> Result<()> {
    let mut hosts = Hosts::start("hook-migration")?;
    let mut guest = hosts.launch("one", BOOT)?;
    for (round, (from, to)) in (1..).zip([("one", "two"), ("two", "one")]) {
        // The target fails before it has started QEMU, and then after.
        hosts.call(to, &format!("{INCOMING} {END}"))?;
        hosts.expect(Some(from), None)?;
        drop(hosts.launch(to, INCOMING)?);
        hosts.call(to, END)?;
        hosts.expect(Some(from), None)?;
        ensure!(hosts.launch(to, BOOT).is_err(), "the guest has started twice");

        let mut next = hosts.launch(to, INCOMING)?;
        // Another domain with this volume fails to start on each side, and the daemons restart.
        [from, to].iter().try_for_each(|host| hosts.call(host, &format!("{BOOT} {END} reconnect")))?;
        hosts.expect(Some(from), Some(to))?;
        guest.run(&format!("write -P {round} 0 4k"))?;
        next.run(&format!("read -P {round} 0 4k"))?;
        guest = next;
        hosts.call(from, END)?;
        hosts.expect(Some(to), None)?;
        guest.run("write 0 4k")?;
    }

    // A vhost-user gateway can wait for the guest, and tells the hook its volume.
    hosts.0.start_gateway("three", "vhost-user v --socket three.sock --owner three --standby")?;
    let disk =
        format!("<disk type='vhostuser'><source type='unix' path='{}'/></disk>", hosts.0.path("three.sock").display());
    std::fs::write(
        hosts.0.path("three.xml"),
        format!("<domain><uuid>{UUID}</uuid><devices>{disk}</devices></domain>"),
    )?;
    hosts.call("three", INCOMING)?;
    hosts.expect(Some("one"), Some("three"))?;
    hosts.call("three", END)?;
    guest.quit()?;
    hosts.call("one", END)?;
    hosts.expect(None, None)
}

#[test]
fn guests_that_are_saved_or_end_half_way_leave_no_owner() -> Result<()> {
    let hosts = Hosts::start("hook-leftovers")?;
    hosts.launch("one", BOOT)?.quit()?;
    hosts.call("one", END)?;
    hosts.expect(None, None)?;
    let restored = hosts.launch("two", "restore prepare start")?;
    // An offline migration only copies the definition.
    hosts.call("one", "migrate")?;
    hosts.expect(Some("two"), None)?;
    ensure!(hosts.launch("one", "restore prepare start").is_err(), "the guest has started twice");
    drop(restored);
    hosts.call("two", END)?;

    for (first, second) in [("one", "two"), ("two", "one")] {
        let mut guests = vec![("one", hosts.launch("one", BOOT)?), ("two", hosts.launch("two", INCOMING)?)];
        guests.retain(|(host, _)| *host != first);
        hosts.call(first, END)?;
        hosts.expect(Some(second), None)?;
        drop(guests);
        hosts.call(second, END)?;
        hosts.expect(None, None)?;
    }
    let guest = hosts.launch("one", BOOT)?;
    hosts.call("two", INCOMING)?;
    drop(guest);
    hosts.call("one", END)?;
    hosts.expect(None, None)
}

#[test]
fn a_reservation_follows_the_guest_and_an_open_migration_is_not_overridden() -> Result<()> {
    let mut hosts = Hosts::start("hook-reservation")?;
    hosts.0.ok("volume attach v --to one")?;
    let source = hosts.launch("one", BOOT)?;
    let mut target = hosts.launch("two", INCOMING)?;
    // The source misses its last call.
    source.quit()?;
    hosts.0.start_gateway("three", "nbd --socket three.sock --owner three")?;
    hosts.define("three", "three", &["v"])?;
    let error = hosts.call("three", INCOMING).unwrap_err().to_string();
    ensure!(error.contains("migrating to two"), "{error}");
    hosts.call("three", END)?;
    target.run("write 0 4k")?;

    let mut returned = hosts.launch("one", INCOMING)?;
    target.quit()?;
    hosts.call("two", END)?;
    returned.run("write 0 4k")?;
    returned.quit()?;
    hosts.call("one", END)?;
    hosts.expect(Some("one"), None)
}

#[test]
fn other_guests_are_left_alone_even_without_a_cluster() -> Result<()> {
    let mut hosts = Hosts::start("hook-others")?;
    let _guest = hosts.launch("one", BOOT)?;
    hosts.0.start_gateway("ha", "nbd --socket ha.sock --owner ha:vm@two")?;
    hosts.define("managed", "ha", &["v"])?;
    hosts.define("plain", "two", &[])?;
    hosts.define("shared", "two", &["shared", "missing", "v@snapshot"])?;
    std::fs::write(hosts.0.path("broken.xml"), b"<domain></disk>\xff")?;
    for domain in ["managed", "plain", "shared", "broken"] {
        hosts.call(domain, &format!("{INCOMING} started"))?;
        hosts.expect(Some("one"), None)?;
        hosts.call(domain, END)?;
    }
    hosts.0.stop("ha")?;
    ensure!(!hosts.0.path("ha.sock.json").exists());
    hosts.0.kill("two")?;
    hosts.0.start_gateway("two", "nbd --socket two.sock --owner renamed")?;
    let is_renamed = |text: String| text.parse::<Value>().is_ok_and(|record| record["owner"] == "renamed");
    wait_until("the record", TIMEOUT, || std::fs::read_to_string(hosts.0.path("two.sock.json")).is_ok_and(is_renamed))?;
    hosts.0.kill("mds1")?;
    hosts.call("shared", INCOMING)
}
