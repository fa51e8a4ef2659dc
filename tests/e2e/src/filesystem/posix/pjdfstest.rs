//! Runs `pjdfstest` on the mount and on the local disk, and checks the differences against a list of known misses.

use super::Fixture;
use anyhow::{Context, Result, bail};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;
use testkit::tools;

const VERSION: &str = "0.2.2";
/// Minimum share of the cases passing on the local disk that must also pass on the mount.
const MIN_PASS_PERCENT: usize = 98;
/// Names of the cases that pass on the local disk but not on a mount, each with a reason. The list may only shrink.
const MISSES: &str = include_str!("../../../posix-misses.txt");
const SETTINGS: &str = r#"[features]
posix_fallocate = {}
rename_ctime = {}
utime_now = {}
utimensat = {}
[settings]
naptime = 0.01
allow_remount = false
expected_failures = []
[dummy_auth]
entries = [ ["nobody", "nogroup"], ["daemon", "daemon"] ]
"#;

/// The outcome of a test case.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Outcome {
    Passed,
    Skipped,
    Failed,
}

pub(super) fn run(p: &Fixture<'_>) -> Result<String> {
    if !nix::unistd::geteuid().is_root() {
        bail!("pjdfstest switches between users; run this part as root");
    }
    let program = tools::install_crate("pjdfstest", VERSION)?;
    let settings = p.local.join("pjdfstest.toml");
    std::fs::write(&settings, SETTINGS)?;
    let local = run_suite(&program, &settings, p.local)?;
    let mount = run_suite(&program, &settings, p.mount_point)?;
    compare_results(&local, &mount, &parse_misses(MISSES)?)
}

/// Runs all cases in a new subdirectory of `dir`.
fn run_suite(program: &Path, settings: &Path, dir: &Path) -> Result<BTreeMap<String, Outcome>> {
    // Keep the name short, because Unix socket paths below it are limited to 108 bytes.
    let subdir = dir.join("p");
    std::fs::create_dir(&subdir)?;
    // The suite's other users need access.
    std::fs::set_permissions(&subdir, std::os::unix::fs::PermissionsExt::from_mode(0o777))?;
    let out = Command::new(program).arg("-c").arg(settings).arg("-p").arg(&subdir).output().context("pjdfstest")?;
    let output = String::from_utf8_lossy(&out.stdout);
    let cases = parse_cases(&output);
    let total = output.lines().find_map(|l| l.strip_prefix("Summary: "));
    let total = total.and_then(|l| l.split(", ").last()?.strip_suffix(" total")?.parse().ok());
    if total != Some(cases.len()) {
        let err = String::from_utf8_lossy(&out.stderr);
        bail!("pjdfstest in `{}` exited with {} after {} cases: {err}", subdir.display(), out.status, cases.len());
    }
    Ok(cases)
}

/// Parses the output, which has one line per case. Lines starting with a tab are explanations.
fn parse_cases(output: &str) -> BTreeMap<String, Outcome> {
    let lines = output.lines().filter(|l| !l.starts_with('\t'));
    let case = lines.filter_map(|l| {
        let (name, end) = l.split_once(' ')?;
        let end = match end.trim() {
            "ok" => Outcome::Passed,
            "skipped" => Outcome::Skipped,
            "FAILED" => Outcome::Failed,
            _ => return None,
        };
        Some((name.to_string(), end))
    });
    case.collect()
}

/// Parses the list of known misses and returns their names. Every line must give a reason.
fn parse_misses(list: &str) -> Result<BTreeSet<&str>> {
    let lines = list.lines().filter(|l| !l.is_empty() && !l.starts_with('#'));
    let name = lines.map(|l| match l.split_once(' ') {
        Some((name, why)) if !why.trim().is_empty() => Ok(name),
        _ => bail!("posix-misses.txt: `{l}` has no reason"),
    });
    name.collect()
}

fn compare_results(
    local: &BTreeMap<String, Outcome>,
    mount: &BTreeMap<String, Outcome>,
    list: &BTreeSet<&str>,
) -> Result<String> {
    let passed = |of: &BTreeMap<String, Outcome>, name: &str| of.get(name) == Some(&Outcome::Passed);
    let expected: Vec<&str> = local.keys().map(String::as_str).filter(|n| passed(local, n)).collect();
    let missed: Vec<&str> = expected.iter().copied().filter(|n| !passed(mount, n)).collect();
    let unlisted: Vec<&str> = missed.iter().copied().filter(|n| !list.contains(n)).collect();
    let stale: Vec<&str> = list.iter().copied().filter(|n| passed(mount, n) || !mount.contains_key(*n)).collect();
    let failed = mount.values().filter(|e| **e == Outcome::Failed).count();
    let fine = expected.len() - missed.len();
    let line = format!("{fine} of the {} cases that pass on the local disk, {failed} failed", expected.len());
    if !unlisted.is_empty() {
        let ends: Vec<String> = unlisted.iter().map(|n| format!("{n} ({:?})", mount.get(*n))).collect();
        bail!("{line}; not in posix-misses.txt: {}", ends.join(", "));
    }
    if !stale.is_empty() {
        bail!("{line}; remove from posix-misses.txt, because they now pass or no longer exist: {}", stale.join(", "));
    }
    if expected.is_empty() || fine * 100 < expected.len() * MIN_PASS_PERCENT {
        bail!("{line}: fewer than {MIN_PASS_PERCENT} %");
    }
    Ok(line)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcomes(cases: &[(&str, Outcome)]) -> BTreeMap<String, Outcome> {
        cases.iter().map(|(n, e)| (n.to_string(), *e)).collect()
    }

    #[test]
    fn parses_cases_and_skips_explanations() {
        let output = "a::b      ok\nc::d   skipped\n\tReason ok\ne FAILED\n\tpanicked\n\nSummary: 1 failed, 3 total\n";
        assert_eq!(
            parse_cases(output),
            outcomes(&[("a::b", Outcome::Passed), ("c::d", Outcome::Skipped), ("e", Outcome::Failed)])
        );
    }

    #[test]
    fn known_misses_require_a_reason() {
        assert!(!parse_misses(MISSES).unwrap().is_empty());
        assert_eq!(parse_misses("# x\n\na::b  why\n").unwrap(), BTreeSet::from(["a::b"]));
        assert!(parse_misses("a::b\n").unwrap_err().to_string().contains("a::b"));
    }

    #[test]
    fn misses_must_match_the_list_exactly() {
        let names: Vec<String> = (0..100).map(|i| format!("case{i:02}")).collect();
        let all = |bad: usize, end| -> BTreeMap<String, Outcome> {
            names.iter().enumerate().map(|(i, n)| (n.clone(), if i < bad { end } else { Outcome::Passed })).collect()
        };
        let (local, list) = (all(0, Outcome::Failed), |n: usize| names[..n].iter().map(String::as_str).collect());
        assert!(compare_results(&local, &all(2, Outcome::Skipped), &list(2)).unwrap().starts_with("98 of the 100"));
        let e = |bad, listed: usize| {
            compare_results(&local, &all(bad, Outcome::Failed), &list(listed)).unwrap_err().to_string()
        };
        assert!(e(3, 3).contains("fewer than 98"));
        assert!(e(2, 1).contains("case01"), "{}", e(2, 1));
        assert!(e(1, 2).contains("remove from"));
        // Cases that do not pass on the local disk are not required on a mount.
        assert!(compare_results(&all(50, Outcome::Skipped), &all(50, Outcome::Failed), &BTreeSet::new()).is_ok());
        assert!(compare_results(&BTreeMap::new(), &BTreeMap::new(), &BTreeSet::new()).is_err());
    }
}
