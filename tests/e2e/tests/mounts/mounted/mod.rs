//! Runs the scripts in this directory against two mounts of one cluster.

use crate::fixture::{Fixture, TIMEOUT, program};
use nix::libc::{
    SYS_mmap, SYS_mount_setattr, SYS_move_mount, SYS_name_to_handle_at, SYS_open_by_handle_at, SYS_open_tree, SYS_read,
};
use std::fs;
use std::process::Command;
use testkit::process::Process;

const NAME: &str = "mounted";
const SCRIPTS: [(&str, &str); 15] = [
    ("acls", include_str!("acls.sh")),
    ("allocation", include_str!("allocation.sh")),
    ("containers", include_str!("containers.sh")),
    ("directory-snapshots", include_str!("directory_snapshots.sh")),
    ("export", include_str!("export.sh")),
    ("flags", include_str!("flags.sh")),
    ("moved_directories", include_str!("moved_directories.sh")),
    ("options", include_str!("options.sh")),
    ("owner_quotas", include_str!("owner_quotas.sh")),
    ("privileges", include_str!("privileges.sh")),
    ("quotas", include_str!("quotas.sh")),
    ("snapshots", include_str!("snapshots.sh")),
    ("sparse_files", include_str!("sparse_files.sh")),
    ("times", include_str!("times.sh")),
    ("writeback", include_str!("writeback.sh")),
];

#[test]
fn containers_backups_and_nfs_find_what_they_need() {
    if !testkit::prerequisite::can_mount() {
        return;
    }
    let mut fx = Fixture::new(NAME);
    fx.create_cluster(NAME, "mds", 0);
    fx.make_cs(NAME, "cs", 0, 1).assert_success();
    fx.start("cs", &["csd", "-r", "cs"], "is listening on");
    fx.wait_servers(NAME, 0, 1);
    let config = fx.path(&format!("etc/clusters/{NAME}"));
    fs::create_dir_all(&config).unwrap();
    fs::write(config.join("bs.list"), format!("{}:2510\n", fx.address(0))).unwrap();
    for mount in ["a", "b"] {
        fs::create_dir(fx.path(mount)).unwrap();
        fx.start(mount, &["-c", NAME, "mount", "-f", mount], "mounted");
    }
    let calls = [
        SYS_open_tree,
        SYS_mount_setattr,
        SYS_move_mount,
        SYS_name_to_handle_at,
        SYS_open_by_handle_at,
        SYS_mmap,
        SYS_read,
    ];
    let running = SCRIPTS.map(|(name, script)| {
        // What a script mounts ends with its namespaces.
        let mut shell = Command::new("unshare");
        shell.args(["--mount", "--pid", "--kill-child", "--mount-proc", "sh", "-exc"]);
        shell
            .arg([include_str!("common.sh"), script].concat())
            .arg(name)
            .arg(program())
            .args(calls.map(|n| n.to_string()));
        shell.envs(fx.command(&[]).get_envs().filter_map(|(name, value)| Some((name, value?))));
        shell.env("PSTORAGE_NAME", NAME).env("LC_ALL", "C").current_dir(fx.path(""));
        Process::start(name, shell, &fx.path(&format!("{name}.log"))).unwrap()
    });
    let failure = |mut script: Process| {
        let status = script.wait(4 * TIMEOUT);
        (!status.as_ref().is_ok_and(|s| s.success()))
            .then(|| format!("{}: {status:?}\n{}", script.name(), script.output().unwrap()))
    };
    let failures: Vec<String> = running.into_iter().filter_map(failure).collect();
    fx.stop("a");
    fx.stop("b");
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
