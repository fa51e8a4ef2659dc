//! Writes the model as a CIB in the current schema.

mod configuration;
mod constraints;
mod output;
mod rules;
mod status;

use ha_policy::model::Cluster;
use output::Output;

/// The newest schema that Pacemaker 2.1.5 knows. Later releases upgrade it when they read it.
pub const SCHEMA: &str = "pacemaker-3.9";
/// The feature set of Pacemaker 2.1.5, which tells a reader how to interpret the operation history.
const FEATURE_SET: &str = "3.16.1";

/// Missing, malformed and duplicate IDs are replaced by new ones.
pub fn write(cluster: &Cluster) -> String {
    let Cluster { configuration, state } = cluster;
    let mut out = Output::new(configuration);
    let dc = state.dc.as_deref().and_then(|name| configuration.node(name));
    out.open("cib")
        .attribute("validate-with", SCHEMA)
        .attribute("crm_feature_set", FEATURE_SET)
        .attribute("admin_epoch", configuration.version.admin_epoch)
        .attribute("epoch", configuration.version.epoch)
        .attribute("num_updates", configuration.version.num_updates)
        .attribute("have-quorum", state.has_quorum)
        .optional("no-quorum-panic", state.quorum_panic.then_some(true))
        .optional("dc-uuid", dc.map(|node| &node.id))
        .optional("execution-date", state.recorded_at.map(|time| time.0));
    configuration::write(&mut out, configuration);
    // Pacemaker's crm_verify takes an empty section to mean that all nodes are lost, and warns.
    if !state.nodes.is_empty() {
        status::write(&mut out, configuration, state);
    }
    out.close();
    out.finish()
}
