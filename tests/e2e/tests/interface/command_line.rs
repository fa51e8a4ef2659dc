//! The parts of the interface that need no cluster: commands, flags, program names, mount options and `pstorage.conf`.

use crate::fixture::Fixture;
use crate::{assert_none_missing, entries, recorded};
use std::os::unix::process::CommandExt;
use std::process::Output;

fn run_as(fixture: &Fixture, program_name: &str, args: &[&str]) -> Output {
    fixture.command(args).arg0(program_name).output().unwrap()
}

fn failure(what: &str, output: &Output) -> Option<String> {
    let stderr = String::from_utf8_lossy(&output.stderr);
    (!output.status.success()).then(|| format!("{what}: {}", stderr.lines().next().unwrap_or_default()))
}

/// The parser rejects an unknown argument before it reaches a trailing `--help`, so no command is executed.
fn rejection(fixture: &Fixture, line: &str) -> Option<String> {
    let words: Vec<&str> = line.split_whitespace().chain(["--help"]).collect();
    failure(line, &run_as(fixture, words[0], &words[1..]))
}

#[test]
fn commands_and_flags_are_accepted() {
    let fixture = Fixture::new("flags");
    let mut missing = vec![];
    for entry in entries(include_str!("released/commands.txt")) {
        let (command, flags) = entry.split_once(':').unwrap();
        missing.extend(flags.split(',').filter_map(|flag| rejection(&fixture, &format!("{command}{flag}"))));
    }
    let kinds = entries(include_str!("released/event-kinds.txt")).map(|entry| entry.split(' ').next().unwrap());
    missing.extend(rejection(&fixture, &format!("pstorage get-event --kind {}", Vec::from_iter(kinds).join(","))));
    assert_none_missing("commands and flags", &missing);
    for unknown in ["unknown", "status --unknown", "get-event --kind unknown", "jobs pause unknown", "service unknown"]
    {
        assert!(rejection(&fixture, &format!("pstorage {unknown}")).is_some(), "`{unknown}` was accepted");
    }
}

#[test]
fn current_names_accept_the_flags_of_the_released_ones() {
    let fixture = Fixture::new("current");
    let mut missing = vec![];
    for (released, current) in [
        ("advise-configuration", "cs advise"),
        ("configure-cs", "cs configure"),
        ("get-attr", "attr get"),
        ("get-config", "config list"),
        ("get-event", "event list"),
        ("list-services", "service list"),
        ("locks", "fs locks"),
        ("make-cs", "cs create"),
        ("make-mds", "mds create"),
        ("make-report", "report create"),
        ("revoke", "fs revoke"),
        ("rm-cs", "cs remove"),
        ("rm-mds", "mds remove"),
        ("set-attr", "attr set"),
        ("set-config", "config set"),
    ] {
        let prefix = format!("pstorage {released}:");
        let lines = entries(include_str!("released/commands.txt")).filter_map(|entry| entry.strip_prefix(&prefix));
        let flags = Vec::from_iter(lines.flat_map(|line| line.split(',')));
        assert!(!flags.is_empty(), "`{released}` has no released flags");
        missing.extend(flags.iter().filter_map(|flag| rejection(&fixture, &format!("pstorage {current}{flag}"))));
    }
    assert_none_missing("flags", &missing);
}

#[test]
fn program_names_select_a_command() {
    let fixture = Fixture::new("names");
    for (name, command) in [
        ("mdsd", "mdsd"),
        ("csd", "csd"),
        ("pstorage-eventlog", "get-event"),
        ("pstorage-iscsi", "iscsi"),
        ("pstorage-stat", "stat"),
        ("pstorage-hwflush-check", "hwflush-check"),
        ("pstorage-generator", "generate-units"),
        ("pstorage-mount", "mount"),
        ("mount.pstorage", "mount"),
        ("mount.fuse.pstorage", "mount"),
    ] {
        let output = |name, args: &[&str]| String::from_utf8(run_as(&fixture, name, args).stdout).unwrap();
        let (help, original) = (output(name, &["--help"]), output("pstorage", &[command, "--help"]));
        assert_eq!(help.lines().next(), original.lines().next(), "`{name}` no longer runs `{command}`");
        assert!(help.contains(&format!("Usage: {name} [OPTIONS]")), "{help}");
        assert!(output(name, &["--version"]).starts_with(&format!("{name} (pstorage) ")));
    }
}

/// Runs the program as mount(8) does for `mount -f`, which validates the options without mounting.
fn fake_mount(fixture: &Fixture, options: &str) -> Output {
    run_as(fixture, "mount.fuse.pstorage", &["pstorage://guard", ".", "-f", "-o", options])
}

#[test]
fn mount_options_are_accepted() {
    let fixture = Fixture::new("options");
    let released = recorded::read("mount-options.txt");
    let options = entries(&released);
    let missing: Vec<String> = options.filter_map(|option| failure(option, &fake_mount(&fixture, option))).collect();
    assert_none_missing("mount options", &missing);
}

#[test]
fn configuration_keys_are_accepted() {
    let fixture = Fixture::new("conf");
    let keys = "cluster = guard\nfind-by = list\nnumeric.addrs = 1\nrefresh.time = 1000\nfreespace.threshold.mb = 1\n\
                freespace.threshold.percent = 1\nmds.sort = mdsid\ncs.sort = csid\nclnt.sort = clid\n";
    std::fs::create_dir(fixture.path("etc")).unwrap();
    std::fs::write(fixture.path("etc/pstorage.conf"), keys).unwrap();
    let output = run_as(&fixture, "pstorage", &["mount", "--pretend", "."]);
    assert!(output.status.success() && output.stderr.is_empty(), "{}", String::from_utf8_lossy(&output.stderr));
}

/// Exit code 3 needs a cluster and is checked in [`crate::cluster`].
#[test]
fn exit_codes_are_unchanged() {
    let fixture = Fixture::new("exit");
    for (program_name, args, code) in [
        ("pstorage", "--version", 0),
        ("pstorage", "trash -r missing", 1),
        ("pstorage", "--unknown", 2),
        ("pstorage", "service csd status", 6),
        ("mount.fuse.pstorage", "--unknown", 1),
        ("mount.fuse.pstorage", "pstorage://guard . -f -o unknown", 32),
    ] {
        let output = run_as(&fixture, program_name, &args.split(' ').collect::<Vec<_>>());
        assert_eq!(output.status.code(), Some(code), "exit code of `{program_name} {args}`");
    }
}
