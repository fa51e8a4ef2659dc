//! Checks that every warning code in the product's sources is documented and has a test.

use std::collections::BTreeSet;
use std::path::Path;
use testkit::tools::workspace;

/// The codes that a test outside this soak provokes, follows and sees clear, with its file below `tests/e2e`.
const TESTED_ELSEWHERE: [(&str, &str); 8] = [
    ("rise-waiting", "tests/servers/hosts.rs"),
    ("no-site", "tests/servers/sites.rs"),
    ("site-at-risk", "tests/servers/sites.rs"),
    ("site-down", "tests/servers/sites.rs"),
    ("power-loss", "tests/volumes/power_cut.rs"),
    ("ha-unreadable", "tests/servers/status_faults/warnings/unreadable.rs"),
    ("mixed-versions", "src/operations/upgrade/mod.rs"),
    ("encryption-mixed", "src/operations/encrypted_disks/steps.sh"),
];

/// The places that create warnings, and what precedes a code there.
const SOURCES: [(&str, &[&str]); 4] = [
    ("crates/admin/overview/src", &["Warning::new(\"", "_CODE: &str = \""]),
    ("crates/client/session/src/metadata/quorum.rs", &["Step::new(\""]),
    ("crates/ha/ha/src/status.rs", &["(\""]),
    ("crates/ha/ha-control/src/store.rs", &["(\""]),
];

/// Returns the code of a file or a directory, on one line and without its tests.
fn read(path: &Path) -> String {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.map(|entry| read(&entry.unwrap().path())).collect(),
        Err(_) => {
            let text = std::fs::read_to_string(path).unwrap();
            let words = text.split("#[cfg(test)]").next().unwrap().split_whitespace();
            Vec::from_iter(words).join(" ").replace("( ", "(")
        }
    }
}

fn codes_in_sources() -> BTreeSet<String> {
    let mut codes = BTreeSet::new();
    for (path, prefixes) in SOURCES {
        let text = read(&workspace().join(path));
        for rest in prefixes.iter().flat_map(|prefix| text.split(prefix).skip(1)) {
            let code = rest.split(['"', ']']).next().unwrap();
            let is_code = !code.is_empty() && code.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'-');
            // `status` shows only these among the warnings of `ha status`.
            if is_code && (!path.starts_with("crates/ha") || code.starts_with("ha-")) {
                codes.insert(code.to_owned());
            }
        }
    }
    codes
}

#[test]
fn every_warning_code_is_documented_and_tested() {
    let codes = codes_in_sources();
    let page = std::fs::read_to_string(workspace().join("docs/guide/troubleshooting.md")).unwrap();
    let rows = page.lines().skip_while(|line| !line.starts_with("| Code |")).take_while(|line| !line.is_empty());
    let documented = rows.flat_map(|row| row.split('|').nth(1).unwrap().split('`').skip(1).step_by(2));
    let documented = BTreeSet::from_iter(documented.map(String::from));
    let different = Vec::from_iter(codes.symmetric_difference(&documented));
    assert!(different.is_empty(), "the sources and docs/guide/troubleshooting.md differ in {different:?}");

    for (code, file) in TESTED_ELSEWHERE {
        let test = read(&workspace().join("tests/e2e").join(file));
        assert!(test.contains(&format!("\"{code}\"")), "{file} does not mention `{code}`");
    }
    let cases = super::all_cases();
    let others = TESTED_ELSEWHERE.map(|(code, _)| code);
    let accounted = BTreeSet::from_iter(cases.into_iter().chain(others).map(String::from));
    let different = Vec::from_iter(codes.symmetric_difference(&accounted));
    assert!(different.is_empty(), "the warnings and the cases of the soak `warnings` differ in {different:?}");
}
