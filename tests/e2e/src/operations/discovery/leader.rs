//! Any one metadata server must suffice to find the cluster. With only a follower's address, commands and daemons must
//! reach the leader through each discovery method, before and after a leader change. After all servers are replaced,
//! daemons and mounts must find the cluster from their cached addresses alone.

use super::zone::ZONE_HEADER;
use super::{Fixture, TIMEOUT, read_file, wait_for_leader};
use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use testkit::process::wait_until;

const NAME: &str = "mycl";
/// Hosts with metadata servers. Each host number equals its server's id.
const SERVERS: [usize; 3] = [1, 2, 3];
/// The client host, which also runs BIND.
const CLIENT_HOST: usize = 4;
/// Small chunk server sizes for tests, in MiB.
const SIZES: [&str; 8] = ["--journal", "72", "--segment", "8", "--ring", "1", "--cache", "1"];

pub(super) fn run(fx: &mut Fixture) -> Result<String> {
    fx.create_cluster(1, NAME, "192.168.0.1")?;
    for host in [2, 3] {
        let (repo, at) = (fx.repo(host, "mds"), format!("192.168.0.{host}"));
        fx.call_ok(host, "list", &["-c", NAME, "-b", "192.168.0.1", "make-mds", "-a", &at, "-r", &repo])?;
        fx.start(host, "list", "mds", &[])?;
    }
    wait_for_voters(fx, 3)?;
    // Create one zone per server that lists only that server.
    let zones = SERVERS.map(|n| {
        (format!("only{n}.test"), format!("{ZONE_HEADER}mds A 192.168.0.{n}\n_pstorage._tcp.{NAME} SRV 0 1 2510 mds\n"))
    });
    fx.hosts.start_bind(
        CLIENT_HOST,
        &zones.iter().map(|(n, t)| (n.as_str(), t.as_str(), "")).collect::<Vec<_>>(),
        "",
    )?;

    let mut reached = 0;
    for phase in 0..2 {
        if phase == 1 {
            change_leader(fx)?;
        }
        for method in ["-b", "list", "dns", "zeroconf"] {
            reached += test_method(fx, method, phase)
                .with_context(|| format!("using only {method}, after {phase} leader changes"))?;
        }
    }
    replace_all(fx)?;
    Ok(format!(
        "the leader was reached through a follower {reached} times with 4 discovery methods; a chunk server \
         and a mount reconnected after all servers were replaced"
    ))
}

/// Returns the host number of the current leader.
fn leader(fx: &mut Fixture) -> Result<usize> {
    let mut found = None;
    wait_until("a leader", TIMEOUT, || {
        let all = "192.168.0.1,192.168.0.2,192.168.0.3";
        let output = fx.call(CLIENT_HOST, "list", &["-b", all, "discover", "--json", NAME]).ok();
        let v: Value = output.and_then(|s| serde_json::from_str(&s.stdout).ok()).unwrap_or_default();
        let at = v["clusters"][0]["leader"]["address"].as_str().and_then(|a| a.strip_prefix("192.168.0."));
        found = at.and_then(|a| a.split(':').next()?.parse().ok());
        found.is_some()
    })?;
    found.context("there is no leader")
}
fn follower(fx: &mut Fixture) -> Result<usize> {
    let leader = leader(fx)?;
    SERVERS.into_iter().find(|n| *n != leader).context("there is no follower")
}
fn wait_for_voters(fx: &mut Fixture, voters: usize) -> Result<()> {
    wait_until("the expected number of live voters", TIMEOUT, || {
        let output = fx.call(1, "list", &["-c", NAME, "-b", "192.168.0.1,192.168.0.1:2520", "status", "--json"]).ok();
        let v: Value = output.and_then(|s| serde_json::from_str(&s.stdout).ok()).unwrap_or_default();
        let all = v["report"]["mds"].as_array().cloned().unwrap_or_default();
        all.len() == voters && all.iter().all(|m| m["voter"] == true && m["alive"] == true)
    })?;
    Ok(())
}
fn change_leader(fx: &mut Fixture) -> Result<()> {
    let old = leader(fx)?;
    fx.hosts.host(old).process("mds").context("the metadata server is not running")?.kill9()?;
    wait_until("another leader", TIMEOUT, || leader(fx).is_ok_and(|n| n != old))?;
    fx.start(old, "list", "mds", &[])?;
    wait_for_voters(fx, 3)
}

