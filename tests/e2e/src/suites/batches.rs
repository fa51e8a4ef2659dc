//! Runs a list of tests with a time limit for each. Starting a suite is slow, so one batch gets all tests, and its output is
//! followed. After a hang or a crash, the remaining tests get a new batch on a new cluster.

use super::places::{END_LINE, Place};
use super::report::Outcome;
use anyhow::{Result, ensure};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Guards against hangs, in the suite's start and in each test. Both take minutes on an emulated CPU.
const TEST_LIMIT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Returns the outcomes of `tests`, and prints each. `start` starts a batch, whose output has a section for each test that
/// begins with the test's name. `outcome_of` reads a complete section.
pub(super) fn run(
    configuration: &str,
    tests: &[String],
    seconds: Option<u64>,
    outcome_of: fn(&str) -> Outcome,
    mut start: impl FnMut(&[String]) -> Result<Place>,
) -> Result<BTreeMap<String, Outcome>> {
    let started = Instant::now();
    let is_over = || seconds.is_some_and(|seconds| started.elapsed().as_secs() >= seconds);
    let mut outcomes = Vec::new();
    while outcomes.len() < tests.len() && !is_over() {
        let batch = &tests[outcomes.len()..];
        let place = start(batch)?;
        let (mut begun, mut finished, mut since) = (0, 0, Instant::now());
        loop {
            std::thread::sleep(POLL_INTERVAL);
            let output = place.output()?;
            let (output, has_ended) = output.split_once(END_LINE).map_or((&*output, false), |(text, _)| (text, true));
            let sections = split_sections(output, batch);
            let complete = if has_ended { sections.len() } else { sections.len().saturating_sub(1) };
            if std::mem::replace(&mut begun, sections.len()) < sections.len() {
                since = Instant::now();
            }
            let is_hung = complete == finished && since.elapsed() > TEST_LIMIT;
            ensure!(!(has_ended || is_hung) || !sections.is_empty(), "the suite did not start: {}", output.trim());
            let before = finished;
            for section in &sections[finished..complete + usize::from(is_hung)] {
                let outcome = if is_hung { Outcome::TimedOut } else { outcome_of(section) };
                eprintln!("{configuration}: {outcome:?}: {}", section.trim_end());
                outcomes.push(outcome);
                finished += 1;
            }
            if has_ended || is_hung || (finished > before && is_over()) {
                break;
            }
        }
    }
    outcomes.resize(tests.len(), Outcome::NotReached);
    Ok(tests.iter().cloned().zip(outcomes).collect())
}

/// Splits `output` at the lines that begin with the names of `tests`, in that order. The last section may be incomplete.
fn split_sections<'a>(output: &'a str, tests: &[String]) -> Vec<&'a str> {
    let (mut starts, mut offset) = (Vec::new(), 0);
    for line in output.split_inclusive('\n') {
        if tests.get(starts.len()).is_some_and(|test| line.starts_with(test)) {
            starts.push(offset);
        }
        offset += line.len();
    }
    starts.push(output.len());
    starts.windows(2).map(|pair| &output[pair[0]..pair[1]]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sections_begin_with_the_next_test() {
        let tests = ["a/1", "a/2", "a/3"].map(String::from);
        assert_eq!(split_sections("header\na/1 x\na/1 y\n  a/2\na/2 ", &tests), ["a/1 x\na/1 y\n  a/2\n", "a/2 "]);
        assert!(split_sections("header\n", &tests).is_empty());
    }
}
