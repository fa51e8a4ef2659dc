//! The drivers that survive a restart of their process, in a guest with Debian's kernel.

use anyhow::{Context, Result};
use guest::{Image, Machine, Options, TIMEOUT};
use std::net::SocketAddr;
use testkit::manual_cluster::NAME;

/// Writes through one descriptor across a kill of the device's process, and then lets another node take the paused device.
const SCRIPT: &str = r#"
pve() { pstorage proxmox --storage fast --pve-node one "$@"; }
link=/run/pstorage/proxmox/$PSTORAGE_NAME/fast.$disk
crash() { kill -9 $(pstorage showmapped --json | sed 's/.*"pid":\([0-9]*\).*/\1/'); }
pstorage proxmox monitor >>/tmp/monitor 2>&1 &
monitor=$!
pve create $disk --size 8M
pve activate $disk $options
readlink $link | grep $device
exec 3<>$link
crash
echo first | dd of=$link bs=4096 conv=sync,fsync
pstorage volume export fast.$disk - | head -c 5 | grep first
[ $device = ublk ] || { pve resize $disk --size 16M; [ $(blockdev --getsize64 $link) = 16777216 ]; }
kill $monitor
crash
pstorage volume attach fast.$disk --to pve:two --force
pstorage proxmox monitor >>/tmp/monitor 2>&1 3<&- &
monitor=$!
if echo later | dd of=$link bs=4096 conv=sync,fsync; then exit 1; fi
exec 3<&-
while [ -L $link ]; do sleep 1; done
pstorage volume export fast.$disk - | head -c 5 | grep first
kill $monitor
"#;

#[test]
#[ignore = "boots a guest; run `cargo xtask soak proxmox`"]
fn the_monitor_resumes_paused_devices_unless_they_are_fenced() -> Result<()> {
    let cluster = crate::cluster("pve-kernel", 1, 1, "1:1")?;
    let status = cluster.json("status")?;
    let server: SocketAddr = status["report"]["cs"][0]["addr"].as_str().context("no chunk server")?.parse()?;
    let (host_address, host_ports) = (cluster.address(1), vec![2510, 2511, server.port()]);
    let options = Options { memory_mib: 768, host_address, host_ports, ..Options::default() };
    let mut machine = Machine::start(&Image::build(&cluster.path("guest"), &[cluster.program()])?, &options)?;
    let config = format!("/etc/pstorage/clusters/{NAME}");
    let set_up =
        format!("mkdir -p {config} /etc/pve; touch /etc/pve/local; echo {host_address}:2510 >{config}/bs.list");
    machine.run_ok(&set_up, TIMEOUT)?;
    for variables in ["disk=vm-1-a device=nbd options=--driver=nbd", "disk=vm-1-b device=ublk options=--driver=ublk"] {
        let result = machine.run_ok(&format!("set -x; export PSTORAGE_NAME={NAME}; {variables}{SCRIPT}"), TIMEOUT);
        result.with_context(|| machine.run_ok("cat /tmp/monitor", TIMEOUT).unwrap_or_default())?;
    }
    machine.quit()
}
