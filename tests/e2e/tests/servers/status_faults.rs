//! Tests that `status` and other commands report server failures accurately, escape control characters in names, and
//! tolerate closed pipes and clock changes.

mod warnings;

use crate::fixture::{CommandOutput, Fixture, TIMEOUT};
use nix::sys::signal::Signal;
use serde_json::Value;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::MetadataExt;
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};
use testkit::process::{Process, wait_until};

const NAME: &str = "truth";
/// A newline, a terminal escape sequence, DEL, the C1 control CSI and a right-to-left override.
const HOSTILE: &str = "a\nFORGED\x1b[2J\x7f\u{9b}\u{202e}z";
const ESCAPED: &str = r"a\nFORGED\u001b[2J\u007f\u009b\u202ez";

/// One metadata server, and chunk servers `DIR/cs0`, `DIR/cs1`, … on hosts named `HOST0`, `HOST1`, ….
fn start_cluster(fx: &mut Fixture, replicas: &str, servers: usize, dir: &str, host: &str) {
    let address = fx.address(0).to_string();
    fx.run(&["-c", NAME, "make-mds", "-I", "-a", &address, "-r", "mds", "--replicas", replicas]).assert_success();
    fx.start("mds", &["mdsd", "-r", "mds"], "leading in term");
    for n in 0..servers {
        let (repo, host) = (format!("{dir}/cs{n}"), format!("{host}{n}"));
        let sizes = ["--journal", "72", "--segment", "8", "--ring", "1", "--cache", "1"];
        run(fx, &[&["make-cs", "-a", &address, "-r", &repo, "--host", &host], &sizes[..]].concat()).assert_success();
        fx.start(&format!("cs{n}"), &["csd", "-r", &repo], "is listening on");
    }
    fx.wait_servers(NAME, 0, servers);
}

fn run(fx: &Fixture, args: &[&str]) -> CommandOutput {
    fx.run_on_cluster(NAME, 0, args)
}

fn command(fx: &Fixture, args: &[&str]) -> Command {
    fx.command(&[&["-c", NAME, "-b", &fx.address(0).to_string()], args].concat())
}

fn json(fx: &Fixture, args: &[&str]) -> Value {
    let text = run(fx, args).text;
    serde_json::from_str(text.lines().next().unwrap_or_default()).unwrap_or_else(|e| panic!("{args:?}: {e}: {text}"))
}

#[track_caller]
fn wait_status(fx: &Fixture, wanted: impl Fn(&Value) -> bool) -> Value {
    let mut status = Value::Null;
    let found = wait_until("the expected status", TIMEOUT, || {
        status = json(fx, &["status", "--json"]);
        wanted(&status)
    });
    assert!(found.is_ok(), "{status:#}");
    status
}

fn put(fx: &Fixture, path: &str, bytes: usize) -> CommandOutput {
    fs::write(fx.path("data"), vec![7; bytes]).unwrap();
    run(fx, &["fs", "put", "-q", "data", path])
}

fn start_web(fx: &mut Fixture) {
    let (address, listen) = (fx.address(0).to_string(), format!("{}:2520", fx.address(0)));
    fx.start("web", &["-c", NAME, "-b", &address, "web", "--listen", &listen], "Serving the status of cluster");
}

fn get(fx: &Fixture, path: &str) -> String {
    let (mut stream, mut page) = (TcpStream::connect((fx.address(0), 2520)).unwrap(), String::new());
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    write!(stream, "GET {path} HTTP/1.0\r\n\r\n").unwrap();
    stream.read_to_string(&mut page).unwrap();
    page.split_once("\r\n\r\n").unwrap().1.into()
}

#[track_caller]
fn wait_metric(fx: &Fixture, name: &str, labels: &str, value: u64) {
    let line = format!("pstorage_{name}{{cluster=\"{NAME}\"{labels}}} {value}\n");
    let found = wait_until(&line, TIMEOUT, || get(fx, "/metrics").contains(&line));
    assert!(found.is_ok(), "{line}is not in\n{}", get(fx, "/metrics"));
}

