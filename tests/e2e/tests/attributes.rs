//! Tests changes to existing files: replica counts through the command line, and timestamps through a mount.

#[allow(dead_code, reason = "other tests use the rest of the fixture")]
mod fixture;

use fixture::{PATIENCE, Yard};
use nix::fcntl::AT_FDCWD;
use nix::sys::stat::UtimensatFlags::FollowSymlink;
use nix::sys::stat::utimensat;
use nix::sys::time::TimeSpec;
use std::fs;
use std::time::Duration;
use testkit::process::wait_until;

const NAME: &str = "layouts";

/// Returns the number of replicas of each chunk of a file.
fn copies(fx: &Yard, path: &str) -> Vec<usize> {
    let output = fx.ask(NAME, 0, &["fs", "info", "--json", path]).good().text;
    let v: serde_json::Value = serde_json::from_str(&output).unwrap();
    v["chunks"].as_array().unwrap().iter().map(|c| c["copies"].as_array().unwrap().len()).collect()
}

#[test]
fn replicas_are_added_and_removed_when_the_layout_changes() {
    let mut fx = Yard::new("layouts");
    fx.found(NAME, "mds", 0);
    for (i, cs) in ["cs1", "cs2", "cs3"].into_iter().enumerate() {
        fx.make_cs(NAME, cs, 0, i + 1).good();
        fx.start(cs, &["csd", "-r", cs], "is listening on");
    }
    fx.wait_servers(NAME, 0, 3);
    fs::create_dir(fx.at("in")).unwrap();
    let content: Vec<u8> = (0..3_000_000u32).flat_map(u32::to_le_bytes).collect();
    fs::write(fx.at("in/image"), &content).unwrap();
    fx.ask(NAME, 0, &["set-attr", "-p", "/", "chunk-size=4M"]).good();
    fx.ask(NAME, 0, &["fs", "put", "-r", "in", "/vms"]).good();
    assert_eq!(copies(&fx, "/vms/image"), [1, 1, 1]);

    for (wanted, n) in [("replicas=3:2", 3), ("replicas=2", 2)] {
        let output = fx.ask(NAME, 0, &["set-attr", "-p", "-R", "/vms", wanted]).good().text;
        assert!(output.contains("changed: 2"), "{output}");
        wait_until(wanted, PATIENCE, || copies(&fx, "/vms/image") == [n; 3]).unwrap();
        fx.ask(NAME, 0, &["fs", "get", "/vms/image", "out"]).good();
        assert!(fs::read(fx.at("out")).unwrap() == content, "the content changed with {wanted}");
        fs::remove_file(fx.at("out")).unwrap();
    }
    let output = fx.ask(NAME, 0, &["get-attr", "-p", "/vms/image"]).good().text;
    assert!(output.contains("replicas=2:1") && output.contains("chunk-size=4194304"), "{output}");
    let output = fx.ask(NAME, 0, &["get-attr", "-p", "/"]).good().text;
    assert!(output.contains("replicas=1:1"), "files outside the directory must not change: {output}");

    let output = fx.ask(NAME, 0, &["set-attr", "-p", "/vms", "replicas=5"]).good().text;
    assert!(output.contains("5 replicas are requested but only 3 chunk servers are running"), "{output}");
    fx.ask(NAME, 0, &["set-attr", "-p", "/vms/image", "chunk-size=1M"]).refused(&["/vms/image", "it already has data"]);
    fx.ask(NAME, 0, &["set-attr", "-p", "/vms", "copies=2"]).refused(&["`copies`", "replicas"]);
    fx.ask(NAME, 0, &["set-attr", "-p", "/nix", "replicas=2"]).refused(&["`/nix`"]);
    fx.call(&["set-attr", "in", "replicas=2"]).refused(&["`in`", "not on a pstorage mount"]);
}

#[test]
fn paused_job_waits_and_deleted_data_is_recoverable_from_the_trash() {
    let mut fx = Yard::new("jobs");
    fx.found(NAME, "mds", 0);
    for (i, cs) in ["cs1", "cs2"].into_iter().enumerate() {
        fx.make_cs(NAME, cs, 0, i + 1).good();
        fx.start(cs, &["csd", "-r", cs], "is listening on");
    }
    fx.wait_servers(NAME, 0, 2);
    let content: Vec<u8> = (0..1u32 << 19).flat_map(u32::to_le_bytes).collect();
    fs::write(fx.at("image"), &content).unwrap();
    let run = |words: &str| fx.ask(NAME, 0, &words.split(' ').collect::<Vec<_>>()).text;
    run("fs put image /image");
    run("jobs pause replicate");
    assert!(run("set-attr -p /image replicas=2 tier=3").contains("make-cs -t 3"));
    wait_until("the pending job", PATIENCE, || run("jobs").contains("2.0 MiB")).unwrap();
    assert!(run("status").contains("jobs resume replicate"));
    assert_eq!(copies(&fx, "/image"), [1]);
    run("jobs resume");
    assert!(run("jobs wait").contains("No job"));
    assert_eq!(copies(&fx, "/image"), [2]);

    run("fs rm /image");
    wait_until("the trash", PATIENCE, || run("status --json").matches("\"trash\":2097152").count() == 2).unwrap();
    fx.call(&["trash", "-r", "cs1"]).refused(&["in use", "service csd stop"]);
    fx.stop("cs1");
    let before = fs::read(fx.at("cs1/store/super")).unwrap();
    fx.call(&["trash", "-r", "cs1", "--to", "out"]).good();
    let rescued: Vec<_> = fs::read_dir(fx.at("out")).unwrap().map(|e| fs::read(e.unwrap().path()).unwrap()).collect();
    assert!(rescued == [content] && fs::read(fx.at("cs1/store/super")).unwrap() == before);
}

/// A file's writer sets its timestamps locally, except for `UTIME_NOW`, which takes the time from the metadata cluster.
#[test]
fn touch_sets_the_current_time() {
    if !nix::unistd::geteuid().is_root() {
        return eprintln!("skipped: mounting needs root");
    }
    let mut fx = Yard::new("touched");
    fx.found(NAME, "mds", 0);
    fs::create_dir(fx.at("mnt")).unwrap();
    let address = fx.address(0).to_string();
    fx.start("mount", &["-c", NAME, "-b", &address, "mount", "-f", "mnt"], "mounted");
    let path = fx.at("mnt/file");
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
    drop(file);
    fx.stop("mount");
}
