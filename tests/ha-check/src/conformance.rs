//! Plans CIB files, such as those of Pacemaker's scheduler tests, and compares the results with `crm_simulate`'s.

use anyhow::{Context, Result, bail};
use ha_policy::Summary;
use ha_policy::model::{PlacementRules, Timestamp};
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

#[derive(clap::Args)]
pub struct Options {
    /// The directory with a file NAME.xml for each case
    directory: PathBuf,
    /// A JSON object that maps each NAME to `place`, `ops`, `fence` and the number `m` of its tier
    #[arg(long, value_name = "FILE")]
    expected: PathBuf,
    /// Run only the cases named in the first column of this CSV file
    #[arg(long, value_name = "FILE")]
    cases: Option<PathBuf>,
    /// Run only this case, and print its plan
    #[arg(long, value_name = "NAME")]
    only: Option<String>,
    /// Plan at this time [default: the file's execution-date, or else the present]
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    now: Option<Timestamp>,
}

#[derive(Deserialize)]
struct Expected {
    #[serde(default, rename = "m")]
    tier: u8,
    #[serde(flatten)]
    summary: Summary,
}

#[derive(Default)]
struct Tally {
    cases: usize,
    differing: usize,
}

/// Returns whether every tier meets its target.
pub fn run(options: &Options) -> Result<bool> {
    let mut expected: BTreeMap<String, Expected> = serde_json::from_slice(&read(&options.expected)?)
        .with_context(|| format!("{} does not hold expected results", options.expected.display()))?;
    if let Some(path) = &options.cases {
        let text = String::from_utf8_lossy(&read(path)?).into_owned();
        let listed: BTreeSet<&str> = text.lines().filter_map(|line| line.split(',').next()).collect();
        expected.retain(|name, _| listed.contains(name.as_str()));
    }
    expected.retain(|name, _| options.only.as_ref().is_none_or(|only| only == name));
    if expected.is_empty() {
        bail!("no case is selected; check --expected, --cases and --only");
    }

    let mut tiers: BTreeMap<u8, Tally> = BTreeMap::new();
    for (name, case) in &expected {
        let bytes = read(&options.directory.join(format!("{name}.xml")))?;
        let differences = match plan(&bytes, options) {
            Ok(actual) => differences(&case.summary, &actual),
            Err(error) => vec![format!("refused: {error}")],
        };
        let tally = tiers.entry(case.tier).or_default();
        tally.cases += 1;
        if !differences.is_empty() {
            tally.differing += 1;
            println!("{} (tier {})", name.escape_debug(), case.tier);
            differences.iter().for_each(|difference| println!("    {}", difference.escape_debug()));
        }
    }
    let mut passed = true;
    for (&tier, tally) in &tiers {
        let (matching, allowed) = (tally.cases - tally.differing, allowed_differences(tier, tally.cases));
        let percent = 100.0 * matching as f64 / tally.cases as f64;
        let verdict = if tally.differing <= allowed { "ok" } else { "FAILED" };
        println!("tier {tier}: {matching} of {} match ({percent:.1}%), {allowed} may differ: {verdict}", tally.cases);
        passed &= tally.differing <= allowed;
    }
    Ok(passed)
}

/// The tiers are described in `docs/internals/ha-planner.md`.
fn allowed_differences(tier: u8, cases: usize) -> usize {
    match tier {
        1 => 5,
        2 => cases * 3 / 100,
        3 | 4 => cases / 10,
        5 => cases / 5,
        _ => 0,
    }
}

fn plan(bytes: &[u8], options: &Options) -> Result<Summary, cib::Error> {
    let cluster = cib::read(bytes)?.cluster;
    let present = || Timestamp(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs() as i64);
    let now = options.now.or(cluster.state.recorded_at).unwrap_or_else(present);
    let plan = ha_policy::plan(&cluster.configuration, &cluster.state, now, Some(PlacementRules::Pacemaker));
    if options.only.is_some() {
        for (index, action) in plan.actions.iter().enumerate() {
            let blocked = action.blocked.as_ref().map(|blocked| format!("; BLOCKED: {blocked}")).unwrap_or_default();
            println!("{index}: {} after {:?}: {}{blocked}", action.task, action.after, action.reason);
        }
    }
    Ok(plan.summary())
}

fn differences(expected: &Summary, actual: &Summary) -> Vec<String> {
    let facts = |summary: &Summary| -> BTreeSet<String> {
        let places = summary.place.iter().flat_map(|(name, at)| at.iter().map(move |at| format!("{name} on {at}")));
        places.chain(summary.ops.iter().cloned()).chain(summary.fence.iter().map(|f| format!("fence {f}"))).collect()
    };
    let (expected, actual) = (facts(expected), facts(actual));
    let missing = expected.difference(&actual).map(|fact| format!("missing: {fact}"));
    missing.chain(actual.difference(&expected).map(|fact| format!("extra:   {fact}"))).collect()
}

fn read(path: &Path) -> Result<Vec<u8>> {
    std::fs::read(path).with_context(|| format!("cannot read {}", path.display()))
}

fn parse_time(text: &str) -> Result<Timestamp, &'static str> {
    Timestamp::parse(text).ok_or("use an ISO 8601 time such as 2030-01-20T12:30:00Z")
}
