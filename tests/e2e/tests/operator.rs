//! What operators ask of single processes: levels of logs, metrics, events in syslog, another user, files taken from a mount, a disk
//! put to the test.

#[allow(dead_code, reason = "other tests use the rest of the yard")]
mod fixture;

use fixture::{NOBODY, PATIENCE, Yard};
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixDatagram;
use testkit::process::wait_until;

const NAME: &str = "operator";

/// What a port answers; nothing where it closes the connection.
fn asked(at: &str, request: &str) -> String {
    let (mut stream, mut answer) = (TcpStream::connect(at).unwrap(), String::new());
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    let _ = stream.write_all(request.as_bytes()).and_then(|()| stream.read_to_string(&mut answer));
    answer
}

#[test]
fn servers_follow_their_options_and_the_settings() {
    let mut y = Yard::new("options");
    let (address, socket) = (y.address(0), y.at("syslog"));
    let syslog = UnixDatagram::bind(&socket).unwrap();
    syslog.set_read_timeout(Some(PATIENCE)).unwrap();
    fs::create_dir(y.at("etc")).unwrap();
    let metrics = format!("metrics = {address}:2530-2531\n");
    fs::write(y.at("etc/mds.config"), format!("{metrics}colour = red\nsyslog = {}", socket.display())).unwrap();
    fs::write(y.at("etc/cs.config"), format!("{metrics}log-level = 1")).unwrap();
    y.found(NAME, "mds", 0);
    y.make_cs(NAME, "cs", 0, 1).good();
    y.start("cs", &["csd", "-r", "cs", "-vv"], "log level is 3");
    assert!(y.process("mds").output().unwrap().contains("line 2 is left out: `colour`"));

    y.ask(NAME, 0, &["set-config", "mds.log.level=4", "cs.log.level=4"]).good();
    for (role, id, port, message) in [("mds", 1, 2530, "message CsToMds."), ("cs", 1025, 2531, "message MdsToCs.")] {
        y.process(role).wait_for(message, 0, PATIENCE).unwrap();
        let at = format!("{address}:{port}");
        assert_eq!(asked(&at, &"x".repeat(100_000)), "");
        assert!(asked(&at, "GET /metricsx HTTP/1.1\r\n\r\n").starts_with("HTTP/1.1 404"));
        let page = asked(&at, "GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n");
        let level = format!("pstorage_process_log_level{{cluster=\"{NAME}\",role=\"{role}\",id=\"{id}\"}} 4\n");
        assert!(page.contains(&level), "{page}");
    }

    // Each event once, though a server that starts applies them all again.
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
    y.stop("mds");
    y.start("mds", &["mdsd", "-r", "mds"], "leading in term");
    y.ask(NAME, 0, &["set-config", "cs.scrub.days=7"]).good();
    read_until("cs.scrub.days");
}

#[test]
fn a_server_runs_as_another_user() {
    let mut y = Yard::new("user");
    if !y.as_nobody() {
        return eprintln!("skipped: changing the user needs root");
    }
    y.call(&["-c", NAME, "make-mds", "-I", "-a", &y.address(0).to_string(), "-r", "mds"]).good();
    y.call(&["mdsd", "-r", "mds", "-u", "root"]).refused(&["`mds` does not belong to `root`", "chown"]);
    y.as_oneself();
    y.call(&["mdsd", "-r", "mds", "-u", "no-such-user"]).refused(&["adduser"]);
    let pid = y.start("mds", &["mdsd", "-r", "mds", "-u", "nobody"], "leading in term").pid();
    for thread in fs::read_dir(format!("/proc/{pid}/task")).unwrap() {
        assert_eq!(thread.unwrap().metadata().unwrap().uid(), NOBODY);
    }
    y.stop("mds");
}

#[test]
fn a_locked_file_is_taken_only_by_force_and_keeps_what_was_written() {
    if !nix::unistd::geteuid().is_root() {
        return eprintln!("skipped: mounting needs root");
    }
    let mut y = Yard::new("revoke");
    y.found(NAME, "mds", 0);
    fs::create_dir(y.at("mnt")).unwrap();
    y.start("mount", &["-c", NAME, "-b", &y.address(0).to_string(), "mount", "-f", "mnt"], "mounted");
    let mut file = fs::File::create(y.at("mnt/image")).unwrap();
    y.ask(NAME, 0, &["revoke", "mnt/image"]).good();
    file.lock().unwrap();
    y.ask(NAME, 0, &["revoke", "-R", "mnt"]).refused(&["has locked `mnt/image`", "--force"]);
    file.write_all(b"kept").unwrap();
    y.ask(NAME, 0, &["revoke", "-pRf", "/"]).good();
    assert!(file.write_all(b"stale").and_then(|()| file.sync_all()).is_err());
    y.ask(NAME, 0, &["revoke", "-p", "/image"]).good();
    drop(file);
    wait_until("the mount goes on", PATIENCE, || fs::read(y.at("mnt/image")).is_ok_and(|b| b == b"kept")).unwrap();
    y.stop("mount");
}

#[test]
fn a_disk_is_convicted_by_what_it_lacks_and_not_cleared_without_a_power_cut() {
    let mut y = Yard::new("hwflush");
    let address = y.address(0).to_string();
    let check = ["hwflush-check", "-s", &address, "-d", ".", "-b", "4096", "-n", "8", "-t", "2"];
    y.call(&check).refused(&["pstorage-hwflush-check -l"]);
    y.start("witness", &["hwflush-check", "-l", "-a", &address], "listens at");
    y.start("first", &check, "Cut the power");
    y.call(&check).refused(&["end the check that runs"]);
    y.process("first").kill9().unwrap();
    y.call(&check).refused(&["nothing is proved", "has not been off"]);
    y.start("second", &check, "Cut the power").kill9().unwrap();
    fs::write(y.at("hwflush-1"), [0; 8 * 4096]).unwrap();
    let said = y.call(&check);
    assert!(said.code == Some(3) && said.text.contains("7 of the last 14"), "{said:?}");
    y.process("witness").wait_for("FAILED", 0, PATIENCE).unwrap();
}
