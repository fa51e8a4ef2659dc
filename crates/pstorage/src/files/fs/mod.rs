//! `fs`: file operations on a cluster without mounting it.

mod copy;
mod list_partial;
pub mod progress;
mod show;
mod snapshot;
mod snapshot_guard;
mod usage;

use super::locks;
use crate::admin::revoke;
use crate::observer::Terminal;
use anyhow::{Result, anyhow};
use clap::Subcommand;
use manage::shares::SharedDirectories;
use serde_json::json;
use session::cluster::ClusterSpec;
use session::link::Link;
use snapshot_guard::Consent;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::time::Duration;
use terminal::{compat, output, units};
use transfer::{GetOptions, PutOptions, Summary, endangered};
use types::plural;

/// Work with files without a mount: copy, list, remove, snapshot and clone them, and see who locks them.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c dev fs put -r /usr/share /share
  pstorage -c dev fs ls -l /share
  pstorage -c dev fs get -r /share /tmp/share
  pstorage -c dev fs cp -r /share /copy
  pstorage -c dev fs du -sh /share

To continue an interrupted put or get (killed, network failure, Ctrl-C), repeat the command with --resume. Files that already
exist with the same size and modification time are skipped, and large files continue where they stopped. A file gets its final
name only once it is complete. `fs partial-uploads` lists partial uploads.")]
pub struct Fs {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    #[command(flatten)]
    Files(FsCommand),
    Snapshot(snapshot::Take),
    Snapshots(snapshot::List),
    Schedule(snapshot::SetSchedule),
    Rollback(snapshot::Rollback),
    Locks(locks::Locks),
    Revoke(revoke::Revoke),
}

#[derive(Subcommand)]
enum FsCommand {
    /// Upload local files and directories to the cluster, and flush them.
    #[command(after_help = "Example:\n  pstorage -c mycl fs put -r /usr/share/doc /doc")]
    Put {
        /// Upload directories recursively.
        #[arg(short, long)]
        recursive: bool,
        /// Durability of acknowledged writes to the new files: `flush` or `sync`. Inherited by default.
        #[arg(long, value_name = "flush|sync")]
        durability: Option<String>,
        /// Treat the target as the new name, even if it is an existing directory.
        #[arg(short = 'T', long)]
        no_target_directory: bool,
        /// Resume an interrupted upload, keeping unchanged data that was already transferred.
        #[arg(long)]
        resume: bool,
        #[command(flatten)]
        consent: Consent,
        /// Local file or directory.
        source: PathBuf,
        /// Path in the cluster. If it is an existing directory, the source is placed inside it.
        target: String,
        /// Do not show a progress bar.
        #[arg(short, long)]
        quiet: bool,
        /// Print a summary as JSON.
        #[arg(long)]
        json: bool,
    },
    /// Download files and directories from the cluster.
    #[command(after_help = "Example:\n  pstorage -c mycl fs get -r /doc /tmp/doc")]
    Get {
        /// Download directories recursively.
        #[arg(short, long)]
        recursive: bool,
        /// Treat the target as the new name, even if it is an existing directory.
        #[arg(short = 'T', long)]
        no_target_directory: bool,
        /// Resume an interrupted download, keeping unchanged data that was already transferred.
        #[arg(long)]
        resume: bool,
        /// Path in the cluster.
        source: String,
        /// Local path. If it is an existing directory, the source is placed inside it.
        target: PathBuf,
        /// Do not show a progress bar.
        #[arg(short, long)]
        quiet: bool,
        /// Print a summary as JSON.
        #[arg(long)]
        json: bool,
    },
    Cp(copy::Cp),
    Mv(copy::Mv),
    Du(usage::Du),
    Clone(snapshot::MakeClone),
    #[command(alias = "leftovers")]
    PartialUploads(list_partial::PartialUploads),
    /// List a directory.
    #[command(after_help = "Example:\n  pstorage -c mycl fs ls -l /doc")]
    Ls {
        /// Also show mode, owner, size and modification time.
        #[arg(short, long)]
        long: bool,
        /// Print JSON.
        #[arg(long)]
        json: bool,
        /// Path in the cluster.
        #[arg(default_value = "/")]
        path: String,
    },
    /// Write a file's content to standard output.
    #[command(after_help = "Example:\n  pstorage -c mycl fs cat /doc/bash/README | head")]
    Cat {
        /// Path in the cluster.
        path: String,
    },
    /// Remove files or directories.
    #[command(after_help = "Example:\n  pstorage -c mycl fs rm -r /doc")]
    Rm {
        /// Remove directories and their contents.
        #[arg(short, long)]
        recursive: bool,
        #[command(flatten)]
        consent: Consent,
        /// Paths in the cluster.
        #[arg(required = true)]
        paths: Vec<String>,
    },
    /// Create a directory.
    #[command(after_help = "Example:\n  pstorage -c mycl fs mkdir -p /images/old")]
    Mkdir {
        /// Create missing parent directories, and succeed if the directory exists.
        #[arg(short, long)]
        parents: bool,
        /// Path in the cluster.
        path: String,
    },
    /// Show a file's attributes, layout, chunks and replica locations.
    #[command(after_help = "Example:\n  pstorage -c mycl fs info /images/vm.img")]
    Info {
        /// Print JSON.
        #[arg(long)]
        json: bool,
        /// Path in the cluster.
        path: String,
    },
}

/// Creates a progress bar whose length grows as work is discovered.
pub fn progress_bar(quiet: bool, what: &'static str) -> indicatif::ProgressBar {
    progress::bar(quiet, 0, what)
}

