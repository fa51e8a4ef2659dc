//! Retained data in `volume retained`, `status` and the metrics, and the bases that are less redundant than their clones.

use crate::{Verdict, Warning};
use manage::layout::FailureDomain;
use manage::retained::{BaseSummary, RetainedFile, label, volume_name};
use session::monitor::Snapshot;
use terminal::prometheus::Metrics;
use terminal::table::{Cell, Table};
use terminal::{escape, units};
use types::plural;
use warning_codes::WarningCode;
use wire::bases::BASES_LEVEL;

/// The most bases that get a warning of their own.
const WARNINGS_MAX: usize = 5;
/// The most clones that a row of the table names.
const CLONES_SHOWN: usize = 4;

/// The retained files of a cluster in figures.
#[derive(serde::Serialize)]
pub struct Retained {
    files: usize,
    /// The bytes in one replica and in stripes. `None` while some files have not been measured.
    used: Option<u64>,
    /// The files that may have data which no clone needs.
    pruning: usize,
    /// A message for each base, retained or not, that survives fewer failures than one of its clones.
    less_redundant: Vec<String>,
}

/// Returns `None` if the base is as redundant as its clones, or if the leader is about to make it so.
fn shortfall(base: &BaseSummary, is_automatic: bool) -> Option<String> {
    let subject = match (base.is_retained, volume_name(base), &base.path) {
        (true, ..) => format!("the retained {}", label(base)),
        (false, Some(name), _) => format!("volume `{}`", escape::text(name)),
        (false, None, Some(path)) => format!("`{}`", escape::text(path)),
        (false, None, None) => format!("inode {}", base.ino),
    };
    let cause = format!("{subject} survives fewer failures than the clones that read from it");
    match base.layout.encoding() {
        Some(encoding) if !base.is_retained && base.required.exceeds_encoding(&base.layout) => {
            let domain = FailureDomain::of(&base.required.raise(base.layout)).map_or("?", FailureDomain::name);
            Some(format!(
                "{cause}, because it has the encoding {}; give it one with at least {} parity shards and \
                 failure-domain={domain}, or none, or flatten the clones",
                encoding.scheme, base.required.parity
            ))
        }
        _ => (base.is_less_redundant() && !is_automatic)
            .then(|| format!("{cause}; the cluster corrects that after `pstorage upgrade finalize`")),
    }
}

impl Retained {
    /// Returns `None` if the leader does not list them.
    pub fn of(cluster: &Snapshot) -> Option<Retained> {
        let is_automatic = cluster.metadata.as_ref().is_some_and(|status| u16::from(status.level) >= BASES_LEVEL);
        Some(Retained::new(cluster.bases.as_ref()?, is_automatic))
    }

    fn new(bases: &[BaseSummary], is_automatic: bool) -> Retained {
        let retained = || bases.iter().filter(|base| base.is_retained);
        Retained {
            files: retained().count(),
            used: retained().map(|base| base.used).sum(),
            pruning: retained().filter(|base| base.is_pruning).count(),
            less_redundant: bases.iter().filter_map(|base| shortfall(base, is_automatic)).collect(),
        }
    }

    /// Returns a summary line, unless nothing is retained.
    pub fn line(&self) -> Option<String> {
        summary_line(self.files, self.used)
    }

    pub fn evaluate(&self, verdict: &mut Verdict) {
        let warnings = self.less_redundant.iter().take(WARNINGS_MAX);
        verdict.warnings.extend(warnings.map(|message| Warning::new(WarningCode::BaseLessRedundant, message)));
        if let more @ 1.. = self.less_redundant.len().saturating_sub(WARNINGS_MAX) {
            verdict.warn(Warning::new(
                WarningCode::BaseLessRedundant,
                format!(
                    "{} this problem; `status --json` lists them",
                    plural::phrase(more, "more file has", "more files have")
                ),
            ));
        }
    }

