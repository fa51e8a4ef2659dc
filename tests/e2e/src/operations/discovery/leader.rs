//! Any metadata server is enough: with a follower as the only address everything finds the leader, by each way alone, before and
//! after another one leads. Daemons and mounts find the cluster again after all servers were replaced, without any way.

use super::zone::HEAD;
use super::{Ground, PATIENCE, led, text};
use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use testkit::process::wait_until;

const NAME: &str = "mycl";
/// Hosts with metadata servers, by the ids of these.
const SERVERS: [usize; 3] = [1, 2, 3];
/// The host that uses the cluster, and has BIND too.
const USER: usize = 4;
/// Sizes for tests, MiB.
const SIZES: [&str; 8] = ["--journal", "72", "--segment", "8", "--ring", "1", "--cache", "1"];

pub(super) fn play(g: &mut Ground) -> Result<String> {
    g.found(1, NAME, "192.168.0.1")?;
    for host in [2, 3] {
        let (repo, at) = (g.repo(host, "mds"), format!("192.168.0.{host}"));
        g.says(host, "list", &["-c", NAME, "-b", "192.168.0.1", "make-mds", "-a", &at, "-r", &repo])?;
        g.start(host, "list", "mds", &[])?;
    }
    settle(g, 3)?;
    // A zone for each server that names it alone.
    let zones = SERVERS.map(|n| {
        (format!("only{n}.test"), format!("{HEAD}mds A 192.168.0.{n}\n_pstorage._tcp.{NAME} SRV 0 1 2510 mds\n"))
    });
    g.hosts.named(USER, &zones.iter().map(|(n, t)| (n.as_str(), t.as_str(), "")).collect::<Vec<_>>(), "")?;

    let mut reached = 0;
    for phase in 0..2 {
        if phase == 1 {
            change_leader(g)?;
        }
        for way in ["-b", "list", "dns", "zeroconf"] {
            reached +=
                by_one_way(g, way, phase).with_context(|| format!("by {way} alone, {phase} changes of the leader"))?;
        }
    }
    replace_all(g)?;
    Ok(format!(
        "{reached} times a follower led to the leader, by 4 ways; a chunk server and a mount came back after all servers were replaced"
    ))
}

/// Which server leads, by what the others say.
fn leader(g: &mut Ground) -> Result<usize> {
    let mut found = None;
    wait_until("a leader", PATIENCE, || {
        let all = "192.168.0.1,192.168.0.2,192.168.0.3";
        let said = g.call(USER, "list", &["-b", all, "discover", "--json", NAME]).ok();
        let v: Value = said.and_then(|s| serde_json::from_str(&s.out).ok()).unwrap_or_default();
        let at = v["clusters"][0]["leader"]["address"].as_str().and_then(|a| a.strip_prefix("192.168.0."));
        found = at.and_then(|a| a.split(':').next()?.parse().ok());
        found.is_some()
    })?;
    found.context("no leader")
}
fn follower(g: &mut Ground) -> Result<usize> {
    let leader = leader(g)?;
    SERVERS.into_iter().find(|n| *n != leader).context("no follower")
}
fn settle(g: &mut Ground, voters: usize) -> Result<()> {
    wait_until("metadata servers that decide", PATIENCE, || {
        let said = g.call(1, "list", &["-c", NAME, "-b", "192.168.0.1,192.168.0.1:2520", "status", "--json"]).ok();
        let v: Value = said.and_then(|s| serde_json::from_str(&s.out).ok()).unwrap_or_default();
        let all = v["report"]["mds"].as_array().cloned().unwrap_or_default();
        all.len() == voters && all.iter().all(|m| m["voter"] == true && m["alive"] == true)
    })?;
    Ok(())
}
fn change_leader(g: &mut Ground) -> Result<()> {
    let old = leader(g)?;
    g.hosts.host(old).process("mds").context("no metadata server")?.kill9()?;
    wait_until("another leader", PATIENCE, || leader(g).is_ok_and(|n| n != old))?;
    g.start(old, "list", "mds", &[])?;
    settle(g, 3)
}

