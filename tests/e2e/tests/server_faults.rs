//! Servers whose directories are restored, cloned or deleted, or whose host limits them.

#[allow(dead_code)]
mod fixture;

use fixture::{PATIENCE, Said, Yard};
use serde_json::Value;
use std::fs;
use std::process::Command;
use testkit::process::{Process, wait_until};

const NAME: &str = "faults";
/// Short files are stored in the metadata, so content is repeated until it needs a chunk.
const REPEAT: usize = 1 << 15;
const READY: &str = "listens at";

fn ask(y: &Yard, args: &[&str]) -> Said {
    y.ask(NAME, 0, args)
}
fn json(y: &Yard, args: &[&str]) -> Value {
    let text = ask(y, args).text;
    text.lines().find_map(|l| serde_json::from_str(l).ok()).unwrap_or_else(|| panic!("{args:?}: {text}"))
}
fn run(y: &Yard, program: &str, args: &[&str]) {
    assert!(Command::new(program).args(args).current_dir(y.at("")).status().unwrap().success(), "{program} {args:?}");
}
fn start(y: &mut Yard, dir: &str) {
    y.start(dir, &["csd", "-r", dir], READY);
}
fn wait_for_event(y: &Yard, text: &str) {
    wait_until(text, PATIENCE, || ask(y, &["get-event"]).text.contains(text)).unwrap();
}
fn wait_healthy(y: &Yard) {
    wait_until("a healthy cluster", PATIENCE, || ask(y, &["status"]).code == Some(0)).unwrap();
}

/// A metadata server, and chunk servers in `dirs` that are made but not started.
fn made(mut y: Yard, replicas: &str, dirs: &[&str]) -> Yard {
    let address = y.address(0).to_string();
    y.call(&["-c", NAME, "make-mds", "-I", "-a", &address, "-r", "mds", "--replicas", replicas]).good();
    y.start("mds", &["mdsd", "-r", "mds"], "leading in term");
    for dir in dirs {
        let sizes = ["--journal", "72", "--segment", "8", "--ring", "1", "--cache", "1"];
        let host = dir.replace('/', "-");
        ask(&y, &[&["make-cs", "-a", &address, "-r", dir, "--host", &host][..], &sizes].concat()).good();
    }
    y
}
fn cluster(test: &str, replicas: &str, dirs: &[&str]) -> Yard {
    let mut y = made(Yard::new(test), replicas, dirs);
    dirs.iter().for_each(|dir| start(&mut y, dir));
    y.wait_servers(NAME, 0, dirs.len());
    wait_healthy(&y);
    y
}
fn put(y: &Yard, path: &str, content: &str) -> Said {
    fs::write(y.at("source"), content.repeat(REPEAT)).unwrap();
    ask(y, &["fs", "put", "-q", "source", path])
}
#[track_caller]
fn assert_content(y: &Yard, path: &str, content: &str) {
    assert!(ask(y, &["fs", "cat", path]).good().text == content.repeat(REPEAT), "{path} has other content");
}

#[test]
fn a_restored_server_is_repaired_and_scrub_compares_its_idle_replicas() {
    let mut y = cluster("restored", "3:2", &["a", "b", "c"]);
    put(&y, "/before", "before the backup").good();
    y.stop("c");
    run(&y, "cp", &["-a", "c", "backup"]);
    start(&mut y, "c");
    y.wait_servers(NAME, 0, 3);
    put(&y, "/after", "after the backup").good();
    wait_healthy(&y);
    ["c", "mds"].into_iter().for_each(|name| y.stop(name));
    fs::remove_dir_all(y.at("c")).unwrap();
    fs::rename(y.at("backup"), y.at("c")).unwrap();
    y.start("mds", &["mdsd", "-r", "mds"], "leading in term");
    start(&mut y, "c");

    wait_for_event(&y, "restored from a backup");
    let mut before = 0;
    wait_until("one scrub compares both chunks", PATIENCE, || {
        let counts = json(&y, &["scrub", "--now", "--wait", "--json"])["all"].clone();
        assert_eq!(counts["differing"], 0);
        let compared = counts["compared"].as_u64().unwrap();
        compared - std::mem::replace(&mut before, compared) >= 2
    })
    .unwrap();
    assert_content(&y, "/after", "after the backup");
}

