//! Events that must neither fence a node nor restart its services, and the stops of a node that is on its own.

use crate::*;
use anyhow::ensure;
use nix::sys::signal::Signal;
use nix::unistd::Pid;
use std::os::unix::fs::PermissionsExt;
use testkit::manual_cluster::NAME;
use testkit::prerequisite::has_device;

/// Short enough to wait for, and long enough for a busy machine.
const BUDGET_MS: u32 = 12_000;

/// Adds the service `svc`, which logs each start to the file `starts`, and moves it to node `b`.
fn add_service(c: &ManualCluster, on_term: &str) -> Result<()> {
    let dir = c.path("").display().to_string();
    let script = format!(
        "cd {dir}; trap '{on_term}; exit' TERM; echo >>starts; echo $$ >pid; while :; do sleep 999 & wait; done"
    );
    std::fs::write(c.path("svc"), script)?;
    wait_json(c, "node list", |list| list["nodes"][1]["state"] == "online")?;
    if !c.ok(&format!("ha add svc -- sh {dir}/svc"))?.contains("running on b") {
        wait_json(c, "ha status", |status| status["nodes"][1]["state"] == "online")?;
        c.ok("ha move svc b")?;
    }
    // A start counts as done before the script has got anywhere.
    wait_until("the service's script", TIMEOUT, || is_running(c, "pid").unwrap_or(false))?;
    c.sh("rm -f starts stopped").map(drop)
}

fn expect_no_fence(c: &ManualCluster) -> Result<()> {
    let events = c.ok("get-event")?;
    ensure!(!events.contains("is fenced"), "{events}");
    Ok(())
}

fn expect_undisturbed(c: &ManualCluster) -> Result<()> {
    let is_running_on_b = |s: &Value| s["resources"][0]["state"] == "running" && s["resources"][0]["node"] == "b";
    wait_json(c, "ha status", is_running_on_b)?;
    ensure!(is_running(c, "pid")? && !c.path("starts").exists(), "{}", c.ok("get-event")?);
    expect_no_fence(c)
}

/// Spares the other processes of its process group.
fn signal_only(c: &mut ManualCluster, name: &str, signal: Signal) -> Result<()> {
    Ok(testkit::process::send_signal(Pid::from_raw(c.process(name)?.pid().cast_signed()), signal)?)
}

/// Ends the agent of `b` with a signal, and starts another that has to adopt the service.
fn replace_agent(c: &mut ManualCluster, signal: Signal) -> Result<()> {
    signal_only(c, "b", signal)?;
    finish(c, "b")?;
    start(c, "b", &format!("agent --simulated --restart-on-interrupt --node b -a {}", c.address(2)), "has joined")?;
    expect_undisturbed(c).with_context(|| format!("after {signal}"))
}

#[test]
fn a_new_agent_adopts_the_services() -> Result<()> {
    let mut c = cluster("agent-restart", 1, 1, LONG_BUDGET_MS)?;
    // Each agent then runs a snapshot server, which is in a group.
    c.sh("pstorage volume create v --size 1M; pstorage volume snapshot --engine csnap v@a")?;
    add_service(&c, "sleep 1; touch stopped")?;
    replace_agent(&mut c, Signal::SIGKILL)?;
    replace_agent(&mut c, Signal::SIGINT)?;
    let maintenance = |value| {
        format!(
            "ln -sf {} crm_attribute; PSTORAGE_NAME={NAME} ./crm_attribute -n maintenance-mode -v {value}",
            c.program().display()
        )
    };
    let (begin, end) = (maintenance(true), maintenance(false));
    c.sh(&begin)?;
    // The manager has seen the property once it has carried out a later request.
    c.ok("ha cleanup")?;
    replace_agent(&mut c, Signal::SIGTERM)?;
    c.sh(&end)?;

    // Without a new agent, the service gets time to stop, and moves.
    signal_only(&mut c, "b", Signal::SIGKILL)?;
    wait_json(&c, "ha status", |s| s["resources"][0]["state"] == "running" && s["resources"][0]["node"] == "a")?;
    ensure!(c.path("stopped").exists());
    expect_no_fence(&c)
}

