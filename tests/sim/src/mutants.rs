//! Mutation testing: checks that disabling any one rule makes some scenario, seed or crash image fail. Each mutant runs
//! in child processes, because it may abort. A violated invariant counts as a failure.

use crate::commands::WHY;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

/// Limits on the search for each mutant.
#[derive(Clone, Copy)]
pub struct Limits {
    /// Maximum seeds to try for a protocol rule that no scenario detects.
    pub seeds: u64,
    /// Maximum crash images to try for a store's write-ordering rule.
    pub images: u64,
    /// No scenario is tried.
    pub seeds_only: bool,
}

/// Returns the names of the stores' rule switches, as accepted by `images --mutant`.
#[cfg(feature = "images")]
fn store_mutants(system: &str) -> Vec<String> {
    if system != "cluster" {
        return Vec::new();
    }
    let store = chunk_store::StoreRules::NAMES.iter().map(|n| format!("store.{n}"));
    store.chain(raft_log::LogRules::NAMES.iter().map(|n| format!("log.{n}"))).collect()
}
#[cfg(not(feature = "images"))]
fn store_mutants(_system: &str) -> Vec<String> {
    Vec::new()
}

/// Searches for the first scenario, or else the first seed, that fails with each mutant and passes without it. One that
/// also fails with all rules enabled proves nothing and is skipped. Returns true if all mutants were detected.
pub fn search(
    system: &str,
    names: Vec<&'static str>,
    limits: Limits,
    jobs: u64,
    only: &[String],
) -> Result<bool, String> {
    let program = std::env::current_exe().map_err(|e| format!("failed to locate the sim executable: {e}"))?;
    // Start with the store mutants. They take longest, and would otherwise leave a single CPU busy at the end.
    let mut names: Vec<String> = store_mutants(system).into_iter().chain(names.into_iter().map(String::from)).collect();
    names.retain(|n| only.is_empty() || only.contains(n));
    let mut scripts = Vec::new();
    for (name, ..) in sim::catalog::scenarios(system).into_iter().filter(|_| !limits.seeds_only) {
        match scenario_failure(&program, system, None, name)? {
            None => scripts.push(name),
            Some(why) => println!("skipping scenario {name}, which fails without a mutant: {why}"),
        }
    }
    println!("{:<32} {:>8}  first detected by", "mutant", "time");
    let (next, found) = (AtomicU64::new(0), AtomicU64::new(0));
    let by_invariants = AtomicU64::new(0);
    std::thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(|| {
                while let Some(name) = names.get(next.fetch_add(1, Ordering::Relaxed) as usize) {
                    let start = Instant::now();
                    let what = match search_one(&program, system, name, &scripts, limits) {
                        Ok((Some(find), skipped)) => {
                            found.fetch_add(1, Ordering::Relaxed);
                            by_invariants.fetch_add(find.contains(marks::VIOLATED).into(), Ordering::Relaxed);
                            if skipped > 0 { format!("{find} ({skipped} seeds skipped)") } else { find }
                        }
                        Ok((None, n)) => format!("NOT FOUND ({n} seeds skipped)"),
                        Err(e) => format!("NOT FOUND: {e}"),
                    };
                    let what: String = what.chars().take(240).collect();
                    println!("{name:<32} {:>6.1} s  {what}", start.elapsed().as_secs_f64());
                }
            });
        }
    });
    let (all, found) = (names.len() as u64, found.into_inner());
    println!(
        "{all} mutants, {found} found ({} by an invariant), {} not found (limit {} seeds, {} images)",
        by_invariants.into_inner(),
        all - found,
        limits.seeds,
        limits.images
    );
    Ok(found == all)
}

