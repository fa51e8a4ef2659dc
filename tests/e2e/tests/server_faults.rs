//! Tests servers whose directories are restored, cloned or deleted, and servers that run under resource limits.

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
const READY: &str = "is listening on";

fn ask(fx: &Yard, args: &[&str]) -> Said {
    fx.ask(NAME, 0, args)
}
fn json(fx: &Yard, args: &[&str]) -> Value {
    let text = ask(fx, args).text;
    text.lines().find_map(|l| serde_json::from_str(l).ok()).unwrap_or_else(|| panic!("{args:?}: {text}"))
}
fn run(fx: &Yard, program: &str, args: &[&str]) {
    assert!(Command::new(program).args(args).current_dir(fx.at("")).status().unwrap().success(), "{program} {args:?}");
}
fn start(fx: &mut Yard, dir: &str) {
    fx.start(dir, &["csd", "-r", dir], READY);
}
fn wait_for_event(fx: &Yard, text: &str) {
    wait_until(text, PATIENCE, || ask(fx, &["get-event"]).text.contains(text)).unwrap();
}
fn wait_healthy(fx: &Yard) {
    wait_until("a healthy cluster", PATIENCE, || ask(fx, &["status"]).code == Some(0)).unwrap();
}

/// Starts a metadata server and creates chunk servers in `dirs`, without starting them.
fn made(mut fx: Yard, replicas: &str, dirs: &[&str]) -> Yard {
    let address = fx.address(0).to_string();
    fx.call(&["-c", NAME, "make-mds", "-I", "-a", &address, "-r", "mds", "--replicas", replicas]).good();
    fx.start("mds", &["mdsd", "-r", "mds"], "leading in term");
    for dir in dirs {
        let sizes = ["--journal", "72", "--segment", "8", "--ring", "1", "--cache", "1"];
        let host = dir.replace('/', "-");
        ask(&fx, &[&["make-cs", "-a", &address, "-r", dir, "--host", &host][..], &sizes].concat()).good();
    }
    fx
}
fn cluster(test: &str, replicas: &str, dirs: &[&str]) -> Yard {
    let mut fx = made(Yard::new(test), replicas, dirs);
    dirs.iter().for_each(|dir| start(&mut fx, dir));
    fx.wait_servers(NAME, 0, dirs.len());
    wait_healthy(&fx);
    fx
}
fn put(fx: &Yard, path: &str, content: &str) -> Said {
    fs::write(fx.at("source"), content.repeat(REPEAT)).unwrap();
    ask(fx, &["fs", "put", "-q", "source", path])
}
#[track_caller]
fn assert_content(fx: &Yard, path: &str, content: &str) {
    assert!(ask(fx, &["fs", "cat", path]).good().text == content.repeat(REPEAT), "{path} has the wrong content");
}

#[test]
fn a_restored_server_is_repaired_and_scrub_compares_its_idle_replicas() {
    let mut fx = cluster("restored", "3:2", &["a", "b", "c"]);
    put(&fx, "/before", "before the backup").good();
    fx.stop("c");
    run(&fx, "cp", &["-a", "c", "backup"]);
    start(&mut fx, "c");
    fx.wait_servers(NAME, 0, 3);
    put(&fx, "/after", "after the backup").good();
    wait_healthy(&fx);
    ["c", "mds"].into_iter().for_each(|name| fx.stop(name));
    fs::remove_dir_all(fx.at("c")).unwrap();
    fs::rename(fx.at("backup"), fx.at("c")).unwrap();
    fx.start("mds", &["mdsd", "-r", "mds"], "leading in term");
    start(&mut fx, "c");

    wait_for_event(&fx, "restored from a backup");
    let mut before = 0;
    wait_until("a scrub that compares both chunks", PATIENCE, || {
        let counts = json(&fx, &["scrub", "--now", "--wait", "--json"])["all"].clone();
        assert_eq!(counts["differing"], 0);
        let compared = counts["compared"].as_u64().unwrap();
        compared - std::mem::replace(&mut before, compared) >= 2
    })
    .unwrap();
    assert_content(&fx, "/after", "after the backup");
}

