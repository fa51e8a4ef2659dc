//! Fencing by an operator, and after a failure.

use crate::{LONG_BUDGET_MS, cluster, finish, hold, is_running, start, start_agent, wait_json};
use anyhow::{Result, ensure};
use nix::sys::signal::Signal;
use std::io::Write;
use std::process::Stdio;
use testkit::manual_cluster::TIMEOUT;

#[test]
fn a_fenced_node_stays_out_and_its_queued_writes_never_land() -> Result<()> {
    let mut c = cluster("fence", 1, 2, LONG_BUDGET_MS)?;
    c.ok("volume create v --size 1M")?;
    c.start_gateway("gateway", "nbd --node b --socket nbd.sock")?;
    let mut guest = c.shell("exec qemu-io -f raw 'nbd+unix:///v?socket=nbd.sock' >guest.log 2>&1");
    let mut guest = guest.stdin(Stdio::piped()).spawn()?;
    let mut commands = guest.stdin.take().expect("it is piped");
    writeln!(commands, "write -P 1 0 4k")?;
    testkit::process::wait_until("a write", TIMEOUT, || c.sh("grep wrote guest.log").is_ok())?;

    c.process("gateway")?.signal(Signal::SIGSTOP)?;
    writeln!(commands, "write -P 2 0 4k")?;
    drop(commands);
    c.kill("cs1 cs2")?;
    // The timeout names an earlier step until the fence has been committed.
    let cause = "none of the chunk servers 1025, 1026 has confirmed";
    testkit::process::wait_until(cause, TIMEOUT, || c.refused("node fence b --timeout 1", cause).is_ok())?;
    c.start("cs1")?;
    c.ok("node fence b")?;
    c.refused("fs ls / --node b", "run `pstorage node unfence b`")?;
    let status = c.json("status --node b")?;
    ensure!(
        status["coordination"]["nodes"][1]["state"] == "fenced" && status["next"].to_string().contains("[node-fenced]")
    );

    c.start("cs2")?;
    c.ok("node unfence b")?;
    c.ok("lock run --node b x -- true")?;
    c.process("gateway")?.signal(Signal::SIGCONT)?;
    let (code, output) = finish(&mut c, "gateway")?;
    ensure!(code == Some(77) && output.contains("node `b` was fenced"), "{output}");
    guest.wait()?;
    c.ok("volume export v image --node b")?;
    ensure!(std::fs::read(c.path("image"))?[..4096] == [1; 4096]);

    if testkit::prerequisite::can_mount() {
        let mount = c.mount("mnt")?;
        c.ok("node fence a")?;
        ensure!(finish(&mut c, "mnt")?.1.contains("node `a` was fenced"));
        let write = std::fs::write(mount.join("file"), "");
        ensure!(write.is_err_and(|e| e.kind() == std::io::ErrorKind::NotConnected), "it wrote below the mount");
    }
    Ok(())
}

#[test]
fn a_failed_node_stops_before_others_take_over_and_rejoins_by_itself() -> Result<()> {
    let mut c = cluster("node-failure", 1, 1, 9000)?;
    start(&mut c, "active", "group join g --node b --elect", "finish")?;
    start(&mut c, "standby", "group join g --elect", "finish")?;
    hold(&mut c, "holder", "--node b x", "trap '' TERM; echo $$ >pid; exec sleep 999")?;
    hold(&mut c, "stopped", "--node b y", "echo $$ >other; exec sleep 999")?;
    let stopped = c.process("stopped")?.pid();
    testkit::process::send_signal(nix::unistd::Pid::from_raw(stopped.cast_signed()), Signal::SIGSTOP)?;
    let mut slow = c.command("group join h --node b -- sh -c");
    slow.arg("echo in $0; [ $0 != start ] || sleep 999");
    c.spawn_command("slow", slow)?.wait_for("in start", 0, TIMEOUT)?;
    c.process("b")?.signal(Signal::SIGSTOP)?;
    let output = finish(&mut c, "slow")?.1;
    ensure!(output.contains("killed `sh` during `start`") && output.contains("in end"), "{output}");
    c.ok("lock run x -- true")?;
    testkit::process::wait_until("the guard to act", TIMEOUT, || is_running(&c, "other").is_ok_and(|runs| !runs))?;
    ensure!(!is_running(&c, "pid")? && finish(&mut c, "holder")?.1.contains("lease was not renewed"));
    ensure!(c.process("active")?.output()?.contains("suspended"));
    c.process("standby")?.wait_for("failed b (pid", 0, TIMEOUT)?;
    let status = c.json("status")?;
    ensure!(status["healthy"] == false && status["next"].to_string().contains("[node-down]"), "{status}");

    c.process("b")?.signal(Signal::SIGCONT)?;
    ensure!(finish(&mut c, "active")?.1.contains("has lost its locks and groups"));
    wait_json(&c, "node list", |list| list["nodes"][1]["state"] == "online")?;

    // Without locks or groups there is nothing to wait for, and nothing to fence.
    c.kill("b")?;
    start_agent(&mut c, "b")?;
    c.refused("agent --simulated --node b", "already running")?;
    c.refused("agent --node b", "this host is node `a`")?;
    c.refused("node remove b", "stop its agent first")?;
    c.stop("b")?;
    c.ok("node remove b")?;
    start_agent(&mut c, "b")?;
    ensure!(c.json("node list")?["nodes"][1]["id"] == 3, "an id is never reused");
    ensure!(c.ok("get-event")?.matches("node b is fenced").count() == 1);
    Ok(())
}
