//! The HA commands and Pacemaker's tools, on nodes that share this machine.

use crate::*;
use anyhow::ensure;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::time::{Duration, Instant};
use testkit::manual_cluster::NAME;
use testkit::prerequisite::{has, has_device, has_root};

const TOOLS: [&str; 9] = [
    "attrd_updater",
    "crm_node",
    "cibadmin",
    "crm_mon",
    "crm_resource",
    "crm_standby",
    "crm_verify",
    "crm_attribute",
    "crmadmin",
];

fn node_of(c: &ManualCluster, resource: usize) -> Result<String> {
    let is_running = |status: &Value| status["resources"][resource]["state"] == "running";
    let status = wait_json(c, "ha status", |s| is_running(s) && s["resources"][resource]["settled"] == true)?;
    Ok(status["resources"][resource]["node"].as_str().context("no node")?.into())
}

/// Runs a script that has Pacemaker's tools in its path.
fn crm(c: &ManualCluster, script: &str) -> Result<String> {
    std::fs::create_dir_all(c.path("bin"))?;
    TOOLS.iter().for_each(|tool| _ = std::os::unix::fs::symlink(c.program(), c.path("bin").join(tool)));
    c.sh(&format!("export PSTORAGE_NAME={NAME} PATH={}:$PATH; {script}", c.path("bin").display()))
}

