//! The subcommands. Each runs simulations, prints the failures, and ends with a summary line.

use crate::arguments::{Arguments, Command, RunOptions, SeedsArgs};
use crate::mutants::{self, Limits};
#[cfg(feature = "cluster")]
use sim::cluster::mixed::{self, Feature, Mix};
use sim::coverage::Coverage;
use sim::panics::{self, PANIC};
use sim::quorum::{Bug, Quorum};
use sim::run::{Failure, MAX_ASSUMED_DRIFT, Outcome, Plan, run};
use sim::system::System;
use sim::world::{MS, S};
use std::cell::RefCell;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

const PPM_PER_PERCENT: u64 = 10_000;

thread_local! {
    /// The seed that this thread is running and the command that repeats it, for a build that aborts on a panic.
    static RUNNING: RefCell<(u64, String)> = const { RefCell::new((0, String::new())) };
}

/// The system to simulate, its mutant if any, and the options of its runs.
#[derive(Clone)]
struct Target {
    system: String,
    mutant: Option<String>,
    plan: Plan,
    /// Violated invariants do not end a run.
    keep_going: bool,
    /// The features that every seed of the mixed system has.
    #[cfg(feature = "cluster")]
    required: Vec<Feature>,
}

impl Target {
    /// Fails if the system has no such mutant.
    fn new(system: String, keep_going: bool, options: &RunOptions) -> Result<Target, String> {
        let mut plan = Plan { corruption: options.corruption, large: options.large, ..Plan::default() };
        if options.clocks > 0 {
            plan.clock_drift = options.clocks * PPM_PER_PERCENT;
        }
        if has_own_workload(&system) && (options.corruption || options.large || options.clocks > 0) {
            return Err(format!("--damage, --large and --clocks do not apply to the {system} system"));
        }
        #[cfg(feature = "cluster")]
        if system != "mixed" && !options.with.is_empty() {
            return Err("--with applies only to the mixed system".into());
        }
        let target = Target {
            system,
            mutant: options.mutant.clone(),
            plan,
            keep_going,
            #[cfg(feature = "cluster")]
            required: Feature::all()
                .filter(|feature| {
                    options.with.contains(feature)
                        || options.mutant.as_deref().is_some_and(|m| feature.rules().contains(&m))
                })
                .collect(),
        };
        if target.mutant.as_deref().is_some_and(|m| !target.mutants().contains(&m)) {
            return Err(format!(
                "unknown mutant `{}`; expected one of {:?}",
                options.mutant.as_deref().unwrap_or_default(),
                target.mutants()
            ));
        }
        Ok(target)
    }
    fn make(&self, seed: u64) -> Result<Box<dyn System>, String> {
        let unknown = |m: &str| format!("unknown mutant `{m}`");
        match (self.system.as_str(), self.mutant.as_deref()) {
            ("quorum", None) => Ok(Box::new(Quorum::new(None))),
            ("quorum", Some(m)) => {
                let bug = Bug::ALL.iter().find(|b| b.0 == m).ok_or_else(|| unknown(m))?.1;
                Ok(Box::new(Quorum::new(Some(bug))))
            }
            #[cfg(feature = "cluster")]
            ("cluster", m) => {
                use sim::cluster::{ClusterConfig, Sizes, Switches};
                let switches = Switches::without(m).ok_or_else(|| unknown(m.unwrap_or_default()))?;
                // Every third run has three clients.
                let clients = if seed.is_multiple_of(3) { 3 } else { 2 };
                // In every fourth run no client has a page cache, so all of them can use write proxies.
                let pages = seed % 4 != 1;
                // In two of five runs, re-replication waits for offline servers to restart.
                let waits_for_restarts = seed % 5 < 2;
                // In two of seven runs, metadata servers are replaced and one chunk server is in another tier.
                let membership_changes = seed % 7 < 2;
                // Relaying and the servers' read caches are each enabled in about half of the runs.
                let (relays, caches) = (seed % 11 < 6, seed % 13 < 6);
                let corruption = self.plan.corruption;
                let sizes = if self.plan.large { Sizes::LARGE } else { Sizes::SMALL };
                // About half of the runs start at feature level 1 and are upgraded in the middle.
                let upgrade_at = (seed % 17 < 9).then_some(50 + seed * 37 % 600);
                // In about a third of the runs, metadata servers have hardly any budget per turn.
                let turn_budget = (seed % 19 < 6).then_some(1 + seed as usize % 3);
                // In about a quarter of the runs, two hosts have a second disk. Most of those runs have strict domains.
                let second_disks = if seed % 31 >= 23 { 2 } else { 0 };
                let shape = ClusterConfig {
                    servers: ClusterConfig::default().servers + second_disks,
                    second_disks,
                    strict_domains: seed % 31 >= 25,
                    upgrade_at,
                    turn_budget,
                    tight_bounds: seed % 23 < 7 && sizes.bulk == 0,
                    membership_changes,
                    switches,
                    clients,
                    corruption,
                    pages,
                    waits_for_restarts,
                    relays,
                    caches,
                    read_map_bytes: ClusterConfig::read_map_for(seed),
                    sizes,
                    ..ClusterConfig::default()
                };
                Ok(Box::new(sim::cluster::Cluster::new(shape)))
            }
            (other, _) => Err(format!("unknown system `{other}`")),
        }
    }
    fn mutants(&self) -> Vec<&'static str> {
        #[cfg(feature = "cluster")]
        match self.system.as_str() {
            "cluster" | "progress" => {
                let names = sim::cluster::Switches::names().into_iter();
                let others = [
                    &sim::cluster::attachment::RULES[..],
                    &sim::cluster::snapshots::RULES,
                    &sim::cluster::snapshots::encoding::RULES,
                    &sim::cluster::writeback::RULES,
                ]
                .concat();
                return names.filter(|name| !others.contains(name)).collect();
            }
            "mixed" => return Feature::all().flat_map(Feature::rules).collect(),
            "writeback" => return sim::cluster::writeback::RULES.to_vec(),
            "space" => return sim::cluster::space::RULES.to_vec(),
            "status" => return Vec::new(),
            _ => {}
        }
        Bug::ALL.iter().map(|b| b.0).collect()
    }
    /// Returns the command that repeats the run of `seed`.
    fn replay_command(&self, seed: u64) -> String {
        let mut command = format!("sim run --system {} --seed {seed}", self.system);
        if let Some(mutant) = &self.mutant {
            command += &format!(" --mutant {mutant}");
        }
        if self.plan.clock_drift != Plan::default().clock_drift {
            command += &format!(" --clocks {}", self.plan.clock_drift / PPM_PER_PERCENT);
        }
        let flags =
            [(self.plan.corruption, " --damage"), (self.plan.large, " --large"), (self.keep_going, " --keep-going")];
        command.extend(flags.iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| *flag));
        #[cfg(feature = "cluster")]
        if self.system == "mixed" {
            command.extend(self.required.iter().map(|feature| format!(" --with {feature:?}").to_lowercase()));
        }
        command + " --trace"
    }
    /// Calls `run`. With `keep_going`, also returns the invariants that it has violated.
    fn watch<T>(&self, run: impl FnOnce() -> T) -> (T, Vec<String>) {
        if self.keep_going { marks::record_violations(run) } else { (run(), Vec::new()) }
    }
    fn run(&self, seed: u64, listen: Option<sim::trace::Sink>) -> Outcome {
        let command = self.replay_command(seed);
        RUNNING.set((seed, command.clone()));
        let simulate = || self.simulate(seed, listen).expect("the options have been validated");
        let (mut outcome, violations) = self.watch(|| panics::catch_in_seed(seed, simulate));
        let found = outcome.failure.take().map(|Failure { reason, detail }| format!("{reason}\n{detail}"));
        let mut problems = violations.into_iter().chain(found);
        if let Some(first) = problems.next() {
            let (reason, rest) = first.split_once('\n').unwrap_or((first.as_str(), ""));
            let mut detail = format!("replay with: {command}\n{rest}");
            detail.extend(problems.map(|problem| format!("then: {problem}\n")));
            outcome.failure = Some(Failure { reason: reason.into(), detail });
        }
        outcome
    }
    fn simulate(&self, seed: u64, listen: Option<sim::trace::Sink>) -> Result<Outcome, String> {
        #[cfg(feature = "cluster")]
        if has_own_workload(&self.system) {
            let switches = sim::cluster::Switches::without(self.mutant.as_deref()).ok_or("unknown mutant")?;
            if self.system == "writeback" {
                return Ok(sim::cluster::writeback::run(seed, switches, listen));
            }
            if self.system == "space" {
                return Ok(sim::cluster::space::run(seed, switches, listen));
            }
            if self.system == "progress" {
                return Ok(sim::cluster::progress::run(seed, switches, listen));
            }
            #[cfg(feature = "status")]
            if self.system == "status" {
                return Ok(sim::cluster::status::run(seed, sim::cluster::status::Release::Current(switches), listen));
            }
            return Ok(mixed::run(seed, Mix::draw(seed, &self.required, switches), listen));
        }
        Ok(run(seed, self.make(seed)?.as_mut(), self.plan, listen))
    }
    fn run_scenario(&self, script: sim::catalog::Script) -> Result<(), String> {
        let (result, mut problems) = self.watch(|| panics::catch(|| script(self.mutant.as_deref())).flatten());
        problems.extend(result.err());
        if problems.is_empty() { Ok(()) } else { Err(problems.join("\n    then: ")) }
    }
}

