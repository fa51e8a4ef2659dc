//! The deleted volumes that can be restored, in `status` and the metrics.

use crate::Verdict;
use crate::advice::Advice;
use manage::volumes::DeletedSummary;
use serde_json::{Value, json};
use terminal::prometheus::Metrics;
use types::plural;
use warning_codes::WarningCode;

fn total_size(all: &[DeletedSummary]) -> u64 {
    all.iter().fold(0, |sum, volume| sum.saturating_add(volume.size))
}

/// Returns a summary line, unless no volume is kept.
pub fn line(all: &[DeletedSummary]) -> Option<String> {
    let subject = plural::select(all.len(), "deleted volume still takes", "deleted volumes still take");
    (!all.is_empty())
        .then(|| format!("{} {subject} space, and can be restored; see `pstorage volume deleted`", all.len()))
}

/// The warning of low space begins before the leader purges deleted volumes, so deleting one may not end it.
pub(crate) fn explain_low_space(advice: Advice, verdict: &mut Verdict) {
    let warning = verdict.warnings.iter_mut().find(|warning| warning.code == WarningCode::SpaceLow);
    if let Some(warning) =
        warning.filter(|_| advice.snapshot.deleted_volumes.as_ref().is_some_and(|all| !all.is_empty()))
    {
        warning.add_effect(&format!(
            "That includes deleted volumes, which {} removes for good",
            advice.command("volume purge --all")
        ));
    }
}

pub fn totals_json(all: &[DeletedSummary]) -> Value {
    json!({ "volumes": all.len(), "size": total_size(all) })
}

pub fn add_metrics(m: &mut Metrics, all: &[DeletedSummary]) {
    m.single_gauge("deleted_volumes", "Deleted volumes that can be restored.", all.len() as f64);
    m.single_gauge(
        "deleted_volumes_size_bytes",
        "The sum of the sizes of the deleted volumes.",
        total_size(all) as f64,
    );
}
