//! Tests servers whose directories are restored, cloned or deleted, and servers that run under resource limits.

use crate::fixture::{self, CommandOutput, Fixture, TIMEOUT};
use serde_json::Value;
use std::fs;
use std::process::Command;
use testkit::process::{Process, wait_until};

const NAME: &str = "faults";
/// Short files are stored in the metadata, so content is repeated until it needs a chunk.
const REPEAT: usize = 1 << 15;
const READY: &str = "is listening on";

fn run_on_cluster(fx: &Fixture, args: &[&str]) -> CommandOutput {
    fx.run_on_cluster(NAME, 0, args)
}
fn json(fx: &Fixture, args: &[&str]) -> Value {
    let text = run_on_cluster(fx, args).text;
    text.lines().find_map(|l| serde_json::from_str(l).ok()).unwrap_or_else(|| panic!("{args:?}: {text}"))
}
fn run(fx: &Fixture, program: &str, args: &[&str]) {
    assert!(
        Command::new(program).args(args).current_dir(fx.path("")).status().unwrap().success(),
        "{program} {args:?}"
    );
}
fn start(fx: &mut Fixture, dir: &str) {
    fx.start(dir, &["csd", "-r", dir], READY);
}
fn wait_for_event(fx: &Fixture, text: &str) {
    wait_until(text, TIMEOUT, || run_on_cluster(fx, &["get-event"]).text.contains(text)).unwrap();
}
fn wait_healthy(fx: &Fixture) {
    wait_until("a healthy cluster", TIMEOUT, || run_on_cluster(fx, &["status"]).code == Some(0)).unwrap();
}

/// Starts a metadata server and creates chunk servers in `dirs`, without starting them.
fn create_servers(mut fx: Fixture, replicas: &str, dirs: &[&str]) -> Fixture {
    let address = fx.address(0).to_string();
    fx.run(&["-c", NAME, "make-mds", "-I", "-a", &address, "-r", "mds", "--replicas", replicas]).assert_success();
    fx.start("mds", &["mdsd", "-r", "mds"], "leading in term");
    for dir in dirs {
        let sizes = ["--journal", "72", "--segment", "8", "--ring", "1", "--cache", "1"];
        let host = dir.replace('/', "-");
        run_on_cluster(&fx, &[&["make-cs", "-a", &address, "-r", dir, "--host", &host][..], &sizes].concat())
            .assert_success();
    }
    fx
}
fn cluster(test: &str, replicas: &str, dirs: &[&str]) -> Fixture {
    let mut fx = create_servers(Fixture::new(test), replicas, dirs);
    dirs.iter().for_each(|dir| start(&mut fx, dir));
    fx.wait_servers(NAME, 0, dirs.len());
    wait_healthy(&fx);
    fx
}
fn put(fx: &Fixture, path: &str, content: &str) -> CommandOutput {
    fs::write(fx.path("source"), content.repeat(REPEAT)).unwrap();
    run_on_cluster(fx, &["fs", "put", "-q", "source", path])
}
#[track_caller]
fn assert_content(fx: &Fixture, path: &str, content: &str) {
    assert!(
        run_on_cluster(fx, &["fs", "cat", path]).assert_success().text == content.repeat(REPEAT),
        "{path} has the wrong content"
    );
}

#[test]
fn a_restored_server_is_repaired_and_scrub_compares_its_idle_replicas() {
    let mut fx = cluster("restored", "3:2", &["a", "b", "c"]);
    put(&fx, "/before", "before the backup").assert_success();
    fx.stop("c");
    run(&fx, "cp", &["-a", "c", "backup"]);
    start(&mut fx, "c");
    fx.wait_servers(NAME, 0, 3);
    put(&fx, "/after", "after the backup").assert_success();
    wait_healthy(&fx);
    ["c", "mds"].into_iter().for_each(|name| fx.stop(name));
    fs::remove_dir_all(fx.path("c")).unwrap();
    fs::rename(fx.path("backup"), fx.path("c")).unwrap();
    fx.start("mds", &["mdsd", "-r", "mds"], "leading in term");
    start(&mut fx, "c");

    wait_for_event(&fx, "restored from a backup");
    let mut before = 0;
    wait_until("a scrub that compares both chunks", TIMEOUT, || {
        let counts = json(&fx, &["scrub", "--now", "--wait", "--json"])["all"].clone();
        assert_eq!(counts["differing"], 0);
        let compared = counts["compared"].as_u64().unwrap();
        compared - std::mem::replace(&mut before, compared) >= 2
    })
    .unwrap();
    assert_content(&fx, "/after", "after the backup");
}

