//! `crm_resource --list-operations`.

use crate::{Console, edits};
use anyhow::Result;
use ha::documents::Job;
use ha_control::store::Store;
use ha_policy::Operation;
use ha_policy::recorder::primitive_of;

/// The last word of each line is `complete` or `pending`, by which agents tell whether a node is busy.
pub fn print(console: &mut dyn Console, store: &mut Store, resource: Option<&str>, node: Option<&str>) -> Result<()> {
    let node = node.map(|name| edits::find_node(&mut store.view.configuration, name).map(|node| node.name.clone()));
    let (node, view, status) = (node.transpose()?, &store.view, store.status());
    let selected = resource.map(|id| edits::primitives_in(&view.configuration, id)).transpose()?;
    let is_selected = |id: &str| selected.is_none_or(|all| all.iter().any(|own| own.id == primitive_of(id)));
    let members = || status.services.iter().flat_map(|service| &service.members);
    for (name, own) in view.nodes.iter().filter(|(name, _)| node.as_ref().is_none_or(|node| node == *name)) {
        for member in members().filter(|member| member.nodes.contains(name) && is_selected(&member.name)) {
            let histories = own.report.resources.iter().filter(|history| history.id == member.name);
            for record in histories.flat_map(|history| &history.operations).filter(|record| !record.is_last_failure()) {
                let (id, call, code) = (&member.name, record.call_id, record.return_code.0);
                let (agent, role, key) = (&member.agent, member.role, format!("{}_{}", record.task, record.interval.0));
                console.print(&format!(
                    "{id} ({agent}): {role}: {id}_{key} (node={name}, call={call}, rc={code}): complete"
                ));
            }
        }
        for order in view.orders.open.iter().filter(|order| order.manager == own.row.manager) {
            let Job::Operate { instance, operation, .. } = &order.job else { continue };
            let id = instance.name();
            let Some(member) = members().find(|member| member.name == id && is_selected(&id)) else { continue };
            let key = match operation {
                Operation::Probe => "monitor_0".into(),
                Operation::Monitor { interval_ms, .. } => format!("monitor_{interval_ms}"),
                Operation::Recurring { name, interval_ms } => format!("{name}_{interval_ms}"),
                Operation::Cancel { interval_ms, .. } => format!("cancel_{interval_ms}"),
                Operation::Notify { .. } => "notify_0".into(),
                other => format!("{other}_0"),
            };
            console.print(&format!(
                "{id} ({}): {}: {id}_{key} (node={name}, call=-1): pending",
                member.agent, member.role
            ));
        }
    }
    Ok(())
}