/// Time after which an unresponsive cluster is reported.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);

pub fn fs(at: &ClusterSpec, a: Fs) -> Result<()> {
    match a.command {
        Command::Files(command) => run_in_session(at, command),
        Command::Snapshot(a) => snapshot::take(at, &a),
        Command::Snapshots(a) => snapshot::list(at, &a),
        Command::Schedule(a) => snapshot::schedule(at, &a),
        Command::Rollback(a) => snapshot::rollback(at, &a),
        Command::Locks(a) => locks::locks(at, &a),
        Command::Revoke(a) => revoke::revoke(at, &a),
    }
}

fn run_in_session(at: &ClusterSpec, command: FsCommand) -> Result<()> {
    let mut link = Link::open_for_files(at, CONNECT_TIMEOUT)?;
    if warn_of_deleted_snapshots(&mut link, &command) {
        // The session would expire while the user decides.
        link.close()?;
        snapshot_guard::confirm()?;
        link = Link::open_for_files(at, CONNECT_TIMEOUT)?;
    }
    if matches!(command, FsCommand::Put { .. } | FsCommand::Get { .. } | FsCommand::Cp(_)) {
        link.stop_on_signals()?;
    }
    let hint = match &command {
        FsCommand::Put { .. } | FsCommand::Get { .. } => "; run the same command with --resume to continue",
        _ => "",
    };
    let done = run_command(&mut link, command);
    let done = match done {
        Err(_) if link.was_interrupted() => Err(anyhow!("interrupted{hint}")),
        Err(e) if transfer::is_resumable(&e) => Err(anyhow!("{e:#}{hint}")),
        done => done,
    };
    // Close the session even if the command failed, but report the command's error first.
    let closed = link.close();
    done.and(closed)
}

/// Returns whether the user must confirm the command. If the search fails, the command itself reports the cause.
fn warn_of_deleted_snapshots(link: &mut Link, command: &FsCommand) -> bool {
    let (consent, found) = match command {
        FsCommand::Put { no_target_directory, resume, source, target, consent, .. } => {
            let how = PutOptions { exact: *no_target_directory, resume: *resume, ..PutOptions::default() };
            (consent, endangered::by_put(link, source, target, &how))
        }
        FsCommand::Cp(a) => (&a.consent, a.endangered(link)),
        FsCommand::Mv(a) => (&a.consent, a.endangered(link)),
        FsCommand::Rm { recursive, paths, consent } => (consent, endangered::by_remove(link, paths, *recursive)),
        _ => return false,
    };
    consent.warn(&found.unwrap_or_default())
}

fn run_command(link: &mut Link, c: FsCommand) -> Result<()> {
    match c {
        FsCommand::Put {
            recursive,
            durability,
            no_target_directory: exact,
            resume,
            source,
            target,
            quiet,
            json,
            ..
        } => {
            let durability = durability.as_deref().map(crate::setup::make::parse_durability).transpose()?;
            let how = PutOptions { recursive, durability, exact, resume };
            let s = transfer::put(link, &source, &target, &how, &Terminal::default().quiet(quiet || json))?;
            if json {
                print_json("fs put", &s);
            } else if !quiet {
                println!("uploaded {}, flushed{}", progress::totals(&s), already_present(&s, resume));
            }
            Ok(())
        }
        FsCommand::Get { recursive, no_target_directory: exact, resume, source, target, quiet, json } => {
            let how = GetOptions { recursive, exact, resume };
            let s = transfer::get(link, &source, &target, &how, &Terminal::default().quiet(quiet || json))?;
            if json {
                print_json("fs get", &s);
            } else if !quiet {
                println!("downloaded {}{}", progress::totals(&s), already_present(&s, resume));
            }
            Ok(())
        }
        FsCommand::Cp(a) => copy::cp(link, &a),
        FsCommand::Mv(a) => copy::mv(link, &a),
        FsCommand::Du(a) => usage::du(link, &a),
        FsCommand::Clone(a) => snapshot::clone(link, &a),
        FsCommand::PartialUploads(a) => list_partial::partial_uploads(link, &a),
        FsCommand::Ls { long, json, path } => show::ls(link, &path, long, json),
        FsCommand::Cat { path } => transfer::read(link, &path, |data| {
            output::write_raw(data);
            while_output_is_open()
        }),
        FsCommand::Rm { recursive, paths, .. } => {
            let shared = SharedDirectories::below(link, &paths);
            let result = paths.iter().try_for_each(|path| transfer::remove(link, path, recursive));
            shared.report_changes(link, &Terminal::default());
            result
        }
        FsCommand::Mkdir { parents, path } => transfer::mkdir(link, &path, parents),
        FsCommand::Info { json, path } => show::info(link, &path, json),
    }
}

fn print_json(command: &str, s: &Summary) {
    let v = json!({
        "files": s.files, "bytes": s.bytes, "seconds": s.elapsed.as_secs_f64(),
        "skipped_files": s.skipped_files, "skipped_bytes": s.skipped_bytes,
    });
    println!("{}", compat::json(command, v));
}

fn already_present(s: &Summary, resume: bool) -> String {
    match resume {
        true => format!(
            "; {} and {} were already present",
            plural::count(s.skipped_files, "file"),
            units::bytes(s.skipped_bytes)
        ),
        false => String::new(),
    }
}

fn while_output_is_open() -> ControlFlow<()> {
    if output::is_closed() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
}