#[test]
fn chunk_states_are_disjoint_and_count_reachable_replicas() {
    let mut fx = Fixture::new("states");
    start_cluster(&mut fx, "3:2", 3, ".", "host");
    put(&fx, "/file", 1 << 20).assert_success();
    start_web(&mut fx);
    let keys = ["healthy", "standby", "degraded", "blocked", "offline", "single"];
    let counts = |status: &Value| keys.map(|key| status["report"][key].as_u64().unwrap());
    wait_status(&fx, |s| counts(s) == [1, 0, 0, 0, 0, 0]);

    fx.stop("cs0");
    wait_status(&fx, |s| counts(s) == [0, 1, 0, 0, 0, 0]);
    // This file gets two replicas, and no server can take the third.
    put(&fx, "/second", 1 << 20).assert_success();
    let status = wait_status(&fx, |s| s["safe"].as_str().unwrap().contains("no chunk server can take"));
    assert_eq!(counts(&status), [0, 1, 1, 0, 0, 0]);
    assert!(status["next"].to_string().contains("[no-place]"), "{status}");

    fx.stop("cs1");
    wait_status(&fx, |s| counts(s) == [0, 0, 0, 2, 0, 2]);
    let stat = run(&fx, &["stat", "-V"]).assert_success().text;
    assert!(["0 (0 %) healthy", "2 (100 %) blocked", "2 with a single"].iter().all(|w| stat.contains(w)), "{stat}");
    wait_metric(&fx, "chunks", ",state=\"healthy\"", 0);
    wait_metric(&fx, "chunks", ",state=\"single\"", 2);

    fx.stop("cs2");
    let status = wait_status(&fx, |s| counts(s) == [0, 0, 0, 2, 2, 0]);
    assert!(status["safe"].as_str().unwrap().starts_with("unknown"), "{status}");
}

#[test]
fn a_shared_disk_counts_once_and_a_full_one_is_not_available() {
    const DISK_MIB: u32 = 320;
    let mut fx = Fixture::new("shared");
    if !fx.small_disk("disk", DISK_MIB) {
        return;
    }
    start_cluster(&mut fx, "2:2", 2, "disk", "host");
    // The journals take 144 MiB, and the servers leave an eighth of the disk free.
    let usable = u64::from(DISK_MIB - 144 - DISK_MIB / 8) << 20;
    let capacity =
        |s: &Value| s["report"]["cs"].as_array().unwrap().iter().map(|c| c["capacity"].as_u64().unwrap()).sum();
    wait_status(&fx, |s| (usable / 2..=usable).contains(&capacity(s)) && s["available"] == "yes");

    put(&fx, "/fits", 1 << 20).assert_success();
    let create = |name: &str| run(&fx, &["volume", "create", name, "--size", "1M"]).assert_success().text;
    let text = create("early");
    assert!(!text.contains("warning"), "{text}");
    run(&fx, &["set-config", &format!("mds.alloc.free_space_margin={DISK_MIB}")]).assert_success();
    let status = wait_status(&fx, |s| s["available"].as_str().unwrap().starts_with("partly"));
    put(&fx, "/does-not-fit", 1 << 20).assert_error(&["space"]);
    assert!(status["healthy"] == false && status["next"].to_string().contains("[full]"), "{status}");
    let text = create("late");
    assert!(text.contains("warning: the cluster has only") && text.contains("Created volume"), "{text}");
}

#[test]
fn a_layout_that_gets_enospc_limits_availability() {
    let mut fx = Fixture::new("layout");
    start_cluster(&mut fx, "1:1", 1, ".", "host");
    run(&fx, &["fs", "mkdir", "/two"]).assert_success();
    run(&fx, &["set-attr", "-p", "/two", "replicas=2:2"]).assert_success();
    put(&fx, "/two/file", 1 << 20).assert_error(&["space"]);
    let status = json(&fx, &["status", "--json"]);
    assert!(status["available"].as_str().unwrap().starts_with("partly: files that need 2 replicas"), "{status}");
}

