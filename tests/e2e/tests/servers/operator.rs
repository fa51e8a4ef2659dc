//! Tests operator features of individual processes: log levels, metrics, events in syslog, running as another user,
//! `revoke` and `hwflush-check`.

use crate::fixture::{Fixture, TIMEOUT, UNPRIVILEGED_UID};
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixDatagram;
use testkit::process::wait_until;

const NAME: &str = "operator";

/// Sends `request` to a TCP port and returns the response, which is empty if the server just closes the connection.
fn send_request(at: &str, request: &str) -> String {
    let (mut stream, mut answer) = (TcpStream::connect(at).unwrap(), String::new());
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let _ = stream.write_all(request.as_bytes()).and_then(|()| stream.read_to_string(&mut answer));
    answer
}

#[test]
fn servers_follow_their_options_and_the_settings() {
    let mut fx = Fixture::new("options");
    let (address, socket) = (fx.address(0), fx.path("syslog"));
    let syslog = UnixDatagram::bind(&socket).unwrap();
    syslog.set_read_timeout(Some(TIMEOUT)).unwrap();
    fs::create_dir(fx.path("etc")).unwrap();
    let metrics = format!("metrics = {address}:2530-2531\n");
    fs::write(fx.path("etc/mds.config"), format!("{metrics}colour = red\nsyslog = {}", socket.display())).unwrap();
    fs::write(fx.path("etc/cs.config"), format!("{metrics}log-level = 1")).unwrap();
    fx.create_cluster(NAME, "mds", 0);
    fx.make_cs(NAME, "cs", 0, 1).assert_success();
    fx.start("cs", &["csd", "-r", "cs", "-vv"], "log level changed to 3");
    assert!(fx.process("mds").output().unwrap().contains("line 2: unknown option `colour`"));

    fx.run_on_cluster(NAME, 0, &["set-config", "mds.log.level=4", "cs.log.level=4"]).assert_success();
    for (role, id, port, message) in [("mds", 1, 2530, "message CsToMds."), ("cs", 1025, 2531, "message MdsToCs.")] {
        fx.process(role).wait_for(message, 0, TIMEOUT).unwrap();
        let at = format!("{address}:{port}");
        assert_eq!(send_request(&at, &"x".repeat(100_000)), "");
        assert!(send_request(&at, "GET /metricsx HTTP/1.1\r\n\r\n").starts_with("HTTP/1.1 404"));
        let page = send_request(&at, "GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n");
        let level = format!("pstorage_process_log_level{{cluster=\"{NAME}\",role=\"{role}\",id=\"{id}\"}} 4\n");
        assert!(page.contains(&level), "{page}");
        let flushes = |name: &str, last_label: &str| {
            let is_wanted = |line: &&str| line.starts_with(&format!("pstorage_process_io_duration_seconds_{name}{{"));
            page.lines().filter(is_wanted).find_map(|line| line.split_once(last_label)?.1.parse::<u64>().ok()).unwrap()
        };
        let count = flushes("count", "op=\"flush\"} ");
        assert!(count == flushes("bucket", "op=\"flush\",le=\"+Inf\"} ") && (count > 0 || role == "cs"), "{page}");
    }

    // Each event must be logged once, although a restarting server applies them all again.
    let mut seq = 0;
    let mut read_until = |words: &str| loop {
        let mut buffer = [0; 4096];
        let length = syslog.recv(&mut buffer).unwrap();
        let line = String::from_utf8_lossy(&buffer[..length]).into_owned();
        seq += 1;
        assert!(line.contains(&format!("]: {NAME} #{seq} ")), "event {seq}: {line}");
        if line.contains(words) {
            return line;
        }
    };
    assert!(read_until(" setting: ").starts_with("<30>pstorage-event["));
    fx.stop("mds");
    fx.start("mds", &["mdsd", "-r", "mds"], "leading in term");
    fx.run_on_cluster(NAME, 0, &["set-config", "cs.scrub.days=7"]).assert_success();
    read_until("cs.scrub.days");
}

#[test]
fn a_server_runs_as_another_user() {
    let mut fx = Fixture::new("user");
    if !(testkit::prerequisite::has_root() && fx.drop_privileges()) {
        return;
    }
    fx.run(&["-c", NAME, "make-mds", "-I", "-a", &fx.address(0).to_string(), "-r", "mds"]).assert_success();
    fx.run(&["mdsd", "-r", "mds", "-u", "root"]).assert_error(&["`mds` is not owned by `root`", "chown"]);
    fx.restore_privileges();
    fx.run(&["mdsd", "-r", "mds", "-u", "no-such-user"]).assert_error(&["adduser"]);
    let pid = fx.start("mds", &["mdsd", "-r", "mds", "-u", "nobody"], "leading in term").pid();
    for thread in fs::read_dir(format!("/proc/{pid}/task")).unwrap() {
        assert_eq!(thread.unwrap().metadata().unwrap().uid(), UNPRIVILEGED_UID);
    }
    fx.stop("mds");
}

#[test]
fn revoking_a_locked_file_requires_force_and_preserves_its_data() {
    if !testkit::prerequisite::can_mount() {
        return;
    }
    let mut fx = Fixture::new("revoke");
    fx.create_cluster(NAME, "mds", 0);
    fs::create_dir(fx.path("mnt")).unwrap();
    fx.start("mount", &["-c", NAME, "-b", &fx.address(0).to_string(), "mount", "-f", "mnt"], "mounted");
    let mut file = fs::File::create(fx.path("mnt/image")).unwrap();
    fx.run_on_cluster(NAME, 0, &["revoke", "mnt/image"]).assert_success();
    file.lock().unwrap();
    fx.run_on_cluster(NAME, 0, &["revoke", "-R", "mnt"]).assert_error(&["has locked `mnt/image`", "--force"]);
    file.write_all(b"kept").unwrap();
    fx.run_on_cluster(NAME, 0, &["revoke", "-pRf", "/"]).assert_success();
    assert!(file.write_all(b"stale").and_then(|()| file.sync_all()).is_err());
    fx.run_on_cluster(NAME, 0, &["revoke", "-p", "/image"]).assert_success();
    drop(file);
    wait_until("the mount to recover", TIMEOUT, || fs::read(fx.path("mnt/image")).is_ok_and(|b| b == b"kept")).unwrap();
    fx.stop("mount");
}

#[test]
fn hwflush_check_detects_lost_blocks_and_is_inconclusive_without_a_power_cut() {
    let mut fx = Fixture::new("hwflush");
    let address = fx.address(0).to_string();
    let check = ["hwflush-check", "-s", &address, "-d", ".", "-b", "4096", "-n", "8", "-t", "2"];
    fx.run(&check).assert_error(&["pstorage-hwflush-check -l"]);
    fx.start("witness", &["hwflush-check", "-l", "-a", &address], "Listening on");
    fx.start("first", &check, "Cut the power");
    fx.run(&check).assert_error(&["stop the check that is running"]);
    fx.process("first").kill9().unwrap();
    fx.run(&check).assert_error(&["inconclusive", "was not powered off"]);
    fx.start("second", &check, "Cut the power").kill9().unwrap();
    fs::write(fx.path("hwflush-1"), [0; 8 * 4096]).unwrap();
    let output = fx.run(&check);
    assert!(output.code == Some(3) && output.text.contains("7 of the last 14"), "{output:?}");
    fx.process("witness").wait_for("FAILED", 0, TIMEOUT).unwrap();
}
