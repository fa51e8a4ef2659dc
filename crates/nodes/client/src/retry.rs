//! Determines whether an unanswered shared-writer operation was applied, from the operation tables of the replicas.

use crate::Client;
use crate::chunks::Ready;
use crate::share::Tried;
use crate::small::Body;
use host::node::Effects;
use marks::mark;
use replica::ops::Became;
use types::{InodeId, Nanos};
use wire::share::Placed;

/// The result of looking up an operation.
pub(crate) enum Known {
    /// It was applied at this file offset.
    Happened {
        at: u64,
        placed: Placed,
    },
    /// Its shared writer has since reused the slot.
    Past,
    Not,
    /// The result is not available yet.
    Later,
    /// The result cannot be determined under this lease.
    Nobody,
}

impl Client {
    /// Looks up an operation under a write lease. An `append` may be anywhere beyond the size that the file had when it
    /// was submitted.
    pub(crate) fn look_up(&mut self, ino: InodeId, t: &Tried, append: bool, since: Nanos, fx: &mut Effects) -> Known {
        let Some(f) = self.files.get(&ino).filter(|_| t.sent) else { return Known::Not };
        if f.body == Body::Yes || f.small.is_some() {
            return Known::Not; // Applying it would have moved the content to chunks.
        }
        let truncated = f.truncate_gen != t.begun.truncate_gen;
        let log2 = f.layout.chunk_log2;
        let first = (t.after >> log2) as u32;
        let last = if append { (f.end().max(f.taken_end) >> log2) as u32 } else { first };
        for index in first..=last.max(first) {
            match self.chunk_ready_since(ino, index, false, since, fx) {
                Ready::Hole if truncated => return self.cut_off(),
                Ready::Hole => continue,
                Ready::Wait => return Known::Later,
                Ready::Yes => {}
            }
            let Some(f) = self.files.get(&ino) else { return Known::Later };
            let Some(c) = f.chunks.get(&index) else { return Known::Later };
            let Some(ops) = &c.ops else { return Known::Nobody };
            match ops.find(t.op) {
                Became::Not if truncated && c.id > t.begun.chunks => return self.cut_off(),
                Became::Not => {}
                Became::Past => return Known::Past,
                Became::Done(d) => {
                    let at = (u64::from(index) << log2) + u64::from(d.at);
                    let epoch = f.epoch().unwrap_or_default();
                    return Known::Happened { at, placed: Placed { chunk: c.id, index, epoch, record: d.record } };
                }
            }
        }
        if truncated && append { self.cut_off() } else { Known::Not }
    }
    /// The file was truncated after the operation was submitted, which may have removed the evidence of it.
    fn cut_off(&self) -> Known {
        mark!("client.tried-before-a-cut");
        Known::Nobody
    }
    /// Completes an operation, or one part of it, that was found to be applied already.
    pub(crate) fn happened(&mut self, ino: InodeId, ticket: u64, at: u64, placed: Placed, part: bool) {
        self.place(ticket, at);
        self.found_done(ticket, placed);
        if let Some(f) = self.files.get_mut(&ino) {
            f.note_unflushed(placed);
            self.unsynced.insert(ino);
        }
        if !part {
            self.op_done_at_once(ticket);
        }
    }
}
