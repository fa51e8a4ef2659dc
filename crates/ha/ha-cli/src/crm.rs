//! Pacemaker's command-line tools for a running cluster, with their common options and exit codes.

mod attribute;
mod cibadmin;
mod monitor;
mod node;
mod resource;
mod simulate;
mod transient;

use crate::Console;
use anyhow::{Context, Result, bail};
use clap::ArgGroup;

/// The attribute or element does not exist.
const EXIT_NO_SUCH: u8 = 105;
/// The release of Pacemaker whose tools these follow.
const PACEMAKER_VERSION: &str = "2.1.5";

/// The tool that the program's name selects.
#[derive(clap::Parser)]
#[command(multicall = true, rename_all = "snake_case", disable_help_subcommand = true)]
pub enum CrmTool {
    Cibadmin(cibadmin::Cibadmin),
    CrmMon(monitor::CrmMon),
    CrmNode(node::CrmNode),
    CrmResource(resource::CrmResource),
    CrmSimulate(simulate::CrmSimulate),
    Crmadmin(Crmadmin),
    /// Query or change a cluster property or a node attribute.
    #[command(after_help = "Example:\n  crm_attribute -t crm_config -n maintenance-mode -v true")]
    CrmAttribute(attribute::CrmAttribute),
    /// Query or change whether a node is in standby.
    #[command(after_help = "Example:\n  crm_standby -N node2 -v on")]
    CrmStandby(attribute::Access),
    /// Query or change the promotion score of the calling agent's resource.
    #[command(after_help = "Example:\n  crm_master -v 100")]
    CrmMaster(attribute::CrmMaster),
    /// Query or change a transient attribute of a node.
    #[command(after_help = "Example:\n  attrd_updater -n pingd -U 1000")]
    AttrdUpdater(attribute::AttrdUpdater),
    /// Print the release of Pacemaker whose tools pstorage provides. Agents ask for it before they rely on `crm_node`.
    #[command(hide = true)]
    Pacemakerd {
        /// Print the release.
        #[arg(long, short = '$', required = true)]
        version: bool,
    },
}

impl CrmTool {
    /// Returns the exit code.
    pub fn run(self, console: &mut dyn Console) -> Result<u8> {
        match self {
            CrmTool::Cibadmin(tool) => tool.run(console),
            CrmTool::CrmMon(tool) => tool.run(console).map(|()| 0),
            CrmTool::CrmNode(tool) => tool.run(console).map(|()| 0),
            CrmTool::CrmResource(tool) => tool.run(console),
            CrmTool::CrmSimulate(tool) => tool.run(console).map(|()| 0),
            CrmTool::Pacemakerd { .. } => {
                console.print(&format!("Pacemaker {PACEMAKER_VERSION} (tools provided by pstorage)"));
                Ok(0)
            }
            CrmTool::Crmadmin(tool) => tool.run(console).map(|()| 0),
            CrmTool::CrmAttribute(tool) => tool.run(console),
            CrmTool::CrmStandby(tool) => tool.run_standby(console),
            CrmTool::CrmMaster(tool) => tool.run(console),
            CrmTool::AttrdUpdater(tool) => tool.run(console),
        }
    }
}

/// Show the HA controller and the nodes.
#[derive(clap::Args)]
#[command(after_help = "Examples:\n  crmadmin -D\n  crmadmin -S node1", group = ArgGroup::new("action").required(true))]
pub struct Crmadmin {
    /// Show which node is the controller.
    #[arg(long = "dc_lookup", short = 'D', group = "action")]
    dc_lookup: bool,
    /// Show the state of a node's manager.
    #[arg(long, short = 'S', value_name = "NODE", group = "action")]
    status: Option<String>,
    /// List the nodes.
    #[arg(long, short = 'N', group = "action")]
    nodes: bool,
    /// Print only the value.
    #[arg(long, short = 'q')]
    quiet: bool,
}

impl Crmadmin {
    fn run(&self, console: &mut dyn Console) -> Result<()> {
        let status = console.configured_store()?.status();
        let mut print = |before: &str, value: &str, after: &str| match self.quiet {
            true => console.print(value),
            false => console.print(&format!("{before}{value}{after}")),
        };
        if let Some(name) = &self.status {
            let Some(node) = status.nodes.iter().find(|node| node.name.eq_ignore_ascii_case(name) && node.is_online)
            else {
                bail!("node `{name}` runs no HA manager; list the nodes with `crmadmin -N`")
            };
            let state = match status.controller.as_ref() == Some(&node.name) {
                true if status.services.iter().all(|service| service.is_settled) => "S_IDLE",
                true => "S_TRANSITION_ENGINE",
                false => "S_NOT_DC",
            };
            print(&format!("Controller on {name} in state "), state, ": ok");
        } else if self.nodes {
            status.nodes.iter().for_each(|node| print("member node: ", &node.name, &format!(" ({})", node.id)));
        } else {
            let controller = status.controller.context("no node runs an HA manager; start `pstorage agent`")?;
            print("Designated Controller is: ", &controller, "");
        }
        Ok(())
    }
}