/// Whether the system has its own workload and faults.
fn has_own_workload(system: &str) -> bool {
    matches!(system, "mixed" | "writeback" | "space" | "progress" | "status")
}

/// Such a build cannot catch a panic. `mutants` looks for the first line in the output of its child processes.
fn report_panics_before_abort() {
    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        let (seed, command) = RUNNING.take();
        println!("FAIL seed {seed}: {PANIC}{}", info.payload_as_str().unwrap_or("no message"));
        if !command.is_empty() {
            println!("replay with: {command}");
        }
        default_hook(info);
    }));
}

/// Runs the subcommand. Returns true if nothing failed, or an error if it could not be started.
pub fn execute(Arguments { system, keep_going, command }: Arguments) -> Result<bool, String> {
    if !cfg!(debug_assertions) {
        eprintln!("sim: this build has no debug assertions, so it checks no invariants");
    }
    if cfg!(panic = "abort") {
        report_panics_before_abort();
    }
    match command {
        Command::Seeds(args) => Ok(seeds(&Target::new(system, keep_going, &args.options)?, &args)),
        Command::Run { seed, trace, from, options } => {
            sim::trace::start_at(from.saturating_mul(S));
            Ok(single(&Target::new(system, keep_going, &options)?, seed, trace))
        }
        Command::Mutants { limit, images, jobs, only, seeds_only } => {
            let target = Target::new(system, keep_going, &RunOptions::default())?;
            let limits = Limits { seeds: limit, images, seeds_only };
            mutants::search(&target.system, target.mutants(), limits, jobs.max(1), &only)
        }
        Command::Scenarios { mutant, only, trace } => {
            let target = Target::new(system, keep_going, &RunOptions { mutant, ..RunOptions::default() })?;
            if trace {
                sim::scenario::print_traces();
            }
            Ok(scenarios(&target, only.as_deref()))
        }
        #[cfg(feature = "images")]
        Command::Images { count, first, mutant } => images(count, first, mutant.as_deref()),
    }
}

