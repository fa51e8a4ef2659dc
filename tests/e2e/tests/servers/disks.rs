//! Tests `disk` on loop devices: what it refuses, its repetition after a kill, SMART, and the replacement of a dead disk.

use testkit::prerequisite::{has_device, has_root};

fn run(name: &str, script: &str) {
    if has_root() && has_device("/dev/loop-control") {
        crate::host_services::run(name, &[include_str!("disks/hosts.sh"), script].concat());
    }
}

#[test]
fn only_empty_disks_are_added_and_an_interrupted_command_can_be_repeated() {
    run("disk-add", include_str!("disks/add.sh"));
}

#[test]
fn a_dead_disk_and_a_failing_one_are_replaced_under_load() {
    run("disk-replace", include_str!("disks/replace.sh"));
}
