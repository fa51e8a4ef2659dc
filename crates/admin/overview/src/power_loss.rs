//! The chunks that wait for unresponsive servers after a power loss, in `status` and the metrics.

use crate::Verdict;
use crate::metadata::{describe, file_json};
use crate::servers::format_ids;
use serde_json::{Value, json};
use terminal::prometheus::Metrics;
use wire::admin::AffectedFile;
use wire::power_loss::WaitingChunks;
use wire::status::ClusterReport;

/// The most files that a warning names.
const FILES_SHOWN: usize = 10;

/// Names a volume as such, and any other file by its path.
pub fn name_of(file: &AffectedFile) -> String {
    let path = describe(file);
    match path.strip_prefix("/.volumes/").filter(|name| !name.contains('/')) {
        Some(volume) => format!("volume {volume}"),
        None => path,
    }
}

fn warning(name: &str, waiting: &WaitingChunks) -> String {
    let mut files = Vec::from_iter(waiting.files.iter().take(FILES_SHOWN).map(name_of));
    files.extend((waiting.has_more_files || waiting.files.len() > FILES_SHOWN).then(|| "more files".into()));
    let next = match waiting.continues_in {
        Some(seconds) => format!("No action is needed: I/O continues without those writes in {seconds} s"),
        None => format!(
            "Start the servers, or give those writes up with `pstorage -c {name} metadata continue`, as if a local disk \
             had lost power"
        ),
    };
    format!(
        "[power-loss] I/O to {} waits after a power loss. All flushed writes are there, but chunk servers {} have not \
         returned and may hold later ones. {next}",
        files.join(", "),
        format_ids(&waiting.servers)
    )
}

fn count(all: &[WaitingChunks]) -> u64 {
    all.iter().map(|waiting| waiting.chunks).sum()
}

/// Call it after the chunks and the metadata have been evaluated, because it explains some of their findings.
pub fn evaluate(name: &str, report: &ClusterReport, all: &[WaitingChunks], verdict: &mut Verdict) {
    let chunks = count(all);
    if chunks == 0 {
        return;
    }
    if chunks >= report.offline {
        verdict.next.retain(|warning| !warning.starts_with("[offline-chunks]"));
        if !verdict.safe.starts_with("no") {
            verdict.safe = format!("unknown: {chunks} chunks have all flushed writes, but may lack later ones");
        }
    }
    if report.offline == 0 {
        verdict.limit(&format!("reads and writes of {chunks} chunks wait after a power loss"));
    }
    verdict.healthy = false;
    verdict.next.splice(0..0, all.iter().map(|waiting| warning(name, waiting)));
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