    pub fn add_metrics(&self, m: &mut Metrics) {
        m.single_gauge("retained_files", "Deleted volumes and files that remain for their clones.", self.files as f64);
        if let Some(used) = self.used {
            m.single_gauge("retained_bytes", "The data of retained files, in one replica and in stripes.", used as f64);
        }
        m.single_gauge(
            "retained_files_pruning",
            "Retained files that may have data which no clone needs.",
            self.pruning as f64,
        );
        let help = "Volumes and files that survive fewer failures than the clones which read from them.";
        m.single_gauge("bases_less_redundant", help, self.less_redundant.len() as f64);
    }
}

fn summary_line(files: usize, used: Option<u64>) -> Option<String> {
    let subject = plural::select(files, "deleted volume or file keeps", "deleted volumes or files keep");
    let used = used.map_or("data".into(), units::bytes);
    (files > 0).then(|| format!("{files} {subject} {used} for clones; see `pstorage volume retained`"))
}

/// Returns the line that follows the list of volumes, unless nothing is retained.
pub fn footer(files: &[RetainedFile]) -> Option<String> {
    summary_line(files.len(), files.iter().map(|file| file.summary.used).sum()).map(|line| line + ".")
}

pub fn table(files: &[RetainedFile]) -> Table {
    // The snapshots that a file gets for those of its directory have no name.
    let name_or_origin = |name: &String| if name.is_empty() { "(of a directory)".to_owned() } else { name.clone() };
    let row = |RetainedFile { summary: base, clones }: &RetainedFile| {
        let layout = base.effective_layout();
        let scheme = layout.encoding().map(|encoding| format!(",{}", encoding.scheme)).unwrap_or_default();
        let shown = &clones[..clones.len().min(CLONES_SHOWN)];
        let more = match base.clone_count.saturating_sub(shown.len() as u64) {
            0 => String::new(),
            count => format!(" and {count} more"),
        };
        let used = |used| format!("{}{}", if base.is_pruning { "<= " } else { "" }, units::bytes(used));
        vec![
            Cell::number(base.ino, base.ino.0 as f64),
            Cell::text(volume_name(base).or(base.path.as_deref()).unwrap_or("unknown")),
            Cell::text(base.deleted.map_or("unknown".into(), units::time)),
            Cell::number(base.used.map_or("unknown".into(), used), base.used.unwrap_or(0) as f64),
            Cell::text(format!("{}{scheme}", layout.norm)),
            Cell::number(layout.tier, layout.tier),
            Cell::text(Vec::from_iter(base.snapshots.iter().map(name_or_origin)).join(", ")),
            Cell::text(shown.join(", ") + &more),
        ]
    };
    let columns = &["INODE", "FORMER NAME", "DELETED", "USED", "REPLICAS", "TIER", "SNAPSHOTS", "CLONES"];
    Table { columns, rows: files.iter().map(row).collect() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{Encoding, InodeId, Layout, Scheme};
    use wire::bases::Requirement;

    #[test]
    fn a_base_gets_a_warning_unless_the_leader_corrects_it() {
        let required = Requirement::of(&Layout { norm: 3, ..Layout::default() });
        let encoded =
            Layout::default().with_encoding(Some(Encoding { scheme: Scheme { data: 2, parity: 1 }, after: 0 }));
        let base = |is_retained, layout| BaseSummary {
            ino: InodeId(7),
            is_retained,
            path: Some("/.volumes/gold".into()),
            deleted: None,
            size: 0,
            layout,
            required,
            applied: Requirement::default(),
            snapshots: Vec::new(),
            clones: Vec::new(),
            clone_count: 1,
            used: None,
            is_pruning: false,
        };
        let warnings = |base, is_automatic| Retained::new(&[base], is_automatic).less_redundant.join("");
        assert!(warnings(base(false, encoded), true).contains("volume `gold` survives fewer"));
        assert!(warnings(base(false, encoded), true).contains("at least 2 parity shards"));
        assert!(warnings(base(true, Layout::default()), false).contains("inode 7 (deleted gold)"));
        assert_eq!([base(true, encoded), base(false, Layout::default())].map(|base| warnings(base, true)), ["", ""]);
    }
}