/// Prints the coverage of the seeds next to that of the scenarios, which are run for this purpose.
fn print_coverage(target: &Target, runs: &Coverage, json: bool) {
    // Discard this thread's earlier coverage points, which are already in the totals.
    Coverage::default().collect_points();
    let mut scripted = Coverage::default();
    for (_, _, script) in sim::catalog::scenarios(&target.system) {
        // Only coverage matters here. The `scenarios` subcommand reports failures.
        let _ = target.run_scenario(script);
    }
    scripted.collect_points();
    if json {
        println!("{}", runs.json(&scripted));
    } else {
        print!("{}", runs.table(&scripted));
    }
}

/// Totals over all runs.
#[derive(Default)]
struct Totals {
    runs: u64,
    failed: u64,
    first_failed: Option<u64>,
    acknowledged: u64,
    faults: u64,
    corruptions: u64,
    frames: u64,
    losses: u64,
    time: u64,
    /// Runs in which every chunk had enough clean replicas when the faults ended.
    available: u64,
    /// The longest time until operations resumed in those runs.
    resumed: u64,
    /// The longest time until every client had acquired a lock, in runs where no dead client held one.
    locked: u64,
    /// Runs that ended with a chunk that cannot recover without an operator.
    needs_operator: u64,
    stale: u64,
    counts: std::collections::BTreeMap<String, u64>,
    coverage: Coverage,
}

