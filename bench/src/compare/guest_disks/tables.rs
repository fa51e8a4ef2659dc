//! Compares the rows with their targets, in Markdown tables. A figure is the median of the rounds, and a ratio is taken within
//! each round.

use super::Section;
use super::rows::ROWS;
use super::store::Side;
use super::writes::{PEER_SECONDS, Results, Sample};
use testkit::figure::{self, Target};
use testkit::statistics::median;

const MIN_RATIO_TO_FULL: f64 = 0.8;
const MAX_KIB: f64 = 13.0;
const MIN_RATIO_TO_PEER: f64 = 2.0;

pub fn verdict(is_met: bool) -> &'static str {
    if is_met { "met" } else { "**missed**" }
}

fn medians(samples: &[Sample]) -> Sample {
    let of = |value: fn(&Sample) -> f64| median(samples.iter().map(value));
    Sample { writes: of(|s| s.writes), per_s: of(|s| s.per_s), kib: of(|s| s.kib) }
}

fn rate_ratio(samples: &[Sample], reference: &[Sample]) -> f64 {
    median(samples.iter().zip(reference).map(|(sample, reference)| sample.per_s / reference.per_s))
}

/// Returns the part `writes`.
pub fn against_full_volume(results: &Results) -> Section {
    let full = &results.samples[&(Side::Pstorage, 0)];
    let mut table = format!(
        "## Random writes\n\n{}\nEach row has {:.0} writes, and starts on restarted chunk servers with empty journals. Rounds: {}.\n\
         The target is {MIN_RATIO_TO_FULL} × the fully written volume, with at most {MAX_KIB} KiB per write and replica.\n\n\
         | Volume | Writes per second | Against fully written | KiB per write and replica | Rate target | KiB target |\n\
         |---|---:|---:|---:|---|---|\n",
        Side::Pstorage.describe(),
        medians(full).writes,
        full.len()
    );
    let mut met = 0;
    for (index, row) in ROWS.iter().enumerate() {
        let samples = &results.samples[&(Side::Pstorage, index)];
        let (Sample { per_s, kib, .. }, ratio) = (medians(samples), rate_ratio(samples, full));
        let targets = (index > 0).then_some([ratio >= MIN_RATIO_TO_FULL, kib <= MAX_KIB]);
        if index > 0 {
            let title = row.title(results.mib);
            figure::report(
                &format!("{title}: rate against fully written"),
                ratio,
                "×",
                Target::AtLeast(MIN_RATIO_TO_FULL),
            );
            figure::report(&format!("{title}: written per write and replica"), kib, "KiB", Target::AtMost(MAX_KIB));
        }
        met += usize::from(targets == Some([true; 2]));
        let verdicts = targets.map_or([""; 2], |targets| targets.map(verdict)).join(" | ");
        table += &format!("| {} | {per_s:.0} | {ratio:.2} × | {kib:.1} | {verdicts} |\n", row.title(results.mib));
    }
    let all = ROWS.len() - 1;
    Section { part: "writes", table, summary: format!("{met} of {all} rows meet both targets") }
}

/// Returns the part `ceph` or `vitastor`. Both sides must have the same durability.
pub fn against_peer(results: &Results, ours: Side, peer: Side) -> Section {
    let name = if peer == Side::Ceph { "Ceph RBD" } else { "Vitastor" };
    let mut table = format!(
        "## Against {name}\n\n{}\n{}\nA pass on {name} ends after at most {PEER_SECONDS} s, and its bytes are counted until its OSDs \
         are idle.\nKiB are per write and replica. The target is {MIN_RATIO_TO_PEER} × {name}.\n\n\
         | Volume | pstorage per second | pstorage KiB | {name} per second | {name} against fully written | {name} KiB | {name} writes \
         | pstorage / {name} | Target |\n|---|---:|---:|---:|---:|---:|---:|---:|---|\n",
        ours.describe(),
        peer.describe()
    );
    let mut met = 0;
    for (index, row) in ROWS.iter().enumerate() {
        let [ours, theirs, full] = [(ours, index), (peer, index), (peer, 0)].map(|key| &results.samples[&key]);
        let (ratio, to_full) = (rate_ratio(ours, theirs), rate_ratio(theirs, full));
        let (ours, theirs, is_met) = (medians(ours), medians(theirs), ratio >= MIN_RATIO_TO_PEER);
        met += usize::from(is_met);
        figure::report(
            &format!("{}: rate against {name}", row.title(results.mib)),
            ratio,
            "×",
            Target::AtLeast(MIN_RATIO_TO_PEER),
        );
        table += &format!("| {} | {:.0} | {:.1} ", row.title(results.mib), ours.per_s, ours.kib);
        table += &format!("| {:.0} | {to_full:.2} × | {:.1} | {:.0} ", theirs.per_s, theirs.kib, theirs.writes);
        table += &format!("| {ratio:.2} × | {} |\n", verdict(is_met));
    }
    let line = format!("{met} of {} rows reach {MIN_RATIO_TO_PEER} × {name}", ROWS.len());
    Section { part: peer.name(), table, summary: line }
}