/// Makes only one follower discoverable, through one method. Returns the number of commands and daemons that reached
/// the leader.
fn test_method(fx: &mut Fixture, method: &str, phase: usize) -> Result<usize> {
    fx.clear_cluster_config(CLIENT_HOST)?;
    let mut only = if method == "zeroconf" { announce_a_follower(fx)? } else { follower(fx)? };
    let address = format!("192.168.0.{only}");
    let (by, more): (&str, Vec<&str>) = match method {
        "-b" => ("list", vec!["-b", &address]),
        "list" => {
            fx.write(CLIENT_HOST, &format!("/etc/pstorage/clusters/{NAME}/bs.list"), &format!("{address}:2510\n"))?;
            (method, vec![])
        }
        "dns" => {
            fx.hosts.set_resolver(CLIENT_HOST, &format!("only{only}.test"), &[CLIENT_HOST])?;
            (method, vec![])
        }
        _ => (method, vec![]),
    };
    let args = |w: &[&'static str]| -> Vec<String> {
        more.iter().chain(&["-c", NAME]).chain(w).map(|s| s.to_string()).collect()
    };
    let call = |fx: &mut Fixture, args: Vec<String>| {
        fx.call_ok(CLIENT_HOST, by, &args.iter().map(String::as_str).collect::<Vec<_>>())
    };

    let mut show = args(&["discover"]);
    show.push(NAME.into());
    let output = call(fx, show)?.stdout;
    only = leader(fx)?;
    ensure!(
        output.contains(&format!("{only} at 192.168.0.{only}:2510")),
        "server {only} is the leader, but `discover` printed: {output}"
    );
    // Clear the cached addresses, so that one command cannot help the next.
    let fresh = |fx: &mut Fixture| {
        let known = format!("/etc/pstorage/clusters/{NAME}/known.json");
        fx.hosts.host(CLIENT_HOST).run_ok(&["rm", "-f", &known], TIMEOUT).map(drop)
    };

    fresh(fx)?;
    let repo = fx.repo(CLIENT_HOST, &format!("spare-{phase}{method}"));
    let mut make = args(&["make-mds", "-a", "192.168.0.4:2600", "-r"]);
    make.push(repo);
    let output = call(fx, make)?.stdout;
    let id = output.strip_prefix("Created metadata server ").and_then(|rest| rest.split(' ').next());
    let id = id.context("`make-mds` printed no id")?.to_owned();
    fresh(fx)?;
    let mut remove = args(&["rm-mds"]);
    remove.push(id);
    call(fx, remove)?;

    fresh(fx)?;
    let name = format!("cs-{phase}{method}");
    let repo = fx.repo(CLIENT_HOST, &name);
    let mut make = args(&["make-cs"]);
    make.extend(SIZES.iter().map(|s| s.to_string()).chain(["-r".into(), repo.clone()]));
    call(fx, make)?;
    // Invalidate the chunk server's stored addresses, so that it must use this discovery method too.
    let path = format!("{repo}/cs.json");
    std::fs::write(
        &path,
        read_file(&path)?
            .replace("\"192.168.0.1:2510\"", "\"192.168.0.91:2510\"")
            .replace("\"192.168.0.2:2510\"", "\"192.168.0.92:2510\"")
            .replace("\"192.168.0.3:2510\"", "\"192.168.0.93:2510\""),
    )?;
    fresh(fx)?;
    fx.start(CLIENT_HOST, by, &name, &more)?;
    let known = read_file(&path)?;
    ensure!(
        known.contains("192.168.0.1:2510") && !known.contains("192.168.0.91"),
        "the chunk server did not update its stored addresses: {known}"
    );

    fresh(fx)?;
    mount(fx, by, &more)?;
    fx.hosts
        .host(CLIENT_HOST)
        .run_ok(&["sh", "-c", "echo there > /mnt/m/file && cat /mnt/m/file && umount /mnt/m"], TIMEOUT)?;
    Ok(5)
}

fn mount(fx: &mut Fixture, by: &str, more: &[&str]) -> Result<()> {
    fx.hosts.host(CLIENT_HOST).run_ok(&["mkdir", "-p", "/mnt/m"], TIMEOUT)?;
    let args: Vec<&str> = more.iter().copied().chain(["-c", NAME, "mount", "/mnt/m"]).collect();
    fx.call_ok(CLIENT_HOST, by, &args).map(drop)
}

