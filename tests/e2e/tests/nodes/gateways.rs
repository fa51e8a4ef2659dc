//! Gateways return after their node has failed and was fenced, but not for the guests that could overwrite newer data.

use crate::{cluster, finish, hold, start_agent, wait_json};
use anyhow::{Context, Result, ensure};
use connect::cluster::ClusterSpec;
use connect::find::DiscoveryMethod;
use connect::link::Link;
use nix::sys::signal::Signal;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::process::{Child, Stdio};
use testkit::block_client::NbdClient;
use testkit::library_client::ROOT;
use testkit::manual_cluster::{ManualCluster, NAME, TIMEOUT};
use testkit::process::{Process, wait_until};
use wire::names::MetaOp;

const BUDGET_MS: u32 = 9000;
const RETURNS: &str = "refuses this host's earlier guests";

/// A guest that reconnects for ever, and repeats its requests.
struct Guest(Child);

impl Guest {
    fn start(c: &ManualCluster, name: &str, server: &str, offset: u32) -> Result<Guest> {
        let options = format!("driver=nbd,{server},export=v,reconnect-delay=600");
        let mut command = c.shell(&format!("exec qemu-io --image-opts {options} >{name}.out 2>&1"));
        let mut guest = Guest(command.stdin(Stdio::piped()).spawn()?);
        guest.write(1, offset)?;
        wait_until("a write", TIMEOUT, || c.sh(&format!("grep wrote {name}.out")).is_ok())?;
        Ok(guest)
    }

    fn write(&mut self, pattern: u8, offset: u32) -> Result<()> {
        Ok(writeln!(self.0.stdin.as_mut().context("it is piped")?, "write -f -P {pattern} {offset} 4k")?)
    }
}

impl Drop for Guest {
    fn drop(&mut self) {
        _ = (self.0.kill(), self.0.wait());
    }
}

/// Fences node `b` by freezing its agent while it holds a lock.
fn fail_node(c: &mut ManualCluster) -> Result<()> {
    hold(c, "holder", "--node b x", "exec sleep 999")?;
    c.process("b")?.signal(Signal::SIGSTOP)?;
    wait_json(c, "node list", |list| list["nodes"][1]["state"] == "fenced")?;
    finish(c, "holder").map(drop)
}

fn wait_for(c: &mut ManualCluster, gateway: &str, text: &str, times: usize) -> Result<()> {
    let process = c.process(gateway)?;
    let has_printed = || process.output().is_ok_and(|output| output.matches(text).count() >= times);
    wait_until(text, TIMEOUT, has_printed).map(drop).with_context(|| process.output().unwrap_or_default())
}

