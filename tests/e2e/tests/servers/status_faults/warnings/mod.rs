//! Provokes each warning of `status` on a real cluster, follows its advice, and waits until it clears. `PSTORAGE_WARNINGS`
//! selects codes, separated by commas.
//!
//! The scripts set their clusters up by hand; see `common.sh`. [`joined`] uses `init` and `join`.

mod coverage;
mod joined;
mod unreadable;

use crate::fixture::{Fixture, program};
use anyhow::{Result, ensure};
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use testkit::prerequisite::{can_mount, has_device};
use testkit::product;
use testkit::released::{self, THIRD_RELEASE};

/// Guards against hangs.
const TIMEOUT: Duration = Duration::from_secs(1800);
const COMMON: &str = include_str!("common.sh");
const UNEQUAL_HOSTS: &str = include_str!("unequal_hosts.sh");
/// The cases of a script share a cluster.
const SCRIPTS: [(&str, &str); 15] = [
    ("servers", include_str!("servers.sh")),
    ("growth", include_str!("growth.sh")),
    ("single-points", include_str!("single_points.sh")),
    ("disks", include_str!("disks.sh")),
    ("space", include_str!("space.sh")),
    ("unequal-hosts", UNEQUAL_HOSTS),
    ("networks", include_str!("networks.sh")),
    ("metadata", include_str!("metadata.sh")),
    ("disasters", include_str!("disasters.sh")),
    ("stripes", include_str!("stripes.sh")),
    ("volumes", include_str!("volumes.sh")),
    ("backups", include_str!("backups.sh")),
    ("mirrors", include_str!("mirrors.sh")),
    ("nodes", include_str!("nodes.sh")),
    ("upgrade", include_str!("upgrade.sh")),
];

fn cases_of(script: &str) -> impl Iterator<Item = &str> {
    script.lines().filter_map(|line| line.strip_prefix("case_")?.strip_suffix("() {"))
}

fn all_cases() -> Vec<&'static str> {
    SCRIPTS.iter().flat_map(|(_, script)| cases_of(script)).chain(joined::CASES.map(|(code, _)| code)).collect()
}

#[test]
#[ignore = "provokes every warning, which takes many minutes"]
fn each_warning_clears_when_its_advice_is_followed() -> Result<()> {
    if !can_mount() || !has_device("/dev/loop-control") {
        return Ok(());
    }
    let selection = std::env::var("PSTORAGE_WARNINGS").unwrap_or_else(|_| all_cases().join(","));
    let cases: Vec<&str> = all_cases();
    let unknown = Vec::from_iter(selection.split(',').filter(|code| !cases.contains(code)));
    ensure!(unknown.is_empty(), "there is no case for {unknown:?}; the codes are {}", cases.join(", "));

    let mut failures = Vec::new();
    let mut run = |name: &str, mut codes: Vec<&str>, test: &dyn Fn(&Path, &[&str]) -> Result<()>| {
        codes.retain(|code| selection.split(',').any(|wanted| wanted == *code));
        if !codes.is_empty() {
            println!("{name}: {}", codes.join(", "));
            let files = Fixture::new(name);
            failures.extend(test(&files.path(""), &codes).err().map(|e| format!("{name}: {e:#}")));
        }
    };
    for (name, script) in SCRIPTS {
        run(name, cases_of(script).collect(), &|dir, codes| run_script(dir, script, codes));
    }
    run("joined", joined::CASES.map(|(code, _)| code).into(), &joined::run);
    ensure!(failures.is_empty(), "{}", failures.join("\n\n"));
    Ok(())
}

#[test]
fn df_stat_status_and_metrics_agree_on_the_space_of_unequal_hosts() -> Result<()> {
    if !can_mount() {
        return Ok(());
    }
    let files = Fixture::new("figures");
    run_script(&files.path(""), &format!("{UNEQUAL_HOSTS}compare_figures\n"), &[])
}

/// Runs a script in namespaces of its own, so that no mount or process outlives it.
fn run_script(dir: &Path, script: &str, codes: &[&str]) -> Result<()> {
    let calls = String::from_iter(codes.iter().map(|code| format!("run_case {code}\n")));
    let mut shell = Command::new("unshare");
    shell.args([
        "-nmpf",
        "--kill-child",
        "--mount-proc",
        "bash",
        "-ec",
        &format!("exec 2>&1\n{COMMON}{script}{calls}"),
    ]);
    shell.current_dir(dir).env("PROGRAM", program());
    if script.contains("$RELEASED") {
        shell.env("RELEASED", released::binary(THIRD_RELEASE)?);
    }
    let output = product::run(shell, "bash", dir, TIMEOUT)?;
    let last_case = output.stdout.rfind("\ncase ").unwrap_or(0);
    ensure!(output.status.success(), "the script ended with {}: {}", output.status, &output.stdout[last_case..]);
    Ok(())
}
