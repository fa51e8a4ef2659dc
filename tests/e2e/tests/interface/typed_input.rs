//! Options and configuration files in the forms that people type, and the manners of the command line.

use crate::fixture::{Fixture, TIMEOUT, UNPRIVILEGED_UID};
use serde_json::{Value, json};
use std::fs;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::process::Command;
use testkit::process::wait_until;

const SMALL: &str = "-s 0.125G --segment 8M --ring 1MiB --cache 1 --map-cache 2m";

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

#[track_caller]
fn json(fx: &Fixture, line: &str) -> Value {
    let output = fx.command(&words(line)).arg("--json").output().unwrap();
    serde_json::from_slice(&output.stdout).unwrap_or_else(|e| panic!("`{line}`: {e}: {output:?}"))
}

/// Returns `text` as different editors save it, each time with a comment.
fn saved_forms(text: &str) -> [Vec<u8>; 4] {
    let windows = format!("\u{feff}{text} # München\r\n");
    [
        [b"# M\xfcnchen\n", text.as_bytes()].concat(),
        windows.clone().into(),
        windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        format!("# old Mac\r\r  {text}\t#\r").into(),
    ]
}

#[test]
fn a_cluster_is_found_from_files_in_any_form() {
    let mut fx = Fixture::new("forms");
    fx.create_cluster("forms", "mds", 0);
    let finds = |fx: &Fixture, line: &str| assert_eq!(fx.run(&words(line)).assert_success().text, "", "{line}");
    // Only the registered server leads to the cluster.
    finds(&fx, "-c forms fs ls /");
    fs::remove_file(fx.path("etc/services.json")).unwrap();
    fx.run(&words("-c forms fs ls /")).assert_error(&["not found"]);

    let (address, status) = (fx.address(0), json(&fx, &format!("-c forms -b {} status", fx.address(0))));
    finds(&fx, &format!("-c forms -b {} fs ls /", status["report"]["mds"][0]["addr"].as_str().unwrap()));
    for cluster in ["forms", "other"] {
        fs::create_dir_all(fx.path("etc/clusters").join(cluster)).unwrap();
    }
    let entries =
        [format!("{address}:2510"), format!("{address}"), format!("{address}:2511"), format!("\"{address}\";")];
    for (index, assignment) in
        ["cluster = forms", "CLUSTER=forms", "Cluster = \"forms\"", "cluster='forms'"].iter().enumerate()
    {
        fs::write(fx.path("etc/pstorage.conf"), &saved_forms(assignment)[index]).unwrap();
        fs::write(fx.path("etc/clusters/forms/bs.list"), &saved_forms(&entries[index])[index]).unwrap();
        fs::write(fx.path("etc/clusters/forms/node"), &saved_forms("node1")[index]).unwrap();
        finds(&fx, "fs ls /");
    }
    let display = "CLUSTER=\nFIND_BY = \"LIST\"\nNumeric.Addrs = On\nfreespace.threshold.mb = 2G\nfreespace.threshold.percent = 10%";
    fs::write(fx.path("etc/pstorage.conf"), display).unwrap();
    assert!(!fx.run(&words("-c forms stat")).assert_success().text.contains("pstorage:"));

    fx.run(&words("-c forms set-config mds.wd.offline_tout=10m MDS.memory.limit=1G cs.trash.hours=2d"))
        .assert_success();
    let settings = &json(&fx, "-c forms get-config")["settings"];
    assert_eq!(
        ["mds.wd.offline_tout", "mds.memory.limit", "cs.trash.hours"].map(|name| &settings[name]),
        [600_000, 1024, 48]
    );
    fx.run(&words("-c forms set-attr -p / Failure_Domain=RACK durability=Sync")).assert_success();
    let attributes = json(&fx, "-c forms get-attr -p /").to_string();
    assert!(attributes.contains("\"rack\"") && attributes.contains("\"sync\""), "{attributes}");
}

/// Returns the first of `count` consecutive free ports of `localhost`.
fn free_ports(count: u16) -> u16 {
    let is_free =
        |first: &u16| (*first..first + count).all(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok());
    // Below the ephemeral range, from which the connections of other tests take their ports.
    (20_000 + (std::process::id() % 1000) as u16 * 10..32_000).find(is_free).unwrap()
}

