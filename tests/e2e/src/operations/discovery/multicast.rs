//! Discovery without a DNS server: local bootstrap lists, and multicast DNS interoperating with Avahi.

use super::{Fixture, TIMEOUT, addresses_of, check_same, clusters, names_of, wait_for_leader};
use anyhow::{Context, Result, ensure};
use std::process::Command;
use testkit::process::wait_until;

/// The example list from the manual.
const LIST: &str = "# comment\n192.168.1.1:2510, 192.168.1.2:2510\n192.168.1.3:2510\n";
const MIXED: &str = "10.0.0.1:1,10.0.0.2:2 10.0.0.3:3\t10.0.0.4:4;10.0.0.5:5\n10.0.0.6 10.0.0.777\n";

pub(super) fn test_bootstrap_list(fx: &mut Fixture) -> Result<String> {
    fx.write(1, "/etc/pstorage/clusters/listed/bs.list", LIST)?;
    let printed = ["192.168.1.1:2510", "192.168.1.2:2510", "192.168.1.3:2510"];
    check_same("the manual's list", addresses_of(&fx.discover(1, "list", Some("listed"))?, "listed"), &printed)?;
    fx.write(1, "/etc/pstorage/clusters/listed/bs.list", MIXED)?;
    let all = ["10.0.0.1:1", "10.0.0.2:2", "10.0.0.3:3", "10.0.0.4:4", "10.0.0.5:5", "10.0.0.6:2510"];
    check_same("a line with all separators", addresses_of(&fx.discover(1, "list", Some("listed"))?, "listed"), &all)?;
    let why = ["clusters/listed/bs.list`, line 2: invalid address `10.0.0.777`", "-b ADDR"];
    fx.expect_error(1, "list", &["discover", "listed"], &why)?;
    Ok("parsed the manual's list and a line with four separators; invalid entries are reported with their \
         line number"
        .into())
}

/// The host that runs Avahi. It is also on a second, IPv6-only network.
const AVAHI: usize = 2;
/// The hosts and addresses on the second network.
const SECOND: [(usize, &str); 2] = [(2, "fd00:7::2"), (3, "fd00:7::3")];

pub(super) fn test_multicast(fx: &mut Fixture) -> Result<String> {
    create_second_network(fx)?;
    fx.create_cluster(1, "four", "192.168.0.1")?;
    fx.create_cluster(3, "six", "[fd00:7::3]:2510")?;
    for (name, leader) in [("four", "192.168.0.1:2510"), ("six", "[fd00:7::3]:2510")] {
        let found = wait_for_leader(fx, AVAHI, "zeroconf", name)?;
        ensure!(found == leader, "the leader of `{name}` is at {found}, expected {leader}");
    }
    check_same("both networks", names_of(&fx.discover(AVAHI, "zeroconf", None)?), &["four", "six"])?;
    check_same("one network", names_of(&fx.discover(4, "zeroconf", None)?), &["four"])?;
    // A lookup with all methods enabled must also succeed, despite an unreachable DNS server.
    fx.hosts.set_resolver(4, "pstorage.test", &[77])?;
    fx.call_ok(4, "list,dns,zeroconf", &["-c", "four", "fs", "ls", "/"])?;

    start_avahi(fx)?;
    let browse = |fx: &mut Fixture| {
        fx.hosts.host(AVAHI).run_ok(&["avahi-browse", "-rpt", "_pstorage._tcp"], TIMEOUT).map(|s| s.stdout)
    };
    let mut output = String::new();
    let lists = |output: &str, words: [&str; 3]| {
        output.lines().any(|l| l.starts_with('=') && words.iter().all(|w| l.contains(w)))
    };
    wait_until("Avahi to list both clusters", TIMEOUT, || {
        output = browse(fx).unwrap_or_default();
        lists(&output, [";IPv4;", "cluster=four", ";192.168.0.1;2510;"])
            && lists(&output, [";IPv6;", "cluster=six", ";fd00:7::3;2510;"])
    })
    .with_context(|| format!("avahi-browse printed: {output}"))?;

    let h = fx.hosts.host(AVAHI);
    let mut publish = h.command("avahi-publish")?;
    publish.args(["-s", "by-hand", "_pstorage._tcp", "2510"]);
    h.spawn("publish", publish)?.wait_for("Established", 0, TIMEOUT)?;
    let found = fx.discover(1, "zeroconf", Some("by-hand"))?;
    ensure!(
        addresses_of(&found, "by-hand").contains("192.168.0.2:2510"),
        "the service published by Avahi was not found: {:?}",
        clusters(&found)
    );

    let status = fx.hosts.host(1).process("mds").context("the metadata server is not running")?.terminate(TIMEOUT)?;
    ensure!(status.success(), "the metadata server exited with {status}");
    // Without an mDNS goodbye, the record would stay cached for at least two minutes.
    let gone = wait_until("an mDNS goodbye", TIMEOUT, || {
        output = browse(fx).unwrap_or_else(|_| "cluster=four".into());
        !output.contains("cluster=four") && output.contains("cluster=six")
    });
    let gone = gone.with_context(|| format!("avahi-browse printed: {output}"))?;
    Ok(format!(
        "Avahi and pstorage find each other's services on two networks, IPv4 and IPv6; a stopped server \
         disappears after {:.1} s",
        gone.as_secs_f64()
    ))
}

/// Connects two hosts with a veth pair.
fn create_second_network(fx: &mut Fixture) -> Result<()> {
    let firsts = SECOND.map(|(n, _)| fx.hosts.host(n).namespaces().map(|s| s.init_pid().to_string()));
    let [a, b] = firsts;
    let (a, b) = (a?, b?);
    let inside = |pid: &str, words: &str| -> Result<()> {
        let out = Command::new("nsenter")
            .arg(format!("--net=/proc/{pid}/ns/net"))
            .arg("ip")
            .args(words.split(' '))
            .output()
            .context("nsenter")?;
        ensure!(out.status.success(), "ip {words}: {}", String::from_utf8_lossy(&out.stderr));
        Ok(())
    };
    inside(&a, &format!("link add eth1 type veth peer name eth1 netns {b}"))?;
    for (pid, (_, address)) in [a, b].iter().zip(SECOND) {
        inside(pid, &format!("addr add {address}/64 dev eth1 nodad"))?;
        inside(pid, "link set eth1 up")?;
    }
    Ok(())
}

/// Starts Avahi and the D-Bus daemon that its tools need, in a `/run` private to the host.
fn start_avahi(fx: &mut Fixture) -> Result<()> {
    let h = fx.hosts.host(AVAHI);
    let script =
        "mount -t tmpfs tmpfs /run && mkdir -p /run/dbus /run/avahi-daemon && chown avahi:avahi /run/avahi-daemon";
    h.run_ok(&["sh", "-c", script], TIMEOUT)?;
    let mut bus = h.command("dbus-daemon")?;
    bus.args(["--system", "--nofork", "--nopidfile", "--print-address"]);
    h.spawn("dbus", bus)?.wait_for("unix:", 0, TIMEOUT)?;
    let mut avahi = h.command("avahi-daemon")?;
    avahi.args(["--no-rlimits", "--no-drop-root", "--no-chroot"]);
    h.spawn("avahi", avahi)?.wait_for("Server startup complete", 0, TIMEOUT)?;
    Ok(())
}
