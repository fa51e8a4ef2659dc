//! Runs every command that prints JSON on clusters that use every feature. It also observes the dashboard's routes, the metrics,
//! and the keys of the records that the cluster stores.

use crate::observed::Observed;
use crate::script::Hosts;
use crate::{entries, recorded, records};
use anyhow::Result;
use std::collections::BTreeSet;
use std::fs;
use testkit::prerequisite::{can_mount, has_device, has_root};

/// The files that list JSON keys and metrics.
pub const OUTPUT_FILES: [&str; 3] = ["output.txt", "volumes-and-nodes.txt", "scenario.txt"];

pub fn can_run() -> bool {
    has_root() && can_mount() && has_device("/dev/loop-control")
}

#[test]
fn output_keys_routes_metrics_and_records_are_present() -> Result<()> {
    if can_run() {
        observe()?.assert_covers(&recorded::read("scenario.txt"));
    }
    Ok(())
}

pub fn observe() -> Result<Observed> {
    // Both parts wait for much of their time.
    std::thread::scope(|scope| {
        let operations = scope.spawn(observe_operations);
        let mut observed = observe_services()?;
        observed.extend(operations.join().expect("the thread has reported its panic")?);
        Ok(observed)
    })
}

fn observe_output(hosts: &Hosts) -> Result<Observed> {
    let mut observed = Observed::default();
    for (source, value) in hosts.values()? {
        observed.add_json(&source, &value);
    }
    for file in fs::read_dir(hosts.output(""))? {
        let file = file?;
        if let Some(process) = file.file_name().to_string_lossy().strip_suffix(".metrics") {
            observed.add_metrics(&format!("{process} /metrics"), &fs::read_to_string(file.path())?);
        }
    }
    Ok(observed)
}

fn observe_operations() -> Result<Observed> {
    let mut hosts = Hosts::new("operations", 2)?;
    hosts.run("operate.sh")?;
    observe_output(&hosts)
}

fn observe_services() -> Result<Observed> {
    let mut hosts = Hosts::new("services", 2)?;
    hosts.run("create.sh")?;
    hosts.run("change.sh")?;
    let mut observed = observe_output(&hosts)?;
    for record in records::read(&hosts.output("running.metadata"))? {
        // Users name the other files, and a suffix with digits is the number of a port or a process.
        let file = if record.file.starts_with('.') { &record.file } else { "*" };
        let attribute = match record.attribute.rsplit_once('.') {
            Some((prefix, suffix)) if suffix.contains(|c: char| c.is_ascii_digit()) => format!("{prefix}.*"),
            _ => record.attribute,
        };
        let source = format!("/{}/{file} {attribute}", record.directory);
        observed.add_json(&source, &serde_json::from_slice(&record.value).unwrap_or_default());
    }
    Ok(observed)
}

/// Compares the released files with each other, so it also fails if a release is recorded before the scripts run its commands.
#[test]
fn every_command_with_json_has_recorded_output() {
    let outputs = OUTPUT_FILES.map(recorded::read).concat();
    let shown = BTreeSet::from_iter(entries(&outputs).filter_map(|line| Some(line.split_once(':')?.0)));
    let exceptions = recorded::read("unobserved.txt");
    let excepted = BTreeSet::from_iter(entries(&exceptions).map(|line| line.split_once(": ").expect("a reason").0));
    let definitions = recorded::read("definitions.txt");
    let commands = entries(&definitions).filter_map(|line| line.strip_prefix("pstorage ")?.strip_suffix(": --json"));
    let mut missing = Vec::new();
    for command in commands {
        assert!(!shown.contains(command) || !excepted.contains(command), "unobserved.txt need not list `{command}`");
        // The flag of a group of commands is that of its members.
        let is_group = definitions.contains(&format!("\npstorage {command}: command "));
        if !is_group && !shown.contains(command) && !excepted.contains(command) {
            missing.push(command);
        }
    }
    assert!(missing.is_empty(), "run these commands in scripts/, or list them in unobserved.txt: {missing:?}");
}