#[test]
fn a_clone_of_a_running_server_is_refused_and_may_replace_a_stopped_one() {
    let mut fx = cluster("cloned", "1", &["a"]);
    put(&fx, "/file", "content").good();
    fx.stop("a");
    run(&fx, "cp", &["-a", "a", "clone"]);
    start(&mut fx, "a");
    fx.wait_servers(NAME, 0, 1);

    // A cloned machine has its own shared memory.
    let mut clone = Command::new("unshare");
    let product = fx.command(&[]);
    clone.args(["-rm", "sh", "-c", "mount -t tmpfs shm /dev/shm && exec \"$0\" csd -r clone"]).arg(fixture::program());
    clone.current_dir(fx.at("")).envs(product.get_envs().filter_map(|(k, v)| Some((k, v?))));
    if !Command::new("unshare").args(["-rm", "true"]).status().is_ok_and(|s| s.success()) {
        return eprintln!("skipped: mount namespaces are not permitted");
    }
    let mut clone = Process::start("clone", clone, &fx.at("clone.log")).unwrap();
    assert_eq!(clone.wait(PATIENCE).unwrap().code(), Some(1));
    assert!(clone.output().unwrap().contains("is already running at"), "{:?}", clone.output());
    wait_for_event(&fx, "a second chunk server with id");
    assert_content(&fx, "/file", "content");

    fx.stop("a");
    fs::rename(fx.at("a"), fx.at("moved")).unwrap();
    start(&mut fx, "moved");
    assert_content(&fx, "/file", "content");
    assert!(!ask(&fx, &["get-event"]).text.contains("restored from a backup"));
}

#[test]
fn servers_exit_when_their_files_are_deleted_or_replaced() {
    let mut fx = cluster("deleted", "2:1", &["a", "b"]);
    fs::remove_dir_all(fx.at("a/store")).unwrap();
    run(&fx, "cp", &["b/store/super", "super"]);
    fs::rename(fx.at("super"), fx.at("b/store/super")).unwrap();
    let assert_exits = |fx: &mut Yard, name: &str, cause: &str| {
        let process = fx.process(name);
        assert_eq!(process.wait(PATIENCE).unwrap().code(), Some(1));
        assert!(process.output().unwrap().contains(cause), "{:?}", process.output());
    };
    assert_exits(&mut fx, "a", "was deleted");
    assert_exits(&mut fx, "b", "was replaced");
    wait_for_event(&fx, "was deleted");
    fs::remove_dir_all(fx.at("mds/store")).unwrap();
    assert_exits(&mut fx, "mds", "was deleted");
}

#[test]
fn capacity_follows_the_hard_open_files_limit() {
    let fx = made(Yard::new("files"), "1", &["a"]);
    let mut limited = Command::new("prlimit");
    limited.arg("--nofile=24:64").arg(fixture::program()).args(["csd", "-r", "a"]).current_dir(fx.at(""));
    limited.envs(fx.command(&[]).get_envs().filter_map(|(k, v)| Some((k, v?))));
    let mut server = Process::start("a", limited, &fx.at("a.log")).unwrap();
    fx.wait_servers(NAME, 0, 1);
    // The store may use half of the 64 descriptors, which allows 15 segments of 8 MiB.
    assert!(server.output().unwrap().contains("64 open files caps its capacity at 119 MiB"), "{:?}", server.output());
    put(&fx, "/fits", &"x".repeat((64 << 20) / REPEAT)).good();
    assert_eq!(put(&fx, "/too-much", &"x".repeat((64 << 20) / REPEAT)).code, Some(1));
    assert_eq!(server.ended().unwrap(), None);
    ask(&fx, &["fs", "get", "-q", "/fits", "back"]).good();
}

#[test]
fn a_server_starts_on_a_full_disk() {
    let mut fx = Yard::new("full");
    if !fx.small_disk("disk", 128) {
        return;
    }
    let mut fx = made(fx, "1", &["disk/a"]);
    fx.start("a", &["csd", "-r", "disk/a"], READY);
    fx.wait_servers(NAME, 0, 1);
    put(&fx, "/file", "content").good();
    fx.stop("a");
    fs::remove_file(fx.at("disk/a/lock")).unwrap();
    fs::write(fx.at("disk/filler"), vec![1; 128 << 20]).unwrap_err();
    fx.start("a", &["csd", "-r", "disk/a"], READY);
    assert_content(&fx, "/file", "content");
}
