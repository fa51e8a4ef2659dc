//! Erasure coding in `status`, `encode`, the dashboard and the metrics.

use crate::advice::Advice;
use crate::{Answer, Safety, Verdict, Warning};
use manage::encoding::{EncodingReport, EncodingStatus, StripeCounts, is_in_use, period_text, stripe_count};
use manage::layout::Layout;
use serde_json::{Value, json};
use session::monitor::Snapshot;
use terminal::prometheus::{Metrics, label};
use terminal::units;
use types::plural;
use warning_codes::WarningCode;
use wire::jobs::Job;

/// Returns `None` for a cluster that does not use erasure coding.
pub fn of(snapshot: &Snapshot) -> Option<&EncodingStatus> {
    snapshot.encoding.as_ref().filter(|status| is_in_use(status))
}

fn states(counts: StripeCounts) -> [(&'static str, u64); 5] {
    let StripeCounts { healthy, standby, degraded, urgent, unreadable } = counts;
    [("healthy", healthy), ("standby", standby), ("degraded", degraded), ("urgent", urgent), ("unreadable", unreadable)]
}

fn tolerance(survives: u8) -> String {
    match survives {
        0 => "the weakest survives no further failure".into(),
        n => format!("the weakest survives {}", plural::count(n, "more failure")),
    }
}

/// Lists the states that are not empty, which add up to the total.
pub fn states_line(s: &EncodingStatus) -> String {
    let states = states(s.counts).into_iter().filter(|(_, n)| *n > 0).map(|(name, n)| format!(", {n} {name}"));
    let weakest = s.survives.filter(|_| s.counts.unreadable == 0).map(|n| format!("; {}", tolerance(n)));
    let counting = if s.is_counting { " (still counting)" } else { "" };
    format!("{} total{}{counting}{}", stripe_count(s), String::from_iter(states), weakest.unwrap_or_default())
}

fn space(content: u64, stored: u64, saved: u64) -> String {
    format!("{} of data in {}, which saves {}", units::bytes(content), units::bytes(stored), units::bytes(saved))
}

pub fn space_line(s: &EncodingStatus) -> String {
    let schemes = Vec::from_iter(s.schemes.iter().map(|(scheme, _)| scheme.to_string())).join(", ");
    match schemes.is_empty() {
        true => "no chunk is encoded yet".into(),
        false => format!("{schemes}; {}", space(s.content_bytes, s.stored_bytes, s.saved_bytes)),
    }
}

/// Describes the conversions and the rebuilds, if there are any.
pub fn job_lines(s: &EncodingStatus) -> Vec<String> {
    let conversions = match (s.converting, s.is_paused) {
        (0, false) => None,
        (0, true) => Some("encode: paused".into()),
        (n, is_paused) => {
            Some(format!("encode: converting {}{}", plural::count(n, "chunk"), if is_paused { "; paused" } else { "" }))
        }
    };
    let waiting = if s.stuck > 0 { format!("; {} are waiting for a server", s.stuck) } else { String::new() };
    let shards = (s.shards_to_rebuild + s.rebuilding > 0).then(|| {
        let left = s.shards_to_rebuild.max(s.rebuilding);
        format!("shards: {left} left to rebuild or move, {} under way{waiting}", s.rebuilding)
    });
    conversions.into_iter().chain(shards).collect()
}

pub(crate) fn evaluate(advice: Advice, s: &EncodingStatus, v: &mut Verdict) {
    let (name, r) = (advice.cluster, &advice.snapshot.report);
    let (all, StripeCounts { standby, degraded, urgent, unreadable, .. }) = (stripe_count(s), s.counts);
    let weakest = s.survives.map(tolerance).unwrap_or_default();
    if unreadable > 0 {
        let own =
            format!("{unreadable} of {} too few reachable shards", plural::phrase(all, "stripe has", "stripes have"));
        match v.safe.answer {
            Answer::Yes => v.safe = Safety::new(Answer::Unknown, format!("{own}; {}", v.safe.details)),
            Answer::YesWithoutRedundancy | Answer::YesWithoutHostRedundancy | Answer::AsFarAsKnown => {
                v.safe = Safety::new(Answer::Unknown, format!("{own}; other data: {}", v.safe));
            }
            Answer::Unknown | Answer::No => v.safe.add_detail(&own),
        }
        v.limit(&format!("reads of {} are blocked", plural::count(unreadable, "stripe")));
        let remedy =
            format!("Start the chunk servers that are down; `pstorage -c {name} metadata lost` lists the files");
        let warning = Warning::new(
            WarningCode::StripesUnreadable,
            format!("{} cannot be read", plural::count(unreadable, "stripe")),
        );
        v.warn(warning.advise(remedy).about_servers(advice.unreadable_servers()));
    } else if standby + degraded + urgent > 0 {
        v.safe.add_detail(&format!(
            "{} of {} shards, and {weakest}",
            standby + degraded + urgent,
            plural::phrase(all, "stripe lacks", "stripes lack")
        ));
    } else if all > 0 {
        v.safe.add_detail(&format!("{} have all their shards", plural::all(all, "stripes")));
    }
    v.healthy &= standby + degraded + urgent + unreadable == 0;
    if degraded + urgent > 0 {
        let remedy = match s.shards_to_rebuild {
            _ if r.jobs.iter().any(|job| job.job == Job::Replicate && job.paused) => "Their repair is paused".into(),
            0 => "Start the chunk servers that are down".into(),
            left if left <= s.stuck => "They cannot be repaired at present".into(),
            _ => format!("`pstorage -c {name} jobs` shows their repair"),
        };
        let spare = if urgent > 0 { format!(", and {urgent} have none to spare") } else { String::new() };
        let warning = Warning::new(
            WarningCode::StripesDegraded,
            format!("{} shards{spare}", plural::phrase(degraded + urgent, "stripe lacks", "stripes lack")),
        );
        v.warn(warning.advise(remedy).about_servers(advice.unreadable_servers()));
    }
    if s.stuck > 0 && unreadable == 0 {
        let finding = format!(
            "no chunk server can take {}, because each shard of a stripe needs free space in a failure domain of its own",
            plural::count(s.stuck, "shard")
        );
        let remedy = advice.add_host().after("Set a scheme with fewer shards, or");
        v.warn(
            Warning::new(WarningCode::NoShardPlacement, finding)
                .with_remedy(remedy)
                .about_servers(advice.staying(advice.unavailable_servers())),
        );
    }
    for (reason, path) in &s.problems {
        let finding = format!("erasure coding has failed for files such as {path}: {reason}");
        v.warn(
            Warning::new(WarningCode::EncodingFailed, finding)
                .advise("Once that is corrected, the cluster tries again by itself"),
        );
    }
    if s.is_paused {
        v.warn(Warning::new(
            WarningCode::Paused,
            format!("erasure coding is paused; resume it with `pstorage -c {name} jobs resume encode`"),
        ));
    }
}

pub fn to_json(s: &EncodingStatus) -> Value {
    let mut stripes = Value::from_iter(states(s.counts));
    stripes["total"] = json!(stripe_count(s));
    json!({
        "stripes": stripes,
        "schemes": Value::from_iter(s.schemes.iter().map(|(scheme, stripes)| (scheme.to_string(), *stripes))),
        "recount_pending": s.is_counting,
        "survives": s.survives,
        "content_bytes": s.content_bytes,
        "stored_bytes": s.stored_bytes,
        "saved_bytes": s.saved_bytes,
        "converting": s.converting,
        "rebuilding": s.rebuilding,
        "shards_to_rebuild": s.shards_to_rebuild,
        "stuck": s.stuck,
        "paused": s.is_paused,
        "problems": Value::from_iter(s.problems.iter().map(|(reason, path)| json!({ "reason": reason, "path": path }))),
    })
}

pub fn add_metrics(m: &mut Metrics, s: &EncodingStatus) {
    let counts = [("all", stripe_count(s))].into_iter().chain(states(s.counts));
    let help = "Erasure-coded chunks by state; the other states add up to all.";
    m.gauge("stripes", help, counts.map(|(state, n)| (label("state", state), n as f64)));
    if let Some(survives) = s.survives {
        m.single_gauge(
            "stripes_failures_tolerated",
            "Further failures that the weakest stripe survives.",
            survives.into(),
        );
    }
    for (name, help, value) in [
        ("encoded_content_bytes", "Data in the stripes.", s.content_bytes),
        ("encoded_stored_bytes", "Space that the shards use.", s.stored_bytes),
        ("encoded_saved_bytes", "Space that replicas of the same data would use in addition.", s.saved_bytes),
        ("encoding_conversions", "Chunks that are being encoded or decoded.", s.converting),
        ("encoding_paused", "1 if an operator has paused the conversions.", s.is_paused.into()),
        ("shards_to_rebuild", "Shards that are missing or corrupt, or must leave their server.", s.shards_to_rebuild),
        ("shards_rebuilding", "Shards that are being rebuilt or moved.", s.rebuilding),
        ("shards_stuck", "Shards that cannot be rebuilt at present.", s.stuck),
    ] {
        m.single_gauge(name, help, value as f64);
    }
}

/// Returns the scheme and the quiet period of a layout as `attr set` takes them.
pub fn attributes(layout: &Layout) -> Option<(String, String)> {
    layout.encoding().map(|encoding| (encoding.scheme.to_string(), period_text(encoding.after)))
}

/// The output of `encode`.
pub fn report_lines(target: &str, r: &EncodingReport) -> Vec<String> {
    let mut lines = vec![format!(
        "{target}: {} of {} encoded",
        r.encoded_chunks,
        plural::phrase(r.chunks, "chunk is", "chunks are")
    )];
    let mut add = |is_shown: bool, line: String| lines.extend(is_shown.then(|| format!("  {line}")));
    let rewritten = (r.encoded_chunks + r.replicated_chunks).saturating_sub(r.chunks);
    add(r.encoded_chunks > 0, space(r.content_bytes, r.stored_bytes, r.saved_bytes));
    add(rewritten > 0, format!("{rewritten} of them have been written since, and also have replicas"));
    add(
        r.files > 1,
        format!("{} of {} an encoding", r.files_with_encoding, plural::phrase(r.files, "file has", "files have")),
    );
    add(
        r.files_with_encoding + r.encoded_chunks == 0,
        "no file has an encoding; set one with `pstorage attr set -R PATH encoding=4+2`".into(),
    );
    add(
        r.pending_files > 0,
        format!("{} being converted in the background", plural::phrase(r.pending_files, "file is", "files are")),
    );
    r.problems.iter().for_each(|problem| add(true, format!("{}: {}", problem.path, problem.reason)));
    lines
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Level;
    use manage::encoding::Scheme;

    #[test]
    fn stripes_that_lack_shards_are_never_healthy() {
        let level = |counts| {
            let schemes = vec![(Scheme { data: 4, parity: 2 }, 1)];
            let status = EncodingStatus { counts, schemes, survives: Some(1), ..EncodingStatus::default() };
            let mut verdict = Verdict::healthy();
            evaluate(Advice { cluster: "x", snapshot: &Snapshot::default() }, &status, &mut verdict);
            verdict.level()
        };
        let none = StripeCounts::default();
        assert_eq!(level(StripeCounts { healthy: 1, ..none }), Level::Healthy);
        assert_eq!(level(StripeCounts { standby: 1, ..none }), Level::Degraded);
        assert_eq!(level(StripeCounts { degraded: 1, ..none }), Level::Degraded);
        assert_eq!(level(StripeCounts { urgent: 1, ..none }), Level::Degraded);
        assert_eq!(level(StripeCounts { unreadable: 1, ..none }), Level::Critical);
    }
}