#[test]
fn restored_replicas_do_not_count_as_available() {
    let mut fx = cluster("stale", "3:2", &["a", "b", "c"]);
    put(&fx, "/file", "content").assert_success();
    for dir in ["b", "c"] {
        fx.stop(dir);
        run(&fx, "cp", &["-a", dir, &format!("{dir}.backup")]);
        start(&mut fx, dir);
        fx.wait_servers(NAME, 0, 3);
    }
    wait_healthy(&fx);
    ["a", "b", "c"].into_iter().for_each(|dir| fx.stop(dir));
    for dir in ["b", "c"] {
        fs::remove_dir_all(fx.path(dir)).unwrap();
        fs::rename(fx.path(&format!("{dir}.backup")), fx.path(dir)).unwrap();
        start(&mut fx, dir);
    }
    wait_until("two running servers and an offline chunk", TIMEOUT, || {
        let report = &json(&fx, &["status", "--json"])["report"];
        let running = report["cs"].as_array().unwrap().iter().filter(|cs| cs["alive"] == true).count();
        let unclean = report["cs"].as_array().unwrap().iter().filter(|cs| cs["unclean"] == 1).count();
        (running, unclean) == (2, 2) && report["offline"] == 1
    })
    .unwrap();
    assert!(!run_on_cluster(&fx, &["status"]).text.contains("available: yes"));
    start(&mut fx, "a");
    assert_content(&fx, "/file", "content");
    wait_healthy(&fx);
}

#[test]
fn a_clone_of_a_running_server_is_refused_and_may_replace_a_stopped_one() {
    let mut fx = cluster("cloned", "1", &["a"]);
    put(&fx, "/file", "content").assert_success();
    fx.stop("a");
    run(&fx, "cp", &["-a", "a", "clone"]);
    start(&mut fx, "a");
    fx.wait_servers(NAME, 0, 1);

    // A cloned machine has its own shared memory.
    let mut clone = Command::new("unshare");
    let product = fx.command(&[]);
    clone.args(["-rm", "sh", "-c", "mount -t tmpfs shm /dev/shm && exec \"$0\" csd -r clone"]).arg(fixture::program());
    clone.current_dir(fx.path("")).envs(product.get_envs().filter_map(|(k, v)| Some((k, v?))));
    let can_unshare = Command::new("unshare").args(["-rm", "true"]).status().is_ok_and(|s| s.success());
    if !testkit::prerequisite::has("mount namespaces", can_unshare) {
        return;
    }
    let mut clone = Process::start("clone", clone, &fx.path("clone.log")).unwrap();
    assert_eq!(clone.wait(TIMEOUT).unwrap().code(), Some(1));
    assert!(clone.output().unwrap().contains("is already running at"), "{:?}", clone.output());
    wait_for_event(&fx, "a second chunk server with id");
    assert_content(&fx, "/file", "content");

    fx.stop("a");
    fs::rename(fx.path("a"), fx.path("moved")).unwrap();
    start(&mut fx, "moved");
    assert_content(&fx, "/file", "content");
    assert!(!run_on_cluster(&fx, &["get-event"]).text.contains("restored from a backup"));
}