#[test]
fn cancelling_a_removal_says_whether_there_was_one() {
    let mut fx = Fixture::new("cancel");
    start_cluster(&mut fx, "1:1", 1, ".", "host");
    // This replica has nowhere to go, so the removal cannot finish.
    put(&fx, "/file", 1 << 20).assert_success();
    let cancel = || run(&fx, &["rm-cs", "-U", "1025"]).assert_success().text;
    let text = cancel();
    assert!(text.contains("No removal was in progress") && !text.contains("cancelled"), "{text}");
    run(&fx, &["rm-cs", "-f", "1025"]).assert_success();
    let text = cancel();
    assert!(text.contains("Removal cancelled") && !text.contains("No removal"), "{text}");
    run(&fx, &["maintenance", "1025"]).assert_success();
    let text = cancel();
    assert!(text.contains("No removal was in progress") && text.contains("Maintenance ended"), "{text}");
    run(&fx, &["rm-cs", "-U", "1026"]).assert_error(&["no chunk server 1026"]);
}

#[test]
fn without_a_quorum_the_servers_that_are_down_are_named() {
    let mut fx = Fixture::new("quorum");
    fx.create_cluster(NAME, "mds1", 0);
    for n in 1..3 {
        let repo = format!("mds{}", n + 1);
        run(&fx, &["make-mds", "-a", &fx.address(n).to_string(), "-r", &repo]).assert_success();
        fx.start(&repo, &["mdsd", "-r", &repo], "is listening on");
    }
    testkit::dev_cluster::wait_voters(3, TIMEOUT, || Ok(json(&fx, &["status", "--json"]))).unwrap();
    start_web(&mut fx);
    wait_metric(&fx, "leader", "", 1);

    fx.process("mds2").kill9().unwrap();
    fx.process("mds3").kill9().unwrap();
    wait_metric(&fx, "leader", "", 0);
    for (mds, answers) in [(1, 1), (2, 0), (3, 0)] {
        wait_metric(&fx, "mds_answers", &format!(",mds=\"{mds}\""), answers);
    }
    let down = [1, 2].map(|n| format!("{} ({}:2511)", n + 1, fx.address(n)));
    let output =
        run(&fx, &["status", "--json"]).assert_error(&["no quorum", &down[0], &down[1], "pstorage service mdsd start"]);
    let status: Value = serde_json::from_str(output.text.lines().next().unwrap()).unwrap();
    let alive: Vec<&Value> = status["mds"].as_array().unwrap().iter().map(|m| &m["alive"]).collect();
    assert!(status["quorum"] == false && alive == [true, false, false], "{status}");
}

#[test]
fn web_serves_metrics_while_the_cluster_is_down() {
    let mut fx = Fixture::new("web");
    fx.create_cluster(NAME, "mds", 0);
    fx.stop("mds");
    start_web(&mut fx);
    wait_metric(&fx, "answers", "", 0);
    fx.start("mds", &["mdsd", "-r", "mds"], "leading in term");
    wait_metric(&fx, "leader", "", 1);
    fx.process("mds").signal(Signal::SIGSTOP).unwrap();
    wait_metric(&fx, "answers", "", 0);
    fx.process("mds").signal(Signal::SIGCONT).unwrap();
    wait_metric(&fx, "leader", "", 1);
    fx.stop("web");
}

