//! Runs every command that has machine-readable output against a real cluster, first healthy and then degraded.

use crate::fixture::{Fixture, TIMEOUT};
use crate::observed::Observed;
use nix::libc;
use serde_json::{Value, json};
use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::process::Command;
use testkit::loopback::free_port;
use testkit::process::wait_until;

#[test]
fn output_keys_are_present() {
    let mut cluster = Cluster { fixture: Fixture::new("interface"), observed: Observed::default() };
    cluster.start("dev", "dev --name guard --dir dev --mds 1", " is ready ");
    cluster.wait_for_chunk_servers([true, true, true]);
    cluster.observe_files();
    cluster.observe_settings();
    cluster.observe_mounted();
    cluster.observe_removal();
    // `dev` restarts a server that stops and cannot enable process metrics, so the servers are started directly.
    cluster.fixture.stop("dev");
    cluster.observe_degraded();
    cluster.observed.assert_covers(include_str!("released/output.txt"));
}

struct Cluster {
    fixture: Fixture,
    observed: Observed,
}

impl Cluster {
    fn start(&mut self, name: &str, line: &str, ready: &str) {
        self.fixture.start(name, &arguments(line), ready);
    }

    /// Runs a command, checks its exit code and returns its output.
    #[track_caller]
    fn run(&self, line: &str, code: i32) -> String {
        let output = self.fixture.run(&arguments(line));
        assert_eq!(output.code, Some(code), "exit code of `{line}`: {}", output.text);
        output.text
    }

    /// Runs a command with `--json`, records its keys and returns the last value that it printed.
    #[track_caller]
    fn observe(&mut self, source: &str, line: &str, code: i32) -> Value {
        let text = self.run(&format!("{line} --json"), code);
        let mut last = Value::Null;
        for json_line in text.lines().filter(|l| l.starts_with(['{', '['])) {
            last = serde_json::from_str(json_line).unwrap();
            self.observed.add_json(source, &last);
        }
        last
    }

    fn wait_for_report(&self, what: &str, is_reached: impl Fn(&Value) -> bool) {
        let report = || serde_json::from_str(&self.fixture.run(&arguments("stat --json")).text);
        wait_until(what, TIMEOUT, || report().is_ok_and(|r| is_reached(&r))).unwrap();
    }

    fn wait_for_chunk_servers(&self, alive: [bool; 3]) {
        self.wait_for_report("the chunk servers are up", |r| (0..3).all(|i| r["cs"][i]["alive"] == alive[i]));
    }

    fn free_address(&self, host: usize) -> SocketAddr {
        free_port(self.fixture.address(host)).unwrap()
    }

    fn observe_files(&mut self) {
        fs::create_dir(self.fixture.path("tree")).unwrap();
        fs::write(self.fixture.path("tree/file"), vec![7; 100_000]).unwrap();
        self.observe("fs put", "fs put -r tree /tree", 0);
        self.observe("fs get", "fs get -r /tree downloaded", 0);
        self.observe("fs cp", "fs cp -r /tree /copied", 0);
        self.observe("fs mv", "fs mv /copied /moved", 0);
        self.observe("fs ls", "fs ls /tree", 0);
        self.observe("fs du", "fs du -a /", 0);
        self.observe("fs info", "fs info /tree/file", 0);
        self.run("fs mkdir /other", 0);
        self.run("set-attr -p /other replicas=2:1 failure-domain=disk tier=0 chunk-size=64M durability=sync", 0);
        self.observe("get-attr", "get-attr -p /other", 0);
        self.observe("scrub", "scrub --now --wait", 0);
        // The scrub is incomplete while a replica is still catching up.
        let is_complete = || self.fixture.run(&arguments("scrub /tree")).code == Some(0);
        wait_until("the scrub is complete", TIMEOUT, is_complete).unwrap();
        self.observe("scrub PATH", "scrub /tree", 0);
        self.observe("bench", "bench --seconds 0.01 --size 16 --raw . --case sequential", 0);
        self.observe("discover", "discover", 0);
    }

    fn observe_settings(&mut self) {
        let config = self.observe("get-config", "get-config", 0);
        let settings = config["settings"].as_object().unwrap();
        let assignments: Vec<String> = settings.iter().map(|(name, value)| format!("{name}={value}")).collect();
        self.run(&format!("set-config {}", assignments.join(" ")), 0);
        // Only a job that is paused or has work to do is listed.
        self.run("jobs pause balance", 0);
        self.wait_for_report("the paused job is listed", |r| r["jobs"][0].is_object());
        self.observe("jobs", "jobs", 0);
    }

