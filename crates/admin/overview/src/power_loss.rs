//! The chunks that wait for unresponsive servers after a power loss, in `status` and the metrics.

use crate::Verdict;
use crate::advice::Advice;
use crate::hosts::down_hosts;
use crate::metadata::{describe, file_json};
use crate::servers::format_ids;
use crate::warning::Warning;
use serde_json::{Value, json};
use terminal::prometheus::Metrics;
use wire::admin::AffectedFile;
use wire::power_loss::WaitingChunks;

/// The most files that a warning names.
const FILES_SHOWN: usize = 10;

fn volume_of(file: &AffectedFile) -> Option<String> {
    describe(file).strip_prefix("/.volumes/").filter(|name| !name.contains('/')).map(String::from)
}

/// Names a volume as such, and any other file by its path.
pub fn name_of(file: &AffectedFile) -> String {
    volume_of(file).map_or_else(|| describe(file), |volume| format!("volume {volume}"))
}

fn warning(advice: Advice, waiting: &WaitingChunks) -> Warning {
    let mut files = Vec::from_iter(waiting.files.iter().take(FILES_SHOWN).map(name_of));
    files.extend((waiting.has_more_files || waiting.files.len() > FILES_SHOWN).then(|| "more files".into()));
    let hosts = down_hosts(advice.snapshot).into_iter();
    let hosts = hosts.filter(|host| host.cs.iter().any(|cs| waiting.servers.contains(&cs.id)));
    let start = match Vec::from_iter(hosts.map(|host| terminal::escape::text(&host.name).into_owned())).join(" and ") {
        names if names.is_empty() => "Run `pstorage service csd start` on their hosts".into(),
        names => format!("Start {names}"),
    };
    let remedy = match waiting.continues_in {
        Some(seconds) => format!("No action is needed: I/O continues without those writes in {seconds} s"),
        None => format!(
            "{start}. Or power off the guests that still use this data, and give those writes up with {}",
            advice.command("metadata continue")
        ),
    };
    let finding = format!(
        "I/O to {} waits after a power loss. All flushed writes are there, but chunk servers {} have not returned and may \
         hold later ones",
        files.join(", "),
        format_ids(&waiting.servers)
    );
    let mut warning = Warning::new("power-loss", finding).advise(remedy).about_servers(waiting.servers.iter().copied());
    warning.volumes = waiting.files.iter().filter_map(volume_of).collect();
    warning
}

fn count(all: &[WaitingChunks]) -> u64 {
    all.iter().map(|waiting| waiting.chunks).sum()
}

/// Call it after the chunks and the metadata have been evaluated, because it explains some of their findings.
pub(crate) fn evaluate(advice: Advice, verdict: &mut Verdict) {
    let (report, all) = (&advice.snapshot.report, &advice.snapshot.waiting);
    let chunks = count(all);
    if chunks == 0 {
        return;
    }
    if chunks >= report.offline {
        verdict.warnings.retain(|warning| warning.code != "offline-chunks");
        if !verdict.safe.starts_with("no") {
            verdict.safe = format!("unknown: {chunks} chunks have all flushed writes, but may lack later ones");
        }
    }
    if report.offline == 0 {
        verdict.limit(&format!("reads and writes of {chunks} chunks wait after a power loss"));
    }
    verdict.healthy = false;
    verdict.warnings.extend(all.iter().map(|waiting| warning(advice, waiting)));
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
