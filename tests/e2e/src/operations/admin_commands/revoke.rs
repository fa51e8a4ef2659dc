//! Tests `revoke`. An application keeps a file locked and writes to it, like a virtual machine with its image, and
//! another host takes it over.

use super::CLIENT_HOST;
use anyhow::{Result, ensure};
use std::time::{Duration, Instant};
use testkit::hosts::{Operator, WorkerProcess};

const TIMEOUT: Duration = Duration::from_secs(60);
/// Deadline for the takeover, well below the 33.6 s after which the session would expire anyway.
const TAKEOVER_DEADLINE: Duration = Duration::from_secs(15);

pub fn run(o: &mut Operator) -> Result<String> {
    o.run_ok(1, "mkdir -p /mnt/mycl/vms/web")?;
    let (alive, frozen) = (take_over(o, false)?.as_secs_f64(), take_over(o, true)?.as_secs_f64());
    o.run_ok(2, "test $(pstorage get-event --kind revoked --json | grep -c host4) = 2")?;
    Ok(format!("revoke freed a locked file in {alive:.1} s on a running host and in {frozen:.1} s on a frozen one"))
}

fn take_over(o: &mut Operator, frozen: bool) -> Result<Duration> {
    let image = format!("/mnt/mycl/vms/web/image-{frozen}");
    // Run all commands in one shell, so that the file stays open.
    let mut shell = WorkerProcess::start(
        o.command(CLIENT_HOST, r#"while read -r line; do eval "$line" && echo yes || echo no; done"#)?,
    )?;
    let mut holder = |line: &str| -> Result<()> {
        shell.send(line)?;
        ensure!(shell.receive(TIMEOUT)? == "yes", "`{line}` failed on the lock holder");
        Ok(())
    };
    holder(&format!("exec 7<>{image}; flock 7 && seq 10000 >&7"))?;
    o.expect_output(1, "pstorage revoke -R /mnt/mycl/vms", 1, &format!("(host4 /mnt/mycl) has locked `{image}`"))?;
    o.expect_output(1, &format!("flock -n {image} true"), 1, "")?;
    // A responsive host must write back its dirty data before it loses the lease.
    holder("echo 10001 >&7")?;
    if frozen {
        holder(&format!("sync {image}"))?;
        o.hosts.freeze(CLIENT_HOST)?;
    }
    let started = Instant::now();
    o.run_ok(
        1,
        &format!("pstorage revoke -p -R --force /vms; exec 7>>{image}; flock -n 7; echo 10002 >&7; sync {image}"),
    )?;
    let elapsed = started.elapsed();
    ensure!(elapsed <= TAKEOVER_DEADLINE, "the takeover took {elapsed:?}");
    if frozen {
        o.hosts.thaw(CLIENT_HOST)?;
    }
    holder("! echo stale | dd conv=fsync 2>/dev/null >&7")?;
    holder("exec 7>&-")?;
    let whole = format!("seq 10002 | cmp - {image}");
    o.retry(CLIENT_HOST, &whole)?;
    o.run_ok(1, &whole)?;
    Ok(elapsed)
}
