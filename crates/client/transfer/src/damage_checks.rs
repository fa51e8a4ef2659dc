//! Warns of the damaged files in a download. The queries run beside the reads, so they add no round trip.

use client::{ClientAnswer, ClientError, ClientOp};
use connect::link::Link;
use connect::observer::Observer;
use connect::snapshots::damage;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use types::INLINE_MAX;
use wire::LeaseKind;
use wire::file_snapshots::{Query, Reply};
use wire::names::{Attr, MetaOp, MetaOutcome};

/// The local path of each file, by the ticket of its query.
#[derive(Default)]
pub(crate) struct DamageChecks(BTreeMap<u64, PathBuf>);

impl DamageChecks {
    /// Leaves out the smallest files, which are normally stored in the metadata and have no chunk to lose.
    pub fn start(&mut self, link: &mut Link, file: &Attr, target: &Path) {
        if file.size > INLINE_MAX as u64 {
            let op = MetaOp::Snapshots(Box::new(Query::Damage { ino: file.ino }));
            self.0.insert(link.submit(ClientOp::Meta { op, want: LeaseKind::None }), target.into());
        }
    }

    pub fn in_flight(&self) -> usize {
        self.0.len()
    }

    /// A query fails if the file is gone, which its reads report, or if the leader is too old to know.
    pub fn on_completed(&mut self, ticket: u64, answer: Result<ClientAnswer, ClientError>, observer: &dyn Observer) {
        if let Some(target) = self.0.remove(&ticket)
            && let Ok(ClientAnswer::Meta(MetaOutcome::Snapshots(reply))) = answer
            && let Reply::Damage { own, has_damaged_base } = *reply
            && (own.is_damaged || has_damaged_base)
        {
            observer.warn(&damage::describe(&target.to_string_lossy()));
        }
    }
}