#[test]
fn neither_a_new_agent_nor_a_new_mount_serves_a_holder_that_has_survived() -> Result<()> {
    let mut c = cluster("surviving-holder", 1, 1, 9000)?;
    let mount = has_device("/dev/fuse").then(|| c.mount("mnt")).transpose()?;
    hold(&mut c, "holder", "x", "setsid sh -c 'echo $$ >pid; exec sleep 99' & echo $PPID >guard; wait")?;
    wait_until("the process ids", TIMEOUT, || c.sh("test -s pid; test -s guard").is_ok())?;
    // Each would end the command if it outlived the other. Stopping the guard would not prevent that, because the kernel
    // continues the members of an orphaned process group.
    signal_only(&mut c, "holder", Signal::SIGSTOP)?;
    c.sh("kill -9 $(cat guard)")?;
    signal_only(&mut c, "holder", Signal::SIGKILL)?;
    signal_only(&mut c, "a", Signal::SIGKILL)?;
    finish(&mut c, "a")?;
    start_agent(&mut c, "a")?;
    ensure!(is_running(&c, "pid")?, "the command has not survived");
    let events = c.ok("get-event")?;
    ensure!(events.contains("node a is fenced"), "{events}");
    let waited = mount.as_ref().map(|_| Ok(c.process("mnt")?.wait_for("has lost the lock", 0, TIMEOUT)?));
    c.sh("kill $(cat pid)")?;
    let Some((mount, waited)): Option<(_, Result<()>)> = mount.zip(waited) else { return Ok(()) };
    waited?;
    wait_until("the mount", TIMEOUT, || mount.is_dir() && c.sh("mountpoint mnt && touch mnt/file").is_ok())?;

    // The mount learns of this fence only when it is over.
    c.process("mnt")?.signal(Signal::SIGSTOP)?;
    c.sh("pstorage node fence a; pstorage node unfence a")?;
    wait_json(&c, "node list", |list| list["nodes"][0]["state"] == "online")?;
    c.process("mnt")?.signal(Signal::SIGCONT)?;
    ensure!(finish(&mut c, "mnt")?.0 != Some(0));
    Ok(())
}

#[test]
fn a_stopping_agent_waits_for_a_slow_service() -> Result<()> {
    let mut c = cluster("agent-slow-stop", 1, 1, LONG_BUDGET_MS)?;
    std::fs::write(c.path("delay"), "0")?;
    add_service(&c, "sleep $(cat delay); touch stopped")?;
    // Longer than other programs get.
    std::fs::write(c.path("delay"), "14")?;
    signal_only(&mut c, "b", Signal::SIGTERM)?;
    let (code, output) = finish(&mut c, "b")?;
    ensure!(code == Some(0) && c.path("stopped").exists(), "{output}");
    std::fs::write(c.path("delay"), "0")?;
    expect_no_fence(&c)
}

#[test]
fn a_node_that_stands_by_is_not_fenced_and_frozen_services_survive_without_a_quorum() -> Result<()> {
    let mut c = cluster("standing-by", 1, 1, BUDGET_MS)?;
    c.sh("pstorage volume create v --size 1M; pstorage volume snapshot --engine csnap v@a")?;
    add_service(&c, ":")?;
    hold(&mut c, "holder", "--node b x", "exec sleep 999")?;
    c.spawn_command("waiter", c.command("lock run x -- true"))?;
    wait_json(&c, "node list", |list| list["nodes"][0]["locks"] == 1 && list["nodes"][0]["groups"] == 1)?;
    c.process("a")?.signal(Signal::SIGSTOP)?;
    wait_json(&c, "node list", |list| list["nodes"][0]["state"] == "failed")?;
    c.ok("volume snapshot --engine csnap v@b")?;
    c.process("a")?.signal(Signal::SIGCONT)?;
    wait_json(&c, "ha status", |status| status["nodes"][0]["state"] == "online")?;
    expect_undisturbed(&c)?;

    let tool = format!("ln -sf {} crm_attribute; PSTORAGE_NAME={NAME} ./crm_attribute", c.program().display());
    c.sh(&format!("{tool} -n no-quorum-policy -v freeze; pstorage ha cleanup"))?;
    c.kill("mds1")?;
    c.process("b")?.wait_for("keeps its resources", 0, TIMEOUT)?;
    // The lease has expired once the command under the lock was killed.
    finish(&mut c, "holder")?;
    c.start("mds1")?;
    c.process("b")?.wait_for("lease was renewed", 0, TIMEOUT)?;
    expect_undisturbed(&c)?;

    // An agent can be stopped without a quorum too.
    c.kill("mds1")?;
    signal_only(&mut c, "b", Signal::SIGTERM)?;
    finish(&mut c, "b")?;
    ensure!(!is_running(&c, "pid")?);
    Ok(())
}

