//! Finds soak tests and benchmarks that fail on a short time. Such a limit is a target for speed, and belongs in
//! `testkit::figure`.
//!
//! The check reads the conditions of `assert!`, `ensure!` and `if … { bail!`. It knows durations that are written there, and the
//! constants of the same file. It cannot tell a rate or a ratio of times from any other number.

use super::catalog::NOT_SOAKS;
use crate::source::Source;
use std::path::Path;
use std::time::Duration;

/// A loaded machine delays any step by seconds.
const SHORTEST_LIMIT: Duration = Duration::from_secs(15);
/// All code in these directories runs in real time. Elsewhere, only the files with soak tests are checked, and only for
/// `Duration`, because simulated time has the type `Nanos`.
const DIRECTORIES: [&str; 3] = ["tests/e2e/src", "tests/ha-check/src", "bench/src"];

/// Returns the length of the code before the first of `ends` that is outside all brackets.
fn length_until(code: &str, ends: &[char]) -> usize {
    let mut depth = 0usize;
    for (at, c) in code.char_indices() {
        match c {
            _ if depth == 0 && ends.contains(&c) => return at,
            '(' | '[' | '{' => depth += 1,
            ')' | ']' | '}' => depth = depth.saturating_sub(1),
            _ => {}
        }
    }
    code.len()
}

/// Returns the offset and the text of each condition that decides whether a test fails.
fn conditions(code: &str) -> Vec<(usize, &str)> {
    let mut found = Vec::new();
    for start in ["assert!(", "ensure!("] {
        for (at, _) in code.match_indices(start) {
            let rest = &code[at + start.len()..];
            found.push((at, &rest[..length_until(rest, &[',', ')'])]));
        }
    }
    for (at, _) in code.match_indices(" if ") {
        let (condition, body) = code[at..].split_at(length_until(&code[at..], &['{', ',', ';']));
        if body.strip_prefix('{').is_some_and(|body| body.trim_start().starts_with("bail!")) {
            found.push((at, condition));
        }
    }
    found
}

/// Parses code that starts with a duration, such as `Duration::from_secs(5)`.
fn parse_duration(code: &str) -> Option<Duration> {
    let (unit, rest) = code.strip_prefix("Duration::from_")?.split_once('(')?;
    let number = rest.split_once(')')?.0.replace('_', "").parse().ok()?;
    match unit {
        "secs" => Some(Duration::from_secs(number)),
        "millis" => Some(Duration::from_millis(number)),
        "micros" => Some(Duration::from_micros(number)),
        _ => None,
    }
}

/// Returns the duration that `operand` starts with, which is a literal or a constant of `code`.
fn duration_of(operand: &str, code: &str) -> Option<Duration> {
    let name = operand.split(|c: char| !c.is_ascii_alphanumeric() && c != '_').next()?;
    parse_duration(operand).or_else(|| parse_duration(code.split_once(&format!("const {name}: Duration = "))?.1))
}

/// Returns the numbers of the lines that compare something with a duration below [`SHORTEST_LIMIT`], in order to fail.
fn find_short_limits(text: &str) -> Vec<usize> {
    let code = Source::parse(text).code;
    let mut lines = Vec::new();
    for (at, condition) in conditions(&code) {
        // A lower limit holds on any machine. The operator for it is the opposite one in an assertion and before `bail!`.
        let operators = if condition.starts_with(" if ") { [" > ", " >= "] } else { [" < ", " <= "] };
        let mut limits = operators.into_iter().flat_map(|operator| condition.split(operator).skip(1));
        if limits.any(|limit| duration_of(limit, &code).is_some_and(|limit| limit < SHORTEST_LIMIT)) {
            lines.push(code[..at].matches('\n').count() + 1);
        }
    }
    lines
}

fn has_soak_test(text: &str) -> bool {
    let mut names = text.split("\n#[ignore").skip(1).filter_map(|rest| rest.split_once("\nfn ")?.1.split('(').next());
    names.any(|name| !NOT_SOAKS.contains(&name))
}

#[test]
fn no_soak_test_fails_on_a_short_time() {
    let root = crate::root();
    let mut files = Vec::new();
    crate::tidy::walk(&root, Path::new(""), &mut files).unwrap();
    let mut found = Vec::new();
    for path in files.iter().filter(|path| path.extension().is_some_and(|extension| extension == "rs")) {
        let text = std::fs::read_to_string(root.join(path)).unwrap();
        if DIRECTORIES.iter().any(|dir| path.starts_with(dir)) || has_soak_test(&text) {
            found.extend(find_short_limits(&text).into_iter().map(|line| format!("{}:{line}", path.display())));
        }
    }
    let remedy = "report the time with `testkit::figure`, and use its `Pause` if the test also needs a limit";
    assert!(found.is_empty(), "these limits are below {SHORTEST_LIMIT:?}; {remedy}: {found:#?}");
}

#[test]
fn short_upper_limits_are_found_and_others_are_not() {
    let constants =
        "const FAST: Duration = Duration::from_millis(1_500); const HANG: Duration = Duration::from_secs(60);";
    let find = |line: &str| find_short_limits(&format!("{constants}\n    {line}"));
    for line in [
        "ensure!(started.elapsed() < Duration::from_secs(5), \"slow\");",
        "assert!(is_whole(a, b) && took <= FAST);",
        "ensure!(ms <= FAST.as_millis());",
        "if moved > 0 || took > FAST {\n bail!(\"slow\");\n }",
    ] {
        assert_eq!(find(line), [2], "{line}");
    }
    for line in [
        "ensure!(started.elapsed() < HANG, \"{}\", took < FAST);",
        "assert!(took >= FAST);",
        "if took > FAST { poll(); }",
        "if took < FAST { bail!(\"early\"); }",
        "ensure!(wait(FAST)? < 3);",
    ] {
        assert_eq!(find(line), [0; 0], "{line}");
    }
}
