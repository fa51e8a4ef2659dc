//! The chunks that wait for unresponsive servers after a power loss, in `status` and the metrics.

use crate::advice::Advice;
use crate::hosts::down_hosts;
use crate::metadata::{describe, file_json};
use crate::servers::format_ids;
use crate::step::Remedy;
use crate::warning::Warning;
use crate::{Answer, Safety, Step, Verdict};
use serde_json::{Value, json};
use session::monitor::Snapshot;
use std::collections::BTreeSet;
use terminal::prometheus::Metrics;
use types::CsId;
use types::plural;
use warning_codes::WarningCode;
use wire::admin::{AffectedFile, FileProblem};
use wire::power_loss::{WRITE_INTENTS_LEVEL, WaitingChunks};

/// The most files that a warning names.
const FILES_SHOWN: usize = 10;

fn volume_of(file: &AffectedFile) -> Option<String> {
    describe(file).strip_prefix("/.volumes/").filter(|name| !name.contains('/')).map(String::from)
}

/// Names a volume as such, and any other file by its path.
pub fn name_of(file: &AffectedFile) -> String {
    volume_of(file).map_or_else(|| describe(file), |volume| format!("volume {volume}"))
}

/// Says how these servers are started.
fn start(advice: Advice, servers: &[CsId]) -> String {
    let mut hosts = down_hosts(advice.snapshot);
    hosts.retain(|host| host.cs.iter().any(|cs| servers.contains(&cs.id)));
    let covers_all = servers.iter().all(|id| hosts.iter().flat_map(|host| &host.cs).any(|cs| cs.id == *id));
    match Vec::from_iter(hosts.iter().map(|host| terminal::escape::text(&host.name))).join(" and ") {
        names if names.is_empty() => "Run `pstorage service csd start` on their hosts".into(),
        names if covers_all => format!("Start {names}"),
        names => format!("Start {names}, and run `pstorage service csd start` on the hosts of the other servers"),
    }
}

fn warning(advice: Advice, waiting: &WaitingChunks) -> Warning {
    let files = Vec::from_iter(waiting.files.iter().take(FILES_SHOWN).map(name_of));
    let more = if waiting.has_more_files || waiting.files.len() > FILES_SHOWN { " and more files" } else { "" };
    let start = start(advice, &waiting.servers);
    let remedy = match waiting.continues_in {
        Some(seconds) => format!("No action is needed: I/O continues without those writes in {seconds} s"),
        None => format!(
            "{start}. Or power off the guests that still use this data, and give those writes up with {}",
            advice.command("metadata continue")
        ),
    };
    let finding = format!(
        "I/O to {}{more} waits after a power loss. All flushed writes are there, but chunk servers {} have not returned and may \
         hold later ones",
        files.join(", "),
        format_ids(&waiting.servers)
    );
    let mut warning =
        Warning::new(WarningCode::PowerLoss, finding).advise(remedy).about_servers(waiting.servers.iter().copied());
    warning.volumes = waiting.files.iter().filter_map(volume_of).collect();
    warning
}

fn count(all: &[WaitingChunks]) -> u64 {
    all.iter().map(|waiting| waiting.chunks).sum()
}

/// Combines the waits that one `metadata continue` ends.
fn combine(all: &[WaitingChunks]) -> Vec<WaitingChunks> {
    let (mut result, manual): (Vec<_>, Vec<_>) = all.iter().cloned().partition(|wait| wait.continues_in.is_some());
    result.extend(manual.into_iter().reduce(|mut sum, wait| {
        sum.servers = BTreeSet::from_iter(sum.servers.into_iter().chain(wait.servers)).into_iter().collect();
        let others =
            Vec::from_iter(wait.files.into_iter().filter(|new| sum.files.iter().all(|old| old.ino != new.ino)));
        sum.files.extend(others);
        sum.has_more_files |= wait.has_more_files;
        sum.chunks += wait.chunks;
        sum
    }));
    result
}

