//! `pstorage ha what-if`: tries every failure of one or two nodes.

use crate::Console;
use crate::columns;
use crate::scenario::{Scenario, print_warnings, warnings_json};
use anyhow::{Result, bail};
use ha_policy::scenario::{Baseline, Simulation, Survival};
use ha_policy::{Task, Warning};
use serde_json::{Map, Value, json};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;
use types::plural;

/// The number of pairs grows with the square of the nodes, and so does the time that each takes.
const MAX_NODES_FOR_PAIRS: usize = 128;
/// A longer list of services ends with the number of those left out.
const MAX_LISTED: usize = 8;

/// Try every failure of one node and of two nodes, and show which services survive.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct WhatIf {
    /// The largest number of nodes that fail together.
    #[arg(long, default_value_t = 2, value_name = "1|2", value_parser = clap::value_parser!(u8).range(1..=2))]
    failures: u8,
    /// Print the result as JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    scenario: Scenario,
}

const EXAMPLES: &str = "Examples:
  pstorage ha what-if --cib cib.xml
  pstorage ha what-if --cib running.xml --standby node3 --failures 1

The cluster first settles after the given events. A service is a top-level resource other than a fence device. It survives if
each of its primitives that ran before still runs somewhere, and if it is still promoted somewhere. Pairs are tried for up to
128 online nodes.";

impl WhatIf {
    pub fn run(&self, console: &mut dyn Console) -> Result<()> {
        let (simulation, situation) = self.scenario.load_running(console)?;
        match simulation.cluster.state.nodes.iter().filter(|node| node.is_online()).count() {
            0 => bail!("there is no online node that could fail; name the nodes with --node-up NODE,NODE,..."),
            online if online > MAX_NODES_FOR_PAIRS && self.failures == 2 => {
                bail!(
                    "{} online, and pairs are tried for up to {MAX_NODES_FOR_PAIRS}; use --failures 1",
                    plural::phrase(online, "node is", "nodes are")
                )
            }
            _ => {}
        }
        let baseline = Baseline::new(simulation.clone());
        print_warnings(console, &baseline.warnings);
        if baseline.services.is_empty() {
            bail!("no service runs even without a failure; `pstorage ha simulate` shows why");
        }
        let mut failures: Vec<Vec<&str>> = baseline.online.iter().map(|node| vec![node.as_str()]).collect();
        for (index, first) in baseline.online.iter().enumerate().filter(|_| self.failures == 2) {
            failures.extend(baseline.online[index + 1..].iter().map(|second| vec![first.as_str(), second]));
        }
        let mut results = try_all(&baseline, &failures, console)?;
        if let Some(situation) = situation {
            account_for_power_fences(&situation, &simulation, &baseline, &mut results);
            results.sort_by(|a, b| (a.failed.len(), &a.failed).cmp(&(b.failed.len(), &b.failed)));
            console.warn(
                "note: this assumes that a majority of the metadata servers survives; without one, everything stops",
            );
        }
        if self.json {
            console.print(&to_json(&baseline, &results).to_string());
        } else {
            print(console, &baseline, &results);
        }
        Ok(())
    }
}

/// Uses all CPUs. Gives up early if nothing reads the output any longer.
fn try_all(baseline: &Baseline, failures: &[Vec<&str>], console: &mut dyn Console) -> Result<Vec<Survival>> {
    let next = AtomicUsize::new(0);
    let total = failures.len() as u64;
    let mut results = Vec::new();
    std::thread::scope(|scope| {
        let (sender, receiver) = mpsc::channel();
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from).min(failures.len()) {
            let (sender, next) = (sender.clone(), &next);
            // The planner gets as much stack as it has on the main thread.
            std::thread::Builder::new().stack_size(8 << 20).spawn_scoped(scope, move || {
                let take = || Some(next.fetch_add(1, Ordering::Relaxed)).filter(|index| *index < failures.len());
                while take().is_some_and(|index| sender.send((index, baseline.lose(&failures[index]))).is_ok()) {}
            })?;
        }
        drop(sender);
        for result in receiver {
            results.push(result);
            if console.is_closed() {
                console.progress(total, total);
                break;
            }
            console.progress(results.len() as u64, total);
        }
        anyhow::Ok(())
    })?;
    results.sort_by_key(|(index, _)| *index);
    results.into_iter().map(|(_, result)| Ok(result?)).collect()
}

/// How many of the failures of `size` nodes all services survive, and how many were tried.
fn tally(results: &[Survival], size: usize) -> (usize, usize) {
    let tried = results.iter().filter(|result| result.failed.len() == size);
    (tried.clone().filter(|result| result.survives()).count(), tried.count())
}

fn to_json(baseline: &Baseline, results: &[Survival]) -> Value {
    let failure = |result: &Survival| {
        json!({
            "nodes": result.failed,
            "survives": result.survives(),
            "quorum": result.has_quorum,
            "lost": result.lost,
            "unfenced": result.unfenced,
            "unmanaged": lost_unmanaged(baseline, result),
            "moved": result.moved.iter().map(|(id, nodes)| (id.clone(), json!(nodes))).collect::<Map<_, _>>(),
            "warnings": warnings_json(first_of_each_kind(&result.warnings)),
        })
    };
    let summary = |size| {
        let (survived, tried) = tally(results, size);
        json!({"tried": tried, "survived": survived})
    };
    json!({
        "services": baseline.services.iter().map(|s| (s.id.clone(), json!(s.nodes))).collect::<Map<_, _>>(),
        "stopped": baseline.stopped,
        "single": summary(1),
        "double": summary(2),
        "failures": results.iter().map(failure).collect::<Value>(),
        "warnings": warnings_json(&baseline.warnings),
    })
}

