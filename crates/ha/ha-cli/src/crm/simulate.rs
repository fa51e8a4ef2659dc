//! `crm_simulate`, as far as agents use it: the actions that the running cluster has yet to take.

use super::monitor;
use crate::Console;
use crate::simulate::is_routine;
use anyhow::Result;
use ha::Situation;
use ha_control::present;
use ha_policy::model::Cluster;

/// Show what the cluster is about to do. To try out failures, use `pstorage ha simulate`.
#[derive(clap::Args)]
#[command(after_help = "Example:\n  crm_simulate -Ls")]
pub struct CrmSimulate {
    /// Use the running cluster.
    #[arg(long, short = 'L', required = true)]
    live_check: bool,
    /// Also show the score of each resource on each node.
    #[arg(long, short = 's')]
    show_scores: bool,
}

impl CrmSimulate {
    pub fn run(&self, console: &mut dyn Console) -> Result<()> {
        let (store, now) = (console.configured_store()?, present());
        let situation = Situation::new(&store.view, &store.view.orders);
        console.print("Current cluster status:");
        monitor::print_resources(console, &store.status(), true);
        if self.show_scores {
            console.print("");
            let Cluster { configuration, state } = &situation.cluster;
            let explained =
                configuration.resources.iter().map(|own| ha_policy::explain(configuration, state, now, None, own.id()));
            for explanation in explained.flatten().flatten() {
                for score in &explanation.nodes {
                    console.print(&format!(
                        "{} allocation score on {}: {}",
                        explanation.instance, score.node, score.total
                    ));
                }
            }
        }
        console.print("");
        console.print("Transition Summary:");
        for action in situation.plan(now).actions.iter().filter(|action| !is_routine(action)) {
            console.print(&format!("  * {}{}", action.task, if action.blocked.is_some() { " (blocked)" } else { "" }));
        }
        Ok(())
    }
}