impl Totals {
    fn add(&mut self, o: &Outcome) {
        self.runs += 1;
        self.acknowledged += o.stats.acknowledged;
        self.faults += o.stats.faults.values().sum::<u64>();
        self.corruptions += o.stats.faults.get(&sim::faults::Fault::Corruption).copied().unwrap_or(0);
        self.frames += o.stats.net.sent;
        self.losses += o.stats.losses;
        self.time += o.stats.time / 1_000_000_000;
        self.available += u64::from(o.stats.resumed.is_some());
        self.resumed = self.resumed.max(o.stats.resumed.unwrap_or(0));
        self.locked = self.locked.max(o.stats.locked.unwrap_or(0));
        self.needs_operator += u64::from(o.stats.needs_operator);
        self.stale += o.stats.stale;
        o.stats.counts.iter().for_each(|(what, count)| *self.counts.entry(what.clone()).or_default() += count);
        self.coverage.add(&o.stats.coverage);
        if let Some(f) = &o.failure {
            self.failed += 1;
            self.first_failed = Some(self.first_failed.map_or(o.seed, |s| s.min(o.seed)));
            println!("FAIL seed {}: {}\n{}", o.seed, f.reason, f.detail);
        }
    }
}

fn seeds(target: &Target, args: &SeedsArgs) -> bool {
    let SeedsArgs { first, count, jobs, stop, coverage, json, .. } = *args;
    let start = Instant::now();
    let (next, stopped) = (AtomicU64::new(first), AtomicBool::new(false));
    let totals = Mutex::new(Totals::default());
    std::thread::scope(|scope| {
        for _ in 0..jobs.max(1) {
            scope.spawn(|| {
                while !stopped.load(Ordering::Relaxed) {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= first + count {
                        return;
                    }
                    let o = target.run(seed, None);
                    if stop && o.failure.is_some() {
                        stopped.store(true, Ordering::Relaxed);
                    }
                    totals.lock().expect("no thread panics while holding the lock").add(&o);
                }
            });
        }
    });
    let t = totals.into_inner().expect("no thread panics while holding the lock");
    if coverage || json {
        print_coverage(target, &t.coverage, json);
    }
    if let Some(s) = t.first_failed {
        println!("first failing seed: {s}");
    }
    if has_own_workload(&target.system) {
        t.counts.iter().for_each(|(what, count)| println!("{count:>10} {what}"));
    } else {
        println!(
            "{} seeds had enough clean replicas after the last fault; slowest recovery: I/O {} ms, locks {} ms",
            t.available,
            t.resumed / MS,
            t.locked / MS
        );
    }
    if t.needs_operator > 0 {
        println!("{} seeds ended early because a disk failed and a chunk had no other clean replica", t.needs_operator);
    }
    if target.plan.clock_drift > MAX_ASSUMED_DRIFT {
        println!("{} stale reads with clock drift beyond the design's assumptions", t.stale);
    }
    if target.plan.corruption {
        println!("{} disk corruptions injected", t.corruptions);
    }
    println!(
        "{} seeds, {} failed; {} simulated s, {} operations acknowledged, {} faults, {} total power losses, {} frames; {:.1} s",
        t.runs,
        t.failed,
        t.time,
        t.acknowledged,
        t.faults,
        t.losses,
        t.frames,
        start.elapsed().as_secs_f64()
    );
    t.failed == 0
}

fn single(target: &Target, seed: u64, trace: bool) -> bool {
    let start = Instant::now();
    let sink = |now: u64, line: &str| println!("{:>12.6} {line}", now as f64 / 1e9);
    let listen = trace.then(|| Box::new(sink) as sim::trace::Sink);
    let o = target.run(seed, listen);
    let s = &o.stats;
    let [w, r, f, n, l] = s.kinds;
    println!("acknowledged {} (writes {w}, reads {r}, flushes {f}, names {n}, locks {l})", s.acknowledged);
    println!("failed {}, incomplete {}, total power losses {}", s.failed, s.open, s.losses);
    println!("faults {:?}", s.faults);
    println!("network {:?}", s.net);
    for (name, n) in &s.counts {
        println!("  {name}: {n}");
    }
    if s.needs_operator {
        println!("ended early because a disk failed and a chunk had no other clean replica");
    }
    let mut totals = Totals::default();
    totals.add(&o);
    println!(
        "1 seed, {} failed; {} simulated s, trace hash {:016x}; {:.2} s",
        totals.failed,
        totals.time,
        o.hash,
        start.elapsed().as_secs_f64()
    );
    o.failure.is_none()
}

