//! `metadata backup` and `metadata verify`.

use super::backup_file::{self, Writer};
use anyhow::{Context, Result, anyhow, bail, ensure};
use connect::cluster::{ClusterSpec, peer_address};
use connect::leader::{self, POLL_INTERVAL};
use connect::monitor::{Connection, Monitor};
use consensus::SnapshotInfo;
use daemon::repo::read_token;
use serde_json::json;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use terminal::units;
use wire::Msg;
use wire::admin::{AdminMsg, BackupToken, Reply, Request};
use wire::snapshot::{PIECE_MAX, PieceRequest, SnapshotMsg};
use wire::status::MdsReport;

/// How long a server may take to write a snapshot.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(600);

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
    let name = at.name()?;
    leader::require_server_key(name)?;
    ensure!(
        a.file != Path::new("-") && std::fs::metadata(&a.file).map_or(true, |existing| existing.is_file()),
        "`{}` is not a regular file; give the name of the file to write",
        a.file.display()
    );
    let mut monitor = Monitor::open(at, Duration::from_secs(10))?;
    let mut report = monitor.poll()?.report;
    if !report.current {
        eprintln!("pstorage: warning: the cluster has no leader, so the backup may lack the latest changes");
    }
    report.mds.sort_by_key(|m| !m.leader);
    let mut failures = Vec::new();
    for server in report.mds.iter().filter(|m| m.alive) {
        let (mut connection, token, header) =
            match begin(name, &monitor, server, report.applied, a.repository.as_deref()) {
                Ok(begun) => begun,
                Err(e) => {
                    failures.push(format!("metadata server {}: {e:#}", server.id));
                    continue;
                }
            };
        let info = fetch(&mut connection, token, &header, &a.file)
            .with_context(|| format!("failed to write the backup `{}`", a.file.display()))?;
        let (path, bytes) = (a.file.display().to_string(), info.file_bytes());
        match a.json {
            true => println!("{}", json!({ "file": path, "bytes": bytes, "log_index": info.index, "mds": server.id })),
            false => println!("Wrote the metadata of cluster `{name}` to {path} ({}).", units::bytes(bytes)),
        }
        return Ok(());
    }
    bail!("no metadata server could provide a backup: {}", failures.join("; "))
}

/// Has a server take a snapshot that includes log index `index`. Returns the snapshot's header.
fn begin(
    name: &str,
    monitor: &Monitor,
    server: &MdsReport,
    index: u64,
    dir: Option<&Path>,
) -> Result<(Connection, BackupToken, Vec<u8>)> {
    let addresses = monitor.addresses_of(types::NodeId::Mds(server.id), peer_address(server.addr.parse()?));
    let mut connection = Connection::open(name, &addresses, None)?;
    ensure!(connection.serves_admin_requests(), "it runs release 0.1, which has no backups; upgrade it");
    let (mut token, started) = (BackupToken::default(), Instant::now());
    let remedy =
        "a cluster without a password is backed up on the host of a metadata server, with access to its directory";
    while started.elapsed() < SNAPSHOT_TIMEOUT {
        match connection.request(Request::BeginBackup { token, index })? {
            Reply::Backup(header) => return Ok((connection, token, header)),
            Reply::Pending => std::thread::sleep(POLL_INTERVAL),
            Reply::NeedsToken { directory } if token == BackupToken::default() => {
                token = read_token(dir.unwrap_or(Path::new(&directory))).context(remedy)?;
            }
            Reply::NeedsToken { .. } => bail!("{remedy}"),
            Reply::Refused(why) => bail!("{why}"),
            _ => bail!("unexpected reply to the backup request"),
        }
    }
    bail!("timed out waiting for its snapshot")
}

fn fetch(connection: &mut Connection, token: BackupToken, header: &[u8], path: &Path) -> Result<SnapshotInfo> {
    let mut writer = Writer::create(path, header)?;
    let info = writer.info().clone();
    let bar = crate::files::fs::progress::bar(false, info.len, "backing up");
    while writer.written() < info.len {
        let piece = PieceRequest { index: info.index, offset: writer.written(), len: PIECE_MAX };
        let data = connection.call(
            AdminMsg::Request(Request::ReadBackup { token, piece }).into(),
            |reply| match reply {
                Msg::Snapshot(SnapshotMsg::Piece(p)) if p.offset == piece.offset && !p.payload.is_empty() => {
                    Some(Ok(p.payload))
                }
                Msg::Admin(_) => Some(Err(anyhow!("a newer snapshot replaced the one that was being read; try again"))),
                _ => None,
            },
        )??;
        writer.write(&data)?;
        bar.inc(data.len() as u64);
    }
    bar.finish_and_clear();
    writer.finish(path)?;
    Ok(info)
}

pub fn verify(a: &Verify) -> Result<()> {
    let state = backup_file::read(&a.file)?.state;
    state.check().map_err(|e| anyhow!("the backup is inconsistent: {e}; use another backup"))?;
    let cluster = state.cluster().context("the backup contains no cluster; use another backup")?;
    let (counts, time, id) = (state.counts(), state.position().time, format!("{:032x}", cluster.id.0));
    if a.json {
        let (level, name) = (state.feature_level(), cluster.name);
        println!(
            "{}",
            json!({ "cluster": name, "id": id, "time": time, "feature_level": level, "inodes": counts.inodes, "chunks": counts.chunks })
        );
    } else {
        println!("The backup is intact: cluster `{}` ({id}) as of {}.", cluster.name, units::time(time));
        println!("It has {} files and directories, and {} chunks.", counts.inodes, counts.chunks);
    }
    Ok(())
}
