//! A guest runs a cluster of one node, with the kernel's software watchdog.

use anyhow::{Result, ensure};
use guest::{Image, Machine, Options, TIMEOUT};
use testkit::arguments::Arguments;
use testkit::product::Product;
use testkit::work_dir::WorkDir;

const FUNCTIONS: &str = r#"export PSTORAGE_NAME=one
    await() { until eval "$1"; do sleep 0.2; done; }
    is() { grep -qx "$2" "/sys/class/watchdog/watchdog0/$1"; }
    start() { pstorage agent -a 127.0.0.1 >/tmp/agent 2>&1 & echo $! >/tmp/agent.pid; }
    stop() { kill $(cat /tmp/agent.pid); await '! ps | grep -q "pstorage.* \(agent\|ha-manage[r]\)"'; }
    guard() { sed -n 's/.*started HA manager as process //p' /tmp/agent | tail -1; }"#;

/// Runs the test and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    let work_dir = WorkDir::create(a)?;
    let product = Product::install(work_dir.dir())?;
    let image = Image::with_power_control(&work_dir.dir().join("guest"), None, &[product.exe()])?;
    let mut machine = Machine::start(&image, &Options { memory_mib: 768, ..Options::default() })?;
    let mut step = |script: &str| machine.run_ok(&format!("{FUNCTIONS}\n{script}"), TIMEOUT);
    step(
        "modprobe softdog
         pstorage make-mds -I --no-password -a 127.0.0.1 -r /tmp/mds
         pstorage mdsd -r /tmp/mds >/tmp/mds.log 2>&1 &
         pstorage set-config mds.failover.budget=15000
         start; await 'grep -q joined /tmp/agent'; is state inactive
         pstorage ha add clock -- sleep 9999
         is state active; is timeout 13",
    )?;
    step("pstorage set-config mds.failover.budget=12000; await 'is timeout 11'")?;
    // Outlasts the timeout.
    step("sleep 13; stop; is state inactive")?;
    step("start; await 'is state active'; pstorage ha start clock")?;
    let hang = step("kill -STOP $(guard); sleep 60");
    ensure!(hang.is_err() && machine.log().contains("softdog: Initiating system reboot"), "no reset: {hang:?}");
    drop(machine);

    let mut machine = Machine::start(&image, &Options { memory_mib: 768, ..Options::default() })?;
    let script = "modprobe softdog nowayout=1; rm -rf /etc/pstorage
         pstorage make-mds -I --no-password -a 127.0.0.1 -r /tmp/mds
         pstorage mdsd -r /tmp/mds >/tmp/mds.log 2>&1 &
         pstorage set-config mds.failover.budget=15000
         start; await 'grep -q joined /tmp/agent'
         pstorage ha add clock -- sleep 9999
         grep nowayout=0 /tmp/agent; is state inactive";
    machine.run_ok(&format!("{FUNCTIONS}\n{script}"), TIMEOUT)?;
    drop(machine);
    work_dir.remove()?;
    Ok("softdog follows the budget, stops with the manager, resets the host if the guard hangs, and is refused with nowayout".into())
}
