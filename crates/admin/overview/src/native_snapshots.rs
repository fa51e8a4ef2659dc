//! The native snapshots and clones of a cluster in `status`, the dashboard and the metrics.

use crate::advice::{Advice, quote};
use crate::volumes::name_of;
use crate::{Verdict, Warning};
use session::monitor::Snapshot;
use std::collections::{BTreeMap, BTreeSet};
use terminal::escape;
use terminal::prometheus::Metrics;
use types::InodeId;
use types::plural;
use warning_codes::WarningCode;
use wire::file_snapshots::FileSummary;

/// The most files that get a warning of each kind.
const WARNINGS_MAX: usize = 5;
/// The most directories that a warning about space names.
const PATHS_SHOWN: usize = 5;

#[derive(serde::Serialize)]
pub struct Problem {
    /// The code of its warning.
    code: WarningCode,
    volume: Option<String>,
    /// `None` for a file that has been removed.
    path: Option<String>,
    message: String,
}

/// The counts cover volumes and ordinary files.
#[derive(Default, serde::Serialize)]
pub struct NativeSnapshots {
    snapshots: u64,
    /// The deleted snapshots that remain for their clones.
    retained: u64,
    damaged: u64,
    clones: usize,
    /// The files in which the space of deleted snapshots is still being freed.
    trimming: usize,
    /// The number of snapshots of each volume that has any.
    volumes: BTreeMap<String, u32>,
    problems: Vec<Problem>,
}

fn problems_of(file: &FileSummary, volume: Option<&String>) -> impl Iterator<Item = Problem> {
    let path = file.path.as_ref().map(|path| escape::bytes(path.as_bytes()).to_string());
    let (subject, listing) = match (volume, path) {
        (Some(name), _) => (format!("volume `{name}`"), format!("`pstorage volume snapshots {name}`")),
        (None, Some(path)) => (format!("`{path}`"), format!("`pstorage fs snapshots {}`", quote(&path))),
        (None, None) => (format!("the file with inode {}", file.ino), "`pstorage fs snapshots`".into()),
    };
    let more_space = volume.map_or("raise the directory's quota with `pstorage attr set`".into(), |name| {
        format!("raise the limit with `pstorage volume snapshot-limit {name} --size SIZE`")
    });
    let failed = file.failure.as_ref().map(|why| {
        format!("the last scheduled snapshot of {subject} has failed: {why}. The schedule tries again by itself; see {listing}")
    });
    let full = file.is_full.then(|| {
        format!(
            "the snapshots of {subject} have reached their limit, so writes that need a copy fail; delete some of those that \
             {listing} shows, or {more_space}"
        )
    });
    let damaged = (file.damaged > 0).then(|| {
        let lost = plural::select(file.damaged, "has lost data or was taken", "have lost data or were taken");
        if volume.is_none() && file.path.is_none() {
            return format!(
                "{} of the deleted file with inode {} {lost} of data that has, so clones may show \
                 wrong content; `pstorage volume retained` lists the clones. Delete each damaged one, or check it and run \
                 `pstorage volume flatten` and `volume clear-damage`", plural::count(file.damaged, "snapshot"), file.ino);
        }
        let clear = match volume {
            Some(name) => format!("volume clear-damage {name}"),
            None => format!("metadata clear-damage {}", quote(file.path.as_deref().unwrap_or_default())),
        };
        format!(
            "{} of {subject} {lost} of data that has, so reads and clones may show wrong content; {listing} marks the damage. \
             Check the content, run `pstorage {clear}`, and delete the snapshots", plural::count(file.damaged, "snapshot"))
    });
    [
        (WarningCode::SnapshotSchedule, failed),
        (WarningCode::SnapshotsFull, full),
        (WarningCode::SnapshotDamaged, damaged),
    ]
    .into_iter()
    .filter_map(move |(code, message)| {
        Some(Problem { code, volume: volume.cloned(), path: file.path.clone(), message: message? })
    })
}

/// Deleting a file frees nothing while a snapshot of its directory has it, and no other command lists those directories.
pub(crate) fn explain_low_space(advice: Advice, verdict: &mut Verdict) {
    let volumes = BTreeSet::from_iter(advice.snapshot.volumes.iter().flatten().map(|volume| volume.ino));
    let holders = advice.snapshot.snapshotted.iter().flatten();
    let holders = holders.filter(|file| file.snapshots > 0 && !volumes.contains(&file.ino));
    let paths = Vec::from_iter(holders.filter_map(|file| file.path.as_deref()));
    let argument = match paths[..] {
        [] => return,
        [only] => quote(only),
        _ => "DIR".into(),
    };
    let named = Vec::from_iter(paths.iter().take(PATHS_SHOWN).map(|path| quote(path))).join(", ");
    let remedy = format!(
        "The snapshots of {named}{} keep deleted and overwritten data; list them with {}, and delete old ones",
        if paths.len() > PATHS_SHOWN { " and other directories" } else { "" },
        advice.command(&format!("fs snapshots {argument}"))
    );
    let is_about_space = |warning: &&mut Warning| {
        matches!(warning.code, WarningCode::Full | WarningCode::SpaceLow | WarningCode::CsFull)
    };
    verdict.warnings.iter_mut().find(is_about_space).into_iter().for_each(|warning| warning.start_remedy_with(&remedy));
}

