//! Stops a container whose root is on the mount and starts it on another host, where it must continue counting.

use super::{FROM, Fixture, TIMEOUT, TO};
use anyhow::{Context, Result, ensure};
use std::time::{Duration, Instant};
use testkit::tools;

const NAME: &str = "container";
/// Amount of data in the container's root that the move must not transfer.
const BALLAST_MIB: u64 = 64;
/// The container's init process. It never syncs, but the next host must still see its writes.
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

pub(super) fn run(fx: &mut Fixture) -> Result<String> {
    tools::require_program("busybox", "busybox-static")?;
    fx.sh(
        FROM,
        "mkdir -p ct/bin ct/proc; cp /bin/busybox ct/bin; chroot ct /bin/busybox --install -s /bin; touch ct/count",
    )?;
    let sum = fx.sh(FROM, &format!("head -c {BALLAST_MIB}M /dev/urandom | tee ct/ballast | cksum"))?;
    start(fx, FROM)?;
    std::thread::sleep(Duration::from_secs(2));
    let (before, started) = (fx.received()?, Instant::now());
    let there = stop(fx, FROM)?;
    start(fx, TO)?;
    let (elapsed, received) = (started.elapsed(), fx.received()? - before);
    std::thread::sleep(Duration::from_secs(1));
    let here = stop(fx, TO)?;

    let count = fx.sh(FROM, "cat ct/count")?;
    let on = |host| count.matches(&format!("host{host}")).count();
    let unbroken = count.lines().zip(1..).all(|(line, n)| line.starts_with(&format!("{n} ")));
    ensure!(
        unbroken && on(FROM) >= there && on(TO) >= here,
        "the container counted {there} and {here} times, but its file contains: {count}"
    );
    ensure!(fx.sh(TO, "cksum <ct/ballast")? == sum, "the container's data differs on the second host");
    ensure!(received < (BALLAST_MIB << 20) / 8, "the second host received {received} bytes for the move");
    let (elapsed, kib) = (elapsed.as_secs_f64(), received >> 10);
    Ok(format!(
        "stopped and started on another host in {elapsed:.2} s, {kib} KiB received for a root of {BALLAST_MIB} MiB"
    ))
}

fn start(fx: &mut Fixture, host: usize) -> Result<()> {
    let mut command = fx.hosts.host(host).command("unshare")?;
    command.args(["--fork", "--pid", "--mount-proc", "--net", "--uts", "--ipc", "--root"]);
    command.arg(fx.cluster.point().join("ct")).args(["/bin/sh", "-c", INIT]);
    Ok(fx.hosts.host(host).spawn(NAME, command)?.wait_for("counted", 0, TIMEOUT)?)
}
/// Stops the container and returns how many times it counted on this host.
fn stop(fx: &mut Fixture, host: usize) -> Result<usize> {
    let process = fx.hosts.host(host).process(NAME).context("the container was not started")?;
    let (status, output) = (process.terminate(TIMEOUT)?, process.output()?);
    ensure!(status.success(), "the container exited with {status}: {output}");
    Ok(output.matches("counted").count())
}
