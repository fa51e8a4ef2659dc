//! `fs cp` and `fs mv`.

use super::progress;
use super::snapshot_guard::Consent;
use crate::observer::Terminal;
use anyhow::{Result, bail};
use manage::shares::SharedDirectories;
use serde_json::json;
use session::link::Link;
use terminal::compat;
use transfer::endangered::{self, Endangered};
use transfer::{CopyOptions, RenameOptions};

/// Copy files and directories within the cluster, preserving holes, mode, owner, modification time and hard links.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c dev fs cp /a.txt /b.txt        copy a file; an existing target is replaced once the copy is complete
  pstorage -c dev fs cp -r /share /backup    copy a directory recursively (into /backup, if that exists)
  pstorage -c dev fs cp -a /vm /vm2          also preserve extended attributes and access times

A file gets its final name only after its data is flushed, so an interrupted copy leaves either the previous file or none.")]
pub struct Cp {
    /// Copy directories recursively.
    #[arg(short, long)]
    recursive: bool,
    /// Like -r, and also preserve ACLs, extended attributes and access times.
    #[arg(short, long)]
    archive: bool,
    /// Treat the target as the new name, even if it is an existing directory.
    #[arg(short = 'T', long)]
    no_target_directory: bool,
    /// Do not show a progress bar.
    #[arg(short, long)]
    quiet: bool,
    /// Print a summary as JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    pub consent: Consent,
    /// Paths in the cluster. The last one is the target.
    #[arg(required = true, num_args = 2.., value_names = ["SRC", "DST"])]
    paths: Vec<String>,
}

/// Move or rename files and directories in the cluster.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c dev fs mv /a.txt /b.txt        rename; an existing target is replaced atomically
  pstorage -c dev fs mv /a.txt /c /dir       move into an existing directory
  pstorage -c dev fs mv -n /a.txt /b.txt     rename only if /b.txt does not exist")]
pub struct Mv {
    /// Fail if the target exists, instead of replacing it.
    #[arg(short, long)]
    no_replace: bool,
    /// Treat the target as the new name, even if it is an existing directory (which must then be empty).
    #[arg(short = 'T', long)]
    no_target_directory: bool,
    /// Print the moved paths as JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    pub consent: Consent,
    /// Paths in the cluster. The last one is the target.
    #[arg(required = true, num_args = 2.., value_names = ["SRC", "DST"])]
    paths: Vec<String>,
}

impl Cp {
    pub fn endangered(&self, link: &mut Link) -> Result<Vec<Endangered>> {
        let Some((target, sources)) = self.paths.split_last() else { return Ok(Vec::new()) };
        endangered::by_copy_or_move(link, sources, target, self.no_target_directory, self.recursive || self.archive)
    }
}

impl Mv {
    pub fn endangered(&self, link: &mut Link) -> Result<Vec<Endangered>> {
        let Some((target, sources)) = self.paths.split_last().filter(|_| !self.no_replace) else {
            return Ok(Vec::new());
        };
        endangered::by_copy_or_move(link, sources, target, self.no_target_directory, false)
    }
}

pub fn cp(link: &mut Link, a: &Cp) -> Result<()> {
    let Some((target, sources)) = a.paths.split_last() else { bail!("specify a source and a target") };
    let how = CopyOptions { recursive: a.recursive, archive: a.archive, exact: a.no_target_directory };
    let s = transfer::copy(link, sources, target, &how, &Terminal::default().quiet(a.quiet || a.json))?;
    if a.json {
        let seconds = s.elapsed.as_secs_f64();
        let v = json!({ "files": s.files, "directories": s.directories, "bytes": s.bytes, "seconds": seconds });
        println!("{}", compat::json("fs cp", v));
    } else if !a.quiet {
        println!("copied {}, flushed", progress::totals(&s));
    }
    Ok(())
}

pub fn mv(link: &mut Link, a: &Mv) -> Result<()> {
    let Some((target, sources)) = a.paths.split_last() else { bail!("specify a source and a target") };
    let how = RenameOptions { no_replace: a.no_replace, exact: a.no_target_directory };
    let shared = SharedDirectories::below(link, &a.paths);
    let moved = transfer::rename(link, sources, target, &how);
    shared.report_changes(link, &Terminal::default());
    let moved = moved?;
    if a.json {
        println!("{}", json!({ "moved": moved }));
    }
    Ok(())
}