    /// Observes the reports while they list a client, a lock and a job.
    fn observe_mounted(&mut self) {
        let mount_point = MountPoint(self.fixture.path("mnt"));
        fs::create_dir(&mount_point.0).unwrap();
        let (metrics, web) = (self.free_address(0), self.free_address(1));
        self.start("mount", &format!("mount -f -o metrics={metrics} mnt"), "mounted");
        self.observed.add_metrics("mount /metrics", &http_get(metrics, "/metrics"));

        mark_as_partial_upload(&File::create(mount_point.0.join("other/.pstorage-put-file")).unwrap());
        mark_as_partial_upload(&File::open(mount_point.0.join("other")).unwrap());
        self.observe("fs leftovers", "fs leftovers", 0);

        let locked = File::open(mount_point.0.join("tree/file")).unwrap();
        locked.lock().unwrap();
        self.observe("locks", "locks", 0);
        self.observe("get-event", "get-event", 0);
        let report = self.observe("stat", "stat", 0);
        let status = self.observe("status", "status", 0);
        assert_eq!((&status["protection"], &status["available"]), (&json!("none"), &json!("yes")));
        self.observe_warnings(&status);
        let xml = self.run("stat -n -V -X", 0);
        self.observed.add_xml("stat -X", &xml);

        self.start("web", &format!("web --listen {web}"), "http://");
        assert!(http_get(web, "/").contains("<html"));
        self.observed.add_metrics("web /metrics", &http_get(web, "/metrics"));
        // The keys of the report are listed once, under `stat`.
        assert_same_keys("`.report` of status", &status["report"], &report);
        assert_same_keys("/status.json", &serde_json::from_str(&http_get(web, "/status.json")).unwrap(), &report);
        self.fixture.stop("web");
        drop(locked);
        self.fixture.stop("mount");
    }

    fn observe_warnings(&mut self, status: &Value) {
        for warning in status["next"].as_array().unwrap() {
            self.observed.add("warning", warning.as_str().unwrap().split(' ').next().unwrap());
        }
    }

    /// Leaves a chunk in the trash of every chunk server.
    fn observe_removal(&mut self) {
        self.run("fs rm -r /moved", 0);
        let has_trash = |cs: &Value| cs["trash"].as_u64() >= Some(100_000);
        self.wait_for_report("the chunk is in the trash", |r| r["cs"].as_array().unwrap().iter().all(has_trash));
    }

    /// Observes the cluster while its third chunk server is stopped.
    fn observe_degraded(&mut self) {
        self.observe("trash", "trash -r dev/cs3", 0);
        let (mds, cs) = (self.free_address(0), self.free_address(1));
        self.start("mds1", &format!("mdsd -r dev/mds1 --metrics {mds}"), "leading in term");
        self.start("cs1", &format!("csd -r dev/cs1 --metrics {cs}"), "chunk server");
        self.start("cs2", "csd -r dev/cs2", "chunk server");
        self.wait_for_chunk_servers([true, true, false]);
        self.observed.add_metrics("mdsd /metrics", &http_get(mds, "/metrics"));
        self.observed.add_metrics("csd /metrics", &http_get(cs, "/metrics"));

        self.run("maintenance 1027", 0);
        let status = self.observe("status", "status", 3);
        self.observe_warnings(&status);

        for repository in ["dev/cs1", "dev/cs3"] {
            self.run(&format!("service csd add {repository}"), 0);
        }
        self.run("service csd status", 3);
        self.observe_service_states();
        fs::rename(self.fixture.path("dev/cs3"), self.fixture.path("dev/unplugged")).unwrap();
        self.observe_service_states();
    }

    fn observe_service_states(&mut self) {
        for service in self.observe("list-services", "list-services", 0).as_array().unwrap() {
            self.observed.add("list-services", &format!("[].status = {}", service["status"]));
        }
    }
}

fn arguments(line: &str) -> Vec<&str> {
    ["-c", "guard"].into_iter().chain(line.split(' ')).collect()
}

/// Compares the keys of two reports. Types are ignored, because a value may be null in only one of them.
#[track_caller]
fn assert_same_keys(what: &str, actual: &Value, expected: &Value) {
    match expected {
        Value::Object(map) => map.iter().for_each(|(key, value)| match actual.get(key) {
            Some(inner) => assert_same_keys(what, inner, value),
            None => panic!("{what} lacks the key `{key}`"),
        }),
        Value::Array(items) if !items.is_empty() => assert_same_keys(what, &actual[0], &items[0]),
        _ => {}
    }
}

/// Returns the body of a successful response.
#[track_caller]
fn http_get(address: SocketAddr, route: &str) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.write_all(format!("GET {route} HTTP/1.0\r\n\r\n").as_bytes()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    assert_eq!(head.split(' ').nth(1), Some("200"), "GET {route}: {head}");
    body.into()
}

/// Sets the extended attribute that an interrupted `fs put` leaves behind.
fn mark_as_partial_upload(file: &File) {
    let source = json!({"source": "host:/file", "size": 2, "mtime": 0, "ctime": 0, "dev": 0, "ino": 0});
    let record = json!({"version": 1, "of": source, "upto": 1}).to_string();
    let name = c"user.pstorage.partial";
    // SAFETY: The descriptor is open, the name is NUL-terminated, and the value is valid for the given length.
    let result = unsafe { libc::fsetxattr(file.as_raw_fd(), name.as_ptr(), record.as_ptr().cast(), record.len(), 0) };
    assert_eq!(result, 0, "fsetxattr: {}", std::io::Error::last_os_error());
}

/// Unmounts when dropped, so that a failed test leaves no stale mount.
struct MountPoint(PathBuf);

impl Drop for MountPoint {
    fn drop(&mut self) {
        // Both calls fail if the test has already unmounted.
        if nix::mount::umount2(&self.0, nix::mount::MntFlags::MNT_DETACH).is_err() {
            let _ = Command::new("fusermount3").arg("-uz").arg(&self.0).output();
        }
    }
}
