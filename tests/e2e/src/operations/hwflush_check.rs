//! Runs `pstorage-hwflush-check` on a host that loses power. It must pass a disk that honors flushes, fail one that
//! drops them, and be inconclusive if it was stopped before the power loss.

use anyhow::Result;
use std::time::Duration;
use testkit::arguments::Arguments;
use testkit::forgetfs::{DiskFaults, Options};
use testkit::hosts::{HostOptions, Operator};
use testkit::work_dir::WorkDir;

const CHECK: &str = "exec pstorage-hwflush-check -s host1 -d . -b 8192 -n 24 -t 4";
const TIMEOUT: Duration = Duration::from_secs(60);
/// The check assumes that no host reboots faster than this.
const MIN_BOOT_TIME: Duration = Duration::from_millis(2500);

/// Runs the test and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    a.validate_parts(&[])?;
    let work_dir = WorkDir::create(a)?;
    let make =
        HostOptions { power_loss: Some(Options { seed: a.seed, ..Options::default() }), ..HostOptions::default() };
    let mut o = Operator::new(work_dir.dir(), 2, &make)?;
    let server = o.command(1, "exec pstorage-hwflush-check -l")?;
    o.hosts.host(1).spawn("witness", server)?.wait_for("Listening on", 0, TIMEOUT)?;
    let rounds = a.rounds.unwrap_or(5);
    let cuts = (0..rounds).flat_map(|_| [(false, false, 0, "passed"), (true, false, 3, "FAILED")]);
    for (i, (drops_flushes, ended, code, words)) in cuts.chain([(false, true, 1, "was stopped before")]).enumerate() {
        o.hosts.host(2).set_disk_faults(DiskFaults { drops_flushes, ..DiskFaults::default() })?;
        let check = o.command(2, &format!("{CHECK} {}", if i / 2 % 2 == 1 { "--fua" } else { "" }))?;
        let writer = o.hosts.host(2).spawn("writer", check)?;
        writer.wait_for("Cut the power", i, TIMEOUT)?;
        if ended {
            writer.terminate(TIMEOUT)?;
            std::thread::sleep(MIN_BOOT_TIME);
        }
        o.hosts.power_cut(2)?;
        std::thread::sleep(MIN_BOOT_TIME);
        o.hosts.start(2)?;
        print!("ok      {}", o.expect_output(2, CHECK, code, words)?);
    }
    drop(o);
    work_dir.remove()?;
    Ok(format!(
        "a correct disk passed in {rounds} of {rounds} power losses, a disk that drops flushes failed in \
         {rounds} of {rounds}; a check that was stopped early was inconclusive"
    ))
}