#[test]
fn servers_exit_when_their_files_are_deleted_or_replaced() {
    let mut fx = cluster("deleted", "2:1", &["a", "b"]);
    fs::remove_dir_all(fx.path("a/store")).unwrap();
    run(&fx, "cp", &["b/store/super", "super"]);
    fs::rename(fx.path("super"), fx.path("b/store/super")).unwrap();
    let assert_exits = |fx: &mut Fixture, name: &str, cause: &str| {
        let process = fx.process(name);
        assert_eq!(process.wait(TIMEOUT).unwrap().code(), Some(1));
        assert!(process.output().unwrap().contains(cause), "{:?}", process.output());
    };
    assert_exits(&mut fx, "a", "was deleted");
    assert_exits(&mut fx, "b", "was replaced");
    wait_for_event(&fx, "was deleted");
    wait_until("the cause in `status`", TIMEOUT, || {
        let status = run_on_cluster(&fx, &["status"]).text;
        let parts = ["[cs-error] chunk server 1025 (", ": disk failed: ", "disk add PATH` on a"];
        status.lines().any(|line| parts.iter().all(|part| line.contains(part)))
    })
    .unwrap();
    fs::remove_dir_all(fx.path("mds/store")).unwrap();
    assert_exits(&mut fx, "mds", "was deleted");
}

#[test]
fn an_upgraded_store_needs_few_open_files() {
    let fx = create_servers(Fixture::new("files"), "1", &["a"]);
    let mut limited = Command::new("prlimit");
    limited.arg("--nofile=24:64").arg(fixture::program()).args(["csd", "-r", "a"]).current_dir(fx.path(""));
    limited.envs(fx.command(&[]).get_envs().filter_map(|(k, v)| Some((k, v?))));
    let mut server = Process::start("a", limited, &fx.path("a.log")).unwrap();
    fx.wait_servers(NAME, 0, 1);
    // The store may use half of the 64 descriptors, which in format 1 allows 15 segments of 8 MiB.
    assert!(server.output().unwrap().contains("64 open files caps its capacity at 119 MiB"), "{:?}", server.output());
    // Segments of format 1 keep their two descriptors, so a store that fills up before its upgrade stays capped.
    server.wait_for("no longer caps its capacity", 0, TIMEOUT).unwrap();
    put(&fx, "/fits", &"x".repeat((64 << 20) / REPEAT)).assert_success();
    let fits = || put(&fx, "/more", &"x".repeat((64 << 20) / REPEAT)).code == Some(0);
    testkit::process::wait_until("the store to grow", std::time::Duration::from_secs(120), fits).unwrap();
    assert_eq!(server.try_wait().unwrap(), None);
    run_on_cluster(&fx, &["fs", "get", "-q", "/fits", "back"]).assert_success();
}

#[test]
fn keep_free_limits_only_the_servers_on_its_own_file_system() {
    let mut fx = Fixture::new("keep-free");
    if !fx.small_disk("etc", 400) || !fx.small_disk("disk", 400) {
        return;
    }
    fs::write(fx.path("etc/keep_free"), "50 %\r\n").unwrap();
    let mut fx = create_servers(fx, "1", &["etc/a", "disk/b"]);
    fx.start("a", &["csd", "-r", "etc/a"], READY);
    fx.start("b", &["csd", "-r", "disk/b"], READY);
    wait_until("both capacities", TIMEOUT, || {
        let status: serde_json::Value = run_on_cluster(&fx, &["status", "--json"]).text.parse().unwrap_or_default();
        let [a, b] = [0, 1].map(|n| status["report"]["cs"][n]["capacity"].as_u64().unwrap_or(0) >> 20);
        // The journal takes 72 MiB.
        (64..=128).contains(&a) && b > 200
    })
    .unwrap();
}

#[test]
fn a_server_starts_on_a_full_disk() {
    let mut fx = Fixture::new("full");
    if !fx.small_disk("disk", 128) {
        return;
    }
    let mut fx = create_servers(fx, "1", &["disk/a"]);
    fx.start("a", &["csd", "-r", "disk/a"], READY);
    fx.wait_servers(NAME, 0, 1);
    put(&fx, "/file", "content").assert_success();
    fx.stop("a");
    fs::remove_file(fx.path("disk/a/lock")).unwrap();
    fs::write(fx.path("disk/filler"), vec![1; 128 << 20]).unwrap_err();
    fx.start("a", &["csd", "-r", "disk/a"], READY);
    assert_content(&fx, "/file", "content");
}