/// Lets one follower alone be found, by one way; how many commands and daemons reached the leader.
fn by_one_way(g: &mut Ground, way: &str, phase: usize) -> Result<usize> {
    g.forget(USER)?;
    let mut only = if way == "zeroconf" { announce_a_follower(g)? } else { follower(g)? };
    let address = format!("192.168.0.{only}");
    let (by, more): (&str, Vec<&str>) = match way {
        "-b" => ("list", vec!["-b", &address]),
        "list" => {
            g.write(USER, &format!("/etc/pstorage/clusters/{NAME}/bs.list"), &format!("{address}:2510\n"))?;
            (way, vec![])
        }
        "dns" => {
            g.hosts.searches(USER, &format!("only{only}.test"), &[USER])?;
            (way, vec![])
        }
        _ => (way, vec![]),
    };
    let words = |w: &[&'static str]| -> Vec<String> {
        more.iter().chain(&["-c", NAME]).chain(w).map(|s| s.to_string()).collect()
    };
    let call =
        |g: &mut Ground, words: Vec<String>| g.says(USER, by, &words.iter().map(String::as_str).collect::<Vec<_>>());

    let mut show = words(&["discover"]);
    show.push(NAME.into());
    let said = call(g, show)?.out;
    only = leader(g)?;
    ensure!(
        said.contains(&format!("{only} at 192.168.0.{only}:2510")),
        "server {only} leads, and `discover` says: {said}"
    );
    // What was learnt by one command must not help the next one.
    let fresh = |g: &mut Ground| {
        let known = format!("/etc/pstorage/clusters/{NAME}/known.json");
        g.hosts.host(USER).must(&["rm", "-f", &known], PATIENCE).map(drop)
    };

    fresh(g)?;
    let repo = g.repo(USER, &format!("spare-{phase}{way}"));
    let mut make = words(&["make-mds", "-a", "192.168.0.4:2600", "-r"]);
    make.push(repo);
    let said = call(g, make)?.out;
    let id = said.split_whitespace().nth(2).context("`make-mds` named no id")?.to_owned();
    fresh(g)?;
    let mut remove = words(&["rm-mds"]);
    remove.push(id);
    call(g, remove)?;

    fresh(g)?;
    let name = format!("cs-{phase}{way}");
    let repo = g.repo(USER, &name);
    let mut make = words(&["make-cs"]);
    make.extend(SIZES.iter().map(|s| s.to_string()).chain(["-r".into(), repo.clone()]));
    call(g, make)?;
    // It shall find its cluster by this way too: what it was made with leads nowhere.
    let path = format!("{repo}/cs.json");
    std::fs::write(
        &path,
        text(&path)?
            .replace("\"192.168.0.1:2510\"", "\"192.168.0.91:2510\"")
            .replace("\"192.168.0.2:2510\"", "\"192.168.0.92:2510\"")
            .replace("\"192.168.0.3:2510\"", "\"192.168.0.93:2510\""),
    )?;
    fresh(g)?;
    g.start(USER, by, &name, &more)?;
    let known = text(&path)?;
    ensure!(known.contains("192.168.0.1:2510") && !known.contains("192.168.0.91"), "the chunk server knows {known}");

    fresh(g)?;
    mount(g, by, &more)?;
    g.hosts.host(USER).must(&["sh", "-c", "echo there > /mnt/m/file && cat /mnt/m/file && umount /mnt/m"], PATIENCE)?;
    Ok(5)
}

fn mount(g: &mut Ground, by: &str, more: &[&str]) -> Result<()> {
    g.hosts.host(USER).must(&["mkdir", "-p", "/mnt/m"], PATIENCE)?;
    let words: Vec<&str> = more.iter().copied().chain(["-c", NAME, "mount", "/mnt/m"]).collect();
    g.says(USER, by, &words).map(drop)
}

/// Sees to it that exactly one server is announced, and does not lead.
fn announce_a_follower(g: &mut Ground) -> Result<usize> {
    for _ in 0..10 {
        let wanted = follower(g)?;
        for n in SERVERS {
            let path = g.repo(n, "mds") + "/mds.json";
            let now = text(&path)?;
            let mut v: Value = serde_json::from_str(&now)?;
            if (v["announce"] != false) == (n == wanted) {
                continue;
            }
            v["announce"] = Value::Bool(n == wanted);
            std::fs::write(&path, v.to_string())?;
            g.hosts.host(n).process("mds").context("no metadata server")?.terminate(PATIENCE)?;
            g.start(n, "list", "mds", &[])?;
            settle(g, 3)?;
        }
        if leader(g)? != wanted {
            return Ok(wanted);
        }
    }
    bail!("the announced server leads again and again")
}

/// Replaces the servers one by one under a chunk server and a mount, which then start again knowing nothing but what they have
/// learnt.
fn replace_all(g: &mut Ground) -> Result<()> {
    g.forget(USER)?;
    g.write(USER, &format!("/etc/pstorage/clusters/{NAME}/bs.list"), "192.168.0.1:2510\n")?;
    mount(g, "list", &[])?;
    for (id, host) in SERVERS.into_iter().enumerate() {
        let (repo, at) = (g.repo(host, "mds-new"), format!("192.168.0.{host}:2520"));
        let any = "192.168.0.1:2510,192.168.0.2:2510,192.168.0.3:2510,192.168.0.1:2520,192.168.0.2:2520";
        g.says(host, "list", &["-c", NAME, "-b", any, "make-mds", "-a", &at, "-r", &repo])?;
        g.start(host, "list", "mds-new", &[])?;
        g.says(host, "list", &["-c", NAME, "-b", any, "rm-mds", &(id + 1).to_string()])?;
    }
    settle(g, 3)?;
    let known = format!("/etc/pstorage/clusters/{NAME}/known.json");
    let learnt =
        |said: &str| SERVERS.iter().all(|n| said.contains(&format!("192.168.0.{n}:2520"))) && !said.contains(":2510");
    let mut said = String::new();
    wait_until("a mount that has learnt of all", PATIENCE, || {
        said = g.hosts.host(USER).must(&["cat", &known], PATIENCE).map(|s| s.out).unwrap_or_default();
        learnt(&said)
    })
    .with_context(|| format!("`{known}` says: {said}"))?;
    let cs = "cs-0list";
    let path = g.repo(USER, cs) + "/cs.json";
    wait_until("a chunk server that has learnt of all", PATIENCE, || text(&path).is_ok_and(|t| learnt(&t)))?;
    g.hosts.host(USER).must(&["umount", "/mnt/m"], PATIENCE)?;
    g.hosts.host(USER).must(&["rm", &format!("/etc/pstorage/clusters/{NAME}/bs.list")], PATIENCE)?;
    g.hosts.host(USER).process(cs).context("no chunk server")?.terminate(PATIENCE)?;
    g.start(USER, "list", cs, &[])?;
    mount(g, "list", &[])?;
    g.hosts.host(USER).must(&["sh", "-c", "grep there /mnt/m/file && umount /mnt/m"], PATIENCE)?;
    led(g, USER, "list", NAME).map(drop)
}
