//! Tests what acts on all servers of a host, when one of their disks is unusable: `list-services`, `service` and
//! purging the package.

use crate::fixture::{Fixture, program};
use std::process::Command;
use testkit::prerequisite::{can_mount, has_device, has_root};

/// Runs a script in namespaces of its own, so that no mount or process outlives it.
fn run(name: &str, script: &str) {
    let fx = Fixture::new(name);
    let mut shell = Command::new("timeout");
    shell.args(["-s", "KILL", "120", "unshare", "-nmpf", "--kill-child", "--mount-proc", "sh", "-exc"]);
    shell.arg(format!("ip link set lo up; mount -t tmpfs shm /dev/shm; PATH=$PATH:/sbin:/usr/sbin\n{script}"));
    shell.current_dir(fx.path("")).env("P", program()).env("SOURCE", testkit::tools::workspace());
    let output = shell.env("PSTORAGE_FIND_BY", "list").env("PSTORAGE_NAME", "host").output().unwrap();
    let text = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&text));
}

#[test]
fn an_unusable_disk_does_not_hide_the_other_servers() {
    if can_mount() && has_device("/dev/loop-control") {
        run("dead-disk", include_str!("dead_disk.sh"));
    }
}

#[test]
fn purging_keeps_the_key_while_data_may_need_it() {
    if has_root() {
        run("purge", include_str!("purge.sh"));
    }
}
