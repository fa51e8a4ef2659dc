//! `pstorage ha simulate`: plans the response to a state and some events, and shows the result.

use crate::columns;
use crate::scenario::{Scenario, print_warnings, warnings_json};
use crate::{Console, files};
use anyhow::Result;
use ha_policy::model::{Role, State};
use ha_policy::scenario::{MAX_TRANSITIONS, Outcome, Run, Simulation, Transition};
use ha_policy::{Action, Location, Operation, Plan, Summary, Task, Warning};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use types::plural::count;

/// Show what the cluster would do next, and where its resources would run afterwards.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Simulate {
    /// Go on planning until nothing is left to do. Without it, one transition is shown.
    #[arg(long)]
    settle: bool,
    /// Also list probes, monitors, notifications and the points that only order other actions.
    #[arg(long)]
    all_actions: bool,
    /// Save the configuration and the resulting state, to continue the scenario from there.
    #[arg(long, value_name = "FILE")]
    save: Option<PathBuf>,
    /// Print the result as JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    scenario: Scenario,
}

const EXAMPLES: &str = "Examples:
  pstorage ha simulate --cib cib.xml --node-up node1,node2,node3 --save running.xml
  pstorage ha simulate --cib running.xml --node-fail node2
  pstorage ha simulate --cib running.xml --op-fail db_monitor_10000@node1=7 --op-fail db_stop_0@node1=1 --settle
  pstorage ha simulate --cib running.xml --rules pacemaker --json

The input file changes only if --save names it. Every action is taken to succeed unless --op-fail says otherwise.";

/// What was carried out, and the plan that says where the resources are afterwards.
enum Report {
    /// One transition in which nothing failed, so that its plan predicts the result.
    Predicted(Transition),
    Observed(Run),
}

impl Report {
    fn transitions(&self) -> &[Transition] {
        match self {
            Report::Predicted(transition) => std::slice::from_ref(transition),
            Report::Observed(run) => &run.transitions,
        }
    }

    fn last_plan(&self) -> &Plan {
        match self {
            Report::Predicted(transition) => &transition.plan,
            Report::Observed(run) => &run.next,
        }
    }

    fn summary(&self) -> Summary {
        match self {
            Report::Predicted(transition) => transition.plan.summary(),
            Report::Observed(run) => run.summary(),
        }
    }

    fn warnings(&self) -> BTreeSet<&Warning> {
        let plans = self.transitions().iter().map(|transition| &transition.plan).chain([self.last_plan()]);
        plans.flat_map(|plan| &plan.warnings).collect()
    }
}

impl Simulate {
    pub fn run(&self, console: &mut dyn Console) -> Result<()> {
        let mut simulation = self.scenario.load(console)?;
        let report = self.simulate(&mut simulation);
        if let Some(path) = &self.save {
            files::save(path, &simulation.cluster)?;
        }
        for result in simulation.unused_results() {
            console.warn(&format!("note: --op-fail {result} had no effect, because the operation did not run"));
        }
        match &report {
            Report::Observed(run) if !run.is_settled() && self.settle => console.warn(&format!(
                "warning: the cluster is still busy after {MAX_TRANSITIONS} transitions; look for actions that repeat"
            )),
            Report::Observed(run) if !run.is_settled() => {
                console.warn("note: an action failed, and the next transition deals with that; --settle shows it");
            }
            _ => {}
        }
        if self.json {
            console.print(&self.to_json(&simulation, &report).to_string());
        } else {
            self.print(console, &simulation, &report);
        }
        print_warnings(console, report.warnings());
        Ok(())
    }

    fn simulate(&self, simulation: &mut Simulation) -> Report {
        if self.settle {
            let mut run = simulation.settle();
            // The last plan has no work, but may have blocked actions to show.
            if run.is_settled() && run.next.actions.iter().any(|action| action.blocked.is_some()) {
                run.transitions.push(simulation.execute(run.next.clone()));
            }
            return Report::Observed(run);
        }
        let transition = simulation.execute(simulation.plan());
        match transition.outcomes.iter().any(|outcome| matches!(outcome, Outcome::Failed(_))) {
            true => Report::Observed(Run { transitions: vec![transition], next: simulation.plan() }),
            false => Report::Predicted(transition),
        }
    }

