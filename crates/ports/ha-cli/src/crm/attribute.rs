//! `crm_attribute`, `crm_standby`, `crm_master` and `attrd_updater`.

use super::EXIT_NO_SUCH;
use crate::store::Store;
use crate::{Console, edits};
use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use connect::node::{HA_ATTRIBUTES, ha_dir};
use ha_policy::model::value::parse_bool;
use ha_policy::model::{AttributeSet, Configuration, first_value, set_value};
use ha_policy::recorder::primitive_of;
use std::fs;

#[derive(Clone, Copy, PartialEq, ValueEnum)]
#[value(rename_all = "snake_case")]
enum Scope {
    CrmConfig,
    RscDefaults,
    OpDefaults,
    #[value(alias = "forever")]
    Nodes,
    #[value(alias = "reboot")]
    Status,
}

#[derive(clap::Args, Default)]
pub struct Access {
    /// Print the value. This is the default.
    #[arg(long, short = 'G', alias = "get-value", conflicts_with_all = ["update", "delete"])]
    query: bool,
    /// Set the value.
    #[arg(long, short = 'v', alias = "attr-value", value_name = "VALUE", allow_hyphen_values = true)]
    update: Option<String>,
    /// Delete the attribute.
    #[arg(long, short = 'D', alias = "delete-attr", conflicts_with = "update")]
    delete: bool,
    /// The node. Defaults to this one.
    #[arg(long, short = 'N', short_alias = 'U', alias = "node-uname")]
    node: Option<String>,
    /// The section, or for a node attribute its lifetime: forever or reboot.
    #[arg(long = "type", short = 't', visible_alias = "lifetime", visible_short_alias = 'l', value_name = "SECTION")]
    scope: Option<Scope>,
    /// The value to print if there is none.
    #[arg(long, short = 'd', value_name = "VALUE", allow_hyphen_values = true)]
    default: Option<String>,
    /// Ignored: each section has one set of attributes.
    #[arg(long, short = 's', value_name = "NAME")]
    set_name: Option<String>,
    /// Print only the value.
    #[arg(long, short = 'q', short_alias = 'Q')]
    quiet: bool,
}

#[derive(clap::Args)]
pub struct CrmAttribute {
    /// The attribute.
    #[arg(long, short = 'n', alias = "attr-name", required_unless_present = "promotion")]
    name: Option<String>,
    /// Act on the promotion score of a resource, by default that of the calling agent.
    #[arg(long, short = 'p', value_name = "RESOURCE", num_args = 0..=1)]
    promotion: Option<Option<String>>,
    #[command(flatten)]
    access: Access,
}

#[derive(clap::Args)]
pub struct CrmMaster {
    /// The resource. Defaults to that of the calling agent.
    #[arg(long, short = 'r')]
    resource: Option<String>,
    #[command(flatten)]
    access: Access,
}

#[derive(clap::Args)]
pub struct AttrdUpdater {
    /// The attribute.
    #[arg(long, short = 'n')]
    name: String,
    /// Set the value.
    #[arg(long, short = 'U', short_aliases = ['v', 'B'], value_name = "VALUE", allow_hyphen_values = true)]
    update: Option<String>,
    /// Delete the attribute.
    #[arg(long, short = 'D', conflicts_with = "update")]
    delete: bool,
    /// Print the value. This is the default.
    #[arg(long, short = 'Q', conflicts_with_all = ["update", "delete"])]
    query: bool,
    /// The node. Defaults to this one.
    #[arg(long, short = 'N')]
    node: Option<String>,
    /// Ignored: changes take effect at once.
    #[arg(long, short = 'd', value_name = "TIME")]
    delay: Option<String>,
    #[arg(long, short = 'q', hide = true)]
    quiet: bool,
    #[arg(long, short = 'p', hide = true)]
    private: bool,
    #[arg(long, short = 'S', hide = true)]
    section: Option<String>,
    #[arg(long, short = 's', hide = true)]
    set: Option<String>,
}

impl CrmAttribute {
    pub fn run(self, console: &mut dyn Console) -> Result<u8> {
        match (self.promotion, self.name) {
            (None, Some(name)) => {
                let scope = if self.access.node.is_some() { Scope::Nodes } else { Scope::CrmConfig };
                self.access.run(console, scope, &name)
            }
            (resource, _) => CrmMaster { resource: resource.flatten(), access: self.access }.run(console),
        }
    }
}

