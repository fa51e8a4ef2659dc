//! Determines whether an unanswered shared-writer operation was applied, from the operation tables of the replicas.

use crate::Client;
use crate::chunks::Ready;
use crate::inline::Inline;
use crate::share::PriorAttempt;
use host::node::Effects;
use marks::mark;
use replica::ops::OpStatus;
use types::{InodeId, Nanos};
use wire::share::RecordLocation;

/// The result of looking up an operation.
pub(crate) enum Lookup {
    /// It was applied at this file offset.
    Applied {
        at: u64,
        placed: RecordLocation,
    },
    /// Its shared writer has since reused the slot.
    Superseded,
    NotApplied,
    /// The result is not available yet.
    Pending,
    /// The result cannot be determined under this lease.
    Unknown,
}

impl Client {
    /// Looks up an operation under a write lease. An `append` may be anywhere beyond the size that the file had when it
    /// was submitted.
    pub(crate) fn look_up_operation(
        &mut self,
        ino: InodeId,
        t: &PriorAttempt,
        append: bool,
        since: Nanos,
        fx: &mut Effects,
    ) -> Lookup {
        let Some(f) = self.files.get(&ino).filter(|_| t.sent) else { return Lookup::NotApplied };
        if f.inline == Inline::Yes || f.inline_data.is_some() {
            return Lookup::NotApplied; // Applying it would have moved the content to chunks.
        }
        let truncated = f.truncate_gen != t.begun.truncate_gen;
        let log2 = f.layout.chunk_log2;
        let first = (t.after >> log2) as u32;
        let last = if append { (f.end().max(f.dequeued_end) >> log2) as u32 } else { first };
        for index in first..=last.max(first) {
            match self.chunk_ready_since(ino, index, false, since, fx) {
                Ready::Hole if truncated => return self.unknown_after_truncate(),
                Ready::Hole => continue,
                Ready::Lost => return self.unknown_after_truncate(),
                Ready::Wait => return Lookup::Pending,
                Ready::Yes => {}
            }
            let Some(f) = self.files.get(&ino) else { return Lookup::Pending };
            let Some(c) = f.chunks.get(&index) else { return Lookup::Pending };
            let Some(ops) = &c.ops else { return Lookup::Unknown };
            match ops.find(t.op) {
                OpStatus::NotApplied if truncated && c.id > t.begun.newest_chunk => {
                    return self.unknown_after_truncate();
                }
                OpStatus::NotApplied => {}
                OpStatus::Superseded => return Lookup::Superseded,
                OpStatus::Applied(d) => {
                    let at = (u64::from(index) << log2) + u64::from(d.offset);
                    let epoch = f.epoch().unwrap_or_default();
                    return Lookup::Applied {
                        at,
                        placed: RecordLocation { chunk: c.id, index, epoch, record: d.record },
                    };
                }
            }
        }
        if truncated && append { self.unknown_after_truncate() } else { Lookup::NotApplied }
    }
    /// The file was truncated after the operation was submitted, which may have removed the evidence of it.
    fn unknown_after_truncate(&self) -> Lookup {
        mark!("client.tried-before-a-cut");
        Lookup::Unknown
    }
    /// Completes an operation, or one part of it, that was found to be applied already.
    pub(crate) fn complete_applied(&mut self, ino: InodeId, ticket: u64, at: u64, placed: RecordLocation, part: bool) {
        self.set_append_offset(ticket, at);
        self.note_already_applied(ticket, placed);
        if let Some(f) = self.files.get_mut(&ino) {
            f.note_unflushed(placed);
            self.unsynced.insert(ino);
        }
        if !part {
            self.complete_immediately(ticket);
        }
    }
}
