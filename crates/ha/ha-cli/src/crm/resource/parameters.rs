//! Reads and changes the parameters, meta attributes and utilization of a resource.

use crate::crm::EXIT_NO_SUCH;
use crate::{Console, edits};
use anyhow::{Context, Result};
use ha_control::store::Store;
use ha_policy::model::{AttributeSet, Configuration, Keyword, Resource, Role, first_value, set_value};

#[derive(Clone, Copy, PartialEq)]
pub enum Section {
    Parameters,
    Meta,
    Utilization,
}

/// Heartbeat spelt two meta attributes with underscores, and kept them among the parameters.
fn resolve(section: Section, name: &str) -> (Section, &str) {
    let implied = ["target-role", "is-managed"].into_iter().find(|known| *known == name.replace('_', "-"));
    implied.map_or((section, name), |name| (Section::Meta, name))
}

fn sets<'a>(configuration: &'a mut Configuration, id: &str, section: Section) -> Result<&'a mut Vec<AttributeSet>> {
    if section == Section::Utilization {
        edits::find(configuration, id)?;
        let primitive = configuration.resources.iter_mut().flat_map(Resource::primitives_mut).find(|own| own.id == id);
        let primitive =
            primitive.with_context(|| format!("{id} has no utilization of its own; name a primitive in it"));
        return Ok(&mut primitive?.utilization);
    }
    let [meta, parameters] = edits::attributes(configuration, id)?;
    Ok(if section == Section::Meta { meta } else { parameters })
}

/// A resource inherits from its template, its group, its clone and the defaults, in that order.
fn inherited(configuration: &Configuration, id: &str, section: Section, name: &str) -> Result<Option<String>> {
    let mut configuration = configuration.expanded().into_owned();
    let top = edits::find(&configuration, id)?;
    let containers = top.ids().take(top.ids().count() - top.primitives().len());
    let mut lineage = Vec::from_iter(containers.take_while(|own| *own != id && section != Section::Utilization));
    lineage.push(id);
    for level in Vec::from_iter(lineage.into_iter().rev().map(String::from)) {
        if let Some(value) = first_value(sets(&mut configuration, &level, section)?, name) {
            return Ok(Some(value.into()));
        }
    }
    Ok(first_value(&configuration.resource_defaults, name).filter(|_| section == Section::Meta).map(String::from))
}

/// Returns the exit code.
pub fn print(
    console: &mut dyn Console,
    configuration: &Configuration,
    id: &str,
    section: Section,
    name: &str,
) -> Result<u8> {
    let (section, name) = resolve(section, name);
    let Some(value) = inherited(configuration, id, section, name)? else {
        console.warn(&format!("crm_resource: {id} has no attribute `{name}`"));
        return Ok(EXIT_NO_SUCH);
    };
    console.print(&value);
    Ok(0)
}

/// Sets the attribute, or without a value deletes it.
pub fn change(store: &mut Store, id: &str, section: Section, name: &str, value: Option<&str>) -> Result<()> {
    let (section, name) = resolve(section, name);
    store.edit_if_changed(&format!("{name} of {id} was changed"), |draft| {
        match value {
            Some(value) if name == "target-role" => {
                let role = Role::parse(value).context("the role must be Started, Stopped, Promoted or Unpromoted")?;
                edits::set_role(draft, id, role)?;
            }
            Some(value) => set_value(sets(&mut draft.configuration, id, section)?, name, value),
            None => edits::unset(sets(&mut draft.configuration, id, section)?, name),
        }
        Ok(())
    })
}
