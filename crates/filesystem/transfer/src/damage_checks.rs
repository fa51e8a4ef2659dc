//! Finds the damaged files in a download or a copy, and marks their copies.

use anyhow::Result;
use client::{ClientAnswer, ClientError, ClientOp};
use session::link::{Link, OpResult};
use session::observer::Observer;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use types::InodeId;
use volume_admin::snapshots::{damage, native};
use wire::LeaseKind;
use wire::file_snapshots::{Change, Damage, Query};
use wire::names::{Attr, FileKind, MetaError, MetaOp, MetaOutcome};

/// Even the smallest files have a chunk to lose once the metadata's budget for them is used up.
pub(crate) fn query(file: &Attr) -> Option<MetaOp> {
    let has_content = file.kind == FileKind::File && file.size > 0;
    has_content.then(|| MetaOp::Snapshots(Box::new(Query::Damage { ino: file.ino })))
}

/// Starts the query if the file needs one, and returns its ticket for [`wait`].
pub(crate) fn submit(link: &mut Link, file: &Attr) -> Option<u64> {
    query(file).map(|op| link.submit(ClientOp::Meta { op, want: LeaseKind::None }))
}

/// Returns true if the file is damaged.
///
/// A query fails if the file is gone, which its reads report, or if the leader is too old to know.
pub(crate) fn wait(link: &mut Link, ticket: Option<u64>) -> Result<bool> {
    match ticket.map(|ticket| link.wait(ticket)).transpose()? {
        Some(Ok(ClientAnswer::Meta(outcome))) => Ok(damage::reports_damage(&outcome)),
        None | Some(Ok(_) | Err(ClientError::Meta(_))) => Ok(false),
        Some(Err(error)) => Err(error.into()),
    }
}

pub(crate) fn is_damaged(link: &mut Link, file: &Attr) -> Result<bool> {
    let ticket = submit(link, file);
    wait(link, ticket)
}

/// Returns the operation that marks a new file as damaged.
pub(crate) fn mark_op(ino: InodeId) -> MetaOp {
    let damage = Box::new(Damage { is_damaged: true, ..Damage::default() });
    MetaOp::ChangeSnapshots(Box::new(Change::SetDamage { ino, damage }))
}

/// Checks the reply to [`mark_op`]. A cluster that cannot store the mark still gets the copy.
pub(crate) fn check_marked(answer: OpResult) -> Result<()> {
    let error = match answer {
        Ok(ClientAnswer::Meta(MetaOutcome::SnapshotsChanged(result))) => match *result {
            Ok(_) => return Ok(()),
            Err(refusal) => native::error_of(refusal),
        },
        Ok(_) | Err(ClientError::Meta(MetaError::LevelTooLow)) => return Ok(()),
        Err(error) => error.into(),
    };
    Err(error.context("cannot mark the copy as damaged"))
}

/// The queries of a download, which run beside its reads and so add no round trip. Holds each file's local path by its ticket.
#[derive(Default)]
pub(crate) struct DamageChecks(BTreeMap<u64, PathBuf>);

impl DamageChecks {
    pub fn start(&mut self, link: &mut Link, file: &Attr, target: &Path) {
        self.0.extend(submit(link, file).map(|ticket| (ticket, target.into())));
    }

    pub fn in_flight(&self) -> usize {
        self.0.len()
    }

    pub fn on_completed(&mut self, ticket: u64, answer: OpResult, observer: &dyn Observer) {
        if let Some(target) = self.0.remove(&ticket)
            && matches!(answer, Ok(ClientAnswer::Meta(outcome)) if damage::reports_damage(&outcome))
        {
            observer.warn(&damage::describe(&target.to_string_lossy()));
        }
    }
}
