//! Decides from the attempts on a commit whether it has passed the release check.

use super::history::{History, log_name};
use crate::soak::Soak;

pub struct Summary {
    pub lines: Vec<String>,
    /// One message for each test that has failed in any attempt, or has neither run nor been skipped.
    pub problems: Vec<String>,
}

enum Verdict<'a> {
    Passed,
    Skipped,
    NotRun,
    /// `attempt` is the number of the last one that failed.
    Failed {
        attempt: usize,
        error: &'a str,
        has_passed_since: bool,
    },
}

fn verdict<'a>(name: &str, is_skipped: bool, history: &'a History) -> Verdict<'a> {
    let has_passed = history.has_passed(name);
    // Neither skipping a test nor repeating it undoes its failure.
    if let Some((attempt, error)) = history.attempts(name).rev().find_map(|a| Some((a.number, a.error()?))) {
        Verdict::Failed { attempt, error, has_passed_since: has_passed }
    } else if has_passed {
        Verdict::Passed
    } else if is_skipped {
        Verdict::Skipped
    } else {
        Verdict::NotRun
    }
}

pub fn summarise(soaks: &[Soak], skipped: &[&str], history: &History) -> Summary {
    let mut summary = Summary { lines: Vec::new(), problems: Vec::new() };
    let mut passed = 0;
    let mut total_seconds = 0;
    for Soak { name, .. } in soaks {
        let verdict = verdict(name, skipped.contains(name), history);
        let mut text = match verdict {
            Verdict::Passed => "ok".into(),
            Verdict::Skipped => "skipped".into(),
            Verdict::NotRun => "not run".into(),
            Verdict::Failed { attempt, error, has_passed_since: false } => {
                format!("FAILED: {error}; see {}", log_name(name, attempt))
            }
            Verdict::Failed { attempt, error, has_passed_since: true } => {
                format!("FAILED: {error}; it passed only when repeated, so investigate {}", log_name(name, attempt))
            }
        };
        for attempt in history.attempts(name).filter(|attempt| attempt.outcome.is_none()) {
            text += &format!("; attempt {} has not finished", attempt.number);
        }
        match verdict {
            Verdict::Passed => passed += 1,
            Verdict::Skipped => {}
            Verdict::NotRun | Verdict::Failed { .. } => summary.problems.push(format!("{name}: {text}")),
        }
        let seconds = history.outcome(name).map_or(0, |outcome| outcome.seconds);
        summary.lines.push(format!("{name:26}{seconds:5} s  {text}"));
        total_seconds += seconds;
    }
    let minutes = total_seconds / 60;
    summary
        .lines
        .push(format!("{passed} of {} soak tests have passed. Their times add up to {minutes} minutes.", soaks.len()));
    summary
}

#[cfg(test)]
mod tests {
    use super::super::history::Outcome;
    use super::*;
    use crate::soak::Program;

    fn verdicts(summary: &Summary) -> Vec<&str> {
        summary.lines.iter().filter_map(|line| Some(line.split_once(" s  ")?.1)).collect()
    }

    fn problems(summary: &Summary) -> String {
        summary.problems.iter().filter_map(|line| line.split(':').next()).collect()
    }

    #[test]
    fn no_failure_is_hidden_by_a_repeat_a_skip_or_a_restart() {
        let path = std::env::temp_dir().join(format!("xtask-summary-{}", std::process::id()));
        let soaks = ["a", "b", "c", "d", "e", "f"].map(|name| Soak::new(name, Program::Cargo, ""));
        let mut history = History::open(&path).unwrap();
        history.start("f").unwrap();
        for (name, has_passed) in [("a", true), ("b", false), ("b", true), ("c", false), ("f", true)] {
            history.start(name).unwrap();
            history.finish(name, Outcome { seconds: 60, error: (!has_passed).then(|| "exit 1".into()) }).unwrap();
        }
        let summary = summarise(&soaks, &["c", "d"], &history);
        let expected = [
            "ok",
            "FAILED: exit 1; it passed only when repeated, so investigate b.1.log",
            "FAILED: exit 1; see c.1.log",
            "skipped",
            "not run",
            "ok; attempt 1 has not finished",
        ];
        assert_eq!(verdicts(&summary), expected);
        assert_eq!(summary.lines[6], "2 of 6 soak tests have passed. Their times add up to 4 minutes.");
        assert_eq!(problems(&summary), "bce");

        history.restart().unwrap();
        let summary = summarise(&soaks[..2], &[], &History::open(&path).unwrap());
        assert_eq!(verdicts(&summary), ["not run", "FAILED: exit 1; see b.1.log"]);
        assert_eq!(problems(&summary), "ab");
        std::fs::remove_file(path).unwrap();
    }
}