#[test]
fn a_node_without_its_agent_demotes_and_stops_in_order() -> Result<()> {
    let mut c = cluster("teardown-order", 1, 1, LONG_BUDGET_MS)?;
    let (agent, dir) = (c.path("ocf/resource.d/test/Logger"), c.path("").display().to_string());
    std::fs::create_dir_all(c.path("ocf/resource.d/test"))?;
    let script = format!(
        r#"#!/bin/sh
        id=${{OCF_RESOURCE_INSTANCE%:*}}; cd {dir}
        case $1 in
        start) echo 0 >$id.state; [ $id != db ] || crm_master -v 5 ;;
        promote) echo 8 >$id.state ;;
        demote) echo 0 >$id.state; echo demote $id >>calls ;;
        stop) [ $id != app ] || sleep 0.5; rm -f $id.state; echo stop $id >>calls ;;
        monitor) exit "$(cat $id.state || echo 7)" ;;
        *) exit 3 ;;
        esac"#
    );
    std::fs::write(&agent, script)?;
    std::fs::set_permissions(&agent, std::fs::Permissions::from_mode(0o755))?;
    ["a", "b"].into_iter().try_for_each(|node| c.stop(node))?;
    let mut command = c.command(&format!("agent --simulated --node a -a {}", c.address(1)));
    command.env("OCF_ROOT", c.path("ocf"));
    c.spawn_command("a", command)?.wait_for("has joined", 0, TIMEOUT)?;
    let cib = r#"<cib validate-with="pacemaker-3.9"><configuration>
        <crm_config><cluster_property_set id="s"><nvpair id="q" name="no-quorum-policy" value="freeze"/></cluster_property_set></crm_config>
        <nodes/><resources><primitive id="app" class="ocf" provider="test" type="Logger"/>
        <clone id="dbs"><meta_attributes id="m"><nvpair id="p" name="promotable" value="true"/></meta_attributes>
        <primitive id="db" class="ocf" provider="test" type="Logger"/></clone></resources>
        <constraints><rsc_order id="o" first="dbs" first-action="promote" then="app" then-action="start"/></constraints>
        </configuration></cib>"#;
    std::fs::write(c.path("cib.xml"), cib)?;
    c.ok("ha import cib.xml")?;
    let status = wait_json(&c, "ha status", |status| status["resources"][0]["state"] == "running")?;
    ensure!(status["warnings"].to_string().contains("freeze has no effect on a node that runs app"), "{status}");

    c.sh("rm -f calls")?;
    signal_only(&mut c, "a", Signal::SIGKILL)?;
    let calls = || std::fs::read_to_string(c.path("calls")).unwrap_or_default();
    wait_until("the stops", TIMEOUT, || calls().contains("stop db") && calls().contains("stop app"))?;
    ensure!(calls() == "stop app\ndemote db\nstop db\n", "{}", calls());
    Ok(())
}

#[test]
fn a_cluster_that_was_shut_down_starts_its_services_only_on_command() -> Result<()> {
    let mut c = cluster("shutdown", 1, 2, BUDGET_MS)?;
    add_service(&c, "touch stopped")?;
    ensure!(c.json("shutdown")?["stopped_resources"] == 1 && c.path("stopped").exists());
    c.kill("a b cs1 cs2 mds1")?;
    ["mds1", "cs1"].into_iter().try_for_each(|server| c.start(server))?;
    ["a", "b"].into_iter().try_for_each(|node| start_agent(&mut c, node))?;
    c.wait_status("the advice", |status| status["warnings"].to_string().contains("pstorage startup"))?;
    c.refused("startup --timeout 3s", "--force")?;
    ensure!(!c.path("starts").exists());
    c.start("cs2")?;
    let started = c.json("startup")?;
    ensure!(started["resources"][0]["state"] == "running" && started["maintenance_ended"][1].is_u64(), "{started}");
    expect_no_fence(&c)
}
