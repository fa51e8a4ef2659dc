//! `cargo xtask soak`: tests that take too long for CI.

use crate::setup;
use crate::step::{Report, Step};
use clap::Args;
use std::path::Path;
use std::time::Duration;

/// Guards against hangs. The longest tests take about two hours on two cores.
const TIMEOUT: Duration = Duration::from_secs(8 * 3600);

#[derive(Args, Debug)]
pub struct Options {
    /// List the selected tests and their commands without running them
    #[arg(long)]
    list: bool,
    /// Tests, or the groups `sim`, `e2e` and `other`; everything by default
    #[arg(value_name = "NAME")]
    names: Vec<String>,
}

#[derive(Clone, Copy, Debug)]
enum Run {
    /// Arguments for the simulator.
    Sim(&'static str),
    /// Arguments for the `e2e` binary.
    EndToEnd(&'static str),
    /// Arguments for cargo.
    Cargo(&'static str),
    /// Builds the API documentation, and fails on any warning.
    ApiDocs,
    /// Checks the dependencies against the RustSec advisory database.
    Advisories,
    /// Arguments for `ha-check`, which runs Pacemaker's `crm_simulate`.
    HaCheck(&'static str),
    /// The path of a bash script.
    Script(&'static str),
}
use Run::{Advisories, ApiDocs, Cargo, EndToEnd, HaCheck, Script, Sim};

/// Every test enforces its own limits and exits with a non-zero status if it misses one.
const TESTS: &[(&str, Run)] = &[
    ("seeds", Sim("seeds --count 2000")),
    ("more-seeds", Sim("seeds --first 2001 --count 8000")),
    ("large-seeds", Sim("seeds --large --count 2000")),
    ("damage", Sim("seeds --damage --count 1000")),
    ("clocks", Sim("seeds --clocks 10 --count 1000")),
    ("mixed-seeds", Sim("seeds --system mixed --count 2000")),
    ("more-mixed-seeds", Sim("seeds --system mixed --first 2001 --count 18000")),
    ("mixed-mutants", Sim("mutants --system mixed --limit 2000")),
    ("writeback-seeds", Sim("seeds --system writeback --count 2000")),
    ("writeback-mutants", Sim("mutants --system writeback --limit 2000")),
    ("quorum", Sim("seeds --system quorum --count 2000")),
    ("scenarios", Sim("scenarios")),
    ("images", Sim("images --count 50000")),
    ("mutants", Sim("mutants --limit 2000 --images 50000")),
    ("everything", EndToEnd("everything")),
    // Faults.
    ("bit-rot", EndToEnd("bit-rot")),
    ("client-partition", EndToEnd("client-partition")),
    ("disk-full", EndToEnd("disk-full --size 3072")),
    ("failing-disk", EndToEnd("failing-disk")),
    ("host-loss", EndToEnd("host-loss")),
    ("linearizability", EndToEnd("linearizability")),
    ("network-paths", EndToEnd("network-paths")),
    ("power-loss", EndToEnd("power-loss --rounds 30")),
    ("power-loss-writeback", EndToEnd("power-loss --only mount --rounds 10 --options metadata=writeback")),
    ("rebuild-offline", EndToEnd("rebuild --only offline")),
    ("rebuild-lost", EndToEnd("rebuild --only lost")),
    ("rebuild-layouts", EndToEnd("rebuild --only layouts")),
    ("restart-storm", EndToEnd("restart-storm --rounds 50")),
    ("server-kill", EndToEnd("server-kill")),
    ("server-rejoin", EndToEnd("server-rejoin")),
    // Nodes.
    ("node-failures", EndToEnd("node-failures")),
    ("node-fencing", EndToEnd("node-fencing")),
    ("node-outages", EndToEnd("node-outages")),
    ("node-witness", EndToEnd("node-witness")),
    ("ha-failover", EndToEnd("ha-failover --rounds 24")),
    ("ha-pvfs2", EndToEnd("ha-pvfs2 --rounds 20")),
    ("ha-vm", EndToEnd("ha-vm")),
    ("ha-comparison", EndToEnd("ha-comparison")),
    ("ha-databases", EndToEnd("ha-databases")),
    ("ha-disturbances", EndToEnd("ha-disturbances")),
    ("ha-load", EndToEnd("ha-load")),
    ("ha-stop", Cargo("test --package e2e --test nodes -- --ignored stops_at_once")),
    ("killed-mount", Cargo("test --package e2e --test mounts -- --ignored killed_mount")),
    ("ha-watchdog", EndToEnd("ha-watchdog")),
    // The file system.
    ("databases", EndToEnd("databases")),
    (
        "directory-snapshots",
        Cargo("test --package e2e --test mounts -- --ignored --nocapture --test-threads 1 directory_snapshots::"),
    ),
    ("memory-limits", EndToEnd("memory-limits")),
    ("mount-workloads", EndToEnd("mount-workloads")),
    ("mount-workloads-usr", EndToEnd("mount-workloads --only /usr")),
    ("nfs-export", EndToEnd("nfs-export")),
    ("posix", EndToEnd("posix")),
    ("posix-classic-queue", EndToEnd("posix --only pjdfstest,fsx,fio --options queue=device")),
    ("posix-writeback", EndToEnd("posix --options metadata=writeback")),
    ("share-failover", EndToEnd("share-failover")),
    ("shared-access", EndToEnd("shared-access")),
    ("shared-access-writeback", EndToEnd("shared-access --options metadata=writeback")),
    ("shared-access-uncached", EndToEnd("shared-access --options cache=none --only cells,records")),
    ("transfer-resume", EndToEnd("transfer-resume")),
    ("tree-copy", EndToEnd("tree-copy")),
    ("virtualization", EndToEnd("virtualization")),
    // Volumes.
    ("large-disk", EndToEnd("large-disk")),
    ("multipath", EndToEnd("multipath")),
    ("native-snapshots", EndToEnd("native-snapshots --seconds 600")),
    ("volume-examples", EndToEnd("volume-examples")),
    ("volume-exclusive", EndToEnd("volume-exclusive")),
    ("volume-faults", EndToEnd("volume-faults --seconds 600")),
    ("volume-guest", EndToEnd("volume-guest")),
    ("volume-stress", EndToEnd("volume-stress --seconds 1200")),
    ("volume-power-loss", EndToEnd("volume-power-loss --rounds 3")),
    ("volume-snapshots", EndToEnd("volume-snapshots")),
    ("restore-seeds", Cargo("test --package e2e --test volumes -- --ignored --nocapture restore")),
    ("csi", Cargo("test --package e2e --test volumes -- --ignored --nocapture --test-threads 1 --skip iscsi csi::")),
    ("kubernetes", Script("tests/kubernetes/soak.sh")),
    ("proxmox", Cargo("test --package e2e --test volumes -- --ignored --nocapture --test-threads 1 proxmox::")),
    ("snapshot-hosts", EndToEnd("snapshot-hosts")),
    ("snapshot-upgrade", EndToEnd("snapshot-upgrade")),
    ("erasure-coding", EndToEnd("erasure-coding")),
    ("snapshot-images", Cargo("test --package csnap-store --lib -- --ignored --nocapture")),
    ("csnap-seeds", Cargo("test --package csnap --test sim -- --ignored --nocapture")),
    // Operations.
    ("admin-commands", EndToEnd("admin-commands")),
    ("alerts", EndToEnd("alerts")),
    ("hanging-disk", Cargo("test --package e2e --test servers -- --ignored --nocapture a_hanging_disk")),
    ("warnings", Cargo("test --package e2e --test servers -- --ignored --nocapture warnings::")),
    ("dashboard", Cargo("test --package e2e --test dashboard -- --ignored --nocapture --test-threads 1")),
    ("debian-package", EndToEnd("debian-package")),
    ("discovery", EndToEnd("discovery")),
    ("drain", EndToEnd("drain")),
    ("encrypted-disks", EndToEnd("encrypted-disks")),
    ("event-durability", EndToEnd("event-durability")),
    ("event-log", EndToEnd("event-log")),
    ("first-use", EndToEnd("first-use")),
    ("first-year", EndToEnd("first-year")),
    ("guides", Cargo("test --package e2e --test servers -- --include-ignored --nocapture --test-threads 1 manual::")),
    ("two-sites", Cargo("test --package e2e --test servers -- --ignored --nocapture sites::database")),
    ("host-changes", EndToEnd("host-changes")),
    ("hwflush-check", EndToEnd("hwflush-check")),
    ("installed-cluster", EndToEnd("installed-cluster")),
    ("manual-examples", EndToEnd("manual-examples")),
    ("mds-membership", EndToEnd("mds-membership --rounds 10")),
    ("metadata-scale", EndToEnd("metadata-scale")),
    ("release-files", EndToEnd("release-files")),
    ("rest-api", EndToEnd("rest-api")),
    ("security", EndToEnd("security")),
    ("ssd", EndToEnd("ssd")),
    ("upgrade", EndToEnd("upgrade")),
    // A release build checks 1,500 random topologies instead of 60.
    ("placement", Cargo("test --release --package placement --lib -- --nocapture")),
    (
        "large-cluster",
        Cargo("test --release --package meta --test large_cluster -- --ignored --nocapture --test-threads 1"),
    ),
    ("large-store", Cargo("test --release --package chunk-store --test paged -- --ignored --nocapture")),
    ("guest", Cargo("test --package blockdev --package guest -- --ignored")),
    ("iscsi-files", Cargo("test --package iscsi --test iscsi -- --ignored --nocapture")),
    ("backup-servers", Cargo("test --package backup-repository --test backups -- --ignored --nocapture servers::")),
    ("backup-restore", Cargo("test --package e2e --test volumes -- --ignored --nocapture backup_servers::")),
    ("backup-seeds", Cargo("test --package backup-repository --test backups -- --ignored --nocapture seeded::")),
    ("mirror-seeds", Cargo("test --package mirror --test mirror -- --ignored --nocapture seeded::")),
    ("mirror-link", Cargo("test --package e2e --test volumes -- --ignored --nocapture mirror_link::")),
    (
        "backup-scale",
        Cargo(
            "test --release --package backup-repository --test backups -- --ignored --nocapture --test-threads 1 scale::",
        ),
    ),
    (
        "directory-backups",
        Cargo("test --release --package e2e --test volumes -- --ignored --nocapture directory_backups::"),
    ),
    ("site-seeds", Cargo("test --release --package sim --test systems -- --ignored sites::")),
    ("ha-seeds", Cargo("test --package ha --test managers -- --ignored --nocapture")),
    ("ha-differential", HaCheck("differential")),
    ("ha-bench", HaCheck("bench")),
    ("api-docs", ApiDocs),
    ("counts", Cargo("xtask counts")),
    ("advisories", Advisories),
    ("fuzz", Cargo("xtask fuzz --minutes 10 --jobs 2")),
];

/// Text that a test must print in order to pass. A mount silently falls back to the classic FUSE queue if the kernel
/// lacks io_uring support, so these tests must confirm which transport they covered.
const REQUIRED_OUTPUT: [(&str, &str); 2] = [("posix", "by io_uring"), ("posix-classic-queue", "by the classic queue")];

impl Run {
    fn group(self) -> &'static str {
        match self {
            Sim(_) => "sim",
            EndToEnd(_) => "e2e",
            Cargo(_) | ApiDocs | Advisories | HaCheck(_) | Script(_) => "other",
        }
    }

    fn step(self, name: &str) -> Step {
        let step = match self {
            Sim(args) => Step::cargo(name, &format!("run --release --package sim --all-features -- {args}")),
            EndToEnd(args) => Step::cargo(name, &format!("run --release --package e2e -- {args}")),
            Cargo(args) => Step::cargo(name, args),
            // Private items are documented too, so links to them resolve.
            ApiDocs => Step::cargo(name, "doc --workspace --all-features --no-deps --document-private-items")
                .env("RUSTDOCFLAGS", "-D warnings -A rustdoc::private_intra_doc_links"),
            Advisories => Step::cargo(name, "deny check advisories"),
            HaCheck(args) => Step::cargo(name, &format!("run --release --package ha-check -- {args}")),
            Script(path) => Step::new(name, "bash", path),
        };
        let required_output = REQUIRED_OUTPUT.iter().find(|(test, _)| *test == name).map(|(_, text)| *text);
        Step { timeout: TIMEOUT, required_output, ..step }
    }
}

/// Installs what the selected tests need and runs all of them, even after a failure.
pub fn run(root: &Path, options: &Options) -> Result<Report, String> {
    let tests = select(&options.names)?;
    let mut report = Report::default();
    if options.list {
        for (name, run) in tests {
            let step = run.step(name);
            let program = step.program.rsplit('/').next().unwrap_or_default();
            println!("{name:24}{:7}{program} {}", run.group(), step.args.join(" "));
        }
        return Ok(report);
    }
    report.check("setup", || {
        let needs = |matches: fn(&Run) -> bool| tests.iter().any(|(_, run)| matches(run));
        let mut problems = Vec::new();
        if needs(|run| matches!(run, EndToEnd(_)))
            || tests.iter().any(|(name, _)| ["guest", "two-sites"].contains(name))
        {
            problems.extend(setup::for_end_to_end());
        }
        if tests.iter().any(|(name, _)| *name == "csi") {
            problems.extend(setup::for_kubernetes());
        }
        if tests.iter().any(|(name, _)| *name == "kubernetes") {
            problems.extend(setup::for_kubernetes_nodes());
        }
        if tests.iter().any(|(name, _)| ["backup-servers", "backup-restore"].contains(name)) {
            problems.extend(setup::for_s3_servers());
        }
        if tests.iter().any(|(name, _)| *name == "backup-scale") {
            problems.extend(setup::for_tests());
        }
        if tests.iter().any(|(name, _)| *name == "dashboard") {
            problems.extend(setup::for_dashboard());
        }
        if needs(|run| matches!(run, Advisories)) {
            problems.extend(setup::for_advisories());
        }
        if needs(|run| matches!(run, HaCheck(_))) {
            problems.extend(setup::for_ha_check());
        }
        problems
    });
    for (name, run) in tests {
        report.run(root, &run.step(name));
    }
    Ok(report)
}

fn select(names: &[String]) -> Result<Vec<(&'static str, Run)>, String> {
    let is_named = |(test, run): &(&str, Run), name: &String| name == test || name == run.group();
    if let Some(unknown) = names.iter().find(|name| !TESTS.iter().any(|test| is_named(test, name))) {
        return Err(format!("unknown soak test `{unknown}`; `cargo xtask soak --list` lists them"));
    }
    Ok(TESTS.iter().filter(|test| names.is_empty() || names.iter().any(|name| is_named(test, name))).copied().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn selected(names: &[&str]) -> Result<Vec<&'static str>, String> {
        let names: Vec<String> = names.iter().map(|name| name.to_string()).collect();
        Ok(select(&names)?.into_iter().map(|(name, _)| name).collect())
    }

    #[test]
    fn each_name_selects_exactly_one_test() {
        for name in TESTS.iter().map(|test| test.0).chain(REQUIRED_OUTPUT.map(|test| test.0)) {
            assert_eq!(selected(&[name]).unwrap(), [name]);
        }
    }

    #[test]
    fn groups_are_expanded_and_unknown_names_rejected() {
        assert_eq!(selected(&[]).unwrap(), selected(&["sim", "e2e", "other"]).unwrap());
        assert_eq!(selected(&["sim"]).unwrap(), selected(&["sim", "seeds"]).unwrap());
        assert!(selected(&["seeds", "sedes"]).unwrap_err().contains("`sedes`"));
    }

    #[test]
    fn every_end_to_end_test_is_included() {
        let source = std::fs::read_to_string(crate::root().join("tests/e2e/src/main.rs")).unwrap();
        let lines: Vec<&str> = source.lines().map(str::trim).collect();
        let mut subcommands: Vec<&str> = lines
            .windows(2)
            .filter(|pair| pair[1].ends_with("(Flags),"))
            .filter_map(|pair| pair[0].split('"').nth(1))
            .collect();
        subcommands.sort();
        let mut included: Vec<&str> = TESTS
            .iter()
            .filter_map(|(_, run)| if let EndToEnd(args) = run { args.split(' ').next() } else { None })
            .collect();
        included.sort();
        included.dedup();
        assert_eq!(included, subcommands);
    }
}
