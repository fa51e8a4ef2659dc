//! Checks that every warning code has a test.

use std::collections::BTreeSet;
use testkit::tools::workspace;
use warning_codes::WarningCode;

/// The codes that a test outside this soak provokes, follows and sees clear, with its file below `tests/e2e`.
const TESTED_ELSEWHERE: [(&str, &str); 14] = [
    ("rise-waiting", "tests/servers/hosts.rs"),
    ("no-site", "tests/servers/sites.rs"),
    ("site-at-risk", "tests/servers/sites.rs"),
    ("site-down", "tests/servers/sites.rs"),
    ("site-link-down", "tests/servers/sites.rs"),
    ("site-not-leading", "tests/servers/sites.rs"),
    ("path-down", "tests/servers/sites.rs"),
    ("path-unstable", "tests/servers/sites.rs"),
    ("cut-off", "tests/servers/sites.rs"),
    ("power-loss", "tests/volumes/power_cut.rs"),
    ("ha-unreadable", "tests/servers/status_faults/warnings/unreadable.rs"),
    ("share-no-directory", "tests/nodes/shares/office.rs"),
    ("mixed-versions", "src/operations/upgrade/mod.rs"),
    ("encryption-mixed", "src/operations/encrypted_disks/steps.sh"),
];

#[test]
fn every_warning_code_is_tested() {
    let codes = BTreeSet::from_iter(WarningCode::ALL.iter().map(ToString::to_string));
    for (code, file) in TESTED_ELSEWHERE {
        let test = std::fs::read_to_string(workspace().join("tests/e2e").join(file)).unwrap();
        assert!(test.contains(&format!("\"{code}\"")), "{file} does not mention `{code}`");
    }
    let cases = super::all_cases();
    let others = TESTED_ELSEWHERE.map(|(code, _)| code);
    let accounted = BTreeSet::from_iter(cases.into_iter().chain(others).map(String::from));
    let different = Vec::from_iter(codes.symmetric_difference(&accounted));
    assert!(different.is_empty(), "the warnings and the cases of the soak `warnings` differ in {different:?}");
}