#[test]
fn an_earlier_guest_continues_on_the_exclusive_volumes_that_it_has_kept() -> Result<()> {
    let mut c = cluster("gateway-kept", 1, 1, BUDGET_MS)?;
    c.sh("for name in v taken; do pstorage volume create $name --size 1M --access exclusive; done
          pstorage volume create shared --size 1M")?;
    c.start_gateway("nbd", "nbd --node b --socket nbd.sock")?;
    let mut guest = Guest::start(&c, "guest", "server.type=unix,server.path=nbd.sock", 0)?;
    // This process is a second guest, with three volumes.
    c.ok("volume create kept --size 1M --access exclusive")?;
    let open = |c: &ManualCluster, name: &str| NbdClient::connect(&c.path("nbd.sock"), name);
    let _before = [open(&c, "kept")?, open(&c, "taken")?, open(&c, "shared")?];
    fail_node(&mut c)?;
    wait_for(&mut c, "nbd", "the gateway returns once it has rejoined", 1)?;
    guest.write(2, 0)?;
    c.sh("pstorage volume attach taken --to elsewhere --force --yes; pstorage volume detach taken")?;
    c.process("b")?.signal(Signal::SIGCONT)?;

    wait_until("the guest's write", TIMEOUT, || c.sh("test $(grep -c wrote guest.out) = 2").is_ok())?;
    c.sh("qemu-io -r -f raw 'nbd+unix:///v?socket=nbd.sock' -c 'read -P 2 0 4k'")?;
    open(&c, "kept")?;
    for name in ["taken", "shared"] {
        ensure!(open(&c, name).is_err(), "`{name}` was opened");
        c.sh(&format!("qemu-io -f raw 'nbd+unix:///{name}?socket=nbd.sock' -c 'write 0 4k'"))?;
    }
    wait_for(&mut c, "nbd", "this process was running before the node was fenced", 1)
}

#[test]
fn an_nbd_gateway_returns_for_new_guests_only() -> Result<()> {
    let mut c = cluster("gateway-return", 1, 1, BUDGET_MS)?;
    c.ok("volume create v --size 1M")?;
    let arguments = format!("nbd --node b --socket nbd.sock --listen {}:20809 --threads 2", c.address(2));
    c.start_gateway("nbd", &arguments)?;
    // Until the first return, this leaves `v` to the second thread.
    c.sh("pstorage volume create first --size 1M; nbdinfo 'nbd+unix:///first?socket=nbd.sock'")?;
    std::fs::set_permissions(c.path("nbd.sock"), std::fs::Permissions::from_mode(0o666))?;
    let (unix, tcp) = (
        "server.type=unix,server.path=nbd.sock",
        format!("server.type=inet,server.host={},server.port=20809", c.address(2)),
    );
    let mut old = [Guest::start(&c, "unix", unix, 0)?, Guest::start(&c, "tcp", &tcp, 4096)?];
    fail_node(&mut c)?;
    wait_for(&mut c, "nbd", "the gateway returns once it has rejoined", 1)?;
    old[0].write(2, 0)?;
    old[1].write(2, 4096)?;
    c.process("b")?.signal(Signal::SIGCONT)?;
    wait_for(&mut c, "nbd", RETURNS, 1)?;
    let expect_refusals = |c: &mut ManualCluster| {
        old.iter().try_for_each(|guest| wait_for(c, "nbd", &format!("refused process {},", guest.0.id()), 1))?;
        c.sh(&format!("for server in {unix} {tcp}; do qemu-io --image-opts driver=nbd,$server,export=v -c 'read -P 1 0 8k' -c 'write 8k 4k' || exit; done"))
    };
    expect_refusals(&mut c)?;
    for guest in &old {
        let event = format!("test $(pstorage get-event | grep -c 'refused process {},') = 1", guest.0.id());
        wait_until("one event for the guest", TIMEOUT, || c.sh(&event).is_ok())?;
    }
    ensure!(c.path("nbd.sock").metadata()?.permissions().mode() & 0o777 == 0o666);

    // It returns again, and a restart does not admit them either.
    fail_node(&mut c)?;
    c.process("b")?.signal(Signal::SIGCONT)?;
    wait_for(&mut c, "nbd", RETURNS, 2)?;
    expect_refusals(&mut c)?;
    c.stop("nbd")?;
    ensure!(!c.path("nbd.sock").exists());
    c.start_gateway("nbd", &arguments)?;
    expect_refusals(&mut c)?;

    c.ok("node fence b")?;
    ensure!(finish(&mut c, "nbd")?.0 == Some(77));
    Ok(())
}

#[test]
fn a_gateway_that_crashed_during_the_failure_refuses_its_earlier_guests() -> Result<()> {
    let mut c = cluster("gateway-crash", 1, 1, BUDGET_MS)?;
    c.ok("volume create v --size 1M")?;
    let (arguments, server) = ("nbd --node b --socket nbd.sock", "server.type=unix,server.path=nbd.sock");
    c.start_gateway("nbd", arguments)?;
    let mut old = Guest::start(&c, "old", server, 0)?;
    // A crash alone costs the guest nothing.
    c.kill("nbd")?;
    c.start_gateway("nbd", arguments)?;
    old.write(1, 4096)?;
    wait_until("the second write", TIMEOUT, || c.sh("grep -c wrote old.out").is_ok_and(|count| count == "2\n"))?;

    c.kill("nbd")?;
    old.write(2, 0)?;
    fail_node(&mut c)?;
    rejoin(&mut c)?;
    for _ in 0..2 {
        c.start_gateway("nbd", arguments)?;
        wait_for(&mut c, "nbd", &format!("refused process {},", old.0.id()), 1)?;
        c.sh("qemu-io -f raw 'nbd+unix:///v?socket=nbd.sock' -c 'read -P 1 0 8k' -c 'write 8k 4k'")?;
        c.kill("nbd")?;
    }
    c.sh(&format!("rm etc/clusters/{NAME}/fenced/b/*.json"))?;
    c.start_gateway("nbd", arguments)?;
    wait_until("the admitted write", TIMEOUT, || c.sh("grep -c wrote old.out").is_ok_and(|count| count == "3\n"))?;
    Ok(())
}

fn rejoin(c: &mut ManualCluster) -> Result<()> {
    c.process("b")?.signal(Signal::SIGCONT)?;
    wait_json(c, "node list", |list| list["nodes"][1]["state"] == "online").map(drop)
}

#[test]
fn initiators_return_after_a_fence_unless_another_writer_has_replaced_them() -> Result<()> {
    let mut c = cluster("gateway-replaced", 1, 1, BUDGET_MS)?;
    c.sh(
        "pstorage volume create v --size 1M; pstorage iscsi create -n t; pstorage iscsi lun-add -t t -l 0 --volume v",
    )?;
    let portal = format!("{}:23260", c.address(2));
    let (serve, url) = (
        format!("iscsi serve -t t --node b --portal {portal}"),
        format!("iscsi://{portal}/iqn.2014-06.com.pstorage:t/0"),
    );
    let write =
        |c: &ManualCluster, pattern: u8| c.sh(&format!("timeout 3 qemu-io -f raw {url} -c 'write -P {pattern} 0 4k'"));
    let await_write = |c: &ManualCluster, pattern| wait_until("the LUN", TIMEOUT, || write(c, pattern).is_ok());
    c.start_gateway("iscsi", &serve)?;
    c.start_gateway("nbd", "nbd --node a --socket nbd.sock")?;
    await_write(&c, 1)?;
    fail_node(&mut c)?;
    c.sh("qemu-io -f raw 'nbd+unix:///v?socket=nbd.sock' -c 'read -P 1 0 4k'")?;
    rejoin(&mut c)?;
    await_write(&c, 2)?;

    fail_node(&mut c)?;
    c.sh("qemu-io -f raw 'nbd+unix:///v?socket=nbd.sock' -c 'write -P 3 0 4k'")?;
    rejoin(&mut c)?;
    wait_for(&mut c, "iscsi", "Serving iSCSI target", 3)?;
    wait_until("the refusal", TIMEOUT, || {
        write(&c, 4).is_err() && c.sh("grep -q 'volume attach --to b --readmit' iscsi.log").is_ok()
    })?;
    c.sh("qemu-io -f raw 'nbd+unix:///v?socket=nbd.sock' -c 'read -P 3 0 4k'")?;
    ensure!(c.ok("event list")?.contains("has replaced iSCSI target t"));
    c.ok("volume attach v --to b --readmit")?;
    await_write(&c, 5)?;
    Ok(())
}

/// Lets a gateway miss an operator's fence and its end, and checks that the gateway exits instead of returning.
fn miss_a_fence(c: &mut ManualCluster, meanwhile: impl FnOnce(&ManualCluster) -> Result<()>) -> Result<()> {
    c.process("nbd")?.signal(Signal::SIGSTOP)?;
    c.sh("pstorage --node a node fence b; pstorage --node a node unfence b")?;
    wait_json(c, "node list", |list| list["nodes"][1]["state"] == "online")?;
    meanwhile(c)?;
    c.process("nbd")?.signal(Signal::SIGCONT)?;
    let gateway = c.process("nbd")?;
    let mut has_decided = || gateway.try_wait().is_ok_and(|exit| exit.is_some()) || has_returned(gateway);
    wait_until("the gateway to exit", TIMEOUT, &mut has_decided)?;
    ensure!(!has_returned(gateway), "the gateway has returned after an operator's fence");
    ensure!(finish(c, "nbd")?.0 == Some(77));
    Ok(())
}

fn has_returned(gateway: &Process) -> bool {
    gateway.output().is_ok_and(|output| output.contains(RETURNS))
}

/// Starts an NBD gateway on node `b` whose wall clock is off by `offset`, in the syntax of `faketime`.
fn start_gateway_with_clock(c: &mut ManualCluster, offset: &str) -> Result<()> {
    let library = c.sh("faketime -m -f +0 printenv LD_PRELOAD")?;
    let mut command = c.command("nbd --node b --socket nbd.sock");
    command.env("LD_PRELOAD", library.trim()).env("FAKETIME", offset).env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
    Ok(c.spawn_command("nbd", command)?.wait_for("Serving", 0, TIMEOUT)?)
}

#[test]
fn wrong_clocks_do_not_decide_whether_a_gateway_returns() -> Result<()> {
    let mut c = cluster("gateway-clocks", 1, 1, BUDGET_MS)?;
    start_gateway_with_clock(&mut c, "+1h")?;
    miss_a_fence(&mut c, |_| Ok(()))?;

    // That fence is older than the next gateway, although this one's clock says otherwise.
    start_gateway_with_clock(&mut c, "-1h")?;
    fail_node(&mut c)?;
    c.process("b")?.signal(Signal::SIGCONT)?;
    wait_for(&mut c, "nbd", RETURNS, 1)
}

#[test]
fn a_gateway_stays_away_after_a_fence_that_the_event_log_has_dropped() -> Result<()> {
    let mut c = cluster("gateway-log", 1, 1, BUDGET_MS)?;
    c.start_gateway("nbd", "nbd --node b --socket nbd.sock")?;
    miss_a_fence(&mut c, |c| {
        let (bootstrap, methods) = (vec![format!("{}:2510", c.address(1))], vec![DiscoveryMethod::List]);
        let mut link = Link::open(&ClusterSpec { bootstrap, methods, ..ClusterSpec::named(NAME) }, TIMEOUT)?;
        for turn in 0..1100 {
            link.meta(MetaOp::SetQuota { ino: ROOT, bytes: None, files: Some(1_000_000 + turn) })??;
        }
        ensure!(link.events(0)?.iter().all(|event| !event.text.contains("unfenced")), "the log still has the event");
        link.close()
    })
}

#[test]
fn a_node_gets_no_resources_until_its_gateways_have_returned() -> Result<()> {
    let mut c = cluster("gateways-return", 1, 1, BUDGET_MS)?;
    c.sh("pstorage volume create v --size 1M; pstorage volume create w --size 1M; pstorage iscsi create -n t; pstorage iscsi lun-add -t t -l 0 --volume w")?;
    c.start_gateway("vhost", "vhost-user v --node b --socket vhost.sock")?;
    let portal = format!("{}:23260", c.address(2));
    c.start_gateway("iscsi", &format!("iscsi serve -t t --node b --portal {portal}"))?;
    c.ok("ha add svc -- sleep 999")?;
    let is_eligible = |status: &serde_json::Value| status["nodes"][1]["state"] == "online";
    wait_json(&c, "ha status", is_eligible)?;

    // The agent dies under the iSCSI gateway's locks, and the next one rejoins at once.
    c.process("b")?.signal(Signal::SIGSTOP)?;
    wait_for(&mut c, "vhost", "the gateway returns once", 1)?;
    c.process("vhost")?.signal(Signal::SIGSTOP)?;
    c.kill("b")?;
    start_agent(&mut c, "b")?;
    c.process("b")?.wait_for("a gateway has not returned", 0, TIMEOUT)?;
    let status = wait_json(&c, "ha status", |status| status["warnings"].to_string().contains("ha-not-enrolled"))?;
    ensure!(!is_eligible(&status), "{status}");
    c.wait_status("the same warning", |status| status["warnings"].to_string().contains("ha-not-enrolled"))?;
    c.process("vhost")?.signal(Signal::SIGCONT)?;
    wait_json(&c, "ha status", is_eligible)?;

    wait_for(&mut c, "iscsi", "Serving iSCSI target", 2)?;
    ensure!(c.sh(&format!("iscsi-ls -s iscsi://{portal}"))?.contains("Lun:0"));
    let _old_guest = UnixStream::connect(c.path("vhost.sock"))?;
    wait_for(&mut c, "vhost", &format!("refused process {},", std::process::id()), 1)?;
    let guest = r#"exec perl -MIO::Socket::UNIX -e '$s = IO::Socket::UNIX->new("vhost.sock") or die; sleep 999'"#;
    c.spawn_command("new-guest", c.shell(guest))?;
    wait_for(&mut c, "vhost", "a front end has connected", 1)
}
