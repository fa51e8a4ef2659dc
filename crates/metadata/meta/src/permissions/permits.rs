//! Tells a chunk server what a client with a scoped key may do with its chunks.

use super::ScopedClient;
use crate::leases::Leases;
use crate::sessions::Sessions;
use std::collections::BTreeMap;
use types::{ChunkId, CsId};
use wire::LeaseKind;
use wire::access::{CHECK_MAX, LeasePermit, Permit, Readable, Rights};
use wire::file_snapshots::SnapshotId;

impl ScopedClient<'_> {
    /// Returns `None` while the client has not declared its leases to this leader.
    pub fn permits(
        &self,
        (sessions, leases): (&Sessions, &Leases),
        asker: CsId,
        chunks: &[(ChunkId, Option<u32>)],
    ) -> Option<Vec<Permit>> {
        let state = &self.cx.state;
        if self.session.is_some_and(|session| self.cx.is_session_live(session) && !sessions.is_attached(session)) {
            return None;
        }
        let mut wanted = BTreeMap::<ChunkId, Vec<u32>>::new();
        for (chunk, snapshot) in chunks.iter().take(CHECK_MAX) {
            wanted.entry(*chunk).or_default().extend(snapshot);
        }
        let permits = wanted.into_iter().filter_map(|(chunk, mut snapshots)| {
            let record = state.chunk(chunk);
            let file = record.as_ref().map(|record| record.ino).or_else(|| Some(state.stripe(chunk)?.ino))?;
            let held = self.session.and_then(|session| Some((session, leases.lease_of(file, session)?)));
            let lease = held.zip(record).map(|((session, (kind, epoch)), record)| LeasePermit {
                file,
                session,
                epoch,
                ver: record.view.ver,
                joiner: record.view.joiner.filter(|joiner| joiner.cs == asker).map(|joiner| joiner.replica()),
                may_write: kind == LeaseKind::Write,
                snapshots: state.file_snapshots().get(file).map_or(0..=0, |file| file.terms.newest..=file.highest),
                size: self.size_limit(file),
            });
            if self.may(Rights::READ, file) {
                return Some(Permit { chunk, lease, readable: Readable::All });
            }
            snapshots.retain(|id| self.is_base(SnapshotId { ino: file, id: *id }));
            (lease.is_some() || !snapshots.is_empty()).then_some(Permit {
                chunk,
                lease,
                readable: Readable::Bases(snapshots),
            })
        });
        Some(permits.collect())
    }
}
