//! `pstorage ha explain`: every score of a resource on every node, and what decided between them.

use crate::scenario::Scenario;
use crate::{Console, columns};
use anyhow::Result;
use ha_control::report::placement_json;
use ha_policy::Explanation;

/// Show why a resource is placed where it is: its scores on every node, the winner and the runner-up.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Explain {
    /// The ID of a primitive, a group or a clone.
    resource: String,
    /// Print the result as JSON, in which INFINITY is 1000000.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    scenario: Scenario,
}

const EXAMPLES: &str = "Examples:
  pstorage ha explain --cib running.xml web
  pstorage ha explain --cib running.xml --node-fail node1 web

A group or a clone is explained member by member.";

impl Explain {
    pub fn run(&self, console: &mut dyn Console) -> Result<()> {
        let (simulation, _) = self.scenario.load_running(console)?;
        let explanations = ha_control::operations::explain(&simulation, &self.resource)?;
        if self.json {
            console.print(&placement_json(&self.resource, &explanations).to_string());
            return Ok(());
        }
        if explanations.is_empty() {
            console.print(&format!("{} has no instances to place.", self.resource));
        }
        for (index, explanation) in explanations.iter().enumerate() {
            if index > 0 {
                console.print("");
            }
            print(console, explanation);
        }
        Ok(())
    }
}

fn print(console: &mut dyn Console, explanation: &Explanation) {
    let Explanation { instance, winner, runner_up, decided_by, promotion_score, nodes } = explanation;
    console.print(&match (winner, runner_up) {
        (Some(winner), Some(second)) => format!("{instance}: winner {winner}, runner-up {second} ({decided_by})"),
        (Some(winner), None) => format!("{instance}: winner {winner}, no runner-up ({decided_by})"),
        (None, _) => format!("{instance}: no winner ({decided_by})"),
    });
    let mut rows = vec![["NODE", "SCORE", "LOAD", "TERMS"].map(String::from)];
    for node in nodes {
        let signed = |score: ha_policy::model::Score| format!("{}{score}", if score.is_negative() { "" } else { "+" });
        let mut terms: Vec<String> = node.terms.iter().map(|t| format!("{} {}", signed(t.score), t.source)).collect();
        if node.moves_avoided != 0 {
            terms.push(format!("{:+} moves avoided, which outranks finite scores", node.moves_avoided));
        }
        let name = format!("{}{}", node.node, if node.spare { " (spare)" } else { "" });
        let mut terms = terms.into_iter();
        rows.push([name, node.total.to_string(), node.load.to_string(), terms.next().unwrap_or_default()]);
        rows.extend(terms.map(|term| [String::new(), String::new(), String::new(), term]));
    }
    columns::print(console, &rows);
    if let Some(score) = promotion_score {
        console.print(&format!("  promotion score: {score}"));
    }
}
