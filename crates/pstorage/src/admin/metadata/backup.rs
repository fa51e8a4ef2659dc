//! `metadata backup` and `metadata verify`.

use crate::observer::Terminal;
use anyhow::Result;
use meta_recovery::Verified;
use serde_json::json;
use session::cluster::ClusterSpec;
use std::path::PathBuf;
use terminal::units;
use types::plural;

/// Write a consistent backup of the metadata while the cluster runs.
#[derive(clap::Args)]
#[command(after_help = "Example:\n  pstorage -c mycl metadata backup /backup/mycl.metadata\n
The backup contains the cluster's secrets and the contents of small files, and gets mode 0600. It needs a \
server key. In a cluster without a password, run it on the host of a metadata server, with access to its directory.")]
pub struct Backup {
    /// The file to write. An existing one is replaced once the backup is complete.
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// The repository of a metadata server on this host, if the server sees it under another path.
    #[arg(short = 'r', long = "repository", value_name = "DIR")]
    repository: Option<PathBuf>,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

/// Check that a backup can be restored, and show what it contains.
#[derive(clap::Args)]
#[command(after_help = "Example:\n  pstorage metadata verify /backup/mycl.metadata")]
pub struct Verify {
    /// The backup.
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

pub fn backup(at: &ClusterSpec, a: &Backup) -> Result<()> {
    let done = meta_recovery::backup(at, &a.file, a.repository.as_deref(), &Terminal::default())?;
    let (name, path, bytes) = (at.name()?, a.file.display().to_string(), done.bytes);
    match a.json {
        true => println!("{}", json!({ "file": path, "bytes": bytes, "log_index": done.log_index, "mds": done.mds })),
        false => println!("Wrote the metadata of cluster `{name}` to {path} ({}).", units::bytes(bytes)),
    }
    Ok(())
}

pub fn verify(a: &Verify) -> Result<()> {
    let Verified { name, cluster, time, feature_level, inodes, chunks } =
        meta_recovery::verify(&a.file, &Terminal::default())?;
    let id = format!("{:032x}", cluster.0);
    if a.json {
        println!(
            "{}",
            json!({ "cluster": name, "id": id, "time": time, "feature_level": feature_level, "inodes": inodes, "chunks": chunks })
        );
    } else {
        println!("The backup is intact: cluster `{name}` ({id}) as of {}.", units::time(time));
        println!(
            "It has {}, and {}.",
            plural::phrase(inodes, "file or directory", "files and directories"),
            plural::count(chunks, "chunk")
        );
    }
    Ok(())
}
