//! Pacemaker's command-line tools for a running cluster, with their common options and exit codes.

mod attribute;
mod monitor;
mod node;

use crate::store::Store;
use crate::{Console, edits, files};
use anyhow::{Context, Result, bail, ensure};
use clap::ArgGroup;
use ha_policy::model::{Configuration, Keyword, Role, first_value, set_value};
use std::path::{Path, PathBuf};

/// The attribute does not exist.
const EXIT_NO_SUCH: u8 = 105;

/// The tool that the program's name selects.
#[derive(clap::Parser)]
#[command(multicall = true, rename_all = "snake_case", disable_help_subcommand = true)]
pub enum CrmTool {
    Cibadmin(Cibadmin),
    CrmMon(monitor::CrmMon),
    CrmNode(node::CrmNode),
    CrmResource(CrmResource),
    Crmadmin(Crmadmin),
    /// Query or change a cluster property or a node attribute.
    #[command(after_help = "Example:\n  crm_attribute -t crm_config -n maintenance-mode -v true")]
    CrmAttribute(attribute::CrmAttribute),
    /// Query or change whether a node is in standby.
    #[command(after_help = "Example:\n  crm_standby -N node2 -v on")]
    CrmStandby(attribute::Access),
    /// Query or change the promotion score of the calling agent's resource on this node.
    #[command(after_help = "Example:\n  crm_master -v 100")]
    CrmMaster(attribute::CrmMaster),
    /// Query or change a transient attribute of this node.
    #[command(after_help = "Example:\n  attrd_updater -n pingd -U 1000")]
    AttrdUpdater(attribute::AttrdUpdater),
}

impl CrmTool {
    /// Returns the exit code.
    pub fn run(self, console: &mut dyn Console) -> Result<u8> {
        match self {
            CrmTool::Cibadmin(tool) => tool.run(console).map(|()| 0),
            CrmTool::CrmMon(tool) => tool.run(console).map(|()| 0),
            CrmTool::CrmNode(tool) => tool.run(console).map(|()| 0),
            CrmTool::CrmResource(tool) => tool.run(console),
            CrmTool::Crmadmin(tool) => tool.run(console).map(|()| 0),
            CrmTool::CrmAttribute(tool) => tool.run(console),
            CrmTool::CrmStandby(tool) => tool.run_standby(console),
            CrmTool::CrmMaster(tool) => tool.run(console),
            CrmTool::AttrdUpdater(tool) => tool.run(console),
        }
    }
}

/// Print or replace the HA configuration as CIB XML.
#[derive(clap::Args)]
#[command(after_help = "Examples:\n  cibadmin -Q > cib.xml\n  cibadmin --replace --xml-file cib.xml")]
#[command(group = ArgGroup::new("action").required(true), group = ArgGroup::new("source"))]
pub struct Cibadmin {
    /// Print the configuration and the state.
    #[arg(long, short = 'Q', group = "action")]
    query: bool,
    /// Replace the whole configuration.
    #[arg(long, short = 'R', group = "action", requires = "source")]
    replace: bool,
    /// Read this file.
    #[arg(long, short = 'x', value_name = "FILE", group = "source")]
    xml_file: Option<PathBuf>,
    /// Read standard input.
    #[arg(long, short = 'p', group = "source")]
    xml_pipe: bool,
    /// Replace the configuration even if it has changed since the file was made.
    #[arg(long, short = 'f')]
    force: bool,
}

impl Cibadmin {
    fn run(&self, console: &mut dyn Console) -> Result<()> {
        let mut store = Store::open(console)?;
        if self.query {
            store.view.problem().map_or(Ok(()), |problem| Err(anyhow::anyhow!(problem)))?;
            cib::write(&store.cluster()).lines().for_each(|line| console.print(line));
            return Ok(());
        }
        let path = self.xml_file.as_deref().unwrap_or(Path::new("-"));
        let new = edits::read_document(console, &files::display_name(path), &files::read(path)?)?;
        let epoch = |configuration: &Configuration| (configuration.version.admin_epoch, configuration.version.epoch);
        edits::replace(&mut store, &new, |old| {
            let remedy = "make the change in the output of `cibadmin -Q`, or add --force";
            ensure!(self.force || epoch(&new) >= epoch(old), "the file is older than the configuration; {remedy}");
            Ok(())
        })
    }
}

