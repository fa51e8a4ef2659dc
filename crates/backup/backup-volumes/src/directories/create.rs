//! Backs up directories from snapshots that are taken at one instant.

use super::omissions::Omissions;
use super::paths;
use super::remote::Remote;
use super::snapshots::{self, Member};
use super::source::{SnapshotTrees, entry_of};
use crate::bases::{CLAIM_RETRY_DELAY, claim_number, new_name, prefix_of};
use crate::catalog::{is_from, short_id};
use crate::claims::{GivesWay, STOP_CHECK_INTERVAL, Yielding, space_error};
use crate::create::{Created, Origin, READ_TIMEOUT, report};
use crate::error::classify;
use crate::targets::Target;
use anyhow::{Context, Result};
use backup_repository::{Backup, BackupReport, DirectoryRequest, SourceDirectory};
use jiff::Timestamp;
use session::cluster::ClusterSpec;
use session::ensure_as;
use session::observer::Observer;
use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::mpsc::{RecvTimeoutError, channel};
use volume_admin::volumes::{self, backups};
use wire::directory_snapshots::DIRECTORY_SNAPSHOTS_LEVEL;
use wire::file_snapshots::GROUP_MAX;
use wire::names::{DirEntry, MetaOp};
use wire::volume::backups::BackupEvent;

pub(crate) fn create(at: &ClusterSpec, target: &Target, names: &[&str], origin: &Origin) -> Result<Created> {
    let paths = check_paths(names)?;
    let earlier = match origin {
        Origin::Command => Cow::Owned(target.list()?),
        Origin::Schedule { earlier, .. } => Cow::Borrowed(*earlier),
    };
    let (remote, members) = claim(at, target, &paths, origin)?;
    let is_nearly_full = remote.call(backups::is_cluster_nearly_full)?;
    let gives_way = GivesWay::choose(origin, &*target.observer, || Ok(is_nearly_full))?;
    if gives_way.to_writers && is_nearly_full {
        return Err(space_error());
    }
    target.observer.enable_cancellation()?;
    let (tops, repository) = (snapshots::tops(&members), target.repository.id());
    let omissions = &Omissions::new(&target.exclusions, &*target.observer);
    let job = Job {
        at,
        target,
        origin,
        remote: &remote,
        omissions,
        members,
        snapshot: new_name(repository)?,
        time: origin.now(),
    };
    let (own_tops, name) = (tops.clone(), job.snapshot.clone());
    let result = remote
        .call(move |link| snapshots::take(link, &own_tops, &prefix_of(repository), &name))
        .with_context(|| format!("cannot take a snapshot of `{}` for the backup", paths.join("`, `")))
        .and_then(|()| {
            job.run(&earlier, gives_way).with_context(|| format!("cannot back up to target `{}`", target.name))
        });
    let name = job.snapshot.clone();
    if let Err(error) = remote.call(move |link| snapshots::delete(link, &tops, &name)) {
        target.observer.warn(&format!("the backup's snapshot remains for now: {error:#}"));
    }
    let created = Created { skipped: omissions.skipped(), ..Created::new(result?, target) };
    for directory in created.backup.directories.iter().filter(|directory| directory.damaged > 0) {
        target.observer.warn(&format!(
            "`{}` has damaged files, so parts of its backup may be zeros or outdated; `pstorage metadata report` lists them",
            directory.path
        ));
    }
    if matches!(origin, Origin::Command) {
        let mark = if created.skipped.count > 0 { " (incomplete)" } else { "" };
        report(at, &Vec::from_iter(paths.iter().map(String::as_str)), |volume| BackupEvent::Created {
            volume,
            target: target.name.clone(),
            backup: short_id(created.backup.id) + mark,
        });
    }
    Ok(created)
}

fn check_paths(names: &[&str]) -> Result<Vec<String>> {
    ensure_as!(
        InvalidInput,
        names.iter().all(|name| paths::is_path(name)),
        "one backup has either volumes or directories; back them up with two commands"
    );
    ensure_as!(
        InvalidInput,
        names.len() <= GROUP_MAX,
        "one backup can have 1 to {GROUP_MAX} directories; divide them among several commands or schedules"
    );
    let paths = names.iter().map(|name| paths::normalize(name)).collect::<Result<Vec<_>>>()?;
    for path in &paths {
        ensure_as!(
            InvalidInput,
            paths.iter().filter(|other| format!("{path}/").starts_with(&format!("{other}/"))).count() == 1,
            "`{path}` is named twice, or lies in another of the directories; leave it out"
        );
    }
    Ok(paths)
}

