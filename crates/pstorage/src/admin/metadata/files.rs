//! `metadata report`, `metadata lost` and `metadata accept-loss`: the files that a disaster has affected.

use anyhow::{Context, Result, bail, ensure};
use connect::cluster::ClusterSpec;
use connect::leader::{self, Leader, POLL_INTERVAL};
use connect::link::Link;
use overview::metadata::{describe, file_json};
use serde_json::{Value, json};
use std::process::ExitCode;
use std::time::Duration;
use terminal::exit::UNHEALTHY;
use terminal::units;
use types::InodeId;
use wire::admin::{AffectedFile, FileProblem, Reply, Request};

/// The number of files in one request to accept a loss.
const FILES_PER_REQUEST: usize = 1024;

#[derive(clap::Args)]
pub struct List {
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

/// Make files with lost chunks readable again, using the best remaining replica or zeros.
#[derive(clap::Args)]
#[command(after_help = "Example:\n  pstorage -c mycl metadata accept-loss --zeros /vm/disk1.img\n
A chunk is lost once all its servers have been removed with `rm-cs` while they are down, or if a restore finds no replica of
it. A remaining replica may lack recent writes. The step cannot be undone, even if the lost servers return.")]
pub struct AcceptLoss {
    /// Paths inside the cluster, as `metadata lost` prints them.
    #[arg(value_name = "PATH", required_unless_present = "all", conflicts_with = "all")]
    paths: Vec<String>,
    /// Take all files that have lost chunks.
    #[arg(long)]
    all: bool,
    /// Replace a chunk with zeros if no replica of it is left.
    #[arg(long)]
    zeros: bool,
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
            ("offline", "a chunk has no reachable replica; start its servers, or give them up with `rm-cs --force`")
        }
        FileProblem::Salvaged => ("salvaged", "a chunk comes from an older replica, or was replaced with zeros"),
        FileProblem::Lost => {
            ("lost", "a chunk has no usable replica; delete the file, restore it, or run `metadata accept-loss`")
        }
    }
}

fn list(leader: &mut Leader, request: impl Fn(InodeId) -> Request) -> Result<Vec<AffectedFile>> {
    let (mut all, mut next) = (Vec::new(), Some(InodeId::NONE));
    while let Some(after) = next {
        let Reply::Page(page) = leader.request(&request(after))? else {
            bail!("unexpected reply from the cluster: expected a list of files")
        };
        all.extend(page.files);
        next = page.next;
    }
    Ok(all)
}

fn print_files(files: &[AffectedFile]) {
    files.iter().for_each(|file| println!("{:<11} {}", explanation(file.problem).0, describe(file)));
    let problems: std::collections::BTreeSet<FileProblem> = files.iter().map(|file| file.problem).collect();
    if !problems.is_empty() {
        println!();
    }
    problems.into_iter().map(explanation).for_each(|(name, meaning)| println!("{name}: {meaning}"));
}

pub fn report(at: &ClusterSpec, a: &List) -> Result<()> {
    leader::require_server_key(at.name()?)?;
    let mut leader = Leader::open(at)?;
    let restore = leader.status(&Request::Status)?.restore;
    ensure!(
        restore.as_ref().is_none_or(|r| r.is_finished),
        "the restore has not finished, so the report is incomplete; `pstorage status` shows what it waits for"
    );
    let (files, as_of) = (list(&mut leader, |after| Request::RestoreReport { after })?, restore.map(|r| r.as_of));
    let volumes = if as_of.is_some() { super::volumes::findings(at, &mut leader)? } else { Vec::new() };
    if a.json {
        let files: Value = files.iter().map(file_json).collect();
        println!("{}", json!({ "restored_as_of": as_of, "files": files, "volumes": volumes }));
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
    println!("{} files may be stale or incomplete.", files.len());
    print_files(&files);
    if !volumes.is_empty() {
        println!();
    }
    volumes.iter().for_each(|finding| println!("Volume `{}`: {}.", finding.volume, finding.problem));
    Ok(())
}

pub fn lost(at: &ClusterSpec, a: &List) -> Result<ExitCode> {
    leader::require_server_key(at.name()?)?;
    let files = list(&mut Leader::open(at)?, |after| Request::UnreadableFiles { after })?;
    match (a.json, files.is_empty()) {
        (true, _) => println!("{}", json!({ "files": files.iter().map(file_json).collect::<Value>() })),
        (false, true) => println!("No file has a lost or offline chunk."),
        (false, false) => print_files(&files),
    }
    Ok(if files.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(UNHEALTHY) })
}