#[test]
fn make_report_finishes_when_the_servers_of_a_mount_are_down() {
    let mut fx = Fixture::new("report");
    if !testkit::prerequisite::can_mount() {
        return;
    }
    fx.create_cluster(NAME, "mds", 0);
    let point = fx.path("mnt");
    fs::create_dir(&point).unwrap();
    let mut mount = Process::start("mount", command(&fx, &["mount", "-f", "mnt"]), &fx.path("mount.log")).unwrap();
    mount.wait_for("mounted", 0, TIMEOUT).unwrap();
    fx.stop("mds");
    let mut report =
        Process::start("report", command(&fx, &["make-report", "-o", "r.tgz"]), &fx.path("report.log")).unwrap();
    let ended = report.wait(2 * TIMEOUT);
    mount.kill9().unwrap();
    testkit::mounts::clean_up(&point);
    let output = report.output().unwrap();
    assert!(ended.unwrap().success() && fx.path("r.tgz").exists(), "{output}");
    assert!(output.contains("omitted from the report: cluster status"), "{output}");
}

#[test]
fn control_characters_in_names_are_escaped() {
    let mut fx = Fixture::new("names");
    start_cluster(&mut fx, "1:1", 1, ".", HOSTILE);
    let path = format!("/{HOSTILE}");
    put(&fx, &path, 1 << 20).assert_success();
    start_web(&mut fx);
    wait_until("the event", TIMEOUT, || run(&fx, &["get-event"]).text.contains("has started")).unwrap();

    let missing = format!("{path}/missing");
    let commands: [&[&str]; 13] = [
        &["fs", "ls", "-l"],
        &["fs", "ls", "--json"],
        &["fs", "du", &path],
        &["fs", "info", &path],
        &["fs", "cat", &missing],
        &["get-attr", "-p", &path],
        &["get-event"],
        &["get-event", "--json"],
        &["status"],
        &["status", "--json"],
        &["stat"],
        &["stat", "-X"],
        &["status", HOSTILE],
    ];
    let mut outputs: Vec<String> = commands.iter().map(|args| run(&fx, args).text).collect();
    outputs.extend([get(&fx, "/"), get(&fx, "/status.json"), fx.process("mds").output().unwrap()]);
    for text in outputs {
        let raw = text.contains(['\x1b', '\x7f', '\u{9b}', '\u{202e}']) || text.contains("\nFORGED");
        assert!(!raw && text.contains(ESCAPED), "{text:?}");
    }
    assert_eq!(json(&fx, &["fs", "ls", "--json"])[0]["name"], HOSTILE);
    assert_eq!(json(&fx, &["stat", "--json"])["cs"][0]["host"], format!("{HOSTILE}0"));
}

fn closed_pipe() -> std::io::PipeWriter {
    std::io::pipe().unwrap().1
}

#[test]
fn commands_and_daemons_survive_output_that_cannot_be_written() {
    let mut fx = Fixture::new("pipes");
    start_cluster(&mut fx, "1:1", 1, ".", "host");
    put(&fx, "/file", 1 << 20).assert_success();
    let commands: [&[&str]; 9] = [
        &["status"],
        &["stat", "-X"],
        &["jobs"],
        &["get-config"],
        &["get-event", "--follow"],
        &["fs", "ls"],
        &["fs", "du"],
        &["fs", "cat", "/file"],
        &["--help"],
    ];
    for args in commands {
        let out = command(&fx, args).stdout(closed_pipe()).output().unwrap();
        assert!(out.status.success() && out.stderr.is_empty(), "{args:?}: {out:?}");
        let out = command(&fx, args).stdout(File::options().write(true).open("/dev/full").unwrap()).output().unwrap();
        let error = String::from_utf8_lossy(&out.stderr);
        assert!(out.status.code() == Some(1) && error.contains("standard output: No space left"), "{args:?}: {out:?}");
    }

    fx.stop("mds");
    let mut mds = fx.command(&["mdsd", "-r", "mds"]).stdout(closed_pipe()).stderr(closed_pipe()).spawn().unwrap();
    let served = wait_until("a leader", TIMEOUT, || {
        mds.try_wait().unwrap().is_some() || run(&fx, &["fs", "ls"]).code == Some(0)
    });
    let ended = mds.try_wait().unwrap();
    mds.kill().and_then(|()| mds.wait()).unwrap();
    assert!(served.is_ok() && ended.is_none(), "{ended:?}");
}

