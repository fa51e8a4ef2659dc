//! The automatic backups of a metadata server, and the token that authorizes manual ones. An automatic backup is a hard
//! link to a snapshot file, so it takes space only once a newer snapshot has replaced that.

use crate::repo::{self, read_token};
use anyhow::{Context, Result, ensure};
use meta::MetaServer;
use session::keys;
use session::leader::TOKEN_FILE;
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::thread::JoinHandle;
use wire::admin::BackupToken;
use wire::settings::{BACKUP_COUNT, BACKUP_INTERVAL, Setting};

pub const DIRECTORY: &str = "backups";
pub(crate) const PREFIX: &str = "metadata-";
/// Seconds after the start before the first backup, unless the interval is shorter, and between retries.
const DELAY: u64 = 60;
/// A backup is made only while the disk has room for this many further snapshots. The log has priority.
const SPARE_SNAPSHOTS: u64 = 3;

/// Returns the repository's backup token, and creates one if there is none. On a full disk there may be none.
pub fn token(dir: &Path) -> Option<BackupToken> {
    let create = || -> Result<BackupToken> {
        let token = host::random::nonzero_u128()?;
        let mut file =
            File::options().write(true).create(true).truncate(true).mode(0o600).open(dir.join(TOKEN_FILE))?;
        writeln!(file, "{token:032x}")?;
        Ok(BackupToken(token))
    };
    read_token(dir).or_else(|_| create()).inspect_err(|e| eprintln!("failed to create `{TOKEN_FILE}`: {e:#}")).ok()
}

/// The schedule of automatic backups. Times are seconds since 1970.
pub struct Backups {
    repository: PathBuf,
    /// When the server started or a backup last failed.
    waiting_since: u64,
    /// When the newest backup was made.
    latest: u64,
    /// The log index that the newest backup of this process includes.
    latest_index: u64,
    /// The log index that the next backup waits for.
    wanted: Option<u64>,
    /// Linking and deleting large files can block, so a thread does it. It returns the snapshot's index.
    worker: Option<JoinHandle<Result<u64>>>,
}

impl Backups {
    pub fn new(repository: &Path) -> Backups {
        let modified = |path: &PathBuf| {
            fs::metadata(path).and_then(|m| m.modified()).ok()?.duration_since(std::time::UNIX_EPOCH).ok()
        };
        let latest = existing(&repository.join(DIRECTORY)).last().and_then(modified).map_or(0, |time| time.as_secs());
        Backups {
            repository: repository.into(),
            waiting_since: keys::unix_time(),
            latest,
            latest_index: 0,
            wanted: None,
            worker: None,
        }
    }

    /// Advances the schedule. Call it about once a second.
    pub fn poll(&mut self, server: &mut MetaServer) {
        let now = keys::unix_time();
        if let Some(worker) = self.worker.take_if(|worker| worker.is_finished()) {
            let result = worker.join().unwrap_or_else(|_| Err(anyhow::anyhow!("the backup thread panicked")));
            match &result {
                Ok(index) => (self.latest, self.latest_index) = (now, *index),
                Err(_) => self.waiting_since = now,
            }
            server.set_backup_error(result.err().map_or(String::new(), |e| format!("{e:#}")));
        }
        let value = |s: &Setting| server.state().setting(s.name).and_then(|v| s.parse(&v).ok()).unwrap_or(s.default);
        let (interval, count) = (value(&BACKUP_INTERVAL), value(&BACKUP_COUNT) as usize);
        if count == 0 {
            return server.set_backup_error(String::new());
        }
        // The absolute difference keeps backups going after the clock was set back.
        let is_due = now.abs_diff(self.latest) >= interval && now.abs_diff(self.waiting_since) >= DELAY.min(interval);
        if !is_due
            || self.worker.is_some()
            || server.applied() <= self.latest_index
            || server.state().cluster().is_none()
        {
            return;
        }
        let Some(snapshot) = server.snapshot_including(*self.wanted.get_or_insert(server.applied())) else { return };
        self.wanted = None;
        let repository = self.repository.clone();
        let work = move || store(&repository, &snapshot, count).map(|()| snapshot.index);
        self.worker = std::thread::Builder::new().name("backup".into()).spawn(work).ok();
    }
}

/// Returns the backups in `dir`, oldest first.
fn existing(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let is_backup =
        |entry: &fs::DirEntry| entry.file_name().to_str().is_some_and(|n| n.starts_with(PREFIX) && n.ends_with('Z'));
    let mut paths: Vec<PathBuf> = entries.filter(is_backup).map(|entry| entry.path()).collect();
    paths.sort();
    paths
}

/// Adds a snapshot to the backups, and deletes all but the newest `count`.
fn store(repository: &Path, snapshot: &consensus::SnapshotInfo, count: usize) -> Result<()> {
    let (dir, source) = (repository.join(DIRECTORY), repo::store_dir(repository).join(snapshot.file_name()));
    repo::create_private_dir(&dir)?;
    let space = rustix::fs::statvfs(&dir)?;
    ensure!(
        space.f_bavail * space.f_frsize >= SPARE_SNAPSHOTS * snapshot.file_bytes(),
        "`{}` has too little free space",
        dir.display()
    );
    let target = dir.join(format!("{PREFIX}{}", terminal::units::compact_utc(keys::unix_time())));
    // The directory may be on another disk, which is a good place for it.
    let copy = || {
        let temporary = dir.join("partial");
        fs::copy(&source, &temporary)?;
        File::open(&temporary)?.sync_all()?;
        fs::rename(&temporary, &target)
    };
    fs::hard_link(&source, &target)
        .or_else(|_| copy())
        .with_context(|| format!("failed to create `{}`", target.display()))?;
    File::open(&dir)?.sync_all()?;
    for old in existing(&dir).iter().filter(|path| **path != target).rev().skip(count - 1) {
        fs::remove_file(old).with_context(|| format!("failed to delete `{}`", old.display()))?;
    }
    Ok(())
}
