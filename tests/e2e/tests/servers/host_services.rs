//! Tests what acts on all servers of a host: the systemd units, and, when a disk is unusable, `list-services`, `service`,
//! `make-report` and purging the package.

use crate::fixture::{Fixture, program};
use std::path::Path;
use std::process::Command;
use testkit::prerequisite::{can_mount, has, has_device, has_root};

/// Runs a script in namespaces of its own, so that no mount or process outlives it.
pub fn run(name: &str, script: &str) {
    let fx = Fixture::new(name);
    let mut shell = Command::new("timeout");
    shell.args(["-s", "KILL", "480", "unshare", "-nmpf", "--kill-child", "--mount-proc", "sh", "-exc"]);
    shell.arg(format!("ip link set lo up; mount -t tmpfs shm /dev/shm; PATH=$PATH:/sbin:/usr/sbin\n{script}"));
    shell.current_dir(fx.path("")).env("P", program()).env("SOURCE", testkit::tools::workspace());
    let output = shell.env("PSTORAGE_FIND_BY", "list").env("PSTORAGE_NAME", "host").output().unwrap();
    let [text, trace] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    let last = &trace[trace.rmatch_indices('\n').nth(20).map_or(0, |(at, _)| at)..];
    assert!(
        output.status.success(),
        "the script ended with {} after:{last}\nits whole output:\n{text}{trace}",
        output.status
    );
}

#[test]
fn an_unusable_disk_does_not_hide_the_other_servers() {
    if can_mount() && has_device("/dev/loop-control") {
        run("dead-disk", include_str!("dead_disk.sh"));
    }
}

#[test]
#[ignore = "makes `sync` hang for all other tests; run by `cargo xtask soak hanging-disk`"]
fn a_hanging_disk_blocks_neither_the_reads_nor_the_exit_of_a_gateway() {
    if can_mount() && has_device("/dev/loop-control") {
        run("hanging-disk", include_str!("hanging_disk.sh"));
    }
}

#[test]
fn the_first_steps_of_the_readme_work_as_printed() {
    if can_mount() {
        run("readme", include_str!("readme.sh"));
    }
}

#[test]
fn purging_keeps_the_key_while_data_may_need_it() {
    if has_root() {
        run("purge", include_str!("purge.sh"));
    }
}

#[test]
fn systemd_keeps_the_order_of_the_units_when_one_fails_or_crashes() {
    if has_root() && has("systemd", Path::new("/lib/systemd/systemd").exists()) {
        run("unit-order", include_str!("unit_order.sh"));
    }
}

#[test]
fn servers_migrate_to_the_service_user() {
    if has_root() {
        run("service-user", concat!(include_str!("service_user.sh"), include_str!("directory_target.sh")));
    }
}

#[test]
fn sandboxed_services_cannot_write_their_configuration() -> anyhow::Result<()> {
    let fx = Fixture::new("units");
    let cluster = fx.path("etc/clusters/mycl");
    std::fs::create_dir_all(&cluster)?;
    fx.run(&["generate-units", "generated", "early", "late"]).assert_success();
    for entry in std::fs::read_dir(testkit::tools::workspace().join("package/systemd"))? {
        let entry = entry?;
        let (name, unit) = (entry.file_name().display().to_string(), std::fs::read_to_string(entry.path())?);
        if !unit.contains("\nProtectSystem=strict\n") {
            continue;
        }
        let writable =
            unit.lines().filter_map(|line| line.strip_prefix("ReadWritePaths=")).flat_map(str::split_whitespace);
        for path in writable.filter(|path| path.contains("/etc")) {
            assert!(path.starts_with("-/etc/pstorage/clusters"), "{name} can write {path}");
        }
        let drop_in = std::fs::read_to_string(fx.path(&format!("generated/{name}.d/50-configuration.conf")))?;
        for file in ["bs.list", "web-tokens.json"] {
            assert!(drop_in.contains(&format!("ReadOnlyPaths=\"-{}\"\n", cluster.join(file).display())), "{drop_in}");
        }
    }
    Ok(())
}