/// Ensures that exactly one server is announced by multicast and that it is not the leader.
fn announce_a_follower(fx: &mut Fixture) -> Result<usize> {
    for _ in 0..10 {
        let wanted = follower(fx)?;
        for n in SERVERS {
            let path = fx.repo(n, "mds") + "/mds.json";
            let now = read_file(&path)?;
            let mut v: Value = serde_json::from_str(&now)?;
            if (v["announce"] != false) == (n == wanted) {
                continue;
            }
            v["announce"] = Value::Bool(n == wanted);
            std::fs::write(&path, v.to_string())?;
            fx.hosts.host(n).process("mds").context("the metadata server is not running")?.terminate(TIMEOUT)?;
            fx.start(n, "list", "mds", &[])?;
            wait_for_voters(fx, 3)?;
        }
        if leader(fx)? != wanted {
            return Ok(wanted);
        }
    }
    bail!("the announced server keeps becoming the leader")
}

/// Replaces the metadata servers one by one while a chunk server and a mount are running, then restarts both with only
/// the addresses that they have cached.
fn replace_all(fx: &mut Fixture) -> Result<()> {
    fx.clear_cluster_config(CLIENT_HOST)?;
    fx.write(CLIENT_HOST, &format!("/etc/pstorage/clusters/{NAME}/bs.list"), "192.168.0.1:2510\n")?;
    mount(fx, "list", &[])?;
    for (id, host) in SERVERS.into_iter().enumerate() {
        let (repo, at) = (fx.repo(host, "mds-new"), format!("192.168.0.{host}:2520"));
        let any = "192.168.0.1:2510,192.168.0.2:2510,192.168.0.3:2510,192.168.0.1:2520,192.168.0.2:2520";
        fx.call_ok(host, "list", &["-c", NAME, "-b", any, "make-mds", "-a", &at, "-r", &repo])?;
        fx.start(host, "list", "mds-new", &[])?;
        wait_until("the new server to catch up", TIMEOUT, || {
            let output = fx.call(host, "list", &["-c", NAME, "-b", any, "status", "--json"]).ok();
            let status: Value = output.and_then(|s| serde_json::from_str(&s.stdout).ok()).unwrap_or_default();
            status["metadata"]["mds"][SERVERS.len()]["lag"].as_u64().is_some_and(|lag| lag < 10)
        })?;
        fx.call_ok(host, "list", &["-c", NAME, "-b", any, "rm-mds", &(id + 1).to_string()])?;
    }
    wait_for_voters(fx, 3)?;
    let known = format!("/etc/pstorage/clusters/{NAME}/known.json");
    let learnt = |output: &str| {
        SERVERS.iter().all(|n| output.contains(&format!("192.168.0.{n}:2520"))) && !output.contains(":2510")
    };
    let mut output = String::new();
    wait_until("the mount to cache all new addresses", TIMEOUT, || {
        output = fx.hosts.host(CLIENT_HOST).run_ok(&["cat", &known], TIMEOUT).map(|s| s.stdout).unwrap_or_default();
        learnt(&output)
    })
    .with_context(|| format!("`{known}` contains: {output}"))?;
    let cs = "cs-0list";
    let path = fx.repo(CLIENT_HOST, cs) + "/cs.json";
    wait_until("the chunk server to cache all new addresses", TIMEOUT, || read_file(&path).is_ok_and(|t| learnt(&t)))?;
    fx.hosts.host(CLIENT_HOST).run_ok(&["umount", "/mnt/m"], TIMEOUT)?;
    fx.hosts.host(CLIENT_HOST).run_ok(&["rm", &format!("/etc/pstorage/clusters/{NAME}/bs.list")], TIMEOUT)?;
    fx.hosts.host(CLIENT_HOST).process(cs).context("the chunk server is not running")?.terminate(TIMEOUT)?;
    fx.start(CLIENT_HOST, "list", cs, &[])?;
    mount(fx, "list", &[])?;
    fx.hosts.host(CLIENT_HOST).run_ok(&["sh", "-c", "grep there /mnt/m/file && umount /mnt/m"], TIMEOUT)?;
    wait_for_leader(fx, CLIENT_HOST, "list", NAME).map(drop)
}