/// The planner counts on the fence in the storage, but the manager does not start every service after that.
fn account_for_power_fences(
    situation: &ha::Situation,
    simulation: &Simulation,
    baseline: &Baseline,
    results: &mut [Survival],
) {
    if !baseline.services.iter().any(|service| situation.needs_power(&service.id)) {
        return;
    }
    let lacks_device = |node: &&String| {
        let mut simulation = simulation.clone();
        let has_levels = |task: &Task| matches!(task, Task::Fence { node: target, levels, .. } if target == *node && !levels.is_empty());
        simulation.node_fail(node).is_ok() && !simulation.plan().actions.iter().any(|action| has_levels(&action.task))
    };
    for node in baseline.online.iter().filter(lacks_device) {
        for result in results.iter_mut().filter(|result| result.failed.contains(node)) {
            let stuck: Vec<_> = result.moved.extract_if(.., |(id, _)| situation.needs_power(id)).collect();
            result.warnings.extend((!stuck.is_empty()).then(|| Warning::NoDeviceForNode { node: node.clone() }));
            result.lost.extend(stuck.into_iter().map(|(id, _)| id));
        }
    }
}

fn first_of_each_kind(warnings: &[Warning]) -> impl Iterator<Item = &Warning> {
    let mut seen = std::collections::BTreeSet::new();
    warnings.iter().filter(move |warning| seen.insert(warning.code()))
}

fn shorten(items: impl ExactSizeIterator<Item = String>) -> String {
    let more = items.len().checked_sub(MAX_LISTED).filter(|more| *more > 0).map(|more| format!("and {more} more"));
    items.take(MAX_LISTED).chain(more).collect::<Vec<_>>().join(", ")
}

fn lost_unmanaged(baseline: &Baseline, result: &Survival) -> Vec<String> {
    let unmanaged = baseline.services.iter().filter(|service| !service.is_managed).map(|service| &service.id);
    unmanaged.filter(|id| result.lost.contains(id)).cloned().collect()
}

fn cause(result: &Survival) -> Option<&'static str> {
    let cause = |warning: &Warning| match warning {
        Warning::UnfencedNode { .. } => Some("fencing is disabled"),
        Warning::CannotFence { .. } | Warning::NoDeviceForNode { .. } => Some("a failed node cannot be fenced"),
        _ => None,
    };
    let has_no_node = result.warnings.iter().any(|warning| matches!(warning, Warning::NoNode { .. }));
    let quorum = (!result.has_quorum).then_some("no quorum");
    quorum.or(result.warnings.iter().find_map(cause)).or(has_no_node.then_some("no remaining node may run them"))
}

fn print(console: &mut dyn Console, baseline: &Baseline, results: &[Survival]) {
    let mut rows = vec![["FAILED NODES", "RESULT", "DETAILS"].map(String::from)];
    for result in results {
        let (verdict, details) = if !result.lost.is_empty() {
            let unmanaged = lost_unmanaged(baseline, result);
            let unmanaged = (!unmanaged.is_empty()).then(|| format!("not managed: {}", shorten(unmanaged.into_iter())));
            let causes = Vec::from_iter(cause(result).map(String::from).into_iter().chain(unmanaged));
            let causes = if causes.is_empty() { String::new() } else { format!(" ({})", causes.join("; ")) };
            ("LOST", shorten(result.lost.iter().cloned()) + &causes)
        } else if !result.unfenced.is_empty() {
            (
                "BLOCKED",
                format!("no device can fence {}, and any recovery waits for that", result.unfenced.join(" or ")),
            )
        } else if result.moved.is_empty() {
            ("survives", "nothing moves".to_string())
        } else {
            ("survives", shorten(result.moved.iter().map(|(id, nodes)| format!("{id} to {}", nodes.join(" and ")))))
        };
        rows.push([result.failed.join(" + "), verdict.to_string(), details]);
    }
    let (services, nodes) =
        (plural::count(baseline.services.len(), "service"), plural::count(baseline.online.len(), "node"));
    console.print(&format!("{services} on {nodes}:"));
    columns::print(console, &rows);
    console.print("");
    let subject = if baseline.stopped.is_empty() { "All services" } else { "The running services" };
    for (size, kind) in [(1, "single"), (2, "double")] {
        if let (survived, tried @ 1..) = tally(results, size) {
            console.print(&format!(
                "{subject} survive {survived} of {}.",
                plural::count(tried, &format!("{kind} failure"))
            ));
        }
    }
    if !baseline.stopped.is_empty() {
        let stopped = shorten(baseline.stopped.iter().cloned());
        console.print(&format!("Not tested, because stopped even without a failure: {stopped}."));
        console
            .print("If a service needs an attribute that an agent sets, such as a promotion score, use --node-attr.");
    }
}
