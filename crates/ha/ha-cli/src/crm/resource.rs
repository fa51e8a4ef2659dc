//! `crm_resource`.

mod operations;
mod parameters;

use super::monitor;
use crate::manage::Restart;
use crate::{Console, bans, edits, validation};
use anyhow::{Context, Result, bail, ensure};
use clap::ArgGroup;
use ha::status::Kind;
use ha_control::present;
use ha_control::store::Store;
use ha_exec::validation::{Depth, Validation};
use ha_policy::model::{Millis, ReturnCode, Role, Timestamp};
use ha_policy::recorder::primitive_of;
use parameters::Section;
use std::time::Duration;

/// Query or change a resource.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  crm_resource -r server0 -p target_role -v stopped
  crm_resource -r server0 -W
  crm_resource -r db-clone --ban --promoted --lifetime PT10M")]
#[command(group = ArgGroup::new("action").required(true))]
pub struct CrmResource {
    /// The resource.
    #[arg(long, short = 'r', required_unless_present_any = ["list", "list_operations", "cleanup", "refresh"])]
    resource: Option<String>,
    /// List the resources.
    #[arg(long, short = 'L', group = "action")]
    list: bool,
    /// List the latest and the pending operations of the active resources.
    #[arg(long, short = 'O', group = "action")]
    list_operations: bool,
    /// Show where the resource runs.
    #[arg(long, short = 'W', group = "action")]
    locate: bool,
    /// Set a parameter to the value of -v.
    #[arg(long, short = 'p', value_name = "NAME", group = "action", requires = "parameter_value")]
    set_parameter: Option<String>,
    /// Print a parameter, which may be inherited.
    #[arg(long, short = 'g', value_name = "NAME", group = "action")]
    get_parameter: Option<String>,
    /// Delete a parameter.
    #[arg(long, short = 'd', value_name = "NAME", group = "action")]
    delete_parameter: Option<String>,
    /// Forget failures, and check again where the resource runs.
    #[arg(long, short = 'C', group = "action")]
    cleanup: bool,
    /// Like --cleanup, but without -r for all resources instead of those that have failed.
    #[arg(long, short = 'R', alias = "reprobe", group = "action")]
    refresh: bool,
    /// Stop the resource, and start it again.
    #[arg(long, group = "action")]
    restart: bool,
    /// Move the resource, without leaving a constraint.
    #[arg(long = "move", short = 'M', alias = "migrate", group = "action")]
    relocate: bool,
    /// Keep the resource off a node, by default the one that it runs on, until --clear.
    #[arg(long, short = 'B', group = "action")]
    ban: bool,
    /// Remove the resource's bans.
    #[arg(long, short = 'U', aliases = ["un-move", "un-migrate"], group = "action")]
    clear: bool,
    /// Have the resource's OCF agent check its parameters on this host.
    #[arg(long, group = "action")]
    validate: bool,
    /// The new value.
    #[arg(long, short = 'v', value_name = "VALUE", alias = "property-value", allow_hyphen_values = true)]
    parameter_value: Option<String>,
    /// Act on a meta attribute. It is implied for target-role and is-managed.
    #[arg(long, short = 'm')]
    meta: bool,
    /// Act on the capacity that a primitive needs.
    #[arg(long, short = 'z', conflicts_with = "meta")]
    utilization: bool,
    /// The node to act on.
    #[arg(long, short = 'N', short_alias = 'H')]
    node: Option<String>,
    /// Ban only the promoted role.
    #[arg(long, alias = "master", conflicts_with_all = ["relocate", "restart"])]
    promoted: bool,
    /// End the ban after this time, such as PT1H.
    #[arg(long, short = 'u', value_name = "DURATION", conflicts_with = "relocate", value_parser = parse_duration)]
    lifetime: Option<Millis>,
    /// Fail if the stop or the start of a restart takes longer.
    #[arg(long, short = 'T', value_name = "DURATION", default_value = "5min", value_parser = parse_duration)]
    timeout: Millis,
    /// Print only the names of the nodes, and no notes.
    #[arg(long, short = 'Q')]
    quiet: bool,
}

fn parse_duration(text: &str) -> Result<Millis, &'static str> {
    let is_valid = |time: &Millis| (1000..=u64::from(u32::MAX) * 1000).contains(&time.0);
    Millis::parse(text).filter(is_valid).ok_or("expected a duration of at least a second, such as 90s or PT1H")
}