/// Waits for other backups of the directories to this repository. The session of the result has the claims.
fn claim<'a>(
    at: &ClusterSpec,
    target: &'a Target,
    paths: &[String],
    origin: &Origin,
) -> Result<(Remote<'a>, Arc<Vec<Member>>)> {
    let (observer, mut has_waited) = (&*target.observer, false);
    loop {
        let remote = Remote::open(at, observer, matches!(origin, Origin::Schedule { .. }).then_some(READ_TIMEOUT))?;
        let (wanted, repository) = (paths.to_vec(), claim_number(target.repository.id()));
        let claimed = remote.call(move |link| {
            volumes::require_level(link, DIRECTORY_SNAPSHOTS_LEVEL, "a backup of a directory")?;
            let members = wanted.into_iter().map(|path| Member::find(link, path)).collect::<Result<Vec<_>>>()?;
            Ok(snapshots::claim(link, &snapshots::tops(&members), repository)?.then_some(members))
        })?;
        if let Some(members) = claimed {
            return Ok((remote, Arc::new(members)));
        } else if !std::mem::replace(&mut has_waited, true) {
            observer.status(&format!("Waiting for another backup of `{}` to end.", paths.join("`, `")));
        }
        drop(remote);
        observer.check_cancelled()?;
        std::thread::sleep(CLAIM_RETRY_DELAY);
    }
}

struct Job<'a> {
    at: &'a ClusterSpec,
    target: &'a Target,
    origin: &'a Origin<'a>,
    remote: &'a Remote<'a>,
    omissions: &'a Omissions<'a>,
    members: Arc<Vec<Member>>,
    /// The name of the snapshots.
    snapshot: String,
    /// From before the snapshots, so that a file that changes after them gets a later time.
    time: Timestamp,
}

impl Job<'_> {
    /// Uploads, while another thread watches the free space. That thread deletes the snapshots itself, because the upload may be
    /// waiting for its target.
    fn run(&self, earlier: &[Backup], gives_way: GivesWay) -> Result<BackupReport> {
        let is_space_low = &AtomicBool::new(false);
        let (remote, tops, name) = (self.remote, snapshots::tops(&self.members), self.snapshot.clone());
        let (running, ended) = channel::<()>();
        let watch = move || {
            while gives_way.to_writers && ended.recv_timeout(STOP_CHECK_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                if remote.meta(MetaOp::Statfs).is_ok_and(|space| backups::shows_nearly_full(&space)) {
                    is_space_low.store(true, Relaxed);
                    // The caller tries again, and reports a failure.
                    _ = remote.call(move |link| snapshots::delete(link, &tops, &name));
                    return;
                }
            }
        };
        let observer = Yielding { observer: &*self.target.observer, should_stop: &|| is_space_low.load(Relaxed) };
        let result = std::thread::scope(|scope| {
            scope.spawn(watch);
            let _running = running;
            self.upload(earlier, &observer)
        });
        result.map_err(|error| if is_space_low.load(Relaxed) { space_error() } else { error })
    }

    fn upload(&self, earlier: &[Backup], observer: &dyn Observer) -> Result<BackupReport> {
        let (members, snapshot) = (self.members.clone(), self.snapshot.clone());
        let (cluster, tops) = self.remote.call(move |link| {
            let describe = |member: &Member| {
                let name = member.path.rsplit('/').next().unwrap_or_default().into();
                Ok(DirEntry { name, attr: member.in_snapshot(link, &snapshot)?, certain: true, bare: false })
            };
            let tops = members.iter().map(describe).collect::<Result<Vec<_>>>()?;
            Ok((link.cluster, tops))
        })?;
        let source = &SnapshotTrees { remote: self.remote, omissions: self.omissions };
        let directories = self.members.iter().zip(source.describe(tops)?).map(|(member, (handle, top))| {
            let above = member.ancestors[..member.ancestors.len() - 1].iter();
            let is_base = |backup: &&Backup| is_from(backup, cluster) && backup.directory(&member.path).is_some();
            SourceDirectory {
                handle,
                path: above.map(|(name, attr)| entry_of(name.clone().into(), attr)).chain([top]).collect(),
                inode: member.ino().0,
                parent: earlier
                    .iter()
                    .rev()
                    .filter(|backup| backup.time <= self.time)
                    .find(is_base)
                    .map(|base| base.id),
            }
        });
        let mut tags = self.origin.tags(self.at, cluster)?;
        if !self.target.exclusions.is_empty() {
            tags.push(crate::catalog::EXCLUSIONS_TAG.into());
        }
        let request = DirectoryRequest {
            source,
            directories: &Vec::from_iter(directories),
            tags: &Vec::from_iter(tags.iter().map(String::as_str)),
            time: self.time,
            expected_bytes: self.members.iter().map(|member| member.bytes).fold(0, u64::saturating_add),
        };
        let monitor = self.target.monitor(observer);
        self.target.repository.back_up_directories(&request, &monitor).map_err(classify)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::assert_refused;
    use session::error::ErrorKind;

    #[test]
    fn the_directories_of_a_backup_do_not_overlap() {
        assert_eq!(check_paths(&["/a/", "//ab", "/b/a"]).unwrap(), ["/a", "/ab", "/b/a"]);
        for (names, text) in [
            (vec!["/a", "v"], "either volumes or directories"),
            (vec!["/a", "/a/."], "`/a` is named twice"),
            (vec!["/a", "/a/b"], "`/a/b` is named twice, or lies in another"),
            (vec!["/"], "the root directory"),
            (vec!["/a"; GROUP_MAX + 1], "1 to 64 directories"),
        ] {
            assert_refused(check_paths(&names), ErrorKind::InvalidInput, text);
        }
    }
}
