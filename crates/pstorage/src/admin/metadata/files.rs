//! `metadata report`, `metadata lost` and `metadata accept-loss`: the files that a disaster has affected.

use crate::observer::Terminal;
use anyhow::{Result, bail};
use meta_recovery::files::{self, Accepted, RestoreReport, Selection};
use overview::metadata::{describe, file_json};
use serde_json::{Value, json};
use session::cluster::ClusterSpec;
use session::observer::Observer;
use std::process::ExitCode;
use terminal::exit::UNHEALTHY;
use terminal::units;
use types::plural;
use wire::admin::{AffectedFile, FileProblem};

#[derive(clap::Args)]
pub struct List {
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

/// Make files with lost chunks readable again, using the best remaining replica or zeros.
#[derive(clap::Args)]
#[command(after_help = "Example:\n  pstorage -c mycl metadata accept-loss --zeros /vm/disk1.img\n
A chunk is lost once all its servers have been removed with `cs remove` while they are down, or if a restore finds no replica of
it. A remaining replica may lack recent writes. The step cannot be undone, even if the lost servers return.\n
With --zeros, the command also releases a file that a restore has quarantined, unless it was deleted after the backup.")]
pub struct AcceptLoss {
    /// Paths inside the cluster, or 'inode N', as `metadata lost` prints them.
    #[arg(value_name = "PATH", required_unless_present = "all", conflicts_with = "all")]
    paths: Vec<String>,
    /// Take all files that have lost chunks.
    #[arg(long)]
    all: bool,
    /// Replace a chunk with zeros if no replica of it is left. An erasure-coded one keeps its remaining data shards.
    #[arg(long)]
    zeros: bool,
    /// Replace those shards too, for example if there is no space to copy them.
    #[arg(long, requires = "zeros")]
    drop_shards: bool,
    /// Do not ask for confirmation on a terminal.
    #[arg(short, long)]
    yes: bool,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

fn explanation(problem: FileProblem) -> (&'static str, &'static str) {
    match problem {
        FileProblem::Unconfirmed => ("unconfirmed", "the servers that were given up may have had later writes"),
        FileProblem::Modified => {
            ("modified", "written after the restored metadata was saved; its end or later parts may be missing")
        }
        FileProblem::Offline => {
            ("offline", "a chunk has no reachable replica; start its servers, or give them up with `cs remove --force`")
        }
        FileProblem::Salvaged => {
            ("salvaged", "parts of it, and of its snapshots, may come from an older replica or be zeros")
        }
        FileProblem::Lost => {
            let meaning = "a chunk has no usable replica, or a restore has quarantined the file; delete the file, restore \
                           it, or run `metadata accept-loss`";
            ("lost", meaning)
        }
    }
}

/// Returns `None` if they are unknown. The files are listed in any case.
fn find_clones(at: &ClusterSpec, files: &[AffectedFile]) -> Option<Vec<String>> {
    let warn = |e: &_| Terminal::default().warn(&format!("cannot tell whether clones read from these files: {e:#}"));
    meta_recovery::clones::of(at, files).inspect_err(warn).ok()
}

fn print_files(files: &[AffectedFile], clones: Option<Vec<String>>) {
    files.iter().for_each(|file| println!("{:<11} {}", explanation(file.problem).0, describe(file)));
    let problems: std::collections::BTreeSet<FileProblem> = files.iter().map(|file| file.problem).collect();
    if !problems.is_empty() {
        println!();
    }
    problems.into_iter().map(explanation).for_each(|(name, meaning)| println!("{name}: {meaning}"));
    if let Some(clones) = clones.filter(|clones| !clones.is_empty()) {
        println!("\nThese clones read from the files, and may be affected too: {}.", clones.join(", "));
    }
}

pub fn report(at: &ClusterSpec, a: &List) -> Result<()> {
    let mut leader = files::open(at)?;
    let RestoreReport { as_of, files } = files::restore_report(&mut leader)?;
    let volumes = if as_of.is_some() { overview::restore::findings(at, &mut leader)? } else { Vec::new() };
    let clones = find_clones(at, &files);
    if a.json {
        let files: Value = files.iter().map(file_json).collect();
        println!("{}", json!({ "restored_as_of": as_of, "files": files, "volumes": volumes, "clones": clones }));
        return Ok(());
    }
    if let Some(time) = as_of.map(units::time) {
        println!(
            "The metadata was restored as of {time}. Names, attributes and files of up to 2 KiB are as they were then."
        );
        println!(
            "So are iSCSI targets, CHAP accounts, reservations and the HA configuration; repeat later changes to them."
        );
    }
    println!("{} may be stale or incomplete.", plural::count(files.len(), "file"));
    print_files(&files, clones);
    if !volumes.is_empty() {
        println!();
    }
    volumes.iter().for_each(|finding| println!("Volume `{}`: {}.", finding.volume, finding.problem));
    Ok(())
}

pub fn lost(at: &ClusterSpec, a: &List) -> Result<ExitCode> {
    let files = files::unreadable(&mut files::open(at)?)?;
    let clones = find_clones(at, &files);
    match (a.json, files.is_empty()) {
        (true, _) => {
            println!("{}", json!({ "files": files.iter().map(file_json).collect::<Value>(), "clones": clones }))
        }
        (false, true) => println!("No file has a lost or offline chunk."),
        (false, false) => print_files(&files, clones),
    }
    Ok(if files.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(UNHEALTHY) })
}

pub fn accept_loss(at: &ClusterSpec, a: &AcceptLoss) -> Result<()> {
    let selection = if a.all { Selection::All } else { Selection::Paths(&a.paths) };
    let zeros = match (a.zeros, a.drop_shards) {
        (false, _) => files::Zeros::Refused,
        (true, false) => files::Zeros::Allowed,
        (true, true) => files::Zeros::ForWholeStripes,
    };
    let Accepted { readable, lost: left } =
        files::accept_loss(at, selection, zeros, &Terminal::default().assuming_yes(a.yes))?;
    match a.json {
        true => println!("{}", json!({ "readable": readable, "lost": left.iter().map(file_json).collect::<Value>() })),
        false if readable == 0 => println!("No file has become readable."),
        false if readable == 1 => println!("1 file is readable again. `metadata report` lists it."),
        false => println!(
            "{} readable again. `metadata report` lists them.",
            plural::phrase(readable, "file is", "files are")
        ),
    }
    if readable > 0 && !a.json {
        println!(
            "Run `metadata backup` now. After restoring an older backup, you would have to accept the loss again."
        );
    }
    if let Some(first) = left.first() {
        bail!(
            "{} has chunks without any replica, or is quarantined (files in all: {}); add --zeros to accept zeros there. \
             If it was deleted after the restored backup, clone the snapshot that you need, and delete it again",
            describe(first),
            left.len()
        );
    }
    Ok(())
}
