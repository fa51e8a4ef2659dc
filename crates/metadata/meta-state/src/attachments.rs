//! Who may write each volume. See `docs/internals/protocols/attachments.md`.

mod change;
mod former_names;
mod shared_writers;

pub(crate) use change::{Origin, is_valid};

use crate::events::{EventRecord, messages};
use crate::kv::Kv;
use crate::table::{self, ATTACHMENT, KeyBuf, Row, RowError};
use former_names::{Entry, FormerNames};
use shared_writers::SharedWriter;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use types::{InodeId, SessionId};
use wire::volume::attachment::{Attachment, AttachmentReply, Change, SHARED_WRITERS_LEVEL};

marks::switches! {
    /// The rules for the writers of volumes that the state enforces. Production uses [`AttachmentRules::ALL`].
    AttachmentRules {
    /// A writer that has lost a volume by force is remembered, so that it cannot claim it again.
    fenced_writers_remembered,
    /// A claim takes the place of another writer only if it names that writer's token.
    claims_name_predecessors,
    /// The session of a writer that loses its place is listed until its writes have ended.
    displaced_sessions_listed,
    /// A session that loses one of its two writers must resume the other.
    displacement_unbinds_session,
    }
}

impl Row for Attachment {}

/// The rows of the table, in memory.
#[derive(Clone, Debug)]
pub struct Attachments {
    rows: BTreeMap<InodeId, Attachment>,
    /// The files with sessions in [`Attachment::fencing`].
    fencing: BTreeSet<InodeId>,
    former_names: FormerNames,
    pub rules: AttachmentRules,
}

impl Default for Attachments {
    fn default() -> Attachments {
        let (rows, fencing, former_names) = Default::default();
        Attachments { rows, fencing, former_names, rules: AttachmentRules::ALL }
    }
}

fn key(ino: InodeId) -> KeyBuf {
    KeyBuf::table(ATTACHMENT).u64(ino.0)
}

/// Returns `None` for a change that concerns the attachment itself.
fn change_shared_writers<K: Kv>(
    kv: &mut K,
    ino: InodeId,
    attachment: &Attachment,
    change: &Change,
    origin: Origin<'_>,
) -> Option<change::Outcome> {
    if attachment.is_exclusive() || table::feature_level(kv) < SHARED_WRITERS_LEVEL {
        return None;
    }
    match change {
        Change::BeginWriting { owner, id } => {
            let Origin { node, session, volume, .. } = origin;
            let new =
                SharedWriter { owner: owner.clone(), id: id.clone(), node: node.into(), session, is_replaced: false };
            let event = |replaced: Vec<_>| replaced.first().map(|old| messages::writer_replaced(id, old, volume));
            return Some(shared_writers::begin(kv, ino, new).map(event));
        }
        Change::EndWriting { owner, id } => shared_writers::end(kv, ino, owner, id),
        Change::Readmit { owner } => shared_writers::readmit(kv, ino, owner),
        _ => return None,
    }
    Some(Ok(None))
}

impl Attachments {
    /// Reads and validates every row of this module.
    pub(crate) fn open<K: Kv>(kv: &K) -> Result<Attachments, RowError> {
        shared_writers::open(kv)?;
        let mut all = Attachments { former_names: FormerNames::open(kv)?, ..Attachments::default() };
        table::read_all::<Attachment, K>(kv, ATTACHMENT, |mut key, row| {
            all.index(InodeId(key.u64()?), row);
            key.end(())
        })?;
        Ok(all)
    }

    pub fn is_empty(&self) -> bool {
        self.rows.is_empty() && self.former_names.is_empty()
    }

    pub fn get(&self, ino: InodeId) -> Option<&Attachment> {
        self.rows.get(&ino)
    }

    pub fn after(&self, ino: InodeId) -> impl Iterator<Item = (InodeId, &Attachment)> {
        self.rows.range((Bound::Excluded(ino), Bound::Unbounded)).map(|(ino, row)| (*ino, row))
    }

