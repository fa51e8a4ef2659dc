//! Interrupts `init`, `join` and `host remove` at ever later moments, lets hosts join at once, and checks the metadata servers
//! of seven hosts in three racks. A cluster that was created by hand must stay as it is.

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::path::Path;
use testkit::arguments::Arguments;
use testkit::hosts::{Operator, address};
use testkit::product::Product;
use testkit::work_dir::WorkDir;

/// The rack of each host.
const RACKS: [char; 7] = ['a', 'a', 'a', 'b', 'b', 'c', 'c'];

/// Runs the test and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    a.validate_parts(&[])?;
    let work_dir = WorkDir::create(a)?;
    let product = Product::install(work_dir.dir())?;
    let interruptions = automatic(product.exe(), &work_dir.dir().join("automatic"))?;
    manual(product.exe(), &work_dir.dir().join("manual"))?;
    work_dir.remove()?;
    Ok(format!(
        "{interruptions} interruptions; the metadata servers followed 7 hosts in 3 racks; a manual cluster was unchanged"
    ))
}

/// Kills a command ever later, until it completes. Returns its output, and counts the interruptions.
fn interrupt(o: &mut Operator, host: usize, command: &str, count: &mut u32) -> Result<String> {
    let mut seconds = 0.02;
    loop {
        let output = o.run(host, &format!("timeout -s KILL {seconds} {command}"))?;
        if output.status.code().is_some_and(|code| code != 137) {
            // The previous call may have been killed after its last step.
            let is_done = output.status.success() || output.stderr.contains("has no host");
            ensure!(is_done, "`{command}` failed after {count} interruptions: {}", output.stderr);
            return Ok(output.stdout);
        }
        (*count, seconds) = (*count + 1, seconds * 1.3);
    }
}

/// Waits until the hosts that have metadata servers are in these racks, and all of those vote.
fn expect_racks(o: &mut Operator, expected: &str) -> Result<()> {
    let servers = r#"pstorage host list | awk '/leader|follower|non-voter|leaving|down/ {
        printf "%s", /leader|follower/ && match($0, / 0\.0\.[a-z]/) ? substr($0, RSTART + 5, 1) : "?" }'"#;
    o.retry(1, &format!("racks=$({servers}); pstorage host list; echo $racks | grep -Ex '{expected}'; pstorage status"))
        .map(drop)
}

fn token(output: &str) -> Result<String> {
    Ok(serde_json::from_str::<Value>(output)?["token"].as_str().context("the output has no token")?.into())
}

fn automatic(program: &Path, dir: &Path) -> Result<u32> {
    let (mut o, mut count) = (Operator::with_system_directories(program, dir, RACKS.len())?, 0);
    for (host, rack) in (1..).zip(RACKS) {
        o.run_ok(host, &format!("echo 0.0.{rack} >/etc/pstorage/location"))?;
    }
    let token = token(&interrupt(&mut o, 1, "pstorage init mycl --disk /srv/a --json", &mut count)?)?;
    let (witness, join) = (format!("pstorage join {token}"), format!("pstorage join {token} --disk /srv/a"));
    for host in [2, 3] {
        interrupt(&mut o, host, &join, &mut count)?;
    }
    expect_racks(&mut o, "aaa")?;
    let disks = o.json(1, "pstorage status --json")?["report"]["cs"].as_array().map(Vec::len);
    ensure!(disks == Some(3), "the interruptions have left {disks:?} chunk servers");

    let commands = (4..=7).map(|host| Ok(o.command(host, if host == 4 { &join } else { &witness })?.spawn()?));
    for mut child in commands.collect::<Result<Vec<_>>>()? {
        ensure!(child.wait()?.success(), "a concurrent `join` has failed");
    }
    expect_racks(&mut o, "aabbc|aabcc|abbcc")?;
    interrupt(&mut o, 1, "pstorage host remove host4", &mut count)?;
    expect_racks(&mut o, "abc")?;

    // A new installation takes the name and the address of a dead host.
    o.hosts.power_cut(5)?;
    for directory in ["disk/system/var/lib", "etc"] {
        let path = o.hosts.dir().join("host5").join(directory);
        std::fs::remove_dir_all(&path).and_then(|()| std::fs::create_dir(&path))?;
    }
    o.boot(5)?;
    o.expect_output(5, &witness, 1, "pstorage key revoke host5")?;
    o.retry(1, "pstorage key revoke host5")?;
    o.run_ok(5, &format!("echo 0.0.b >/etc/pstorage/location; {witness}"))?;
    expect_racks(&mut o, "abc").map(|()| count)
}

fn manual(program: &Path, dir: &Path) -> Result<()> {
    let mut o = Operator::with_system_directories(program, dir, 3)?;
    o.run_ok(
        1,
        &format!("echo secret | pstorage -c mycl make-mds -I -P -a {} -r mds; pstorage service mdsd start", address(1)),
    )?;
    o.expect_output(1, "pstorage init mycl --disk /srv/a", 1, "already has a key")?;
    let token = token(&o.retry(1, "pstorage token create --json")?)?;
    for host in 1..=3 {
        o.expect_output(host, &format!("pstorage join {token} --disk /srv/a"), 0, "stay as they are")?;
    }
    o.run_ok(1, "pstorage host remove host3")?;
    let report = &o.json(1, "pstorage status --json")?["report"];
    let counts = ["mds", "cs"].map(|kind| report[kind].as_array().map(Vec::len));
    ensure!(report["norm"] == 1 && counts == [Some(1), Some(2)], "the cluster was reconfigured: {report}");
    Ok(())
}
