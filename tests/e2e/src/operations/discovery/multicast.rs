//! What needs no server: lists on the host itself, and multicast together with Avahi.

use super::{Ground, PATIENCE, clusters, led, named_for, names_of, same};
use anyhow::{Context, Result, ensure};
use std::process::Command;
use testkit::process::wait_until;

/// As printed.
const LIST: &str = "# comment\n192.168.1.1:2510, 192.168.1.2:2510\n192.168.1.3:2510\n";
const MIXED: &str = "10.0.0.1:1,10.0.0.2:2 10.0.0.3:3\t10.0.0.4:4;10.0.0.5:5\n10.0.0.6 wrong\n";

pub(super) fn list(g: &mut Ground) -> Result<String> {
    g.write(1, "/etc/pstorage/clusters/listed/bs.list", LIST)?;
    let printed = ["192.168.1.1:2510", "192.168.1.2:2510", "192.168.1.3:2510"];
    same("the printed list", named_for(&g.discover(1, "list", Some("listed"))?, "listed"), &printed)?;
    g.write(1, "/etc/pstorage/clusters/listed/bs.list", MIXED)?;
    let all = ["10.0.0.1:1", "10.0.0.2:2", "10.0.0.3:3", "10.0.0.4:4", "10.0.0.5:5"];
    same("a line with all separators", named_for(&g.discover(1, "list", Some("listed"))?, "listed"), &all)?;
    let why = ["clusters/listed/bs.list`, line 2: `10.0.0.6` has no port", "line 2: `wrong` is no address", "-b ADDR"];
    g.refuses(1, "list", &["discover", "listed"], &why)?;
    Ok("the printed list and a line with four separators, bad entries by their line".into())
}

/// Host with Avahi. It is also on a second network, which has IPv6 only.
const AVAHI: usize = 2;
/// Ends of that network.
const SECOND: [(usize, &str); 2] = [(2, "fd00:7::2"), (3, "fd00:7::3")];

pub(super) fn multicast(g: &mut Ground) -> Result<String> {
    second_network(g)?;
    g.found(1, "four", "192.168.0.1")?;
    g.found(3, "six", "[fd00:7::3]:2510")?;
    for (name, leader) in [("four", "192.168.0.1:2510"), ("six", "[fd00:7::3]:2510")] {
        let found = led(g, AVAHI, "zeroconf", name)?;
        ensure!(found == leader, "`{name}` is led from {found}");
    }
    same("both networks", names_of(&g.discover(AVAHI, "zeroconf", None)?), &["four", "six"])?;
    same("one network", names_of(&g.discover(4, "zeroconf", None)?), &["four"])?;
    // Whoever looks the name up by all ways gets there too, past a DNS server that is not there.
    g.hosts.searches(4, "pstorage.test", &[77])?;
    g.says(4, "list,dns,zeroconf", &["-c", "four", "fs", "ls", "/"])?;

    avahi(g)?;
    let browse =
        |g: &mut Ground| g.hosts.host(AVAHI).must(&["avahi-browse", "-rpt", "_pstorage._tcp"], PATIENCE).map(|s| s.out);
    let mut said = String::new();
    let lists =
        |said: &str, words: [&str; 3]| said.lines().any(|l| l.starts_with('=') && words.iter().all(|w| l.contains(w)));
    wait_until("Avahi to list both clusters", PATIENCE, || {
        said = browse(g).unwrap_or_default();
        lists(&said, [";IPv4;", "cluster=four", ";192.168.0.1;2510;"])
            && lists(&said, [";IPv6;", "cluster=six", ";fd00:7::3;2510;"])
    })
    .with_context(|| format!("avahi-browse says: {said}"))?;

    let h = g.hosts.host(AVAHI);
    let mut publish = h.command("avahi-publish")?;
    publish.args(["-s", "by-hand", "_pstorage._tcp", "2510"]);
    h.daemon("publish", publish)?.wait_for("Established", 0, PATIENCE)?;
    let found = g.discover(1, "zeroconf", Some("by-hand"))?;
    ensure!(
        named_for(&found, "by-hand").contains("192.168.0.2:2510"),
        "of Avahi's service was found: {:?}",
        clusters(&found)
    );

    let status = g.hosts.host(1).process("mds").context("no metadata server")?.terminate(PATIENCE)?;
    ensure!(status.success(), "the metadata server ended with {status}");
    // Without a goodbye it would be remembered for two minutes at least.
    let gone = wait_until("a goodbye", PATIENCE, || {
        said = browse(g).unwrap_or_else(|_| "cluster=four".into());
        !said.contains("cluster=four") && said.contains("cluster=six")
    });
    let gone = gone.with_context(|| format!("avahi-browse says: {said}"))?;
    Ok(format!(
        "Avahi lists ours on two networks, IPv4 and IPv6, and we its; a stopped server is gone after {:.1} s",
        gone.as_secs_f64()
    ))
}

/// A cable between two hosts.
fn second_network(g: &mut Ground) -> Result<()> {
    let firsts = SECOND.map(|(n, _)| g.hosts.host(n).space().map(|s| s.first().to_string()));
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

/// Starts Avahi with the bus that its tools need, in folders of the host's own.
fn avahi(g: &mut Ground) -> Result<()> {
    let h = g.hosts.host(AVAHI);
    let folders =
        "mount -t tmpfs tmpfs /run && mkdir -p /run/dbus /run/avahi-daemon && chown avahi:avahi /run/avahi-daemon";
    h.must(&["sh", "-c", folders], PATIENCE)?;
    let mut bus = h.command("dbus-daemon")?;
    bus.args(["--system", "--nofork", "--nopidfile", "--print-address"]);
    h.daemon("dbus", bus)?.wait_for("unix:", 0, PATIENCE)?;
    let mut avahi = h.command("avahi-daemon")?;
    avahi.args(["--no-rlimits", "--no-drop-root", "--no-chroot"]);
    h.daemon("avahi", avahi)?.wait_for("Server startup complete", 0, PATIENCE)?;
    Ok(())
}
