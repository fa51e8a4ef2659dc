//! `cargo xtask release-check`: runs every soak test in its short form, on one commit.
//!
//! The results and logs are kept in `target/release-check/COMMIT`. Another run on that commit skips the tests that have passed.
//! A failure stays on record for its commit, even if a later attempt passes.

mod history;
mod schedule;
mod summary;

use crate::dist::files::{create_dir, run_tool};
use crate::soak::{self, Demand, Form, Profile, Runner, Soak};
use crate::step::{self, Report, Step};
use history::{History, Outcome};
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
    /// Run the tests that have passed on this commit again. Failures stay on record
    #[arg(long)]
    restart: bool,
    /// Rehearse with the build of `cargo xtask test`. The results are kept apart, and do not count for a release
    #[arg(long)]
    dev: bool,
    /// Print the results so far, and run nothing
    #[arg(long, conflicts_with = "restart")]
    status: bool,
}

pub fn run(root: &Path, options: &Options) -> Result<Report, String> {
    let commit = current_commit(root)?;
    let skipped = Vec::from_iter(soak::select(&options.skip)?.iter().map(|soak| soak.name));
    let (profile, suffix) = if options.dev { (Profile::Dev, "-dev") } else { (Profile::Release, "") };
    let dir = root.join(format!("target/release-check/{commit}{suffix}"));
    let history = History::open(&dir.join("results.jsonl"))?.into();
    let check = Check { root, commit, profile, dir, history };
    if options.restart && check.dir.exists() {
        check.history().restart()?;
    }
    let (soaks, mut report) = (soak::all(), Report::default());
    if !options.status {
        let is_pending = |soak: &&Soak| !check.history().has_passed(soak.name) && !skipped.contains(&soak.name);
        let mut pending = Vec::from_iter(soaks.iter().filter(is_pending).copied());
        // A test that has failed must not hold up those that have never run.
        pending.sort_by_key(|soak| check.history().failures(soak.name).count());
        check.run_all(&pending, &mut report)?;
    }
    let summary::Summary { lines, problems } = summary::summarise(&soaks, &skipped, &check.history());
    println!("\n{}\nThe commit is {}, and the logs are in {}.", lines.join("\n"), check.commit, check.dir.display());
    report.check("release-check", || problems);
    Ok(report)
}

struct Check<'a> {
    root: &'a Path,
    commit: String,
    profile: Profile,
    dir: PathBuf,
    history: Mutex<History>,
}

impl Check<'_> {
    fn run_all(&self, soaks: &[Soak], report: &mut Report) -> Result<(), String> {
        self.require_unchanged()?;
        require_inputs(soaks)?;
        create_dir(&self.dir)?;
        let Some(runner) = Runner::prepare(self.root, report, soaks, Form::Short, self.profile) else {
            return Ok(());
        };
        let started = AtomicUsize::new(0);
        schedule::run(soaks, |soak| {
            println!("== {} of {}: {}", started.fetch_add(1, Ordering::Relaxed) + 1, soaks.len(), soak.name);
            // An image from elsewhere would not have this commit's binary.
            let step = runner.step(soak)?.without_env("PSTORAGE_IMAGE");
            let step = if soak.demand == Demand::SpareTime { step.at_lowest_priority() } else { step };
            let number = self.history().start(soak.name)?;
            let mut outcome = self.attempt(step, number);
            outcome.error = outcome.error.or_else(|| runner.check_figures(soak).err());
            self.require_unchanged()?;
            self.history().finish(soak.name, outcome)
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

    fn attempt(&self, step: Step, number: usize) -> Outcome {
        let log = self.dir.join(history::log_name(&step.name, number));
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
        Outcome { seconds: started.elapsed().as_secs(), error }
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
