//! Runs blktests in a guest, on a volume that is mapped with each kernel driver. `--options` adds arguments to `volume create`.
//!
//! Only the tests that take a device run. The others, including the groups `nbd` and `ublk`, bring their own servers.

use super::places::{Place, client_guest, create_cluster};
use super::report::{Outcome, compare, expected_failures};
use super::{Selection, batches, locate};
use anyhow::{Context, Result};
use guest::Options;
use std::path::Path;
use testkit::arguments::Arguments;
use testkit::manual_cluster::NAME;
use testkit::product::Product;
use testkit::work_dir::WorkDir;

const SOURCE: &str = "https://github.com/linux-blktests/blktests";
const FAILURES: &str = include_str!("../../blktests-failures.txt");
const DRIVERS: [&str; 2] = ["nbd", "ublk"];
/// The other groups with such tests need NVMe, SCSI or zoned devices.
const GROUPS: [&str; 2] = ["block", "dm"];
const SHORT_FORM: [&str; 3] = ["block/003", "block/005", "block/012"];
/// How long a test with a timed load runs.
const LOAD_SECONDS: u64 = 20;

/// Runs the test and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    let suite = locate("PSTORAGE_BLKTESTS", SOURCE, "src/openclose")?;
    let all = read_device_tests(&suite)?;
    let selection = Selection::parse(a, &DRIVERS, &all)?;
    let work_dir = WorkDir::create(a)?;
    let product = Product::install(work_dir.dir())?;
    let mut results = Vec::new();
    for driver in DRIVERS {
        let tests = selection.filter(driver, all.clone(), &SHORT_FORM);
        if tests.is_empty() {
            continue;
        }
        let outcomes = batches::run(driver, &tests, a.seconds, outcome_of, |batch| {
            let cluster = create_cluster(&work_dir.dir().join(driver), product.exe())?;
            cluster.ok(format!("volume create disk --size 8G {}", a.options).trim())?;
            let (hardware, introduction) = client_guest(&cluster)?;
            let script = format!(
                "{introduction}modprobe -a bfq kyber_iosched dm_mod
                 device=$(pstorage -c {NAME} volume map disk --driver {driver} --log /suite/map.log)
                 cd /suite; export TEST_DEVS=$device TIMEOUT={LOAD_SECONDS}
                 for test in {}; do echo $test; ./check --output $RESULTS $test || true; done",
                batch.join(" ")
            );
            // One test takes CPUs offline.
            Place::in_guest(cluster, &suite, &[product.exe()], Options { cpus: 2, ..hardware }, &script)
        });
        results.push((driver, outcomes.and_then(|outcomes| compare(&outcomes, &expected_failures(FAILURES, driver)?))));
    }
    anyhow::ensure!(!results.is_empty(), "--only selects no test");
    work_dir.finish(&results)
}

fn read_device_tests(suite: &Path) -> Result<Vec<String>> {
    let mut tests = Vec::new();
    for group in GROUPS {
        let dir = suite.join("tests").join(group);
        for entry in std::fs::read_dir(&dir).with_context(|| format!("failed to list `{}`", dir.display()))? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.parse::<u32>().is_ok() && std::fs::read_to_string(entry.path())?.contains("\ntest_device()") {
                tests.push(format!("{group}/{name}"));
            }
        }
    }
    tests.sort();
    Ok(tests)
}

/// A test may have several variants, each with its own status.
fn outcome_of(section: &str) -> Outcome {
    match ["[failed]", "[passed]", "[not run]"].map(|status| section.contains(status)) {
        [false, true, _] => Outcome::Passed,
        [false, false, true] => Outcome::NotRun,
        _ => Outcome::Failed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_test_without_a_status_has_failed() {
        assert_eq!(outcome_of("block/003\nblock/003 => nbd0 (discards) [passed]\n"), Outcome::Passed);
        assert_eq!(outcome_of("block/003 (a) [passed]\nblock/003 (b) [failed]\n"), Outcome::Failed);
        assert_eq!(outcome_of("block/011 => nbd0 [not run]\n    not a PCI device\n"), Outcome::NotRun);
        assert_eq!(outcome_of("block/003\n/dev/nbd0 does not exist\n"), Outcome::Failed);
        expected_failures(FAILURES, "nbd").unwrap();
    }
}
