//! Has the OCF agents that are installed on this host check the parameters of resources.

use crate::{Console, parse};
use anyhow::Result;
use ha_control::present;
use ha_exec::Site;
use ha_exec::validation::{self, Depth, Validation};
use ha_policy::model::{Configuration, Millis, Primitive, ReturnCode, State};
use ha_policy::with_definitions;

/// Returns the results for those of the primitives that have an OCF agent, with the parameters that they would have here.
pub fn run<'a>(
    console: &dyn Console,
    configuration: &Configuration,
    primitives: impl Iterator<Item = &'a Primitive>,
    depth: Depth,
) -> Result<Vec<(&'a str, Validation)>> {
    let site = Site::new(&console.cluster()?, "/".into(), false, parse)?;
    let mut configuration = configuration.clone();
    ha::add_nodes(&mut configuration, &[&site.node]);
    Ok(with_definitions(&configuration, &State::default(), present(), |definitions| {
        let check = |primitive: &'a Primitive| {
            let definition = definitions.get(&primitive.id, &site.node, &validation::task(), Millis::ZERO)?;
            Some((primitive.id.as_str(), validation::run(&site, &primitive.id, definition, depth)?))
        };
        primitives.filter_map(check).collect()
    }))
}

/// Prints the objections of the agents to new and changed primitives. They are only warnings, because this host may differ
/// from the nodes, and what a resource depends on may not be running yet.
pub fn warn_about_changes(console: &mut dyn Console, old: &Configuration, new: &Configuration) {
    let is_changed = |own: &&Primitive| old.primitives().all(|other| other != *own);
    // A host whose name is not valid for a node may still import a configuration.
    let results = run(console, new, new.primitives().filter(is_changed), Depth::Parameters).unwrap_or_default();
    for (id, Validation { mistakes, result }) in results {
        mistakes.iter().for_each(|mistake| console.warn(&format!("warning: {id} {mistake}")));
        if result.is(ReturnCode::NOT_CONFIGURED) || result.is(ReturnCode::INVALID_PARAMETER) {
            console.warn(&format!(
                "warning: the agent of {id} rejects its parameters on this host: {}",
                result.describe()
            ));
        }
    }
}