impl CrmMaster {
    pub fn run(self, console: &mut dyn Console) -> Result<u8> {
        let resource = self.resource.or_else(|| std::env::var("OCF_RESOURCE_INSTANCE").ok());
        let resource = resource.context("this is not a resource agent; name the resource")?;
        self.access.run(console, Scope::Status, &format!("master-{}", primitive_of(&resource)))
    }
}

impl AttrdUpdater {
    pub fn run(self, console: &mut dyn Console) -> Result<u8> {
        let AttrdUpdater { name, update, delete, node, .. } = self;
        let access = Access { update, delete, node, ..Access::default() };
        if access.is_change() {
            return access.run(console, Scope::Status, &name);
        }
        let Some(value) = access.read(console, Scope::Status, &name)? else { return Ok(EXIT_NO_SUCH) };
        console.print(&format!("name=\"{name}\" host=\"{}\" value=\"{value}\"", access.node(console)?));
        Ok(0)
    }
}

impl Access {
    pub fn run_standby(mut self, console: &mut dyn Console) -> Result<u8> {
        ensure!(self.update.as_deref().is_none_or(|value| parse_bool(value).is_some()), "the value must be on or off");
        self.default.get_or_insert("off".into());
        self.run(console, Scope::Nodes, "standby")
    }

    fn is_change(&self) -> bool {
        self.update.is_some() || self.delete
    }

    fn node(&self, console: &dyn Console) -> Result<String> {
        self.node.clone().map_or_else(|| connect::node::name(&console.cluster()?), Ok)
    }

    fn run(&self, console: &mut dyn Console, default_scope: Scope, name: &str) -> Result<u8> {
        let (scope, node) = (self.scope.unwrap_or(default_scope), self.node(console)?);
        if !self.is_change() {
            let Some(value) = self.read(console, scope, name)?.or(self.default.clone()) else {
                console.warn(&format!("there is no attribute `{name}`"));
                return Ok(EXIT_NO_SUCH);
            };
            let scope = scope.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default();
            console.print(&if self.quiet { value } else { format!("scope={scope}  name={name} value={value}") });
        } else if scope == Scope::Status {
            let file = self.transient_file(console, name)?;
            let file =
                file.with_context(|| format!("only {node} can change its transient attributes; run this there"))?;
            let temporary = file.with_file_name(format!(".{}", std::process::id()));
            let result = match &self.update {
                Some(value) => fs::write(&temporary, value).and_then(|()| fs::rename(&temporary, &file)),
                None if file.exists() => fs::remove_file(&file),
                None => Ok(()),
            };
            result.with_context(|| {
                format!("failed to write `{}`; run as root on a node of the cluster", file.display())
            })?;
        } else {
            Store::open(console)?.edit(&format!("the attribute {name} was changed"), |draft| {
                let sets = sets(&mut draft.configuration, scope, &node)?;
                match &self.update {
                    Some(value) => set_value(sets, name, value),
                    None => edits::unset(sets, name),
                }
                Ok(())
            })?;
        }
        Ok(0)
    }

    fn read(&self, console: &dyn Console, scope: Scope, name: &str) -> Result<Option<String>> {
        if scope == Scope::Status
            && let Some(file) = self.transient_file(console, name)?
        {
            return Ok(fs::read_to_string(file).ok());
        }
        let (mut view, node) = (Store::open(console)?.view, self.node(console)?);
        Ok(match scope {
            Scope::Status => view.nodes.remove(&node).and_then(|mut node| node.report.attributes.remove(name)),
            _ => first_value(sets(&mut view.configuration, scope, &node)?, name).map(String::from),
        })
    }

    /// Returns `None` for another node than this one.
    fn transient_file(&self, console: &dyn Console, name: &str) -> Result<Option<std::path::PathBuf>> {
        let is_valid = !name.is_empty() && !name.starts_with('.') && !name.contains('/');
        ensure!(is_valid, "invalid name `{name}`: it must not start with `.` or contain `/`");
        let at = console.cluster()?;
        let own = connect::node::name(&at)?;
        let file = ha_dir(at.name()?, &own)?.join(HA_ATTRIBUTES).join(name);
        Ok(self.node(console)?.eq_ignore_ascii_case(&own).then_some(file))
    }
}

fn sets<'a>(configuration: &'a mut Configuration, scope: Scope, node: &str) -> Result<&'a mut Vec<AttributeSet>> {
    Ok(match scope {
        Scope::CrmConfig => &mut configuration.properties,
        Scope::RscDefaults => &mut configuration.resource_defaults,
        Scope::OpDefaults => &mut configuration.operation_defaults,
        Scope::Nodes | Scope::Status => &mut edits::find_node(configuration, node)?.attributes,
    })
}
