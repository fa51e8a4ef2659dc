//! Checks the parameters of the built-in agents before a configuration is stored.

use anyhow::{Result, bail};
use ha::builtin::{Builtin, PROVIDER};
use ha_policy::model::{Configuration, Resource, first_value};
use std::collections::BTreeMap;

/// Fails on a mistake that `old` does not have, so that one which is stored blocks no other change.
pub fn check(new: &Configuration, old: &Configuration) -> Result<()> {
    let known = mistakes(old);
    match mistakes(new).into_iter().find(|mistake| !known.contains(mistake)) {
        Some(mistake) => bail!("{mistake}"),
        None => Ok(()),
    }
}

fn mistakes(configuration: &Configuration) -> Vec<String> {
    let (configuration, mut mistakes) = (configuration.expanded(), Vec::new());
    let mut mounters: BTreeMap<&str, &str> = BTreeMap::new();
    for resource in &configuration.resources {
        for primitive in resource.primitives() {
            let Some(builtin) = Builtin::of(&primitive.agent) else { continue };
            let (id, known) = (primitive.id.as_str(), builtin.parameters());
            let names = primitive.parameters.iter().flat_map(|set| &set.attributes).map(|pair| pair.name.as_str());
            // The agents for which it stands in have further parameters.
            for name in
                names.filter(|name| primitive.agent.provider.as_deref() == Some(PROVIDER) && !known.contains(name))
            {
                mistakes.push(format!("{id} has the unknown parameter `{name}`; its agent takes {}", known.join(", ")));
            }
            let Some(volume) = first_value(&primitive.parameters, "volume") else { continue };
            let is_read_only =
                first_value(&primitive.parameters, "options").is_some_and(|all| all.split(',').any(|o| o == "ro"));
            let is_cluster_fs = matches!(first_value(&primitive.parameters, "fstype"), Some("gfs2" | "ocfs2"));
            if let Some(other) = mounters.insert(volume, id) {
                mistakes
                    .push(format!("{other} and {id} both mount volume `{volume}`, which would corrupt it; remove one"));
            } else if matches!(resource, Resource::Clone(_)) && !is_read_only && !is_cluster_fs {
                mistakes.push(format!(
                    "the clone {id} would mount volume `{volume}` on several nodes, and corrupt it; use a group"
                ));
            }
        }
    }
    mistakes
}
