//! The server over TCP, with libiscsi's tools as the initiator.

use crate::fixture::{IQN, SECRET, TARGET_SECRET, chap_target, open_target};
use crate::iscsi_suite;
use crate::storage::add_volume;
use gateway::{Gateway, LocalFiles};
use iscsi::config::Target;
use iscsi::{Config, Server};
use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;

/// Serves the target on loopback while `client` runs, and then shuts it down.
fn serve(target: Target, client: impl FnOnce(SocketAddr) + Send) {
    let mut files = LocalFiles::new().unwrap();
    target.luns().iter().for_each(|lun| _ = add_volume(&mut files, &lun.volume));
    let server = Server::new(Config::new(target, vec![([127, 0, 0, 1], 0).into()])).unwrap();
    let portal = server.portals()[0];
    let mut gateway = Gateway::new(server, files).unwrap();
    std::thread::scope(|scope| {
        let client = scope.spawn(move || client(portal));
        while !client.is_finished() {
            gateway.turn(Duration::from_millis(20)).unwrap();
        }
    });
    assert!(gateway.shut_down(Duration::from_secs(60)).unwrap());
}

/// Returns the output if the program succeeds.
fn run(program: &str, arguments: &[&str]) -> Option<String> {
    let output = Command::new(program).args(arguments).output().expect("install the package libiscsi-bin");
    output.status.success().then(|| String::from_utf8(output.stdout).unwrap())
}

#[test]
fn the_quick_conformance_suites_pass_with_chap() {
    let mut target = chap_target();
    target.add_lun(1, "read-only", true).unwrap();
    serve(target, |portal| {
        let url = |lun| format!("iscsi://host%{SECRET}@{portal}/{IQN}/{lun}");
        let suites =
            ["Inquiry", "ModeSense6", "ReportSupportedOpcodes", "ExtendedCopy", "GetLBAStatus", "iSCSIResiduals"];
        let summary = iscsi_suite::run(&url(0), &suites).unwrap_or_else(|e| panic!("{e}"));
        assert!(summary.skipped.is_empty() && summary.passed.len() >= 30, "{summary}");
        assert_eq!(iscsi_suite::run(&url(1), &["ReadOnly"]).unwrap().passed, ["ReadOnly.ReadOnlySBC"]);
    });
}

#[test]
fn discovery_and_mutual_chap_work() {
    serve(chap_target(), |portal| {
        let listing = run("iscsi-ls", &["--show-luns", &format!("iscsi://host%{SECRET}@{portal}")]).unwrap();
        assert!(listing.contains(&format!("Target:{IQN} Portal:{portal},1")) && listing.contains("Lun:0"), "{listing}");
        let inquire = |secret: &str, target_secret: &str| {
            let url =
                format!("iscsi://host%{secret}@{portal}/{IQN}/0?target_user=storage&target_password={target_secret}");
            run("iscsi-inq", &[&url]).is_some_and(|output| output.contains("Vendor:PSTORAGE"))
        };
        assert!(inquire(SECRET, TARGET_SECRET));
        assert!(!inquire("a-wrong-secret", TARGET_SECRET) && !inquire(SECRET, "a-wrong-secret"));
    });
}

#[test]
#[ignore = "takes half a minute; run `cargo xtask soak iscsi-files`"]
fn all_conformance_suites_pass() {
    serve(open_target(), |portal| {
        let summary = iscsi_suite::run_all(&format!("iscsi://{portal}/{IQN}/0")).unwrap_or_else(|e| panic!("{e}"));
        println!("{summary}");
    });
}
