//! Invariant checks for the whole state. They scan every row, so only tests, the simulator and tools run them.

use crate::chunks::Chunks;
use crate::events;
use crate::kv::Kv;
use crate::members;
use crate::namespace;
use crate::router::State;
use crate::sessions;
use crate::table::{self, KeyReader, ORPHAN, prefix_end, system};
use crate::trust;
use std::collections::BTreeSet;
use types::{InodeId, SessionId};
use wire::names::FileKind;

impl<K: Kv> State<K> {
    /// Checks the invariants of each module and those that span modules. The error names the object and the violation.
    pub fn check(&self) -> Result<(), String> {
        if self.cluster().is_none() {
            // Only the applied position and events about skipped commands may exist before the cluster is initialized.
            if let Some((k, _)) = self.kv.range(&[], None).find(|(k, _)| !matches!(k.first(), Some(0 | 12))) {
                return Err(format!("row {k:02x?} exists before the cluster is initialized"));
            }
            return events::check(&self.kv);
        }
        self.namespace.check(&self.kv)?;
        self.chunks.check(&self.kv)?;
        self.sessions.check(&self.kv)?;
        self.check_directory_leases()?;
        self.locks.check(&self.kv, self.shares.has_grace_period())?;
        self.check_shares()?;
        self.snapshots.check(&self.kv)?;
        self.check_bases()?;
        self.check_directory_snapshots()?;
        self.coordination.check(&self.kv)?;
        if let Some((session, _)) =
            self.coordination.origins.iter().find(|(s, _)| sessions::get(&self.kv, *s).is_none())
        {
            return Err(format!("session {session} has an origin, but does not exist"));
        }
        if let Some((ino, _)) = self.attachments.after(InodeId(0)).find(|(ino, _)| self.inode(*ino).is_none()) {
            return Err(format!("inode {ino} has an attachment, but does not exist"));
        }
        members::check(&self.kv)?;
        trust::check(&self.kv)?;
        let owners = self.locks().held().map(|(i, _, h)| (i, h.owner));
        for (ino, owner) in owners.chain(self.locks().waits().map(|(i, _, w)| (i, w.lock.owner))) {
            if sessions::get(&self.kv, owner.session).is_none_or(|s| s.block.is_some()) {
                return Err(format!("lock on inode {ino} belongs to {owner:?}, whose session has ended"));
            }
            if namespace::get(&self.kv, ino).is_none() {
                return Err(format!("lock on inode {ino}, which does not exist"));
            }
        }
        events::check(&self.kv)?;
        for ino in Chunks::files(&self.kv)
            .chain(self.stripes().from((InodeId::NONE, 0)).map(|((ino, _), _)| ino).collect::<BTreeSet<_>>())
        {
            // This includes inodes that are being removed.
            let Some(inode) = namespace::get(&self.kv, ino).filter(|i| i.kind == FileKind::File) else {
                return Err(format!("inode {ino} has chunks but is not a regular file"));
            };
            if inode.zero.is_some_and(|(at, _)| !self.is_mapped(ino, at >> inode.layout.chunk_log2)) {
                return Err(format!("inode {ino}: pending zero range {:?} is not in any chunk", inode.zero));
            }
            for (index, chunk, c) in self.all_chunks(ino).take_while(|_| self.interim_min(ino).is_none()) {
                // A base that is being removed has lost its protection, but its chunks keep their counts.
                let is_raised = c.norm > inode.layout.norm && self.inode(ino).is_none();
                let has_norm = is_raised || c.norm == self.protection(ino).layout_of(chunk, inode.layout).norm;
                if !has_norm || c.min != c.effective_min(inode.layout.min) {
                    return Err(format!("chunk {chunk} at {ino}:{index} has different replica counts than its file"));
                }
            }
        }
        for (k, _) in self.kv.range(&[ORPHAN], prefix_end(&[ORPHAN]).as_deref()) {
            let session = SessionId(KeyReader::new(&k).u64().unwrap_or_default());
            if session.0 >= table::counter(&self.kv, system::NEXT_SESSION, 1) {
                return Err(format!("orphan belongs to session {session}, which was never opened"));
            }
        }
        Ok(())
    }

    fn is_mapped(&self, ino: InodeId, index: u64) -> bool {
        u32::try_from(index).is_ok_and(|i| self.chunks.is_stored(&self.kv, ino, i))
    }
}