#[test]
fn a_command_is_added_restarted_moved_stopped_and_removed() -> Result<()> {
    let mut c = cluster("ha-commands", 1, 1, LONG_BUDGET_MS)?;
    c.refused("ha stop web", "has no HA configuration")?;
    c.refused("ha add web --volume none:/srv -- true", "there is no volume")?;
    let (script, pid) = (c.path("server"), c.path("pid"));
    // A second instance would not get the lock.
    std::fs::write(
        &script,
        format!("exec 9>{0}.lock; flock -n 9 || touch {0}.twice; echo $$ >{0}; exec sleep 999", pid.display()),
    )?;
    ensure!(c.ok(&format!("ha add web -- sh {}", script.display()))?.starts_with("web: running on "));
    c.refused("ha add web -- true", "exists")?;
    wait_for_managers(&c)?;
    let first = node_of(&c, 0)?;
    let read_pid = || std::fs::read_to_string(&pid).unwrap_or_default();
    wait_until("the process id", TIMEOUT, || read_pid().ends_with('\n'))?;
    let killed = read_pid();
    c.sh(&format!("kill -9 {killed}"))?;
    wait_until("a restart", TIMEOUT, || read_pid().ends_with('\n') && read_pid() != killed)?;
    wait_json(&c, "ha status", |status| status["failures"][0]["resource"] == "web-process")?;
    ensure!(c.json("ha cleanup")?["failures"] == serde_json::json!([]));

    let second = c.json("ha move web")?["node"].as_str().context("no node")?.to_owned();
    ensure!(second != first && !c.ok("ha export")?.contains("rsc_location"));
    c.ok(&format!("ha node standby {second}"))?;
    ensure!(node_of(&c, 0)? == first);
    c.refused("ha move web", "cannot run on another node")?;
    c.ok(&format!("ha node online {second}"))?;
    ensure!(c.ok("ha what-if")?.contains("survive 2 of 2 single") && c.ok("ha explain web")?.contains("winner"));
    ensure!(c.json(&format!("ha node spare {second}"))?["nodes"].to_string().contains(r#""spare":true"#));
    ensure!(c.json("status")?["ha"]["resources"][0]["node"] == first);

    ensure!(c.json("ha stop web")?["state"] == "stopped" && !is_running(&c, "pid")?);
    c.ok("ha start web")?;
    // An agent that stops hands its resources over.
    let third = node_of(&c, 0)?;
    c.stop(&third)?;
    wait_json(&c, "ha status", |s| s["resources"][0]["state"] == "running" && s["resources"][0]["node"] != third)?;
    // So does one that is killed, without a fence and long before its lease ends.
    let fourth = node_of(&c, 0)?;
    start_agent(&mut c, &third)?;
    let agent = c.process(&fourth)?.pid();
    c.sh(&format!("kill -9 {agent}"))?;
    wait_json(&c, "ha status", |s| s["resources"][0]["state"] == "running" && s["resources"][0]["node"] == third)?;
    ensure!(!c.ok("get-event --kind node-failed,node-fenced")?.contains("node "));
    c.ok("ha remove web")?;
    ensure!(!is_running(&c, "pid")? && !c.path("pid.twice").exists());
    ensure!(c.ok("ha history")?.contains("stop of web-process on"));
    Ok(())
}

#[test]
fn a_process_that_a_command_starts_during_its_stop_gets_sigterm() -> Result<()> {
    let c = cluster("ha-leftover", 1, 1, LONG_BUDGET_MS)?;
    let script = r#"
        helper() { trap 'touch $0.terminated; exit' TERM; touch $0.started; while :; do sleep 0.1; done; }
        trap 'helper & until test -e $0.started; do sleep 0.1; done; exit' TERM
        touch $0.ready; while :; do sleep 0.1 || true; done"#;
    std::fs::write(c.path("server"), script)?;
    c.ok(&format!("ha add web -- sh {}", c.path("server").display()))?;
    wait_until("the command's start", TIMEOUT, || c.path("server.ready").exists())?;
    c.ok("ha stop web")?;
    ensure!(c.path("server.terminated").exists());
    Ok(())
}

#[test]
fn a_restore_of_the_metadata_runs_each_resource_of_the_backup_once() -> Result<()> {
    let mut c = cluster("ha-restore", 1, 1, 12_000)?;
    let script = c.path("server");
    std::fs::write(&script, "exec 9>$1.lock; flock -n 9 || touch $1.twice; echo $$ >$1; exec sleep 999")?;
    let add = |c: &ManualCluster, name: &str| {
        c.ok(&format!("ha add {name} -- sh {} {}", script.display(), c.path(name).display()))
    };
    add(&c, "old")?;
    wait_for_managers(&c)?;
    c.ok("metadata backup backup")?;
    add(&c, "new")?;
    c.ok("ha move old")?;
    c.kill("mds1")?;
    std::fs::remove_dir_all(c.path("mds1"))?;
    c.ok("metadata restore backup -r mds1")?;
    c.start("mds1")?;

    wait_until("the end of the resource that the backup lacks", TIMEOUT, || is_running(&c, "new").is_ok_and(|is| !is))?;
    wait_json(&c, "ha status", |status| status["resources"].as_array().is_some_and(|all| all.len() == 1))?;
    wait_until("the resource of the backup", TIMEOUT, || {
        node_of(&c, 0).is_ok() && is_running(&c, "old").is_ok_and(|is| is)
    })?;
    // The managers follow the configuration, although its revision has gone back.
    add(&c, "new")?;
    c.ok("ha stop old")?;
    ensure!(!is_running(&c, "old")? && !c.path("old.twice").exists() && !c.path("new.twice").exists());
    Ok(())
}

#[test]
fn the_definition_of_a_guest_is_checked_and_made_the_same_for_all_nodes() -> Result<()> {
    let dir = std::env::temp_dir().join(format!("pstorage-test-ha-vm-{}", std::process::id()));
    let mut c = ManualCluster::new(&dir, fixture::program())?;
    c.create(1, 1, "1:1")?;
    let domain = |name: &str, devices: &str| {
        format!(
            "<domain type='kvm'>\n<name>{name}</name><title>a\n&amp; b</title><devices>{devices}</devices></domain>"
        )
    };
    let volume =
        "<disk type='network'><source protocol='nbd' name='root'><host transport='unix' socket='/x'/></source></disk>";
    let file = "<disk type='file'><source file='/a.img'/><target dev='vdb'/></disk>";
    for (text, reason) in [
        (String::new(), "not one XML document"),
        ("<domain type='kvm'>\n<name>".into(), "line 2: the XML is not well-formed"),
        ("<a>".repeat(100), "nested"),
        ("<cib/>".into(), "instead of <domain>"),
        (domain("a b", ""), "add --name"),
        (domain("vm", file), "the disk vdb is not a volume"),
        (domain("vm", volume), "there is no volume `root`"),
    ] {
        std::fs::write(c.path("vm.xml"), text)?;
        c.refused("ha add-vm vm.xml", reason)?;
    }
    c.ok("volume create root --size 1M")?;
    std::fs::write(c.path("vm.xml"), domain("vm", &format!("{volume}{file}<interface type='user'/>")))?;
    c.ok("ha add-vm vm.xml --fence-with power --no-wait")?;
    c.refused("ha add-vm vm.xml --fence-with power --name other", "already runs the domain")?;
    c.refused("ha add www --volume root:/srv", "vm already uses root")?;
    c.ok("volume create a --size 1M")?;
    c.ok("ha add web --volume a:/srv/a --no-wait")?;
    c.refused("ha add inner --volume root:/srv/a/b", "overlaps /srv/a")?;
    ensure!(c.run("ha add all --vip 10.0.0.255/24")?.stderr.contains("expected a host address"));
    c.refused("ha history none", "there is no resource")?;
    c.sh("pstorage ha export >old.xml; sed 's/name=\"format\"/name=\"fromat\"/' old.xml >typo.xml")?;
    c.refused("ha import --replace typo.xml", "unknown parameter `fromat`")?;
    c.ok("ha stop web --no-wait")?;
    c.refused("ha import --replace old.xml", "has changed since")?;
    c.ok("ha import --replace --force old.xml --no-wait")?;
    let (uuid, xml) = (crm(&c, "crm_resource -r vm -g uuid")?, crm(&c, "crm_resource -r vm -g xml")?);
    let socket = format!("socket='/run/pstorage/nbd/ha-{}.sock'", uuid.trim());
    for part in [&*socket, &format!("<uuid>{}<", uuid.trim()), "<mac address='52:54:00:", ">a&#10;&amp; b<"] {
        ensure!(xml.contains(part), "{part} is missing in {xml}");
    }
    Ok(())
}

#[test]
fn pacemakers_tools_manage_an_imported_promotable_clone_with_alerts() -> Result<()> {
    let mut c = cluster("ha-crm", 1, 1, LONG_BUDGET_MS)?;
    let (agents, alerts) = (c.path("ocf/resource.d/test"), c.path("alerts"));
    std::fs::create_dir_all(&agents)?;
    let agent = r#"state=$OCF_RESKEY_dir/$OCF_RESOURCE_INSTANCE-$OCF_RESKEY_CRM_meta_on_node
        case $1 in
        start | demote) echo 0 >"$state"; crm_master -v 5 ;;
        promote) echo 8 >"$state" ;;
        stop) rm -f "$state" ;;
        monitor) exit "$(cat "$state" || echo 7)" ;;
        esac"#;
    let alert = format!("echo $CRM_alert_task $CRM_alert_rsc >>{}", alerts.display());
    for (name, text) in [("State", agent), ("alert", &alert)] {
        std::fs::write(agents.join(name), format!("#!/bin/sh\n{text}\n"))?;
        std::fs::set_permissions(agents.join(name), std::fs::Permissions::from_mode(0o755))?;
    }
    for node in ["a", "b"] {
        c.stop(node)?;
        let mut agent = c.command(&format!("agent --simulated --node {node} -a {}", c.address(1)));
        agent.env("OCF_ROOT", c.path("ocf"));
        c.spawn_command(node, agent)?.wait_for("has joined", 0, TIMEOUT)?;
    }
    let primitive = |id: &str| {
        format!(
            r#"<primitive id="{id}" class="ocf" provider="test" type="State"><instance_attributes id="{id}-a">
            <nvpair id="{id}-d" name="dir" value="{}"/></instance_attributes></primitive>"#,
            c.path("ocf").display()
        )
    };
    let cib = format!(
        r#"<cib validate-with="pacemaker-3.9"><configuration><crm_config/><nodes/><resources>
        <group id="server0">{}</group>
        <clone id="dbs"><meta_attributes id="m"><nvpair id="p" name="promotable" value="true"/></meta_attributes>{}</clone>
        </resources><constraints/><alerts><alert id="log" path="{}/alert"/></alerts></configuration></cib>"#,
        primitive("daemon"),
        primitive("db"),
        agents.display()
    );
    let file = c.path("cib.xml").display().to_string();
    std::fs::write(&file, cib)?;
    c.ok(&format!("ha import {file}"))?;
    c.refused(&format!("ha import {file}"), "--replace")?;
    wait_for_managers(&c)?;
    wait_json(&c, "ha status", |status| status["resources"][1].to_string().contains("\"Promoted\""))?;
    wait_until("an alert", TIMEOUT, || std::fs::read_to_string(&alerts).is_ok_and(|text| text.contains("promote db")))?;

    let node = node_of(&c, 0)?;
    let expect = |script: &str, text: &str| {
        let output = crm(&c, script)?;
        ensure!(output.contains(text), "`{script}` printed {output}");
        Ok(())
    };
    expect("crm_verify -L; crm_mon -r -1", &format!("daemon (ocf:test:State): Started {node}"))?;
    expect("crm_mon --output-as=xml", r#"<resource id="daemon" resource_agent="ocf:test:State" role="Started""#)?;
    expect("crm_node -p; crm_node -q", "a b\n1")?;
    expect("attrd_updater -n pingd -U 7 -S status; attrd_updater -n pingd -Q", r#"value="7""#)?;
    expect("crmadmin -S $(crmadmin -qD)", "in state S_")?;
    expect(&format!("crm_standby -N {node} -v on; crm_standby -N {node} -G"), "name=standby value=on")?;
    ensure!(node_of(&c, 0)? != node);
    expect("crm_resource -r server0 -p target_role -v stopped; crm_resource -r server0 -g target_role", "Stopped")?;
    wait_json(&c, "ha status", |status| status["resources"][0]["state"] == "stopped")?;
    expect(
        &format!("cibadmin -Q >{file}; crm_attribute -t crm_config -n stonith-enabled -v false; crm_mon -1"),
        "evaluation",
    )?;
    expect(&format!("! cibadmin --replace -x {file} 2>&1"), "older than the configuration")?;
    expect(&format!("cibadmin --replace -f -x {file}; crm_attribute -n stonith-enabled -G || echo $?"), "105")?;

    // Without a password, the right to change the configuration is the right to read a metadata server's directory.
    let token = c.path("mds1/backup.token");
    std::fs::rename(&token, c.path("token"))?;
    c.refused("ha start server0", "permission denied")?;
    std::fs::write(&token, "0123456789abcdef0123456789abcdef\n")?;
    c.refused("ha start server0", "permission denied")?;
    ensure!(c.json("ha status")?["resources"][0]["state"] == "stopped");
    Ok(())
}

#[test]
fn a_service_with_an_address_and_a_volume_survives_its_host() -> Result<()> {
    let can_unshare = Command::new("unshare").args(["-nmpf", "true"]).status()?.success();
    if !(has_device("/dev/loop-control") && has_device("/dev/fuse") && has("root and namespaces", can_unshare)) {
        return Ok(());
    }
    // The test takes the program that is beside its own.
    fixture::program();
    let mut test = Command::new(env!("CARGO_BIN_EXE_e2e"));
    let output = test.args(["ha-failover", "--rounds", "1"]).env_remove("CARGO").output()?;
    ensure!(
        output.status.success(),
        "{}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(())
}

#[test]
fn agents_and_managers_follow_a_restore_to_a_new_address() -> Result<()> {
    let mut c = cluster("ha-new-address", 1, 1, 12_000)?;
    c.ok("ha add web -- sleep 999")?;
    c.ok("metadata backup backup")?;
    c.kill("mds1 cs1")?;
    std::fs::remove_dir_all(c.path("mds1"))?;
    c.ok(&format!("metadata restore backup -r mds1 -a {}", c.address(4)))?;
    c.start("mds1")?;
    c.wait_status("a leader", |status| status["report"]["current"] == true)?;
    c.start("cs1")?;
    for node in ["a", "b"] {
        let agent = c.process(node)?;
        let has_rejoined = || agent.output().is_ok_and(|log| log.matches("has joined").count() == 2);
        wait_until("the agent to rejoin", TIMEOUT, has_rejoined)?;
    }
    wait_for_managers(&c)?;
    node_of(&c, 0)?;
    c.ok("ha restart web").map(drop)
}

#[test]
#[ignore = "a measurement; `cargo xtask soak ha-stop` runs it"]
fn a_manager_that_waits_for_the_cluster_stops_at_once() -> Result<()> {
    let mut c = cluster("ha-waiting", 1, 1, LONG_BUDGET_MS)?;
    start(&mut c, "manager", "ha-manager --simulated --node a", "has no HA configuration")?;
    c.kill("mds1")?;
    // The manager's next request then waits ten seconds for a leader.
    std::thread::sleep(Duration::from_secs(1));
    let started = Instant::now();
    c.stop("manager")?;
    // A manager that finished its request first would take nine seconds.
    let pause = testkit::figure::Pause::new(Duration::from_secs(5), Duration::from_secs(8));
    Ok(pause.check("stop of a manager that waits for the cluster", started.elapsed())?)
}

#[test]
fn nothing_is_moved_to_a_node_whose_mount_has_died() -> Result<()> {
    if !(has_root() && has_device("/dev/fuse")) {
        return Ok(());
    }
    let mut c = cluster("ha-dead-mount", 1, 1, LONG_BUDGET_MS)?;
    // A simulated node ignores mounts. A real one sees those of all clusters of this name, so it gets its own mount table.
    c.stop("a")?;
    let script = format!(
        "mkdir m; \"$0\" -c {NAME} mount -f --exit-with-parent m & echo $! >mount.pid; until mountpoint -q m; do sleep 0.1; done; \
         exec \"$0\" -c {NAME} agent -a {}",
        c.address(1)
    );
    let mut command = Command::new("unshare");
    command.args(["--mount", "sh", "-ec", &format!("umount -alt fuse.pstorage || true; {script}")]).arg(c.program());
    command.current_dir(c.path("")).env("PSTORAGE_NO_WATCHDOG", "1");
    command.envs(c.command("").get_envs().filter_map(|(name, value)| Some((name, value?))));
    c.spawn_command("a", command)?.wait_for("has joined", 0, TIMEOUT)?;
    c.ok("ha add web -- sleep 999")?;
    wait_for_managers(&c)?;
    c.ok("ha move web a")?;
    c.ok("ha move web b")?;

    let wait_for_attribute = |c: &ManualCluster, is_wanted: bool| {
        let has_changed = || crm(c, "crm_mon -1 -A").is_ok_and(|text| text.contains("dead-mount") == is_wanted);
        wait_until("the node's attribute", TIMEOUT, has_changed)
    };
    c.sh("kill -9 $(cat mount.pid)")?;
    wait_for_attribute(&c, true)?;
    c.refused("ha move web a", "is dead on a")?;
    c.refused("ha move web", "is dead on a")?;
    let agent = c.process("a")?.pid();
    c.sh(&format!("nsenter --mount -t {agent} umount -l {}", c.path("m").display()))?;
    wait_for_attribute(&c, false)?;
    c.ok("ha move web a").map(drop)
}