    /// Returns each session that may still have writes under way to a volume that it has lost.
    pub fn fencing(&self) -> impl Iterator<Item = (InodeId, SessionId)> {
        self.fencing.iter().flat_map(|ino| self.rows[ino].fencing.iter().map(|session| (*ino, *session)))
    }

    /// Makes a change unless it is refused, and returns the reply and the event to log.
    pub(crate) fn apply<K: Kv>(
        &mut self,
        kv: &mut K,
        ino: InodeId,
        change: &Change,
        origin: Origin<'_>,
    ) -> (AttachmentReply, Option<EventRecord>) {
        let mut attachment = self.get(ino).cloned().unwrap_or_default();
        let outcome = change_shared_writers(kv, ino, &attachment, change, origin);
        let (refusal, event) =
            match outcome.unwrap_or_else(|| change::apply(&mut attachment, change, origin, self.rules)) {
                Ok(event) => (None, event),
                Err(refusal) => (Some(refusal), None),
            };
        self.store(kv, ino, attachment.clone());
        (AttachmentReply { attachment, refusal, responding: Vec::new() }, event)
    }

    /// Keeps fenced writers away from a name that referred to the file `old`, and now refers to `new`. A file that `replaces`
    /// an exclusive volume becomes exclusive.
    pub(crate) fn pass_name<K: Kv>(
        &mut self,
        kv: &mut K,
        entry: Entry,
        [old, new]: [Option<InodeId>; 2],
        replaces: bool,
    ) {
        let former = old.and_then(|old| self.get(old)).cloned().unwrap_or_default();
        let fenced = [self.former_names.take(kv, &entry), former.fenced.clone()].concat();
        match new {
            Some(new) => {
                let mut row = self.get(new).cloned().unwrap_or_default();
                fenced.into_iter().for_each(|writer| change::add_fenced(&mut row.fenced, writer));
                if replaces && former.is_exclusive() {
                    row.mode = former.mode;
                }
                self.store(kv, new, row);
            }
            None if fenced.is_empty() => {}
            None => self.former_names.insert(kv, entry, fenced),
        }
    }

    /// Fences all writers, because the lost history may have replaced them. All sessions have ended.
    pub(crate) fn begin_restore<K: Kv>(&mut self, kv: &mut K) {
        for (ino, mut row) in self.rows.clone() {
            change::fence_all(&mut row, self.rules);
            row.fencing.clear();
            self.store(kv, ino, row);
        }
    }

    pub(crate) fn end_fencing<K: Kv>(&mut self, kv: &mut K, ino: InodeId, session: SessionId) {
        if let Some(mut attachment) = self.get(ino).cloned() {
            attachment.fencing.retain(|other| *other != session);
            self.store(kv, ino, attachment);
        }
    }

    pub(crate) fn remove_file<K: Kv>(&mut self, kv: &mut K, ino: InodeId) {
        shared_writers::forget(kv, ino);
        self.remove_row(kv, ino);
    }

    fn remove_row<K: Kv>(&mut self, kv: &mut K, ino: InodeId) {
        if self.rows.remove(&ino).is_some() {
            self.fencing.remove(&ino);
            kv.delete(&key(ino));
        }
    }

    fn store<K: Kv>(&mut self, kv: &mut K, ino: InodeId, attachment: Attachment) {
        if attachment == Attachment::default() {
            self.remove_row(kv, ino);
        } else if self.get(ino) != Some(&attachment) {
            table::put(kv, &key(ino), &attachment);
            self.index(ino, attachment);
        }
    }

    fn index(&mut self, ino: InodeId, attachment: Attachment) {
        match attachment.fencing.is_empty() {
            true => self.fencing.remove(&ino),
            false => self.fencing.insert(ino),
        };
        self.rows.insert(ino, attachment);
    }
}
