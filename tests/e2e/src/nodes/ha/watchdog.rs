//! A guest runs a cluster of one node, with the kernel's software watchdog.

use anyhow::{Result, ensure};
use guest::{Image, Machine, Options, TIMEOUT};
use testkit::arguments::Arguments;
use testkit::product::Product;
use testkit::work_dir::WorkDir;

const FUNCTIONS: &str = r#"export PSTORAGE_NAME=one
    await() { for _ in $(seq 300); do eval "$1" && return; sleep 0.5; done; cat /tmp/agent; exit 1; }
    is() { grep -qx "$2" "/sys/class/watchdog/watchdog0/$1"; }
    create() {
        mkdir -p /etc/pstorage/clusters/one; echo 127.0.0.1:2510 >/etc/pstorage/clusters/one/bs.list
        pstorage make-mds -I --no-password -a 127.0.0.1 -r /tmp/mds
        pstorage mdsd -r /tmp/mds >/tmp/mds.log 2>&1 &
        await 'grep -q -e leading -e pstorage: /tmp/mds.log'
        pstorage set-config mds.failover.budget=15000 || { cat /tmp/mds.log; exit 1; }
    }
    start() { : >/tmp/agent; pstorage agent -a 127.0.0.1 >/tmp/agent 2>&1 & echo $! >/tmp/agent.pid; }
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
        "modprobe softdog; create
         start; await 'grep -q joined /tmp/agent'; is state inactive
         pstorage ha add clock --no-wait -- sleep 9999; await 'grep -q clock-process.succeeded /tmp/agent'
         is state active; is timeout 13",
    )?;
    step("pstorage set-config mds.failover.budget=12000; await 'is timeout 11'")?;
    // Outlasts the timeout.
    step("sleep 13; stop; is state inactive")?;
    step("start; await 'grep -q clock-process.succeeded /tmp/agent'; is state active")?;
    let hang = step("kill -STOP $(guard); sleep 60");
    ensure!(hang.is_err() && machine.log().contains("softdog: Initiating system reboot"), "no reset: {hang:?}");
    drop(machine);

    let mut machine = Machine::start(&image, &Options { memory_mib: 768, ..Options::default() })?;
    let script = "modprobe softdog nowayout=1; rm -rf /etc/pstorage /var/lib/pstorage; create
         start; await 'grep -q joined /tmp/agent'
         pstorage ha add clock --no-wait -- sleep 9999; await 'grep -q clock-process.succeeded /tmp/agent'
         grep nowayout=0 /tmp/agent; is state inactive";
    machine.run_ok(&format!("{FUNCTIONS}\n{script}"), TIMEOUT)?;
    drop(machine);
    work_dir.remove()?;
    Ok("softdog follows the budget, stops with the manager, resets the host if the guard hangs, and is refused with nowayout".into())
}
