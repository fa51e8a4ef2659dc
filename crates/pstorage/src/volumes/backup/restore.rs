//! `backup restore` and `backup serve`: the commands that read one volume of a backup.

use super::{Output, TargetChoice, backup_json, time_of};
use crate::observer::Terminal;
use crate::volumes::volume::settings::Settings;
use anyhow::{Result, ensure};
use manage::backups::{VolumeBackup, short_id};
use manage::{Cluster, ClusterSpec};
use serde_json::json;
use std::path::PathBuf;
use std::sync::Arc;

#[derive(clap::Args)]
struct Selection {
    /// The name that the volume had when it was backed up.
    volume: String,
    /// The backup's id from `backup list`. Defaults to the volume's newest backup.
    #[arg(long, value_name = "ID")]
    backup: Option<String>,
    #[command(flatten)]
    target: TargetChoice,
}

impl Selection {
    fn open(&self, observer: &Arc<Terminal>) -> Result<VolumeBackup> {
        self.target.open(observer.clone())?.open_volume(&self.volume, self.backup.as_deref())
    }
}

fn describe(found: &VolumeBackup) -> String {
    format!("`{}` from backup {} of {}", found.name, short_id(found.backup.id), time_of(&found.backup))
}

/// Restore a volume into any cluster, or to an image file.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl backup restore vm1
  pstorage -c mycl backup restore vm1 --backup 4f1c09ab --as vm1-monday --replicas 2:1
  pstorage backup restore vm1 --to-file vm1.img

Nothing is overwritten, and the volume or file appears only once it is complete. The volume gets the settings that it had, unless you
give others. An encrypted volume stays encrypted. Its image file is plain text, so --to-file needs the encryption key.")]
pub struct Restore {
    #[command(flatten)]
    selection: Selection,
    /// Give the new volume another name.
    #[arg(long = "as", value_name = "NAME")]
    new_name: Option<String>,
    /// Create a raw, sparse image instead of a volume. This needs no cluster.
    #[arg(long, value_name = "FILE", conflicts_with = "new_name")]
    to_file: Option<PathBuf>,
    /// Do not show progress.
    #[arg(short, long)]
    quiet: bool,
    #[command(flatten)]
    settings: Settings,
}

pub(super) fn restore(at: &ClusterSpec, a: &Restore, output: Output) -> Result<()> {
    let (observer, settings) = (Arc::new(Terminal::default().quiet(a.quiet)), a.settings.parse()?);
    if let Some(path) = &a.to_file {
        ensure!(settings.is_empty(), "an image file has no storage settings; leave them out with --to-file");
        let found = a.selection.open(&observer)?;
        found.restore_to_file(path, &*observer)?;
        let json =
            json!({ "backup": backup_json(&found.backup), "file": path.to_string_lossy(), "size": found.size() });
        output.line(json, &format!("Restored {} to `{}`.", describe(&found), path.display()));
        return Ok(());
    }
    at.name()?;
    let (found, name) = (a.selection.open(&observer)?, a.new_name.as_ref().unwrap_or(&a.selection.volume));
    Cluster::new(at.clone()).with_observer(observer).backups().restore(&found, name, &settings)?;
    let json = json!({ "backup": backup_json(&found.backup), "volume": name, "size": found.size() });
    output.line(json, &format!("Restored {} as volume `{name}`.", describe(&found)));
    Ok(())
}

/// Export a backed-up volume read-only over NBD, to fetch a file or to boot from it.
#[derive(clap::Args)]
#[command(after_help = "Example:
  pstorage backup serve vm1 --socket /run/vm1-backup.sock

Clients connect to nbd+unix:///?socket=SOCKET. Only the data that they read is downloaded. The command needs no cluster, and runs until
Ctrl-C. Meanwhile, the target cannot be pruned.")]
pub struct Serve {
    #[command(flatten)]
    selection: Selection,
    /// The Unix socket to listen on.
    #[arg(long, value_name = "PATH")]
    socket: PathBuf,
}

pub(super) fn serve(a: &Serve, output: Output) -> Result<()> {
    let observer = Arc::new(Terminal::default());
    let found = a.selection.open(&observer)?;
    let json =
        json!({ "backup": backup_json(&found.backup), "socket": a.socket.to_string_lossy(), "size": found.size() });
    let text = format!("Serving {} over NBD on {}", describe(&found), a.socket.display());
    found.serve(&a.socket, || output.line(json, &text), &*observer)
}
