//! Writes a backup of a running cluster, and verifies backups.

use anyhow::{Context, Result, anyhow, bail, ensure};
use consensus::SnapshotInfo;
use daemon::repo::read_token;
use manage::metadata_file::{self, Writer};
use session::cluster::{ClusterSpec, peer_address};
use session::leader::{self, POLL_INTERVAL};
use session::monitor::{Connection, Monitor};
use session::observer::{Observer, Progress};
use std::path::Path;
use std::time::{Duration, Instant};
use types::{ClusterId, MdsId};
use wire::Msg;
use wire::admin::{AdminMsg, BackupToken, Reply, Request};
use wire::snapshot::{PIECE_MAX, PieceRequest, SnapshotMsg};
use wire::status::MdsReport;

/// How long a server may take to write a snapshot.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(600);

/// A backup that has been written.
#[derive(Clone, Copy, Debug)]
pub struct Backup {
    pub bytes: u64,
    /// The last log entry that it includes.
    pub log_index: u64,
    /// The server that provided it.
    pub mds: MdsId,
}

/// What an intact backup contains.
#[derive(Clone, Debug)]
pub struct Verified {
    pub name: String,
    pub cluster: ClusterId,
    /// The time of its last change, in nanoseconds since the Unix epoch.
    pub time: i64,
    pub feature_level: u16,
    pub inodes: u64,
    pub chunks: u64,
}

/// Writes a consistent backup to `file`, which is replaced once the backup is complete. A cluster without a password
/// requires access to a server's repository; `repository` gives its path if the server sees it under another.
pub fn backup(at: &ClusterSpec, file: &Path, repository: Option<&Path>, observer: &dyn Observer) -> Result<Backup> {
    let name = at.name()?;
    leader::require_server_key(name)?;
    ensure!(
        file != Path::new("-") && std::fs::metadata(file).map_or(true, |existing| existing.is_file()),
        "`{}` is not a regular file; give the name of the file to write",
        file.display()
    );
    let mut monitor = Monitor::open(at, Duration::from_secs(10))?;
    let mut report = monitor.poll()?.report;
    if !report.current {
        observer.warn("the cluster has no leader, so the backup may lack the latest changes");
    }
    report.mds.sort_by_key(|m| !m.leader);
    let mut failures = Vec::new();
    for server in report.mds.iter().filter(|m| m.alive) {
        let (mut connection, token, header) = match begin(name, &monitor, server, report.applied, repository) {
            Ok(begun) => begun,
            Err(e) => {
                failures.push(format!("metadata server {}: {e:#}", server.id));
                continue;
            }
        };
        let info = fetch(&mut connection, token, &header, file, observer)
            .with_context(|| format!("failed to write the backup `{}`", file.display()))?;
        return Ok(Backup { bytes: info.file_bytes(), log_index: info.index, mds: server.id });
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

fn fetch(
    connection: &mut Connection,
    token: BackupToken,
    header: &[u8],
    path: &Path,
    observer: &dyn Observer,
) -> Result<SnapshotInfo> {
    let mut writer = Writer::create(path, header)?;
    let info = writer.info().clone();
    let progress = Progress::start(observer, "backing up", info.len);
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
        progress.set_position(writer.written());
    }
    drop(progress);
    writer.finish(path)?;
    Ok(info)
}

/// Checks that a backup can be restored.
pub fn verify(file: &Path, observer: &dyn Observer) -> Result<Verified> {
    let state = metadata_file::read(file, observer)?.state;
    state.check().map_err(|e| anyhow!("the backup is inconsistent: {e}; use another backup"))?;
    let cluster = state.cluster().context("the backup contains no cluster; use another backup")?;
    let counts = state.counts();
    Ok(Verified {
        name: cluster.name,
        cluster: cluster.id,
        time: state.position().time,
        feature_level: state.feature_level(),
        inodes: counts.inodes,
        chunks: counts.chunks,
    })
}