impl NativeSnapshots {
    /// Returns `None` if the leader does not list them.
    pub fn of(cluster: &Snapshot) -> Option<NativeSnapshots> {
        let names = cluster.volumes.iter().flatten().map(|volume| (volume.ino, name_of(volume)));
        Some(NativeSnapshots::new(cluster.snapshotted.as_ref()?, &names.collect()))
    }

    fn new(files: &[FileSummary], volumes: &BTreeMap<InodeId, String>) -> NativeSnapshots {
        let mut all = NativeSnapshots::default();
        for file in files {
            let volume = volumes.get(&file.ino);
            all.snapshots += u64::from(file.snapshots);
            all.retained += u64::from(file.retained);
            all.damaged += u64::from(file.damaged);
            all.clones += usize::from(file.is_clone);
            all.trimming += usize::from(file.is_trimming);
            all.volumes.extend(volume.filter(|_| file.snapshots > 0).map(|name| (name.clone(), file.snapshots)));
            all.problems.extend(problems_of(file, volume));
        }
        all
    }

    /// Returns a summary line, unless there is nothing to show.
    pub fn line(&self) -> Option<String> {
        let NativeSnapshots { snapshots, clones, trimming, .. } = *self;
        let freeing = if trimming > 0 {
            format!("; freeing space in {}", plural::count(trimming, "file"))
        } else {
            String::new()
        };
        (snapshots > 0 || clones + trimming > 0).then(|| format!("{snapshots} native; clones: {clones}{freeing}"))
    }

    fn problems(&self, code: WarningCode) -> impl Iterator<Item = &Problem> {
        self.problems.iter().filter(move |problem| problem.code == code)
    }

    pub fn evaluate(&self, verdict: &mut Verdict) {
        verdict.healthy &= self.problems.is_empty();
        for code in [WarningCode::SnapshotDamaged, WarningCode::SnapshotsFull, WarningCode::SnapshotSchedule] {
            verdict.warnings.extend(self.problems(code).take(WARNINGS_MAX).map(|p| {
                Warning::new(code, &p.message)
                    .with_subject(p.volume.as_deref().or(p.path.as_deref()).unwrap_or_default())
            }));
            if let more @ 1.. = self.problems(code).skip(WARNINGS_MAX).count() {
                verdict.warn(Warning::new(
                    code,
                    format!(
                        "{} this problem; `status --json` lists them",
                        plural::phrase(more, "more file has", "more files have")
                    ),
                ));
            }
        }
        if let count @ 1.. = self.problems(WarningCode::SnapshotsFull).count() {
            verdict.limit(&format!("writes to {} with full snapshots fail", plural::count(count, "file")));
        }
    }

    pub fn add_metrics(&self, m: &mut Metrics) {
        m.single_gauge("snapshots", "Native snapshots of volumes and files.", self.snapshots as f64);
        m.single_gauge("snapshots_retained", "Deleted snapshots that remain for their clones.", self.retained as f64);
        m.single_gauge(
            "snapshots_damaged",
            "Native snapshots that have lost data, or were taken of data that has.",
            self.damaged as f64,
        );
        m.single_gauge("clones", "Volumes and files that read from a native snapshot.", self.clones as f64);
        m.single_gauge(
            "files_trimming",
            "Files in which the space of deleted snapshots is being freed.",
            self.trimming as f64,
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_problem_has_a_warning_with_the_next_step() {
        let file = |ino| FileSummary {
            ino: InodeId(ino),
            snapshots: 2,
            retained: 0,
            damaged: 0,
            is_clone: false,
            is_full: false,
            is_trimming: false,
            failure: None,
            path: Some(format!("/f{ino}")),
        };
        let evaluate = |files: &[FileSummary]| {
            let mut verdict = Verdict::healthy();
            NativeSnapshots::new(files, &BTreeMap::from([(InodeId(1), "disk".into())])).evaluate(&mut verdict);
            verdict
        };
        assert_eq!(evaluate(&[file(1)]).level(), crate::Level::Healthy);

        let verdict =
            evaluate(&[FileSummary { failure: Some("busy".into()), ..file(1) }, FileSummary { damaged: 1, ..file(2) }]);
        let [damaged, failed] = &verdict.lines()[..] else { panic!() };
        assert!(damaged.starts_with("[snapshot-damaged]") && failed.starts_with("[snapshot-schedule]"));
        assert!(damaged.contains("`pstorage fs snapshots /f2`") && failed.contains("volume `disk` has failed: busy"));
        assert_eq!(verdict.level(), crate::Level::Degraded);

        let verdict = evaluate(&[FileSummary { damaged: 1, path: None, ..file(2) }]);
        assert!(verdict.lines()[0].contains("`pstorage volume retained`"), "{:?}", verdict.lines());

        let verdict = evaluate(&Vec::from_iter((1..=7).map(|ino| FileSummary { is_full: true, ..file(ino) })));
        assert!(verdict.lines()[0].contains("volume snapshot-limit disk") && verdict.lines()[1].contains("quota"));
        assert!(verdict.lines()[WARNINGS_MAX].contains("2 more") && verdict.available.to_string().contains("7 files"));
    }
}
