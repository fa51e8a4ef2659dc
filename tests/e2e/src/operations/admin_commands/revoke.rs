//! `revoke`: a program holds a file locked and writes it, as a virtual machine does its image, and another host is to have it.

use super::USER;
use anyhow::{Result, ensure};
use std::time::{Duration, Instant};
use testkit::hosts::{Operator, Player};

const PATIENCE: Duration = Duration::from_secs(60);
/// Well within the 33.6 s after which a session ends by itself.
const TAKEN_MAX: Duration = Duration::from_secs(15);

pub fn revoke(o: &mut Operator) -> Result<String> {
    o.must(1, "mkdir -p /mnt/mycl/vms/web")?;
    let (alive, frozen) = (take(o, false)?.as_secs_f64(), take(o, true)?.as_secs_f64());
    o.must(2, "test $(pstorage get-event --kind revoked --json | grep -c host4) = 2")?;
    Ok(format!("revoke takes a locked file from a host that runs in {alive:.1} s, from a frozen one in {frozen:.1} s"))
}

fn take(o: &mut Operator, frozen: bool) -> Result<Duration> {
    let image = format!("/mnt/mycl/vms/web/image-{frozen}");
    // One shell for all lines, so that it keeps the file open.
    let mut shell =
        Player::start(o.command(USER, r#"while read -r line; do eval "$line" && echo yes || echo no; done"#)?)?;
    let mut holder = |line: &str| -> Result<()> {
        shell.order(line)?;
        ensure!(shell.hears(PATIENCE)? == "yes", "the holder: `{line}` failed");
        Ok(())
    };
    holder(&format!("exec 7<>{image}; flock 7 && seq 10000 >&7"))?;
    o.says(1, "pstorage revoke -R /mnt/mycl/vms", 1, &format!("(host4 /mnt/mycl) has locked `{image}`"))?;
    o.says(1, &format!("flock -n {image} true"), 1, "")?;
    // What a host that answers has in its memory only is not lost.
    holder("echo 10001 >&7")?;
    if frozen {
        holder(&format!("sync {image}"))?;
        o.hosts.freeze(USER)?;
    }
    let begun = Instant::now();
    o.must(
        1,
        &format!("pstorage revoke -p -R --force /vms; exec 7>>{image}; flock -n 7; echo 10002 >&7; sync {image}"),
    )?;
    let took = begun.elapsed();
    ensure!(took <= TAKEN_MAX, "it took {took:?}");
    if frozen {
        o.hosts.thaw(USER)?;
    }
    holder("! echo stale | dd conv=fsync 2>/dev/null >&7")?;
    holder("exec 7>&-")?;
    let whole = format!("seq 10002 | cmp - {image}");
    o.until(USER, &whole)?;
    o.must(1, &whole)?;
    Ok(took)
}