    /// The listed actions with their positions in the plan.
    fn listed<'a>(&self, transition: &'a Transition) -> impl Iterator<Item = (usize, &'a Action, Outcome)> {
        let all = self.all_actions;
        let actions = transition.plan.actions.iter().zip(&transition.outcomes).enumerate();
        actions
            .map(|(index, (action, outcome))| (index, action, *outcome))
            .filter(move |(_, action, outcome)| all || !is_routine(action) || matches!(outcome, Outcome::Failed(_)))
    }

    fn to_json(&self, simulation: &Simulation, report: &Report) -> Value {
        let mut actions = Vec::new();
        for (number, transition) in report.transitions().iter().enumerate() {
            for (index, action, outcome) in self.listed(transition) {
                let mut value = action_json(action, outcome);
                (value["transition"], value["id"]) = ((number + 1).into(), (index + 1).into());
                if self.all_actions {
                    value["after"] = action.after.iter().map(|before| before + 1).collect();
                }
                actions.push(value);
            }
        }
        let Summary { place, ops, fence } = report.summary();
        json!({
            "place": place,
            "ops": ops,
            "fence": fence,
            "actions": actions,
            "rules": report.last_plan().rules.to_string(),
            "now": simulation.now.to_string(),
            "quorum": simulation.cluster.state.has_quorum,
            "warnings": warnings_json(report.warnings()),
        })
    }

    fn print(&self, console: &mut dyn Console, simulation: &Simulation, report: &Report) {
        let transitions = report.transitions();
        if transitions.is_empty() {
            console.print("Actions: none");
            console.print("");
        }
        for (number, transition) in transitions.iter().enumerate() {
            let title = if transitions.len() > 1 { format!("Transition {}", number + 1) } else { "Actions".into() };
            self.print_transition(console, &title, transition);
            console.print("");
        }
        let state = &simulation.cluster.state;
        let online = state.nodes.iter().filter(|node| node.is_online()).count();
        console.print(&format!(
            "Placement ({} rules; {online} of {} online, {}):",
            report.last_plan().rules,
            count(simulation.cluster.configuration.nodes.len(), "node"),
            if state.has_quorum { "with quorum" } else { "no quorum" }
        ));
        print_placement(console, report, state);
    }

    fn print_transition(&self, console: &mut dyn Console, title: &str, transition: &Transition) {
        let row = |(index, action, outcome): (usize, &Action, Outcome)| {
            let mut remark = match (outcome, &action.blocked) {
                (_, Some(blocked)) => format!("BLOCKED: {blocked}"),
                (Outcome::Failed(code), _) => format!("FAILED with code {}", code.0),
                (Outcome::NotRun, _) => "not run, because an earlier action failed".to_string(),
                (Outcome::Succeeded, _) => action.reason.to_string(),
            };
            if self.all_actions && !action.after.is_empty() {
                let after: Vec<String> = action.after.iter().map(|before| (before + 1).to_string()).collect();
                remark += &format!(" (after {})", after.join(", "));
            }
            [if self.all_actions { (index + 1).to_string() } else { String::new() }, action.task.to_string(), remark]
        };
        let rows: Vec<_> = self.listed(transition).map(row).collect();
        let is_work = |action: &&Action| is_routine(action) && !matches!(action.task, Task::Barrier { .. });
        let hidden = if self.all_actions { 0 } else { transition.plan.runnable().filter(is_work).count() };
        console.print(&format!("{title}:{}", if rows.is_empty() && hidden == 0 { " none" } else { "" }));
        columns::print(console, &rows);
        if hidden > 0 {
            console.print(&format!(
                "  ({}, such as probes and monitors; --all-actions lists them)",
                count(hidden, "routine action")
            ));
        }
    }
}

pub fn is_routine(action: &Action) -> bool {
    use Operation::{Cancel, Monitor, Notify, Probe, Recurring};
    matches!(
        action.task,
        Task::Barrier { .. }
            | Task::Resource {
                operation: Probe | Monitor { .. } | Recurring { .. } | Cancel { .. } | Notify { .. },
                ..
            }
    )
}

fn action_json(action: &Action, outcome: Outcome) -> Value {
    let (kind, instance, node) = match &action.task {
        Task::Resource { instance, node, operation, .. } => {
            let kind = match operation {
                Operation::Monitor { .. } => "monitor".to_string(),
                Operation::Recurring { name, .. } => name.clone(),
                Operation::Cancel { .. } => "cancel".to_string(),
                Operation::Notify { .. } => "notify".to_string(),
                other => other.to_string(),
            };
            (kind, Some(instance), Some(node))
        }
        Task::Fence { node, .. } => ("fence".into(), None, Some(node)),
        Task::Unfence { node, .. } => ("unfence".into(), None, Some(node)),
        Task::ClearFailures { instance, node } => ("clear-failures".into(), Some(instance), Some(node)),
        Task::Shutdown { node } => ("shutdown".into(), None, Some(node)),
        Task::Barrier { .. } => ("barrier".into(), None, None),
    };
    json!({
        "action": kind,
        "resource": instance.map(|instance| instance.name()),
        "node": node,
        "description": action.task.to_string(),
        "reason": action.reason.to_string(),
        "blocked": action.blocked.as_ref().map(ToString::to_string),
        "result": match outcome {
            Outcome::Succeeded => "succeeded",
            Outcome::Failed(_) => "failed",
            Outcome::NotRun => "not-run",
        },
    })
}

fn print_placement(console: &mut dyn Console, report: &Report, state: &State) {
    let online: BTreeSet<&str> = state.nodes.iter().filter(|node| node.is_online()).map(|node| &*node.name).collect();
    let mut rows: Vec<(Option<&String>, String, Vec<String>)> = Vec::new();
    let mut row_of = BTreeMap::new();
    for resource in &report.last_plan().resources {
        let locations = if matches!(report, Report::Predicted(_)) { &resource.expected } else { &resource.current };
        if resource.orphan && locations.is_empty() {
            continue;
        }
        let row = *row_of.entry(resource.instance.name()).or_insert_with(|| {
            rows.push((resource.parent.as_ref(), resource.instance.name(), Vec::new()));
            rows.len() - 1
        });
        let is_failed = resource.failed && (!resource.managed || matches!(report, Report::Observed(_)));
        rows[row].2.extend(locations.iter().map(|Location { node, role }| {
            let marks = [
                (*role == Role::Promoted, " (promoted)"),
                (!online.contains(node.as_str()), " (LOST NODE, not fenced)"),
                (is_failed, " (FAILED)"),
                (!resource.managed, " (unmanaged)"),
            ];
            marks.iter().filter(|(applies, _)| *applies).fold(node.clone(), |text, (_, mark)| text + mark)
        }));
    }
    let row = |(parent, name, mut nodes): (Option<&String>, String, Vec<String>)| {
        nodes.sort();
        let name = parent.map(|parent| format!("{parent}/{name}")).unwrap_or(name);
        [name, if nodes.is_empty() { "stopped".to_string() } else { nodes.join(", ") }]
    };
    columns::print(console, &rows.into_iter().map(row).collect::<Vec<_>>());
}
