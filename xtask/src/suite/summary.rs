//! Prints where the time of a run went, and its failures.

use super::execution::Outcome;
use std::cmp::Reverse;
use std::time::Duration;

const LISTED_TESTS: usize = 20;
/// Faster tests are not worth listing.
const SLOW: Duration = Duration::from_secs(1);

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
    }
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
