//! `cargo xtask release-check`: runs every soak test in its short form, on one commit.
//!
//! The results and logs are kept in `target/release-check/COMMIT`. Another run on that commit skips the tests that have passed.

mod history;
mod schedule;

use crate::dist::files::{create_dir, run_tool};
use crate::soak::{self, Demand, Form, Profile, Runner, Soak};
use crate::step::{self, Report, Step};
use history::{Attempt, History};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

/// The number of lines of a failed test's output that are printed.
const FAILURE_LINES: usize = 15;

#[derive(clap::Args, Debug)]
pub struct Options {
    /// Leave out these tests or groups. The summary names them
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    skip: Vec<String>,
    /// Forget the earlier results of this commit
    #[arg(long)]
    restart: bool,
    /// Print the results so far, and run nothing
    #[arg(long, conflicts_with = "restart")]
    status: bool,
}

pub fn run(root: &Path, options: &Options) -> Result<Report, String> {
    let commit = current_commit(root)?;
    let skipped = Vec::from_iter(soak::select(&options.skip)?.iter().map(|soak| soak.name));
    let dir = root.join("target/release-check").join(&commit);
    if options.restart && dir.exists() {
        std::fs::remove_dir_all(&dir).map_err(|e| format!("failed to remove {}: {e}", dir.display()))?;
    }
    let check = Check { root, history: History::open(&dir.join("results.jsonl"))?.into(), commit, dir };
    let (soaks, mut report) = (soak::all(), Report::default());
    if !options.status {
        let is_pending = |soak: &&Soak| !check.history().has_passed(soak.name) && !skipped.contains(&soak.name);
        let mut pending = Vec::from_iter(soaks.iter().filter(is_pending).copied());
        // A test that has failed must not hold up those that have never run.
        pending.sort_by_key(|soak| check.history().failures(soak.name));
        check.run_all(&pending, &mut report)?;
    }
    let (lines, unfinished) = summarise(&soaks, &skipped, &check.history());
    println!("\n{}\nThe commit is {}, and the logs are in {}.", lines.join("\n"), check.commit, check.dir.display());
    report.check("release-check", || unfinished);
    Ok(report)
}

struct Check<'a> {
    root: &'a Path,
    commit: String,
    dir: PathBuf,
    history: Mutex<History>,
}

impl Check<'_> {
    fn run_all(&self, soaks: &[Soak], report: &mut Report) -> Result<(), String> {
        self.require_unchanged()?;
        require_inputs(soaks)?;
        create_dir(&self.dir)?;
        let Some(runner) = Runner::prepare(self.root, report, soaks, Form::Short, Profile::Release) else {
            return Ok(());
        };
        let started = AtomicUsize::new(0);
        schedule::run(soaks, |soak| {
            println!("== {} of {}: {}", started.fetch_add(1, Ordering::Relaxed) + 1, soaks.len(), soak.name);
            // An image from elsewhere would not have this commit's binary.
            let step = runner.step(soak)?.without_env("PSTORAGE_IMAGE");
            let attempt = self.attempt(if soak.demand == Demand::SpareTime { step.at_lowest_priority() } else { step });
            self.require_unchanged()?;
            self.history().record(attempt)
        })
    }

    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Tests read the manual and the packaging from the working tree, and some of them build code.
    fn require_unchanged(&self) -> Result<(), String> {
        let changes = git(self.root, &["status", "--porcelain"])?;
        if let Some(first) = changes.lines().next() {
            let remedy = "Commit them, or use `cargo xtask soak --short`";
            return Err(format!(
                "the release check tests a commit, but the working tree has changes, such as `{first}`. {remedy}."
            ));
        } else if current_commit(self.root)? != self.commit {
            return Err(format!("another commit has been checked out. To resume, check out {} again.", self.commit));
        }
        Ok(())
    }

    fn attempt(&self, step: Step) -> Attempt {
        let log = self.dir.join(format!("{}.log", step.name));
        let (step, mut lines, started) =
            (Step { is_echoed: false, log: Some(log), ..step }, Vec::new(), Instant::now());
        let error = step::execute(self.root, &step, &mut lines).err();
        if let Some(error) = &error {
            println!(
                "{}\n== {} FAILED: {error}",
                lines[lines.len().saturating_sub(FAILURE_LINES)..].join("\n"),
                step.name
            );
        }
        Attempt { name: step.name, seconds: started.elapsed().as_secs(), error }
    }
}