pub fn accept_loss(at: &ClusterSpec, a: &AcceptLoss) -> Result<()> {
    leader::require_server_key(at.name()?)?;
    let mut leader = Leader::open(at)?;
    // An empty request checks the feature level and the state of the cluster.
    accept(&mut leader, &[], a.zeros)?;
    let files = select(at, a, list(&mut leader, |after| Request::UnreadableFiles { after })?)?;
    terminal::confirm::confirm(
        &format!("Accept the loss of data in {} files?", files.len()),
        a.yes || files.is_empty(),
    )?;
    let mut left = Vec::new();
    for batch in files.chunks(FILES_PER_REQUEST) {
        let still_lost = accept(&mut leader, batch, a.zeros)?;
        left.extend(batch.iter().filter(|file| still_lost.contains(&file.ino)));
    }
    match a.json {
        true => println!(
            "{}",
            json!({ "readable": files.len() - left.len(), "lost": left.iter().map(|f| file_json(f)).collect::<Value>() })
        ),
        false => println!("{} files are readable again. `metadata report` lists them.", files.len() - left.len()),
    }
    if let Some(first) = left.first() {
        bail!(
            "{} has chunks without any replica (files in all: {}); add --zeros to fill them with zeros",
            describe(first),
            left.len()
        );
    }
    Ok(())
}

/// Returns the files with lost chunks that the arguments name.
fn select(at: &ClusterSpec, a: &AcceptLoss, unreadable: Vec<AffectedFile>) -> Result<Vec<AffectedFile>> {
    if a.all {
        return Ok(unreadable.into_iter().filter(|file| file.problem == FileProblem::Lost).collect());
    }
    let mut link = Link::open(at, Duration::from_secs(10))?;
    let mut find = |path: &String| {
        let ino = crate::files::fs::path::resolve(&mut link, path)
            .context("give a path inside the cluster, not on a mount")?
            .0
            .ino;
        match unreadable.iter().find(|file| file.ino == ino) {
            Some(file) if file.problem == FileProblem::Lost => Ok(file.clone()),
            Some(_) => bail!(
                "`{path}` is waiting for its chunk servers; start them, or give them up with `pstorage rm-cs --force ID`"
            ),
            None => bail!("`{path}` has no lost chunks; `pstorage metadata lost` lists the files that do"),
        }
    };
    a.paths.iter().map(&mut find).collect()
}

const ACCEPT_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(600);

/// Returns the files that still have lost chunks afterwards.
fn accept(leader: &mut Leader, files: &[AffectedFile], allow_zeros: bool) -> Result<Vec<InodeId>> {
    let request = Request::AcceptLoss { files: files.iter().map(|file| file.ino).collect(), allow_zeros };
    let started = std::time::Instant::now();
    loop {
        match leader.request(&request)? {
            Reply::Pending if started.elapsed() > ACCEPT_TIMEOUT => bail!(
                "timed out waiting for the chunk servers to list their replicas; see `pstorage status`, then run the \
                 command again"
            ),
            Reply::Pending => std::thread::sleep(POLL_INTERVAL),
            Reply::Files(left) => return Ok(left.iter().map(|file| file.ino).collect()),
            _ => bail!("unexpected reply from the cluster: expected a list of files"),
        }
    }
}