/// Returns the first scenario or seed that fails only with the mutant, and the number of seeds skipped because they
/// also fail without it.
fn search_one(
    program: &Path,
    system: &str,
    mutant: &str,
    scripts: &[&str],
    limits: Limits,
) -> Result<(Option<String>, u64), String> {
    if mutant.contains('.') {
        // The workloads share the images and run in turn, so a short search reaches the last one much sooner.
        let counts = [limits.images.div_ceil(100), limits.images.div_ceil(10), limits.images];
        let found = counts.into_iter().find_map(|count| image_failure(program, mutant, count).transpose());
        return Ok((found.transpose()?, 0));
    }
    let limit = limits.seeds;
    let first = sim::catalog::scenarios_for_mutant(system, mutant);
    let rest = scripts.iter().copied().filter(|s| !first.contains(s));
    for name in first.iter().copied().filter(|s| scripts.contains(s)).chain(rest) {
        if let Some(why) = scenario_failure(program, system, Some(mutant), name)? {
            return Ok((Some(format!("scenario {name}: {why}")), 0));
        }
    }
    let (mut first, mut skipped) = (1, 0);
    while first <= limit {
        let Some((seed, line)) = first_failure(program, system, Some(mutant), first, limit + 1 - first)? else { break };
        if first_failure(program, system, None, seed, 1)?.is_none() {
            return Ok((Some(line.trim_start_matches("FAIL ").to_string()), skipped));
        }
        skipped += 1;
        first = seed + 1;
    }
    Ok((None, skipped))
}

/// Runs a scenario in a child process and returns why it failed, if it did.
fn scenario_failure(program: &Path, system: &str, mutant: Option<&str>, name: &str) -> Result<Option<String>, String> {
    let mut command = Command::new(program);
    command.args(["scenarios", "--system", system, "--only", name]);
    if let Some(m) = mutant {
        command.args(["--mutant", m]);
    }
    let out = command.output().map_err(|e| format!("failed to run `{}`: {e}", program.display()))?;
    if out.status.success() {
        return Ok(None);
    }
    let text = String::from_utf8_lossy(&out.stdout);
    let why = text.lines().find_map(|l| l.strip_prefix(WHY).or(l.find(sim::panics::PANIC).map(|at| &l[at..])));
    match why {
        Some(why) => Ok(Some(why.to_string())),
        None => Err(format!("`scenarios --only {name}` exited with {} without reporting a failure", out.status)),
    }
}

/// Runs seeds from `first` in a child process and returns the first one that fails.
fn first_failure(
    program: &Path,
    system: &str,
    mutant: Option<&str>,
    first: u64,
    count: u64,
) -> Result<Option<(u64, String)>, String> {
    let mut command = Command::new(program);
    command.args(["seeds", "--stop", "--jobs", "1", "--system", system]);
    command.args(["--first", &first.to_string(), "--count", &count.to_string()]);
    if let Some(m) = mutant {
        command.args(["--mutant", m]);
    }
    let out = command.output().map_err(|e| format!("failed to run `{}`: {e}", program.display()))?;
    let text = String::from_utf8_lossy(&out.stdout);
    let Some(line) = text.lines().find(|l| l.starts_with("FAIL seed ")) else {
        return if out.status.success() {
            Ok(None)
        } else {
            Err(format!("`seeds` exited with {} without reporting a failure", out.status))
        };
    };
    let seed = line["FAIL seed ".len()..].split(':').next().and_then(|s| s.parse().ok());
    Ok(Some((seed.ok_or_else(|| format!("failed to parse the seed in `{line}`"))?, line.to_string())))
}

/// Returns the first crash image that detects a store mutant.
fn image_failure(program: &Path, mutant: &str, images: u64) -> Result<Option<String>, String> {
    let mut command = Command::new(program);
    // These starting seeds detect every store mutant quickly.
    let first = if mutant.starts_with("store.") { "4" } else { "7" };
    command.args(["images", "--mutant", mutant, "--first", first, "--count", &images.to_string()]);
    let out = command.output().map_err(|e| format!("failed to run `{}`: {e}", program.display()))?;
    let text = String::from_utf8_lossy(&out.stdout);
    let why = text.lines().find_map(|l| l.strip_prefix("FAIL ").map(|l| format!("image: {l}")));
    match why {
        None if out.status.success() => Ok(None),
        None => Err(format!("`images --mutant {mutant}` exited with {} without reporting a failure", out.status)),
        why => Ok(why),
    }
}
