//! The verdict on a whole cluster, and the output of `status --json`.

use crate::advice::Advice;
use crate::encryption::DiskEncryption;
use crate::native_snapshots::NativeSnapshots;
use crate::pods::Platform;
use crate::retained::Retained;
use crate::servers::{evaluate_servers, full_servers};
use crate::sites::Sites;
use crate::stores::Stores;
use crate::volumes::{self, Totals};
use crate::{Verdict, backups, disks, metadata, mirrors, nodes, resources, risks, space, stripes};
use serde_json::{Value, json};
use session::monitor::Snapshot;
use session::quorum::NoQuorum;
use terminal::compat;

/// The result depends only on the arguments, so the simulator can check it against what really happens.
pub fn evaluate(name: &str, snapshot: &Snapshot) -> Verdict {
    let advice = Advice { cluster: name, snapshot };
    let mut verdict = evaluate_servers(advice);
    stripes::of(snapshot).iter().for_each(|all| stripes::evaluate(advice, all, &mut verdict));
    disks::evaluate(advice, &disks::of(snapshot), &mut verdict);
    DiskEncryption::of(snapshot).evaluate(&mut verdict);
    snapshot.nodes.iter().for_each(|all| nodes::evaluate(advice, all, &mut verdict));
    if let Some(ha) = resources::status_of(snapshot) {
        resources::evaluate(advice, &ha, &mut verdict);
        crate::shares::evaluate(advice, &ha, &mut verdict);
    }
    Stores::of(snapshot).evaluate(&mut verdict);
    NativeSnapshots::of(snapshot).iter().for_each(|all| all.evaluate(&mut verdict));
    Retained::of(snapshot).iter().for_each(|all| all.evaluate(&mut verdict));
    snapshot.incomplete_volumes.iter().for_each(|all| volumes::evaluate(all, &mut verdict));
    snapshot.metadata.iter().for_each(|status| metadata::evaluate(advice, status, &mut verdict));
    backups::of(snapshot).iter().for_each(|all| backups::evaluate(all, &mut verdict));
    mirrors::of(snapshot).iter().for_each(|all| mirrors::evaluate(all, &mut verdict));
    crate::power_loss::evaluate(advice, &mut verdict);
    snapshot.risks.iter().for_each(|all| risks::evaluate(advice, all, &mut verdict));
    snapshot.default_layout.iter().for_each(|root| {
        crate::racks::evaluate(name, &snapshot.report.cs, root, snapshot.sites.is_enabled, &mut verdict)
    });
    crate::replicas::evaluate(advice, &mut verdict);
    crate::hosts::evaluate(advice, &mut verdict);
    Sites::of(snapshot).evaluate(advice, &mut verdict);
    snapshot.failover.iter().for_each(|report| crate::paths::evaluate(advice, report, &mut verdict));
    space::evaluate(advice, &mut verdict);
    crate::damage::evaluate(advice, &mut verdict);
    crate::settings::evaluate(advice, &mut verdict);
    crate::deleted_volumes::explain_low_space(advice, &mut verdict);
    crate::native_snapshots::explain_low_space(advice, &mut verdict);
    crate::warning::fold(&mut verdict.warnings);
    crate::affected::add_volumes(snapshot, &mut verdict.warnings);
    verdict
}

/// The output of `status --json`.
pub fn to_json(snapshot: &Snapshot, v: &Verdict, sealed: bool) -> Value {
    let mut out = v.to_json();
    out["quorum"] = json!(true);
    out["security"] = json!(if sealed { "encrypted" } else { "none" });
    out["report"] = json!(snapshot.report);
    out["metadata"] = json!(snapshot.metadata.as_ref().map(metadata::to_json));
    out["coordination"] = json!(snapshot.nodes.as_ref().map(nodes::to_json));
    out["ha"] = json!(resources::status_of(snapshot).as_ref().map(ha_control::report::status_json));
    out["snapshot_stores"] = json!(Stores::of(snapshot));
    out["native_snapshots"] = json!(NativeSnapshots::of(snapshot));
    out["backups"] = json!(backups::of(snapshot).as_ref().map(backups::to_json));
    out["mirrors"] = json!(mirrors::of(snapshot).as_ref().map(mirrors::to_json));
    out["power_loss"] = crate::power_loss::to_json(&snapshot.waiting);
    out["deleted_volumes"] = json!(snapshot.deleted_volumes.as_deref().map(crate::deleted_volumes::totals_json));
    out["retained"] = json!(Retained::of(snapshot));
    out["failures"] = json!(snapshot.risks.as_ref().map(|all| risks::to_json(snapshot, all)));
    out["sites"] = Sites::of(snapshot).to_json();
    out["paths"] = json!(snapshot.failover.as_ref().map(crate::paths::to_json));
    out["erasure_coding"] = json!(stripes::of(snapshot).map(stripes::to_json));
    out["disks"] = disks::to_json(&disks::of(snapshot));
    out["disk_encryption"] = json!(DiskEncryption::of(snapshot));
    out["volumes"] = json!(Totals::of(snapshot));
    out["space"] = space::to_json(snapshot);
    out["space"]["full_servers"] = full_servers(&snapshot.report, &snapshot.health).map(|c| c.id.0).collect();
    compat::json("status", out)
}

/// The same without a leader.
pub fn outage_json(outage: &NoQuorum, error: &str, platform: Platform) -> Value {
    let mut out = Verdict::of_outage(outage).on(platform).to_json();
    out["quorum"] = json!(false);
    out["mds"] = json!(outage.members);
    out["auth_failures"] = json!(outage.auth_failures);
    out["cut_off"] = json!(outage.cut_off);
    out["error"] = json!({ "kind": "failure", "message": error });
    out
}

#[cfg(test)]
pub(crate) mod tests;
