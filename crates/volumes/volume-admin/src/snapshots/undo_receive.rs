//! Takes back a stream that has run out of space. A stream does not say how much data it has, so it cannot be refused in advance.
//! Left as it is, it would keep the cluster full and its volume out of service.

use crate::Engines;
use crate::snapshots::history::History;
use crate::snapshots::rollback::rollback;
use crate::volumes::rewrite::{Progress, Rewrite};
use crate::volumes::{self, VolumeFile};
use anyhow::{Context, Result};
use session::cluster::ClusterSpec;
use session::error::ErrorKind;
use session::link::with_link;
use session::observer::Observer;

/// The user has nothing to confirm, because the rollback discards only what the stream has written.
struct Silent;

impl Observer for Silent {}

/// Returns the error with which a stream ends that has failed with `error`. A stream that this command has resumed stays
/// resumable, and so does one that cannot be taken back. The caller must have closed its session.
pub(crate) fn undo_if_full(
    engines: Engines,
    at: &ClusterSpec,
    file: &VolumeFile,
    start: &Progress,
    error: anyhow::Error,
) -> anyhow::Error {
    if start.offset > 0 || ErrorKind::of(&error) != ErrorKind::NoSpace {
        return error;
    }
    let Ok(result) = undo(engines, at, file, start) else { return error };
    let name = &file.name;
    let cause = error.root_cause();
    ErrorKind::NoSpace.error(format!(
        "cannot receive into volume `{name}`: {cause}; {result}. Delete data, add disks or raise the limit of its snapshots, \
         and send the stream again"
    ))
}

fn undo(engines: Engines, at: &ClusterSpec, file: &VolumeFile, start: &Progress) -> Result<String> {
    let base = with_link(at, |link| {
        let now = volumes::get_for_change(link, &file.name)?;
        let is_own = |rewrite| matches!(rewrite, Rewrite::Receive(progress) if progress.uuid == start.uuid);
        anyhow::ensure!(now.ino == file.ino && Rewrite::of(link, now.ino)?.is_some_and(is_own), "it has changed");
        if start.base == 0 {
            return volumes::delete(engines, link, &now).map(|()| None);
        }
        let base = History::of(engines, link, &now)?.snapshots.into_iter().find(|snapshot| snapshot.uuid == start.base);
        base.context("its base is gone").map(Some)
    })?;
    let Some(base) = base else { return Ok("no volume was created".into()) };
    rollback(engines, at, &format!("{}@{}", file.name, base.name), crate::Identity::default(), &Silent)?;
    Ok(format!("the volume has the content of `{}` again", base.name))
}
