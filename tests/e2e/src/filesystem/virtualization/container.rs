//! A container with its root on the mount is stopped on one host and started on another, and goes on counting.

use super::{FROM, Ground, PATIENCE, TO};
use anyhow::{Context, Result, ensure};
use std::time::{Duration, Instant};
use testkit::tools;

const NAME: &str = "container";
/// Data in its root that a move has no reason to touch.
const BALLAST_MIB: u64 = 64;
/// Process 1 of it. Nothing is synced: the next host has to see it all the same.
const INIT: &str = r#"
trap 'exit 0' TERM
[ $$ = 1 ] || exit 1
host=$(hostname) n=$(wc -l </count)
while :; do
    n=$((n + 1))
    echo "$n $host" >>/count || exit 1
    echo counted
    sleep 0.02
done"#;

pub(super) fn run(g: &mut Ground) -> Result<String> {
    tools::package("busybox", "busybox-static")?;
    g.sh(
        FROM,
        "mkdir -p ct/bin ct/proc; cp /bin/busybox ct/bin; chroot ct /bin/busybox --install -s /bin; touch ct/count",
    )?;
    let sum = g.sh(FROM, &format!("head -c {BALLAST_MIB}M /dev/urandom | tee ct/ballast | cksum"))?;
    start(g, FROM)?;
    std::thread::sleep(Duration::from_secs(2));
    let (before, begun) = (g.received()?, Instant::now());
    let there = stop(g, FROM)?;
    start(g, TO)?;
    let (took, received) = (begun.elapsed(), g.received()? - before);
    std::thread::sleep(Duration::from_secs(1));
    let here = stop(g, TO)?;

    let count = g.sh(FROM, "cat ct/count")?;
    let on = |host| count.matches(&format!("host{host}")).count();
    let unbroken = count.lines().zip(1..).all(|(line, n)| line.starts_with(&format!("{n} ")));
    ensure!(unbroken && on(FROM) >= there && on(TO) >= here, "it counted {there} and {here} times, and left: {count}");
    ensure!(g.sh(TO, "cksum <ct/ballast")? == sum, "its data is another on the second host");
    ensure!(received < (BALLAST_MIB << 20) / 8, "the second host received {received} bytes for the move");
    let (took, kib) = (took.as_secs_f64(), received >> 10);
    Ok(format!(
        "stopped and started on another host in {took:.2} s, {kib} KiB received for a root of {BALLAST_MIB} MiB"
    ))
}

fn start(g: &mut Ground, host: usize) -> Result<()> {
    let mut command = g.hosts.host(host).command("unshare")?;
    command.args(["--fork", "--pid", "--mount-proc", "--net", "--uts", "--ipc", "--root"]);
    command.arg(g.cluster.point().join("ct")).args(["/bin/sh", "-c", INIT]);
    Ok(g.hosts.host(host).daemon(NAME, command)?.wait_for("counted", 0, PATIENCE)?)
}
/// How often it has counted there.
fn stop(g: &mut Ground, host: usize) -> Result<usize> {
    let process = g.hosts.host(host).process(NAME).context("no container")?;
    let (status, said) = (process.terminate(PATIENCE)?, process.output()?);
    ensure!(status.success(), "it ended with {status}: {said}");
    Ok(said.matches("counted").count())
}
