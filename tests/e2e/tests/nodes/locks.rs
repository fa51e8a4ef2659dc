//! `lock run`, `lock list`, `lock dump` and `lock purge`.

use crate::{LONG_BUDGET_MS, cluster, finish, hold, is_running, start_agent, wait_json};
use anyhow::{Result, ensure};
use testkit::manual_cluster::TIMEOUT;
use testkit::process::wait_until;

/// Leaves a process behind that has detached itself, and runs until it is stopped.
const DETACHING: &str = "(setsid sh -c 'echo $$ >pid.new; mv pid.new pid; exec sleep 999' &); exec sleep 999";

#[test]
fn commands_exclude_each_other_and_never_outlive_their_lock() -> Result<()> {
    let mut c = cluster("lock-run", 3, 1, LONG_BUDGET_MS)?;
    ensure!(
        c.run("lock run x -- false")?.status.code() == Some(1)
            && c.run("lock run x -- /none")?.status.code() == Some(127)
    );
    c.refused("lock run --node c x -- true", "no agent for node `c`")?;
    c.refused(&format!("lock run {} -- true", "n".repeat(65)), "between 1 and 64 bytes")?;

    hold(&mut c, "reader", "--mode pr x", DETACHING)?;
    c.ok("lock run --node b --mode PR --try x -- true")?;
    c.refused("lock run --node b --try x -- true", "conflicting mode")?;
    ensure!(c.run("lock run --node b --timeout 2 -E 9 x -- true")?.status.code() == Some(9));
    wait_until("the detached process", TIMEOUT, || c.path("pid").exists())?;
    let mut writer = c.command("lock run --node b x -- sh -c");
    c.spawn_command("writer", {
        writer.arg("! grep -qv ') Z ' /proc/$(cat pid)/stat");
        writer
    })?;
    let has_waiter = |dump: &serde_json::Value| {
        let locks = &dump["resources"][0]["locks"];
        locks[0]["granted"] == "PR" && locks[0]["node"] == "a" && locks[1]["requested"] == "EX" && locks[2].is_null()
    };
    wait_json(&c, "lock dump default", has_waiter)?;

    let leader = c.json("status")?["report"]["answered_by"].to_string();
    c.kill(&format!("mds{leader}"))?;
    wait_json(&c, "lock dump default", has_waiter)?;
    let reader = c.process("reader")?.pid();
    c.sh(&format!("kill -9 {reader}"))?;
    ensure!(finish(&mut c, "writer")?.0 == Some(0), "the lock was granted while the reader's process was running");

    hold(&mut c, "other", "--node b y", "trap 'echo got TERM' TERM; echo trapped; while :; do sleep 0.1; done")?;
    c.process("other")?.wait_for("trapped", 0, TIMEOUT)?;
    let other = c.process("other")?.pid();
    for count in 0..2 {
        c.sh(&format!("kill {other}"))?;
        c.process("other")?.wait_for("got TERM", count, TIMEOUT)?;
    }
    hold(&mut c, "holder", "x", "echo $$ >pid; exec sleep 999")?;
    c.spawn_command("waiter", c.command("lock run y -- true"))?;
    wait_json(&c, "lock list", |list| list["lockspaces"][0]["waiting"] == 1)?;
    c.stop("a")?;
    ensure!(finish(&mut c, "waiter")?.1.contains("the agent is stopping"));
    let (code, output) = finish(&mut c, "holder")?;
    ensure!(code == Some(1) && output.contains("the agent is stopping") && !is_running(&c, "pid")?, "{output}");
    ensure!(c.json("node list")?["nodes"][0]["state"] == "offline");
    start_agent(&mut c, "a")?;
    ensure!(c.json("node list")?["nodes"][0]["id"] == 1, "a node keeps its id");
    c.ok("lock run --try x -- true").map(drop)
}

#[test]
fn a_value_passes_between_nodes_and_is_invalid_after_its_writer_fails() -> Result<()> {
    let mut c = cluster("lock-value", 1, 1, LONG_BUDGET_MS)?;
    let read =
        "pstorage lock run --node b --space s --mode PR --value in n -- sh -c 'echo $PSTORAGE_LOCK_VALUE $(cat in)'";
    c.sh("for i in 1 2 3 4; do for node in a b; do
            pstorage lock run --node $node --space s --value v$i$node n -- sh -c 'echo $(($(cat $0) + 1)) >$0' v$i$node &
          done; done; wait")?;
    ensure!(c.sh(read)? == "valid 8\n");
    hold(&mut c, "writer", "--space s --value v n", "echo 99 >v; exec sleep 999")?;
    c.kill("writer")?;
    ensure!(c.sh(read)? == "invalid 8\n");
    c.refused("lock run --space s --value-size 128 n -- true", "hold 64 bytes")?;
    c.refused("lock run --space s --value v n -- truncate -s 65 v", "hold 64 bytes")?;

    c.stop("mds1")?;
    c.start("mds1")?;
    ensure!(wait_json(&c, "lock dump s", |dump| dump.is_object())?["resources"][0]["value_hex"] == "380a");
    ensure!(c.ok("get-event")?.contains("value block of n in lockspace s is invalid"));
    wait_json(&c, "lock list", |list| list["lockspaces"][0]["programs"] == 0)?;
    c.ok("lock purge s")?;
    ensure!(c.ok("lock list")?.contains("no lockspaces"));
    Ok(())
}
