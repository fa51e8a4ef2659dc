//! Tests changes to existing files: replica counts through the command line, and the attributes that a mount shows.

use crate::fixture::{Fixture, TIMEOUT};
use nix::fcntl::AT_FDCWD;
use nix::sys::stat::UtimensatFlags::FollowSymlink;
use nix::sys::stat::utimensat;
use nix::sys::time::TimeSpec;
use std::fs;
use std::time::Duration;
use testkit::process::wait_until;

const NAME: &str = "layouts";

/// Returns the number of replicas of each chunk of a file.
fn replica_counts(fx: &Fixture, path: &str) -> Vec<usize> {
    let output = fx.run_on_cluster(NAME, 0, &["fs", "info", "--json", path]).assert_success().text;
    let v: serde_json::Value = serde_json::from_str(&output).unwrap();
    v["chunks"].as_array().unwrap().iter().map(|c| c["copies"].as_array().unwrap().len()).collect()
}

#[test]
fn replicas_are_added_and_removed_when_the_layout_changes() {
    let mut fx = Fixture::new("layouts");
    fx.create_cluster(NAME, "mds", 0);
    for (i, cs) in ["cs1", "cs2", "cs3"].into_iter().enumerate() {
        fx.make_cs(NAME, cs, 0, i + 1).assert_success();
        fx.start(cs, &["csd", "-r", cs], "is listening on");
    }
    fx.wait_servers(NAME, 0, 3);
    fs::create_dir(fx.path("in")).unwrap();
    let content: Vec<u8> = (0..3_000_000u32).flat_map(u32::to_le_bytes).collect();
    fs::write(fx.path("in/image"), &content).unwrap();
    fx.run_on_cluster(NAME, 0, &["set-attr", "-p", "/", "chunk-size=4M"]).assert_success();
    fx.run_on_cluster(NAME, 0, &["fs", "put", "-r", "in", "/vms"]).assert_success();
    assert_eq!(replica_counts(&fx, "/vms/image"), [1, 1, 1]);

    for (wanted, n) in [("replicas=3:2", 3), ("replicas=2", 2)] {
        let output = fx.run_on_cluster(NAME, 0, &["set-attr", "-p", "-R", "/vms", wanted]).assert_success().text;
        assert!(output.contains("changed: 2"), "{output}");
        wait_until(wanted, TIMEOUT, || replica_counts(&fx, "/vms/image") == [n; 3]).unwrap();
        fx.run_on_cluster(NAME, 0, &["fs", "get", "/vms/image", "out"]).assert_success();
        assert!(fs::read(fx.path("out")).unwrap() == content, "the content changed with {wanted}");
        fs::remove_file(fx.path("out")).unwrap();
    }
    let output = fx.run_on_cluster(NAME, 0, &["get-attr", "-p", "/vms/image"]).assert_success().text;
    assert!(output.contains("replicas=2:1") && output.contains("chunk-size=4194304"), "{output}");
    let output = fx.run_on_cluster(NAME, 0, &["get-attr", "-p", "/"]).assert_success().text;
    assert!(output.contains("replicas=1:1"), "files outside the directory must not change: {output}");

    let output = fx.run_on_cluster(NAME, 0, &["set-attr", "-p", "/vms", "replicas=5"]).assert_success().text;
    assert!(output.contains("5 replicas are requested but only 3 chunk servers are running"), "{output}");
    fx.run_on_cluster(NAME, 0, &["set-attr", "-p", "/vms/image", "chunk-size=1M"])
        .assert_error(&["/vms/image", "it already has data"]);
    fx.run_on_cluster(NAME, 0, &["set-attr", "-p", "/vms", "copies=2"]).assert_error(&["`copies`", "replicas"]);
    fx.run_on_cluster(NAME, 0, &["set-attr", "-p", "/nix", "replicas=2"]).assert_error(&["`/nix`"]);
    fx.run(&["set-attr", "in", "replicas=2"]).assert_error(&["`in`", "not on a pstorage mount"]);
}

#[test]
fn paused_job_waits_and_deleted_data_is_recoverable_from_the_trash() {
    let mut fx = Fixture::new("jobs");
    fx.create_cluster(NAME, "mds", 0);
    for (i, cs) in ["cs1", "cs2"].into_iter().enumerate() {
        fx.make_cs(NAME, cs, 0, i + 1).assert_success();
        fx.start(cs, &["csd", "-r", cs], "is listening on");
    }
    fx.wait_servers(NAME, 0, 2);
    let content: Vec<u8> = (0..1u32 << 19).flat_map(u32::to_le_bytes).collect();
    fs::write(fx.path("image"), &content).unwrap();
    let run = |words: &str| fx.run_on_cluster(NAME, 0, &words.split(' ').collect::<Vec<_>>()).text;
    run("fs put image /image");
    run("jobs pause replicate");
    assert!(run("set-attr -p /image replicas=2 tier=3").contains("cs create -t 3"));
    wait_until("the pending job", TIMEOUT, || run("jobs").contains("2.0 MiB")).unwrap();
    assert!(run("status").contains("jobs resume replicate"));
    assert_eq!(replica_counts(&fx, "/image"), [1]);
    run("jobs resume");
    assert!(run("jobs wait").contains("No job"));
    assert_eq!(replica_counts(&fx, "/image"), [2]);

    run("fs rm /image");
    wait_until("the trash", TIMEOUT, || run("status --json").matches("\"trash\":2097152").count() == 2).unwrap();
    fx.run(&["trash", "-r", "cs1"]).assert_error(&["in use", "service csd stop"]);
    fx.stop("cs1");
    let before = fs::read(fx.path("cs1/store/super")).unwrap();
    fx.run(&["trash", "-r", "cs1", "--to", "out"]).assert_success();
    let rescued: Vec<_> = fs::read_dir(fx.path("out")).unwrap().map(|e| fs::read(e.unwrap().path()).unwrap()).collect();
    assert!(rescued == [content] && fs::read(fx.path("cs1/store/super")).unwrap() == before);
}

/// A file's writer sets its timestamps locally, except for `UTIME_NOW`, which takes the time from the metadata cluster.
#[test]
fn touch_sets_the_current_time() {
    if !testkit::prerequisite::can_mount() {
        return;
    }
    let mut fx = Fixture::new("touched");
    fx.create_cluster(NAME, "mds", 0);
    fs::create_dir(fx.path("mnt")).unwrap();
    let address = fx.address(0).to_string();
    fx.start("mount", &["-c", NAME, "-b", &address, "mount", "-f", "mnt"], "mounted");
    let path = fx.path("mnt/file");
    let file = fs::File::create(&path).unwrap();
    let modified = || fs::metadata(&path).unwrap().modified().unwrap();
    let touch = || utimensat(AT_FDCWD, &path, &TimeSpec::UTIME_NOW, &TimeSpec::UTIME_NOW, FollowSymlink).unwrap();
    let created = modified();
    std::thread::sleep(Duration::from_millis(20));
    touch();
    let touched = modified();
    assert!(touched > created, "touch did not advance the modification time from {created:?}");
    let future = touched + Duration::from_secs(100_000);
    file.set_modified(future).unwrap();
    assert_eq!(modified(), future);
    touch();
    assert!(modified() < future && modified() > created, "{:?} is not the current time", modified());
    for offset in [0, 5] {
        file.set_modified(future).unwrap();
        std::os::unix::fs::FileExt::write_all_at(&file, b"text", offset).unwrap();
        assert!(modified() < future && modified() > created, "a write has left the time at {:?}", modified());
    }
    drop(file);
    fx.stop("mount");
}