impl CrmResource {
    pub fn run(&self, console: &mut dyn Console) -> Result<u8> {
        // An agent of a unique clone gives the name of its instance.
        let (resource, node) = (self.resource.as_deref().map(primitive_of), self.node.as_deref());
        let id = resource.unwrap_or_default();
        if self.restart {
            return Restart::new(id, self.node.clone(), Duration::from_millis(self.timeout.0)).run(console).map(|()| 0);
        }
        let mut store = console.configured_store()?;
        let section = match (self.meta, self.utilization) {
            (_, true) => Section::Utilization,
            (true, _) => Section::Meta,
            _ => Section::Parameters,
        };
        if let Some(name) = &self.get_parameter {
            return parameters::print(console, &store.view.configuration, id, section, name);
        } else if let Some(name) = self.set_parameter.as_ref().or(self.delete_parameter.as_ref()) {
            let value = self.parameter_value.as_deref().filter(|_| self.set_parameter.is_some());
            parameters::change(&mut store, id, section, name, value)?;
        } else if self.list {
            monitor::print_resources(console, &store.status(), true);
        } else if self.list_operations {
            operations::print(console, &mut store, resource, node)?;
        } else if self.validate {
            return validate(console, &store, id);
        } else if self.ban {
            self.add_ban(console, &mut store, id)?;
        } else if self.clear {
            store.edit_if_changed(&format!("the bans of {id} were removed"), |draft| {
                let ids = Vec::from_iter(edits::find(&draft.configuration, id)?.ids().map(String::from));
                bans::clear(&mut draft.configuration, &ids, node);
                Ok(())
            })?;
        } else if self.refresh && resource.is_none() {
            store.edit("a cleanup of all resources was requested", |draft| {
                let all = draft.configuration.primitives().map(|primitive| primitive.id.clone()).collect();
                edits::request_probes(draft, all, node)
            })?;
        } else if self.cleanup || self.refresh {
            store.edit("a cleanup was requested", |draft| edits::request_cleanup(draft, resource, node))?;
        } else if self.relocate {
            store.edit(&format!("a move of {id} was requested"), |draft| edits::request_move(draft, id, node))?;
        } else {
            self.print_nodes(console, &store, id)?;
        }
        Ok(0)
    }

    fn print_nodes(&self, console: &mut dyn Console, store: &Store, id: &str) -> Result<()> {
        let status = store.status();
        let service = status.service_of(edits::find(&store.view.configuration, id)?.id());
        let members = service.into_iter().flat_map(|service| &service.members);
        let own = Vec::from_iter(members.filter(|member| primitive_of(&member.name) == id));
        let mut nodes = Vec::from_iter(own.iter().flat_map(|member| &member.nodes));
        nodes.extend(service.filter(|_| own.is_empty()).into_iter().flat_map(|service| &service.nodes));
        let prefix = if self.quiet { String::new() } else { format!("resource {id} is running on: ") };
        nodes.iter().for_each(|node| console.print(&format!("{prefix}{node}")));
        if nodes.is_empty() {
            console.warn(&format!("resource {id} is NOT running"));
        }
        Ok(())
    }

    fn add_ban(&self, console: &mut dyn Console, store: &mut Store, id: &str) -> Result<()> {
        let status = store.status();
        let top = edits::find(&store.view.configuration, id)?.id();
        let service = status.service_of(top).with_context(|| format!("{top} has no members"))?;
        ensure!(
            !self.promoted || service.kind == Kind::Clone,
            "{id} is not a clone, and is never promoted; omit --promoted"
        );
        let promoted = service.members.iter().filter(|member| member.role == Role::Promoted);
        let mut promoted = Vec::from_iter(promoted.flat_map(|member| member.nodes.clone()));
        promoted.dedup();
        let node = match (&self.node, &service.nodes[..], &promoted[..]) {
            (Some(name), ..) => edits::find_node(&mut store.view.configuration, name)?.name.clone(),
            (None, [node], _) | (None, _, [node]) => node.clone(),
            (None, [], _) => bail!("{id} is not running; name the node with -N"),
            (None, ..) => bail!("{id} runs on several nodes; name one with -N"),
        };
        let role = if self.promoted { Role::Promoted } else { Role::Started };
        let end = self.lifetime.map(|time| Timestamp(present().0.saturating_add_unsigned(time.0 / 1000)));
        store.edit_if_changed(&format!("{id} was banned from {node}"), |draft| {
            bans::add(&mut draft.configuration, bans::id(id, &node), id, &node, role, end);
            Ok(())
        })?;
        if !self.quiet {
            let verb = if self.promoted { "be promoted" } else { "run" };
            let end = end.map_or(format!("`crm_resource -r {id} --clear`"), |end| end.to_string());
            console.warn(&format!("note: {id} will not {verb} on {node} until {end}, even if no other node is left"));
        }
        Ok(())
    }
}

/// Returns the exit code of the first agent that objects.
fn validate(console: &mut dyn Console, store: &Store, id: &str) -> Result<u8> {
    let configuration = &store.view.configuration;
    let results =
        validation::run(console, configuration, edits::primitives_in(configuration, id)?.iter(), Depth::Host)?;
    ensure!(
        !results.is_empty(),
        "{id} has no OCF agent that can validate it; check the configuration with `crm_verify -L`"
    );
    let mut failure = None;
    for (id, Validation { mistakes, result }) in results {
        mistakes.iter().for_each(|mistake| console.warn(&format!("warning: {id} {mistake}")));
        if result.is(ReturnCode::OK) {
            console.print(&format!("{id} is valid"));
        } else {
            console.warn(&format!("validate-all of {id} failed: {}", result.describe()));
            failure.get_or_insert(u8::try_from(result.code.0).unwrap_or(1));
        }
    }
    Ok(failure.unwrap_or(0))
}