#[test]
fn servers_read_their_files_in_any_form_and_keep_to_their_ports() {
    let (mut fx, port) = (Fixture::new("server-forms"), free_ports(4));
    let write = |fx: &Fixture, name: &str, text: &str, form: usize| {
        fs::write(fx.path("etc").join(name), &saved_forms(text)[form]).unwrap()
    };
    fs::create_dir_all(fx.path("etc/clusters/forms")).unwrap();
    write(&fx, "clusters/forms/bs.list", &format!("localhost:{port}"), 0);
    fx.run(&words(&format!("-c forms make-mds -I -a localhost:{port} -r mds"))).assert_success();
    write(&fx, "mds.config", &format!("metrics = localhost:{}\nSYSLOG=Off", port + 2), 1);
    let description = fs::read_to_string(fx.path("mds/mds.json")).unwrap();
    fs::write(fx.path("mds/mds.json"), format!("\u{feff}{description}")).unwrap();
    let log = fx.start("mds", &words("mdsd -r mds"), "leading in term").output().unwrap();
    assert!(log.contains(&format!("metrics at http://127.0.0.1:{}/", port + 2)) && !log.contains("ignoring"), "{log}");

    fs::remove_file(fx.path("etc/services.json")).unwrap();
    let made = fx.run(&words(&format!("-c forms make-cs -a {} -r cs {SMALL}", fx.address(1)))).assert_success();
    assert!(made.text.contains("journal 128.0 MiB"), "{}", made.text);
    write(&fx, "cs.config", "ports = 2750", 0);
    fx.run(&words("csd -r cs")).assert_error(&["no port of 2750 is free", "widen `ports` in cs.config"]);
    write(&fx, "cs.config", "PORTS = \"2750 - 2751\"\nlog_level=3", 1);
    // The second start finds its ports in TIME_WAIT.
    for form in [1, 2] {
        write(&fx, "location", &format!("0.0.{form}"), form);
        write(&fx, "host_id", "host#1", form);
        fx.start("cs", &words("csd -r cs"), "log level changed to 3");
        let site = json!({ "location": ["0", "0", form.to_string()], "host_id": "host#1", "tier": 0 });
        wait_until("the location", TIMEOUT, || json(&fx, "-c forms stat")["cs"][0]["site"] == site).unwrap();
        for port in [2750, 2751] {
            assert!(TcpListener::bind(SocketAddr::from((fx.address(1), port))).is_err(), "port {port} is not in use");
        }
        fx.stop("cs");
    }
}

#[test]
fn options_take_units_and_host_names() {
    let fx = Fixture::new("units");
    for options in
        ["-C cache -R 10G", "-o cache=/c,cachesize=10G,soft=30s,metrics=localhost:2530", "-o soft=30 -C c -R 100"]
    {
        fx.run(&words(&format!("-c x mount --pretend {options} ."))).assert_success();
    }
    fx.run(&words("-c x mount --pretend -C cache -R 5T .")).assert_error(&["5242880 MiB"]);
    fx.run(&words("-c x mount --pretend -o soft=soon .")).assert_error(&["soft=soon", "such as `30s`"]);
    // The parser checks each value before it reaches --help.
    for line in [
        "configure-cs -s 1G",
        "bench --size 1G --seconds 500ms",
        "discover --timeout 1m --find-by LIST",
        "top -T 2s",
        "get-event --since 1h30m -s WARN",
        "hwflush-check -B 16K -a localhost",
        "agent -a localhost --metrics localhost:2530-2540",
        "make-mds --extra-address [::1]",
        "node fence a --timeout 2min",
        "lock run -w 500ms --value-size 1K",
        "volume schedule a --every 1day",
        "ha move a --timeout 10m",
        "ha add-vm a --shutdown-timeout 2m",
        "web --listen localhost",
    ] {
        fx.run(&words(&format!("{line} --help"))).assert_success();
    }
    assert_eq!(fx.run(&words("bench --size 1X --help")).code, Some(2));
}

#[test]
fn errors_are_json_and_global_options_stand_apart() {
    let fx = Fixture::new("manners");
    for (line, kind, text) in [
        ("-c x status", "failure", "not found"),
        ("-c x volume list", "failure", "not found"),
        ("-c x ha status", "failure", "not found"),
        ("volume create a --size big", "usage", "expected a size"),
    ] {
        let error = &json(&fx, line)["error"];
        assert!(error["kind"] == kind && error["message"].as_str().unwrap().contains(text), "`{line}`: {error}");
    }
    assert_eq!(json(&fx, "service csd status"), json!([]));
    assert!(json(&fx, "service mounts status")["mounts"].is_array());
    assert!(
        json(&fx, "-c x advise-configuration --cs cs --ssd .")["commands"][0].as_str().unwrap().contains("make-cs")
    );
    let help = fx.run(&words("volume create -h")).text;
    let (own, global) = help.split_once("Global options:").unwrap();
    assert!(own.contains("--replicas <") && !own.contains("--cluster") && global.contains("--cluster"), "{help}");
}