/// Prefix of the line that gives the reason for a scenario's failure.
pub const WHY: &str = "    because: ";

fn scenarios(target: &Target, only: Option<&str>) -> bool {
    let (mut all, mut failed) = (0, 0);
    for (name, what, script) in sim::catalog::scenarios(&target.system) {
        if only.is_some_and(|o| o != name) {
            continue;
        }
        let start = Instant::now();
        let result = target.run_scenario(script);
        all += 1;
        failed += u64::from(result.is_err());
        println!("{name:<32} {:>5.1} s  {}", start.elapsed().as_secs_f64(), if result.is_ok() { "ok" } else { "FAIL" });
        if let Err(e) = result {
            println!("    {what}\n{WHY}{e}");
        }
    }
    println!("{all} scenarios, {failed} failed");
    failed == 0 && all > 0
}

/// Checks crash images of both stores. With a mutant, named `store.RULE` or `log.RULE`, only that store is checked,
/// up to the first failure.
#[cfg(feature = "images")]
fn images(count: u64, seed: u64, mutant: Option<&str>) -> Result<bool, String> {
    let start = Instant::now();
    let (mut chunks, mut log) = (Default::default(), Default::default());
    match mutant.map(|m| (m, m.split_once('.'))) {
        None => {
            chunks = chunk_store::crash::explore(seed, count);
            log = raft_log::crash::explore(seed, count);
        }
        Some((m, Some(("store", rule)))) => {
            let rules = chunk_store::StoreRules::without(rule).ok_or_else(|| format!("unknown mutant `{m}`"))?;
            chunks = chunk_store::crash::explore_with(rules, 1, seed, count);
        }
        Some((m, Some(("log", rule)))) => {
            let rules = raft_log::LogRules::without(rule).ok_or_else(|| format!("unknown mutant `{m}`"))?;
            log = raft_log::crash::explore_with(rules, 1, seed, count);
        }
        Some((m, _)) => return Err(format!("invalid mutant `{m}`: expected store.RULE or log.RULE")),
    }
    println!("chunk store: {chunks:?}");
    println!("metadata log: {log:?}");
    for f in chunks.failures.iter().chain(&log.failures) {
        println!("FAIL {f}");
    }
    let failed = chunks.failures.len() + log.failures.len();
    println!("{} images, {failed} failed; {:.1} s", chunks.images + log.images, start.elapsed().as_secs_f64());
    Ok(failed == 0)
}

#[cfg(all(test, feature = "cluster", debug_assertions))]
mod tests {
    use super::*;
    use clap::Parser;

    fn target_of(command: &str) -> (Target, u64) {
        let Arguments { system, keep_going, command } = Arguments::parse_from(command.split_whitespace());
        let Command::Run { seed, options, .. } = command else { panic!("{command:?} does not run one seed") };
        (Target::new(system, keep_going, &options).unwrap(), seed)
    }

    #[test]
    fn the_replay_command_has_every_option() {
        for command in [
            "sim run --system cluster --seed 3 --mutant epochs --clocks 10 --damage --large --keep-going --trace",
            "sim run --system mixed --seed 4 --with ha --trace",
        ] {
            let (target, seed) = target_of(command);
            assert_eq!(target.replay_command(seed), command);
        }
    }

    #[test]
    fn a_mutant_stops_at_its_invariant_with_a_command_that_repeats_it() {
        let command = "sim run --system cluster --seed 1 --mutant ack_by_all --trace";
        let (target, seed) = target_of(command);
        let Failure { reason, detail } = target.run(seed, None).failure.unwrap();
        assert!(reason.contains("every member has every acknowledged write (I1)"), "{reason}");
        assert!(detail.contains(command), "{detail}");
    }
}