/// Explains the chunks that `metadata continue` cannot release, because fewer than MIN of their servers have returned, or because
/// the servers of a lower feature level do not record what they may have lost. The leader counts those chunks as offline.
fn check_stalled(advice: Advice, verdict: &mut Verdict) {
    let Snapshot { report, waiting, metadata, .. } = advice.snapshot;
    let chunks = report.offline.saturating_sub(count(waiting));
    let down = Vec::from_iter(report.cs.iter().filter(|cs| !cs.alive && cs.copies > 0));
    let hosts_down = BTreeSet::from_iter(down.iter().map(|cs| &cs.host)).len();
    let has_intents = metadata.as_ref().is_none_or(|status| u16::from(status.level) >= WRITE_INTENTS_LEVEL);
    let hosts_to_spare = if has_intents { report.norm.saturating_sub(report.min).into() } else { 0 };
    let servers = advice.staying(down.iter().map(|cs| cs.id).collect());
    let has_unclean = report.cs.iter().any(|cs| cs.alive && cs.unclean > 0);
    if chunks == 0 || !has_unclean || hosts_down <= hosts_to_spare || servers.is_empty() || advice.is_leader_new() {
        return;
    }
    let mut unreadable = metadata.iter().flat_map(|status| &status.unreadable);
    if verdict.safe.answer != Answer::No && unreadable.all(|file| file.problem != FileProblem::Offline) {
        let details = format!(
            "{} on running servers, but may lack writes",
            plural::phrase(report.offline, "chunk has replicas", "chunks have replicas")
        );
        verdict.safe = Safety::new(Answer::Unknown, details);
    }
    let finding = format!(
        "I/O to {} waits after a power loss. The replicas on the running servers may lack the last writes, and chunk \
         servers {} have not returned",
        plural::count(chunks, "chunk"),
        format_ids(&servers)
    );
    let give_up = Step::GiveUp(servers.clone());
    let if_lost = format!(
        "If they are lost for good, run {}. Then {} continues from the replicas that remain",
        advice.run(&give_up),
        advice.run(&Step::AcceptLoss)
    );
    let warning = Warning::new(WarningCode::PowerLoss, finding)
        .with_remedy(Remedy::new(Step::StartChunkServers(servers.clone()), start(advice, &servers)))
        .if_lost(Remedy::new(give_up, if_lost));
    verdict.warn(warning.about_servers(servers));
}

/// Call it after the chunks and the metadata have been evaluated, because it explains some of their findings.
pub(crate) fn evaluate(advice: Advice, verdict: &mut Verdict) {
    let (report, all) = (&advice.snapshot.report, &advice.snapshot.waiting);
    let chunks = count(all);
    check_stalled(advice, verdict);
    if chunks == 0 {
        return;
    }
    if chunks >= report.offline {
        verdict.warnings.retain(|warning| warning.code != WarningCode::OfflineChunks);
        if verdict.safe.answer != Answer::No {
            verdict.safe = Safety::new(
                Answer::Unknown,
                format!(
                    "{} all flushed writes, but may lack later ones",
                    plural::phrase(chunks, "chunk has", "chunks have")
                ),
            );
        }
    }
    if report.offline == 0 {
        verdict.limit(&format!("reads and writes of {} wait after a power loss", plural::count(chunks, "chunk")));
    }
    verdict.healthy = false;
    verdict.warnings.extend(combine(all).iter().map(|waiting| warning(advice, waiting)));
}

pub fn to_json(all: &[WaitingChunks]) -> Value {
    let entry = |waiting: &WaitingChunks| {
        json!({
            "servers": waiting.servers, "chunks": waiting.chunks, "continues_in": waiting.continues_in,
            "files": waiting.files.iter().map(file_json).collect::<Value>(), "has_more_files": waiting.has_more_files,
        })
    };
    all.iter().map(entry).collect()
}

pub fn add_metrics(m: &mut Metrics, all: &[WaitingChunks]) {
    m.single_gauge("chunks_waiting", "Chunks that wait for a chunk server after a power loss.", count(all) as f64);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `status` and `metadata continue` print these keys only after a power loss, which the record of the interface lacks.
    #[test]
    fn the_released_keys_are_present() {
        let file = wire::admin::AffectedFile {
            ino: types::InodeId(7),
            path: Some("/file".into()),
            problem: FileProblem::Offline,
        };
        let waiting = WaitingChunks {
            servers: vec![types::CsId(1025)],
            chunks: 2,
            continues_in: Some(30),
            files: vec![file],
            has_more_files: true,
        };
        let entry = &to_json(&[waiting])[0];
        for (key, value) in [
            ("servers", json!([1025])),
            ("chunks", json!(2)),
            ("continues_in", json!(30)),
            ("has_more_files", json!(true)),
        ] {
            assert_eq!(entry[key], value, "{key}");
        }
        assert_eq!(entry["files"][0]["path"], "/file");
    }
}
