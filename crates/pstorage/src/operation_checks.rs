//! Compares the commands with the table of operations, so that a feature cannot reach only one of them.

use crate::Args;
use crate::older;
use clap::{Command, CommandFactory};
use operations::table;
use std::collections::{BTreeMap, BTreeSet};

/// The commands that have no operation, with the reason. A name also stands for the commands below it.
const WITHOUT_OPERATION: &[(&[&str], &str)] = &[
    (
        &[
            "agent",
            "backup scheduler",
            "backup serve",
            "csd",
            "dev",
            "disk monitor",
            "ha-manager",
            "host-manager",
            "iscsi serve",
            "mdsd",
            "mirror service",
            "mount",
            "nbd",
            "share serve",
            "top",
            "vhost-user",
        ],
        "It runs until it is stopped.",
    ),
    (
        &["csi", "generate-units", "kubernetes", "libvirt-hook", "pages", "proxmox", "share password-hook"],
        "Another program calls it.",
    ),
    (
        &[
            "auth",
            "bench",
            "cs advise",
            "cs configure",
            "cs create",
            "discover",
            "disk unlock",
            "dissolve",
            "host memory",
            "hwflush-check",
            "init",
            "join",
            "mds",
            "report",
            "service",
            "site set",
            "trash",
            "volume map",
            "volume mapped",
            "volume unmap",
            "web certificate",
            "web expose",
            "web openapi",
        ],
        "It needs the files, devices or services of the host that runs it.",
    ),
    (&["version"], "It describes the program, not a cluster."),
    (&["metadata", "shutdown", "startup"], "It is needed when the cluster, and so the dashboard, does not work."),
    (&["group", "lock"], "Programs use it through the agent of their own node."),
    (&["fs"], "It reads or changes files, as a mount does."),
    (&["csnap"], "csnap is frozen, and the operations on volumes cover its snapshots."),
    (
        &["ha add-vm", "ha export", "ha import", "ha simulate", "ha verify", "ha what-if"],
        "It reads or writes an XML file.",
    ),
    (&["disk list", "event", "ha explain", "stat"], "The dashboard's own API below /api/v1 reports it."),
    (&["ha history"], "The events of the HA manager report the same changes."),
];

/// The operations that have no command, with the reason.
const WITHOUT_COMMAND: &[(&[&str], &str)] = &[
    (
        &["list_operations", "get_operation", "cancel_operation"],
        "A command shows its own progress, and Ctrl-C cancels it.",
    ),
    (&["preview"], "A destructive command shows the same text before it asks."),
];

/// Returns the commands that can be run, without their older names.
fn commands() -> BTreeMap<String, Command> {
    let mut root = Args::command();
    root.build();
    let mut all = BTreeMap::new();
    for command in root.get_subcommands() {
        if older::NAMES.iter().all(|(name, _)| *name != command.get_name()) {
            add_leaves(&mut all, command.get_name(), command);
        }
    }
    all
}

fn add_leaves(all: &mut BTreeMap<String, Command>, path: &str, command: &Command) {
    if command.get_name() == "help" {
        return;
    } else if !command.has_subcommands() {
        all.insert(path.into(), command.clone());
    }
    for inner in command.get_subcommands() {
        add_leaves(all, &format!("{path} {}", inner.get_name()), inner);
    }
}

fn is_below(command: &str, name: &str) -> bool {
    command.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with(' '))
}

#[test]
fn every_administrative_command_has_an_operation() {
    let described = BTreeSet::from_iter(table::ALL.iter().flat_map(|operation| operation.commands.iter().copied()));
    let mut others = Vec::from_iter(commands().into_keys().filter(|command| !described.contains(command.as_str())));
    for name in WITHOUT_OPERATION.iter().flat_map(|(names, _)| *names) {
        let count = others.len();
        others.retain(|command| !is_below(command, name));
        assert!(others.len() < count, "`{name}` needs no exception any more");
    }
    assert!(others.is_empty(), "add {others:?} to the table in the `operations` crate");
}

#[test]
fn every_operation_has_a_command() {
    let commands = commands();
    for operation in table::ALL.iter() {
        let is_exempt = WITHOUT_COMMAND.iter().any(|(ids, _)| ids.contains(&operation.id));
        assert_eq!(operation.commands.is_empty(), is_exempt, "the commands of {}", operation.id);
        for name in operation.commands {
            assert!(commands.contains_key(*name), "{} names `{name}`, which is no command", operation.id);
        }
    }
}

#[test]
fn every_destructive_command_accepts_yes() {
    let commands = commands();
    for operation in table::ALL.iter().filter(|operation| operation.is_destructive) {
        // The first command is the one that destroys.
        let name = operation.commands[0];
        let mut flags = commands[name].get_arguments();
        assert!(
            flags.any(|flag| flag.get_long() == Some("yes") && flag.get_short() == Some('y')),
            "`{name}` lacks --yes"
        );
    }
}