fn git(root: &Path, args: &[&str]) -> Result<String, String> {
    run_tool(Command::new("git").args(args).current_dir(root)).map(|text| text.trim_end().to_owned())
}

fn current_commit(root: &Path) -> Result<String, String> {
    git(root, &["rev-parse", "--short=12", "HEAD"])
}

/// Fails at the start, rather than hours later, if a test lacks an input that cannot be installed.
fn require_inputs(soaks: &[Soak]) -> Result<(), String> {
    let is_unset = |variable: &&str| std::env::var_os(variable).is_none();
    let missing = soaks.iter().filter_map(|soak| Some((soak.name, soak.required_variable.filter(is_unset)?)));
    let (names, lines): (Vec<&str>, Vec<String>) =
        missing.map(|(name, variable)| (name, format!("the soak test `{name}` needs {variable}"))).unzip();
    if names.is_empty() {
        return Ok(());
    }
    let remedy = "docs/internals/testing.md explains these variables. To leave the tests out, pass";
    Err(format!("{}\n{remedy} --skip {}", lines.join("\n"), names.join(",")))
}

/// Returns the lines of the summary, and a message for each test that has neither passed nor been skipped.
fn summarise(soaks: &[Soak], skipped: &[&str], history: &History) -> (Vec<String>, Vec<String>) {
    let (mut lines, mut unfinished, mut total_seconds) = (Vec::new(), Vec::new(), 0);
    for Soak { name, .. } in soaks {
        let (last, failures) = (history.last(name), history.failures(name));
        let verdict = match last.map(|attempt| &attempt.error) {
            Some(None) if failures == 0 => "ok".into(),
            Some(None) => format!("ok in attempt {}", failures + 1),
            Some(Some(error)) => format!("FAILED: {error}"),
            None if skipped.contains(name) => "skipped".into(),
            None => "not run".into(),
        };
        // Skipping a test does not undo its failure.
        if last.map_or(!skipped.contains(name), |attempt| attempt.error.is_some()) {
            unfinished.push(format!("{name}: {verdict}"));
        }
        let seconds = last.map_or(0, |attempt| attempt.seconds);
        lines.push(format!("{name:26}{seconds:5} s  {verdict}"));
        total_seconds += seconds;
    }
    let passed = soaks.iter().filter(|soak| history.has_passed(soak.name)).count();
    lines.push(format!(
        "{passed} of {} soak tests have passed. Their times add up to {} minutes.",
        soaks.len(),
        total_seconds / 60
    ));
    (lines, unfinished)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_summary_hides_no_failure_and_no_missing_test() {
        let path = std::env::temp_dir().join(format!("xtask-summary-{}", std::process::id()));
        let (soaks, mut history) = (&soak::all()[..5], History::open(&path).unwrap());
        for (index, has_passed) in [(0, true), (1, false), (1, true), (2, false)] {
            let error = (!has_passed).then(|| "exit status: 1".into());
            history.record(Attempt { name: soaks[index].name.into(), seconds: 60, error }).unwrap();
        }
        let (lines, unfinished) = summarise(soaks, &[soaks[2].name, soaks[3].name], &history);
        let verdicts = Vec::from_iter(lines.iter().filter_map(|line| Some(line.split_once(" s  ")?.1)));
        assert_eq!(verdicts, ["ok", "ok in attempt 2", "FAILED: exit status: 1", "skipped", "not run"]);
        assert_eq!(lines[5], "2 of 5 soak tests have passed. Their times add up to 3 minutes.");
        let names = Vec::from_iter(unfinished.iter().filter_map(|line| line.split(':').next()));
        assert_eq!(names, [soaks[2].name, soaks[4].name]);
        std::fs::remove_file(path).unwrap();
    }
}