/// Query or change a resource.
#[derive(clap::Args)]
#[command(after_help = "Examples:\n  crm_resource -r server0 -p target_role -v stopped\n  crm_resource -r server0 -W")]
#[command(group = ArgGroup::new("action").required(true))]
pub struct CrmResource {
    /// The resource.
    #[arg(long, short = 'r', required_unless_present_any = ["list", "cleanup"])]
    resource: Option<String>,
    /// List the resources.
    #[arg(long, short = 'L', group = "action")]
    list: bool,
    /// Show where the resource runs.
    #[arg(long, short = 'W', group = "action")]
    locate: bool,
    /// Set a parameter to the value of -v.
    #[arg(long, short = 'p', value_name = "NAME", group = "action", requires = "parameter_value")]
    set_parameter: Option<String>,
    /// Print a parameter.
    #[arg(long, short = 'g', value_name = "NAME", group = "action")]
    get_parameter: Option<String>,
    /// Delete a parameter.
    #[arg(long, short = 'd', value_name = "NAME", group = "action")]
    delete_parameter: Option<String>,
    /// Forget failures, and check again where the resource runs.
    #[arg(long, short = 'C', group = "action")]
    cleanup: bool,
    /// Move the resource, without leaving a constraint.
    #[arg(long = "move", short = 'M', alias = "migrate", group = "action")]
    relocate: bool,
    /// Do nothing: a move leaves no constraint to clear.
    #[arg(long, short = 'U', aliases = ["un-move", "un-migrate"], group = "action")]
    clear: bool,
    /// The new value.
    #[arg(long, short = 'v', value_name = "VALUE", alias = "property-value", allow_hyphen_values = true)]
    parameter_value: Option<String>,
    /// Act on a meta attribute. It is implied for target-role and is-managed.
    #[arg(long, short = 'm')]
    meta: bool,
    /// The node of a move or a cleanup.
    #[arg(long, short = 'N', short_alias = 'H')]
    node: Option<String>,
    /// Print only the names of the nodes.
    #[arg(long, short = 'Q')]
    quiet: bool,
}

impl CrmResource {
    fn run(&self, console: &mut dyn Console) -> Result<u8> {
        let (mut store, id) = (Store::open_configured(console)?, self.resource.as_deref().unwrap_or_default());
        if let Some(name) =
            [&self.set_parameter, &self.get_parameter, &self.delete_parameter].into_iter().flatten().next()
        {
            return self.access(console, &mut store, id, name);
        } else if self.list {
            monitor::print_resources(console, &store.status(), true);
        } else if self.clear {
            edits::find(&store.view.configuration, id)?;
        } else if self.cleanup {
            let (id, node) = (self.resource.as_deref(), self.node.as_deref());
            store.edit("a cleanup was requested", |draft| edits::request_cleanup(draft, id, node))?;
        } else if self.relocate {
            let summary = format!("a move of {id} was requested");
            store.edit(&summary, |draft| edits::request_move(draft, id, self.node.as_deref()))?;
        } else {
            let status = store.status();
            let service = status.service_of(edits::find(&store.view.configuration, id)?.id());
            let member = service.and_then(|service| service.members.iter().find(|member| member.name == id));
            let nodes = member.map(|member| &member.nodes[..]).or(service.map(|s| &s.nodes[..])).unwrap_or_default();
            let prefix = if self.quiet { String::new() } else { format!("resource {id} is running on: ") };
            nodes.iter().for_each(|node| console.print(&format!("{prefix}{node}")));
            if nodes.is_empty() {
                console.warn(&format!("resource {id} is NOT running"));
            }
        }
        Ok(0)
    }

    fn access(&self, console: &mut dyn Console, store: &mut Store, id: &str, name: &str) -> Result<u8> {
        // Heartbeat spelt these with underscores, and kept them among the parameters.
        let implied = ["target-role", "is-managed"].into_iter().find(|known| *known == name.replace('_', "-"));
        let (name, kind) = (implied.unwrap_or(name), usize::from(!self.meta && implied.is_none()));
        if self.get_parameter.is_some() {
            let mut configuration = store.view.configuration.clone();
            let Some(value) = first_value(edits::attributes(&mut configuration, id)?[kind], name).map(String::from)
            else {
                console.warn(&format!("crm_resource: {id} has no attribute `{name}`"));
                return Ok(EXIT_NO_SUCH);
            };
            console.print(&value);
            return Ok(0);
        }
        store.edit(&format!("{name} of {id} was changed"), |draft| {
            match self.parameter_value.as_deref().filter(|_| self.set_parameter.is_some()) {
                Some(value) if name == "target-role" => {
                    let role =
                        Role::parse(value).context("the role must be Started, Stopped, Promoted or Unpromoted")?;
                    edits::set_role(draft, id, role)?;
                }
                Some(value) => set_value(edits::attributes(&mut draft.configuration, id)?[kind], name, value),
                None => edits::unset(edits::attributes(&mut draft.configuration, id)?[kind], name),
            }
            Ok(0)
        })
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
        let status = Store::open_configured(console)?.status();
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
