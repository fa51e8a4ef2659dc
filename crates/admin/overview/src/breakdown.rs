//! The output of `space`, and the part of `status` that names the largest holder of a cluster that is short of space.

use crate::Verdict;
use manage::space::{Amount, Breakdown, DataHolder, Part};
use terminal::table::{Cell, Table};
use terminal::{escape, units};
use types::plural::{count, select};
use warning_codes::WarningCode;

/// Names a holder in a table.
pub fn label(holder: DataHolder) -> &'static str {
    match holder {
        DataHolder::Volume => "volume data",
        DataHolder::File => "files",
        DataHolder::Snapshot => "snapshots",
        DataHolder::DirectorySnapshot => "directory snapshots",
        DataHolder::CsnapStore => "csnap snapshots",
        DataHolder::BackupSnapshot => "kept for backups",
        DataHolder::MirrorSnapshot => "kept for mirrors",
        DataHolder::CloneBase => "kept for clones",
        DataHolder::DeletedVolume => "deleted volumes",
        DataHolder::OpenDeletedFile => "open deleted files",
        DataHolder::Removal => "being freed",
    }
}

/// Says how a holder's space returns.
pub fn remedy(holder: DataHolder) -> &'static str {
    match holder {
        DataHolder::Volume => "run `fstrim` in the guest, or `volume delete` and `volume purge`",
        DataHolder::File => "delete files",
        DataHolder::Snapshot => "`volume delete VOLUME@NAME`, or `fs snapshot --delete`",
        DataHolder::DirectorySnapshot => "`fs snapshot --delete DIR@NAME`",
        DataHolder::CsnapStore => "delete all snapshots of the volume",
        DataHolder::BackupSnapshot => "run the next backup",
        DataHolder::MirrorSnapshot => "let the mirror finish a transfer",
        DataHolder::CloneBase => "delete their snapshot, and flatten or delete the clones, or replace them with copies",
        DataHolder::DeletedVolume => "`volume purge`",
        DataHolder::OpenDeletedFile => "close the files",
        DataHolder::Removal => "wait",
    }
}

fn size(bytes: u64) -> Cell {
    Cell::number(units::bytes(bytes), bytes as f64)
}

fn holders_table(all: &Breakdown) -> Table {
    let row = |(holder, amount): &(DataHolder, Amount)| {
        vec![Cell::text(label(*holder)), size(amount.used), size(amount.freeable), Cell::text(remedy(*holder))]
    };
    let plain = |title: &str, bytes| vec![Cell::text(title), size(bytes), Cell::number("-", 0), Cell::text("")];
    let mut rows = Vec::from_iter(all.holders.iter().map(row));
    rows.extend(all.overhead.map(|bytes| plain("overhead", bytes)));
    rows.push(plain("total", all.total()));
    Table { columns: &["HOLDER", "USED", "FREEABLE", "TO FREE IT"], rows }
}

fn parts_table(parts: &[Part]) -> Table {
    let row = |Part { name, holder, amount, .. }: &Part| {
        vec![Cell::text(name), Cell::text(label(*holder)), size(amount.used), size(amount.freeable)]
    };
    Table { columns: &["VOLUME OR DIRECTORY", "HOLDER", "USED", "FREEABLE"], rows: parts.iter().map(row).collect() }
}

/// Says which servers are missing from the figures.
pub fn unmeasured(all: &Breakdown) -> Option<String> {
    let ids = Vec::from_iter(all.unmeasured.iter().map(ToString::to_string));
    let (servers, its) = (select(ids.len(), "chunk server", "chunk servers"), select(ids.len(), "its", "their"));
    (!ids.is_empty()).then(|| {
        let cause = "did not answer, or must be upgraded";
        format!("{servers} {} {cause}, so {its} space is not included; see `pstorage status`", ids.join(", "))
    })
}

pub fn lines(all: &Breakdown) -> Vec<String> {
    let mut lines = holders_table(all).lines("  ");
    if !all.parts.is_empty() {
        lines.push(String::new());
        lines.extend(parts_table(&all.parts).lines("  "));
    }
    if all.omitted_parts > 0 {
        lines.push(format!("Not shown: {}. List all with --all.", count(all.omitted_parts as u64, "smaller part")));
    }
    lines.push(String::new());
    lines.push("The figures include all replicas. Other holders may share the space that is not freeable.".into());
    if let Some(trash @ 1..) = all.trash {
        lines.push(format!("The trash has another {}, which gives way to writes.", units::bytes(trash)));
    }
    lines
}

fn is_about_space(code: WarningCode) -> bool {
    matches!(code, WarningCode::Full | WarningCode::SpaceLow | WarningCode::CsFull | WarningCode::WaitingForSpace)
}

/// Whether the verdict advises freeing space.
pub fn lacks_space(verdict: &Verdict) -> bool {
    verdict.warnings.iter().any(|warning| is_about_space(warning.code))
}

/// Starts the advice about space with the largest part, if that is known, and with the command that lists all.
pub fn start_advice_with(cluster: &str, largest: Option<&Part>, verdict: &mut Verdict) {
    let command = format!("`pstorage -c {cluster} space`");
    let sentence = match largest {
        Some(Part { name, is_volume, holder, amount }) => format!(
            "The largest holder is {} `{}` ({}, {} with replicas); {command} lists all",
            if *is_volume { "volume" } else { "directory" },
            escape::text(name),
            label(*holder),
            units::bytes(amount.used)
        ),
        None => format!("{command} shows what holds the space"),
    };
    let cause = verdict.warnings.iter_mut().find(|warning| is_about_space(warning.code) && warning.cause.is_none());
    cause.into_iter().for_each(|warning| warning.start_remedy_with(&sentence));
}