/// Sets the wall clock of a process one year back until the file `$CLOCK_IS_SET` exists. A test cannot set the host's clock.
const CLOCK_SHIM: &str = r#"
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
int clock_gettime(clockid_t id, struct timespec *t) {
    int result = syscall(SYS_clock_gettime, id, t);
    if (id == CLOCK_REALTIME && access(getenv("CLOCK_IS_SET"), F_OK) != 0) t->tv_sec -= 365 * 86400;
    return result;
}
"#;

#[test]
fn time_stamps_follow_a_corrected_clock() {
    let mut fx = Fixture::new("clock");
    start_cluster(&mut fx, "1:1", 1, ".", "host");
    fx.stop("mds");
    fs::write(fx.path("shim.c"), CLOCK_SHIM).unwrap();
    let built =
        Command::new("cc").args(["-shared", "-fPIC", "-o", "shim.so", "shim.c"]).current_dir(fx.path("")).status();
    assert!(built.unwrap().success());
    let start = |args: &[&str], ready: &str| {
        let mut c = command(&fx, args);
        c.env("LD_PRELOAD", fx.path("shim.so")).env("CLOCK_IS_SET", fx.path("set"));
        let mut process = Process::start(args[0], c, &fx.path(&format!("{}-skewed.log", args[0]))).unwrap();
        process.wait_for(ready, 0, TIMEOUT).unwrap();
        process
    };
    let _mds = start(&["mdsd", "-r", "mds"], "leading in term");
    let is_current = |seconds: i64| {
        SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs().abs_diff(seconds.cast_unsigned()) < 86_400
    };
    let mut made = 0;
    let mut server_is_current = || {
        made += 1;
        run(&fx, &["fs", "mkdir", &format!("/{made}")]).assert_success();
        let info = json(&fx, &["fs", "info", "--json", &format!("/{made}")]);
        is_current(info["attr"]["ctime_ns"].as_i64().unwrap() / 1_000_000_000)
    };
    assert!(!server_is_current(), "the shim has no effect");
    let can_mount = testkit::prerequisite::can_mount();
    fs::create_dir(fx.path("mnt")).unwrap();
    let mount = can_mount.then(|| start(&["mount", "-f", "mnt"], "mounted"));

    fs::write(fx.path("set"), "").unwrap();
    let server = wait_until("the server's clock", TIMEOUT, server_is_current);
    let client = mount.map(|mut mount| {
        let followed = wait_until("the mount's clock", TIMEOUT, || {
            let mut file = File::options().create(true).append(true).open(fx.path("mnt/file")).unwrap();
            file.write_all(&[1; 8192]).and_then(|()| file.sync_all()).unwrap();
            is_current(file.metadata().unwrap().mtime())
        });
        mount.kill9().unwrap();
        testkit::mounts::clean_up(&fx.path("mnt"));
        followed
    });
    server.unwrap();
    client.transpose().unwrap();
}

#[test]
fn ignored_racks_are_reported_until_the_advice_is_followed() -> anyhow::Result<()> {
    let files = Fixture::new("racks");
    let mut c = testkit::manual_cluster::ManualCluster::new(&files.path("cluster"), crate::fixture::program())?;
    c.create(1, 2, "2:1")?;
    std::fs::write(c.path("etc/location"), "0.0.b\n")?;
    c.add_cs(3)?;
    let advice = |status: &serde_json::Value| {
        let warning = status["warnings"].as_array()?.iter().find(|warning| warning["code"] == "racks-ignored")?;
        Some(warning["message"].as_str()?.split('`').nth(1)?.to_owned())
    };
    c.sh(&advice(&c.wait_status("the warning", |status| advice(status).is_some())?)
        .unwrap()
        .replace("-c manual ", ""))?;
    assert_eq!(advice(&c.json("status")?), None);
    Ok(())
}
