//! Lists the files that a disaster has affected, and makes those with lost chunks readable again.

use anyhow::{Context, Result, bail, ensure};
use session::cluster::ClusterSpec;
use session::leader::{self, Leader, POLL_INTERVAL};
use session::link::Link;
use session::observer::Observer;
use std::time::{Duration, Instant};
use types::InodeId;
use types::plural;
use wire::admin::{AffectedFile, FileProblem, Reply, Request};

/// The number of files in one request to accept a loss.
const FILES_PER_REQUEST: usize = 1024;
/// The longest time without progress.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(600);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

pub struct RestoreReport {
    /// The time to which the metadata was restored, if it was, in nanoseconds since the Unix epoch.
    pub as_of: Option<i64>,
    pub files: Vec<AffectedFile>,
}

/// Which files with lost chunks to take.
#[derive(Clone, Copy, Debug)]
pub enum Selection<'a> {
    All,
    Paths(&'a [String]),
}

/// What zeros may replace.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Zeros {
    Refused,
    /// What has no replica or shard left.
    Allowed,
    /// Also the remaining shards of lost stripes.
    ForWholeStripes,
}

pub struct Accepted {
    /// The number of files that are readable again.
    pub readable: usize,
    /// The files that have chunks without any replica.
    pub lost: Vec<AffectedFile>,
}

/// Connects to the leader. The lists contain file names, so this host needs a server key.
pub fn open(at: &ClusterSpec) -> Result<Leader> {
    leader::require_server_key(at.name()?)?;
    Leader::open(at)
}

/// Lists the files that may be stale or incomplete after a restore, a recovery or [`accept_loss`].
pub fn restore_report(leader: &mut Leader) -> Result<RestoreReport> {
    let restore = leader.status(&Request::Status)?.restore;
    ensure!(
        restore.as_ref().is_none_or(|r| r.is_finished),
        "the restore has not finished, so the report is incomplete; `pstorage status` shows what it waits for"
    );
    Ok(RestoreReport {
        as_of: restore.map(|r| r.as_of),
        files: list(leader, |after| Request::RestoreReport { after })?,
    })
}

/// Lists the files with a chunk that has no usable or no reachable replica.
pub fn unreadable(leader: &mut Leader) -> Result<Vec<AffectedFile>> {
    list(leader, |after| Request::UnreadableFiles { after })
}

/// Replaces lost chunks with their best remaining replica, or with zeros, once `observer` has
/// confirmed. This cannot be undone.
pub fn accept_loss(
    at: &ClusterSpec,
    selection: Selection<'_>,
    zeros: Zeros,
    observer: &dyn Observer,
) -> Result<Accepted> {
    let mut leader = open(at)?;
    // An empty request checks the feature level and the state of the cluster.
    accept(&mut leader, &[], zeros, observer)?;
    let files = select(at, selection, unreadable(&mut leader)?)?;
    if !files.is_empty() {
        observer.confirm(&format!("Accept the loss of data in {}?", plural::count(files.len(), "file")))?;
    }
    let mut lost = Vec::new();
    for batch in files.chunks(FILES_PER_REQUEST) {
        let still_lost = accept(&mut leader, batch, zeros, observer)?;
        lost.extend(batch.iter().filter(|file| still_lost.contains(&file.ino)).cloned());
    }
    Ok(Accepted { readable: files.len() - lost.len(), lost })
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

fn select(at: &ClusterSpec, selection: Selection<'_>, unreadable: Vec<AffectedFile>) -> Result<Vec<AffectedFile>> {
    let Selection::Paths(paths) = selection else {
        return Ok(unreadable.into_iter().filter(|file| file.problem == FileProblem::Lost).collect());
    };
    let mut link = Link::open(at, Duration::from_secs(10))?;
    let mut find = |path: &String| {
        // A deleted file that is kept for its clones has no path.
        let unnamed = unreadable.iter().find(|file| file.path.is_none() && format!("inode {}", file.ino) == *path);
        let ino = match unnamed {
            Some(file) => file.ino,
            None => {
                transfer::path::attributes(&mut link, path)
                    .context("give a path inside the cluster, not on a mount")?
                    .ino
            }
        };
        match unreadable.iter().find(|file| file.ino == ino) {
            Some(file) if file.problem == FileProblem::Lost => Ok(file.clone()),
            Some(_) => bail!(
                "`{path}` is waiting for its chunk servers; start them, or give them up with `pstorage cs remove --force ID`"
            ),
            None => bail!(
                "`{path}` has no lost chunks of its own; `pstorage metadata lost` lists the files that do, and their clones"
            ),
        }
    };
    paths.iter().map(&mut find).collect()
}

/// Returns the files that still have lost chunks afterwards.
fn accept(leader: &mut Leader, files: &[AffectedFile], zeros: Zeros, observer: &dyn Observer) -> Result<Vec<InodeId>> {
    let files = files.iter().map(|file| file.ino).collect();
    let request = match zeros {
        Zeros::ForWholeStripes => Request::DropShards { files },
        _ => Request::AcceptLoss { files, allow_zeros: zeros == Zeros::Allowed },
    };
    let (mut progressed_at, mut counted_at, mut fewest) = (Instant::now(), Instant::now(), u64::MAX);
    loop {
        if counted_at.elapsed() > PROGRESS_INTERVAL {
            let lost = leader.status(&Request::Status)?.lost_chunks;
            if lost < fewest {
                observer.status(&format!("the cluster still has {lost} lost chunks"));
                (progressed_at, fewest) = (Instant::now(), lost);
            }
            counted_at = Instant::now();
        }
        match leader.request(&request)? {
            Reply::Pending if progressed_at.elapsed() > ACCEPT_TIMEOUT => {
                bail!("timed out waiting for the chunk servers; see `pstorage status`, then run the command again")
            }
            Reply::Pending => std::thread::sleep(POLL_INTERVAL),
            Reply::Files(left) => return Ok(left.iter().map(|file| file.ino).collect()),
            _ => bail!("unexpected reply from the cluster: expected a list of files"),
        }
    }
}