#[test]
fn a_clone_of_a_running_server_is_refused_and_may_replace_a_stopped_one() {
    let mut y = cluster("cloned", "1", &["a"]);
    put(&y, "/file", "content").good();
    y.stop("a");
    run(&y, "cp", &["-a", "a", "clone"]);
    start(&mut y, "a");
    y.wait_servers(NAME, 0, 1);

    // A cloned machine has its own shared memory.
    let mut clone = Command::new("unshare");
    let product = y.command(&[]);
    clone.args(["-rm", "sh", "-c", "mount -t tmpfs shm /dev/shm && exec \"$0\" csd -r clone"]).arg(fixture::program());
    clone.current_dir(y.at("")).envs(product.get_envs().filter_map(|(k, v)| Some((k, v?))));
    if !Command::new("unshare").args(["-rm", "true"]).status().is_ok_and(|s| s.success()) {
        return eprintln!("skipped: mount namespaces are not permitted");
    }
    let mut clone = Process::start("clone", clone, &y.at("clone.log")).unwrap();
    assert_eq!(clone.wait(PATIENCE).unwrap().code(), Some(1));
    assert!(clone.output().unwrap().contains("is already running at"), "{:?}", clone.output());
    wait_for_event(&y, "a second chunk server with id");
    assert_content(&y, "/file", "content");

    y.stop("a");
    fs::rename(y.at("a"), y.at("moved")).unwrap();
    start(&mut y, "moved");
    assert_content(&y, "/file", "content");
    assert!(!ask(&y, &["get-event"]).text.contains("restored from a backup"));
}

#[test]
fn servers_end_when_their_files_are_deleted_or_replaced() {
    let mut y = cluster("deleted", "2:1", &["a", "b"]);
    fs::remove_dir_all(y.at("a/store")).unwrap();
    run(&y, "cp", &["b/store/super", "super"]);
    fs::rename(y.at("super"), y.at("b/store/super")).unwrap();
    let ends = |y: &mut Yard, name: &str, cause: &str| {
        let process = y.process(name);
        assert_eq!(process.wait(PATIENCE).unwrap().code(), Some(1));
        assert!(process.output().unwrap().contains(cause), "{:?}", process.output());
    };
    ends(&mut y, "a", "was deleted");
    ends(&mut y, "b", "was replaced");
    wait_for_event(&y, "was deleted");
    fs::remove_dir_all(y.at("mds/store")).unwrap();
    ends(&mut y, "mds", "was deleted");
}

#[test]
fn capacity_follows_the_hard_open_files_limit() {
    let y = made(Yard::new("files"), "1", &["a"]);
    let mut limited = Command::new("prlimit");
    limited.arg("--nofile=24:64").arg(fixture::program()).args(["csd", "-r", "a"]).current_dir(y.at(""));
    limited.envs(y.command(&[]).get_envs().filter_map(|(k, v)| Some((k, v?))));
    let mut server = Process::start("a", limited, &y.at("a.log")).unwrap();
    y.wait_servers(NAME, 0, 1);
    // Half of 64 descriptors are for the store: 15 segments of 8 MiB.
    assert!(server.output().unwrap().contains("64 open files caps its capacity at 119 MiB"), "{:?}", server.output());
    put(&y, "/fits", &"x".repeat((64 << 20) / REPEAT)).good();
    assert_eq!(put(&y, "/too-much", &"x".repeat((64 << 20) / REPEAT)).code, Some(1));
    assert_eq!(server.ended().unwrap(), None);
    ask(&y, &["fs", "get", "-q", "/fits", "back"]).good();
}

#[test]
fn a_server_starts_on_a_full_disk() {
    let mut y = Yard::new("full");
    if !y.small_disk("disk", 128) {
        return;
    }
    let mut y = made(y, "1", &["disk/a"]);
    y.start("a", &["csd", "-r", "disk/a"], READY);
    y.wait_servers(NAME, 0, 1);
    put(&y, "/file", "content").good();
    y.stop("a");
    fs::remove_file(y.at("disk/a/lock")).unwrap();
    fs::write(y.at("disk/filler"), vec![1; 128 << 20]).unwrap_err();
    y.start("a", &["csd", "-r", "disk/a"], READY);
    assert_content(&y, "/file", "content");
}
