//! Prints where the time of a run went, and its failures.

use super::execution::Outcome;
use std::cmp::Reverse;
use std::time::Duration;

const LISTED_TESTS: usize = 20;
/// Faster tests are not worth listing.
const SLOW: Duration = Duration::from_secs(1);
const CAUSE_LINES: usize = 6;
const CAUSE_WIDTH: usize = 600;

pub fn print(outcomes: &[Outcome]) {
    print_slowest("The slowest tests", outcomes, |outcome| outcome.elapsed);
    print_slowest("The tests that used the most CPU time", outcomes, |outcome| outcome.cpu_time);
    for outcome in outcomes {
        for notice in outcome.output.lines().filter(|line| line.starts_with("skipped: ")) {
            println!("{}: {notice}", outcome.name);
        }
    }
    let failures = Vec::from_iter(outcomes.iter().filter_map(|outcome| Some((outcome, outcome.error.as_ref()?))));
    for (outcome, error) in &failures {
        println!("\n---- {}: {error} ----\n{}", outcome.name, outcome.output.trim());
    }
    for (outcome, _) in &failures {
        println!("{outcome}");
        for line in cause(&outcome.output) {
            println!("    {}", &line[..line.floor_char_boundary(CAUSE_WIDTH)]);
        }
    }
}

/// Returns the start of the last error or panic. A log is often read from its end, where backtraces would otherwise hide it.
fn cause(output: &str) -> Vec<&str> {
    let lines = Vec::from_iter(output.lines().filter(|line| !line.is_empty()));
    let start = lines.iter().rposition(|line| line.starts_with("Error: ") || line.contains(" panicked at "));
    let message = lines.into_iter().skip(start.unwrap_or(usize::MAX)).take(CAUSE_LINES);
    message.take_while(|line| !line.eq_ignore_ascii_case("stack backtrace:")).collect()
}

fn print_slowest(title: &str, outcomes: &[Outcome], time: impl Fn(&Outcome) -> Duration) {
    let mut slow = Vec::from_iter(outcomes.iter().filter(|outcome| time(outcome) >= SLOW));
    // A short run has just shown all of them.
    if slow.len() <= LISTED_TESTS {
        return;
    }
    slow.sort_by_key(|outcome| Reverse(time(outcome)));
    let total: Duration = outcomes.iter().map(time).sum();
    println!("\n{title}, of {} s in all:", total.as_secs());
    for outcome in slow.iter().take(LISTED_TESTS) {
        println!("{outcome}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cause_of_a_failure_has_no_backtrace() {
        let error = "log\nError: seed 0\n\nCaused by:\n    EINVAL\n\nStack backtrace:\n   0: main\n";
        assert_eq!(cause(error), ["Error: seed 0", "Caused by:", "    EINVAL"]);
        let panic = "Error: expected\nthread 'a' panicked at a.rs:1:1:\nwrong\nstack backtrace:\n   0: main\n";
        assert_eq!(cause(panic), ["thread 'a' panicked at a.rs:1:1:", "wrong"]);
        assert!(cause("killed").is_empty());
    }
}
