//! Runs the scripts of the `blockdev` crate's tests with the kernel's ublk and NBD drivers.

use anyhow::{Context, Result, ensure};
use guest::{Image, Machine, Options, TIMEOUT};

macro_rules! script {
    ($name:literal) => {
        ($name, include_str!(concat!("../../../../crates/frontends/blockdev/tests/devices/", $name, ".sh")))
    };
}

/// The first driver that the kernel offers is used, and its module is loaded.
const CHOICE: &str = r#"
truncate -s 1M disk
for driver in ublk nbd loop; do
    : >ready
    "$MAP" "$DIR/run" map vol disk >ready 2>>daemon.log &
    daemon=$!
    await has_started
    prints "\"driver\":\"$driver\"" tool list
    tool unmap vol
    reap
    case $driver in
    ublk) rm /dev/ublk-control ;;
    nbd) rm /dev/nbd* ;;
    loop) rm /dev/loop-control ;;
    esac
done
refuses 'cannot create a block device (ublk: ' tool map vol disk
rmmod ublk_drv nbd loop
modprobe loop
"#;

#[test]
#[ignore = "downloads a kernel and boots it; needs `cargo build --package blockdev --examples`"]
fn ublk_and_nbd_devices_carry_ext4_and_survive_their_daemon() -> Result<()> {
    let program = crate::build_directory::profile_directory()?.join("examples/map_file");
    ensure!(program.exists(), "run `cargo build --package blockdev --examples` first");
    let dir = std::env::temp_dir().join(format!("guest-block-devices-{}", std::process::id()));
    let image = Image::build(&dir, &[&program])?;
    let mut machine = Machine::start(&image, &Options { memory_mib: 768, ..Options::default() })?;

    let scripts = [script!("raw"), script!("file_system"), script!("restart")];
    let runs = ["ublk", "nbd"].into_iter().flat_map(|driver| scripts.map(|script| (driver, script)));
    let loop_runs = [scripts[0], script!("loop_crash")].map(|script| ("loop", script));
    for (driver, (name, script)) in [("any", ("choice", CHOICE))].into_iter().chain(runs).chain(loop_runs) {
        println!("running {name} with {driver}");
        let setup = format!("MAP=/usr/local/bin/map_file DRIVER={driver} DIR=/tmp/{name}-{driver}; mkdir $DIR");
        let prelude = script!("prelude").1;
        machine
            .run_ok(&format!("{setup}\n{prelude}\n{script}\ncd /; rm -r $DIR"), TIMEOUT)
            .with_context(|| format!("{name} has failed with {driver}"))?;
    }
    let complaints = machine.run("dmesg | grep -A20 -E 'WARNING:|BUG:|Oops|EXT4-fs error|Double reply'", TIMEOUT)?;
    assert_eq!(complaints.text, "");
    machine.power_off()?;
    Ok(std::fs::remove_dir_all(dir)?)
}
