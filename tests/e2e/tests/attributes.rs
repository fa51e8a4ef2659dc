//! What is asked of files that exist: more copies and fewer by the commands that people use, other times on a mount.

#[allow(dead_code, reason = "other tests use the rest of the yard")]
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

/// Copies of each chunk of a file.
fn copies(y: &Yard, path: &str) -> Vec<usize> {
    let said = y.ask(NAME, 0, &["fs", "info", "--json", path]).good().text;
    let v: serde_json::Value = serde_json::from_str(&said).unwrap();
    v["chunks"].as_array().unwrap().iter().map(|c| c["copies"].as_array().unwrap().len()).collect()
}

#[test]
fn copies_come_and_go_as_files_want_them() {
    let mut y = Yard::new("layouts");
    y.found(NAME, "mds", 0);
    for (i, cs) in ["cs1", "cs2", "cs3"].into_iter().enumerate() {
        y.make_cs(NAME, cs, 0, i + 1).good();
        y.start(cs, &["csd", "-r", cs], "listens at");
    }
    y.wait_servers(NAME, 0, 3);
    fs::create_dir(y.at("in")).unwrap();
    let content: Vec<u8> = (0..3_000_000u32).flat_map(u32::to_le_bytes).collect();
    fs::write(y.at("in/image"), &content).unwrap();
    y.ask(NAME, 0, &["set-attr", "-p", "/", "chunk-size=4M"]).good();
    y.ask(NAME, 0, &["fs", "put", "-r", "in", "/vms"]).good();
    assert_eq!(copies(&y, "/vms/image"), [1, 1, 1]);

    for (wanted, n) in [("replicas=3:2", 3), ("replicas=2", 2)] {
        let said = y.ask(NAME, 0, &["set-attr", "-p", "-R", "/vms", wanted]).good().text;
        assert!(said.contains("changed: 2"), "{said}");
        wait_until(wanted, PATIENCE, || copies(&y, "/vms/image") == [n; 3]).unwrap();
        y.ask(NAME, 0, &["fs", "get", "/vms/image", "out"]).good();
        assert!(fs::read(y.at("out")).unwrap() == content, "the content is another one with {wanted}");
        fs::remove_file(y.at("out")).unwrap();
    }
    let said = y.ask(NAME, 0, &["get-attr", "-p", "/vms/image"]).good().text;
    assert!(said.contains("replicas=2:1") && said.contains("chunk-size=4194304"), "{said}");
    let said = y.ask(NAME, 0, &["get-attr", "-p", "/"]).good().text;
    assert!(said.contains("replicas=1:1"), "only what is below the folder was changed: {said}");

    let said = y.ask(NAME, 0, &["set-attr", "-p", "/vms", "replicas=5"]).good().text;
    assert!(said.contains("5 copies are wanted, and 3 chunk servers run"), "{said}");
    y.ask(NAME, 0, &["set-attr", "-p", "/vms/image", "chunk-size=1M"]).refused(&["/vms/image", "stay as they are"]);
    y.ask(NAME, 0, &["set-attr", "-p", "/vms", "copies=2"]).refused(&["`copies`", "replicas"]);
    y.ask(NAME, 0, &["set-attr", "-p", "/nix", "replicas=2"]).refused(&["`/nix`"]);
    y.call(&["set-attr", "in", "replicas=2"]).refused(&["`in`", "no mount"]);
}

#[test]
fn a_job_waits_while_it_is_paused_and_what_was_removed_can_be_rescued() {
    let mut y = Yard::new("jobs");
    y.found(NAME, "mds", 0);
    for (i, cs) in ["cs1", "cs2"].into_iter().enumerate() {
        y.make_cs(NAME, cs, 0, i + 1).good();
        y.start(cs, &["csd", "-r", cs], "listens at");
    }
    y.wait_servers(NAME, 0, 2);
    let content: Vec<u8> = (0..1u32 << 19).flat_map(u32::to_le_bytes).collect();
    fs::write(y.at("image"), &content).unwrap();
    let says = |words: &str| y.ask(NAME, 0, &words.split(' ').collect::<Vec<_>>()).text;
    says("fs put image /image");
    says("jobs pause replicate");
    assert!(says("set-attr -p /image replicas=2 tier=3").contains("make-cs -t 3"));
    wait_until("a count", PATIENCE, || says("jobs").contains("2.0 MiB")).unwrap();
    assert!(says("status").contains("jobs resume replicate"));
    assert_eq!(copies(&y, "/image"), [1]);
    says("jobs resume");
    assert!(says("jobs wait").contains("No job"));
    assert_eq!(copies(&y, "/image"), [2]);

    says("fs rm /image");
    wait_until("the trash", PATIENCE, || says("status --json").matches("\"trash\":2097152").count() == 2).unwrap();
    y.call(&["trash", "-r", "cs1"]).refused(&["in use", "service csd stop"]);
    y.stop("cs1");
    let before = fs::read(y.at("cs1/store/super")).unwrap();
    y.call(&["trash", "-r", "cs1", "--to", "out"]).good();
    let rescued: Vec<_> = fs::read_dir(y.at("out")).unwrap().map(|e| fs::read(e.unwrap().path()).unwrap()).collect();
    assert!(rescued == [content] && fs::read(y.at("cs1/store/super")).unwrap() == before);
}

/// The writer of a file knows its time better than the group, unless it asks the group what time it is.
#[test]
fn a_touched_file_is_as_young_as_that() {
    if !nix::unistd::geteuid().is_root() {
        return eprintln!("skipped: mounting needs root");
    }
    let mut y = Yard::new("touched");
    y.found(NAME, "mds", 0);
    fs::create_dir(y.at("mnt")).unwrap();
    let address = y.address(0).to_string();
    y.start("mount", &["-c", NAME, "-b", &address, "mount", "-f", "mnt"], "mounted");
    let path = y.at("mnt/file");
    let file = fs::File::create(&path).unwrap();
    let modified = || fs::metadata(&path).unwrap().modified().unwrap();
    let touch = || utimensat(AT_FDCWD, &path, &TimeSpec::UTIME_NOW, &TimeSpec::UTIME_NOW, FollowSymlink).unwrap();
    let born = modified();
    std::thread::sleep(Duration::from_millis(20));
    touch();
    let touched = modified();
    assert!(touched > born, "touched after {born:?}, and still as old");
    let future = touched + Duration::from_secs(100_000);
    file.set_modified(future).unwrap();
    assert_eq!(modified(), future);
    touch();
    assert!(modified() < future && modified() > born, "{:?} is not now", modified());
    drop(file);
    y.stop("mount");
}