#[test]
fn the_json_flag_may_precede_the_command() {
    let fx = Fixture::new("early-json");
    let output = |line: &str| {
        let output = fx.command(&words(line)).output().unwrap();
        serde_json::from_slice::<Value>(&output.stdout).unwrap_or_else(|e| panic!("`{line}`: {e}: {output:?}"))
    };
    assert_eq!(output("--json service csd status"), json!([]));
    // These get past the parser, and fail because no cluster is specified.
    for line in ["--json status", "--json --node status volume list", "--node=a --json ha status", "fs --json ls /"] {
        assert_eq!(output(line)["error"]["kind"], "failure", "{line}");
    }
    let error = &output("--json rm-cs 1025")["error"];
    assert!(error["kind"] == "usage" && error["message"].as_str().unwrap().contains("--json"), "{error}");
}

#[test]
fn dev_belongs_to_its_user_and_prints_an_address_that_logs_in() {
    let mut fx = Fixture::new("owner");
    let uid = if fx.drop_privileges() { UNPRIVILEGED_UID } else { nix::unistd::geteuid().as_raw() };
    let output = fx.start("dev", &words("dev --mds 1 --cs 1 --replicas 1"), "Ctrl-C").output().unwrap();
    assert_eq!(json(&fx, "-c dev fs info /")["attr"]["uid"], uid);
    let url = output.lines().find_map(|line| line.strip_prefix("dashboard: http://")).unwrap();
    let (address, token) = url.split_once("/#token=").unwrap();
    let session =
        testkit::http::Client::new(address.parse().unwrap()).with_token(token).get("/api/v1/session").unwrap();
    assert_eq!(session.json()["user"], "token pstorage-dev");
}

/// Shifts the wall clock of a process by `$SHIFT` seconds. A test cannot set the host's clock.
const CLOCK_SHIM: &str = r#"
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
int clock_gettime(clockid_t id, struct timespec *t) {
    int result = syscall(SYS_clock_gettime, id, t);
    if (id == CLOCK_REALTIME) t->tv_sec += atol(getenv("SHIFT"));
    return result;
}
"#;

#[test]
fn auth_node_names_a_wrong_clock_and_an_unknown_host() {
    let mut fx = Fixture::new("auth-forms");
    fs::write(fx.path("password"), "secret\r\n").unwrap();
    fs::write(fx.path("shim.c"), CLOCK_SHIM).unwrap();
    assert!(
        Command::new("cc")
            .args(words("-shared -fPIC -o shim.so shim.c"))
            .current_dir(fx.path(""))
            .status()
            .unwrap()
            .success()
    );
    let run = |fx: &Fixture, line: &str, years: i64| {
        let mut command = fx.command(&words(line));
        command.env("LD_PRELOAD", fx.path("shim.so")).env("SHIFT", (years * 365 * 86_400).to_string());
        let output = command.stdin(fs::File::open(fx.path("password")).unwrap()).output().unwrap();
        (output.status.success(), String::from_utf8(output.stderr).unwrap())
    };
    assert!(run(&fx, &format!("-c clock make-mds -I -P -a {} -r mds", fx.address(0)), 0).0);
    fx.start("mds", &words("mdsd -r mds"), "leading in term");
    let years_since_1970 = (connect::keys::unix_time() / (365 * 86_400)).cast_signed();
    for (line, years) in [("auth-node -P", 2), ("auth-node -P", -years_since_1970), ("status", 2)] {
        let (succeeded, errors) = run(&fx, &format!("-c clock {line}"), years);
        assert!(!succeeded && errors.contains("this host's clock"), "`{line}`, {years} years: {errors}");
    }

    fx.run(&words(&format!("-c clock make-cs -a {} -r cs --host host2 {SMALL}", fx.address(1)))).assert_success();
    fx.start("cs", &words("csd -r cs"), "is listening on");
    fx.wait_servers("clock", 0, 1);
    let revoke = |host: &str| fx.run(&["-c", "clock", "auth-node", "--revoke", host]).assert_success().text;
    let misspelt = revoke("hots2");
    assert!(misspelt.contains("warning: no host `hots2` is known") && misspelt.contains("host2"), "{misspelt}");
    assert!(!revoke("host2").contains("warning"));
}
