//! Keeps a guest from using its disk after a migration that the source's server has not completed.
//!
//! QEMU forgets the changed pages if that server disconnects, and the protocol cannot report that the last flush has failed. The
//! source therefore stores a mark with the device for as long as a migration would be unsafe, and the destination checks it.
//! A guest is known by the address of its first queue, which is the same on both hosts.

use crate::{Ending, reject};

/// What the server asks of the storage of the marks. The number identifies a guest.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MarkCall {
    Set(u64),
    Remove(u64),
    Find(u64),
}

/// Runs one call at a time, also across front ends.
#[derive(Default)]
pub(crate) struct MarkCalls {
    pub is_enabled: bool,
    next: Option<MarkCall>,
    is_running: bool,
    /// The front end of the running call has gone.
    is_abandoned: bool,
    result: Option<bool>,
}

impl MarkCalls {
    pub fn take(&mut self) -> Option<MarkCall> {
        let call = self.next.take_if(|_| !self.is_running)?;
        self.is_running = true;
        Some(call)
    }

    pub fn finish(&mut self, is_found: bool) {
        self.is_running = false;
        self.result = (!std::mem::take(&mut self.is_abandoned)).then_some(is_found);
    }

    pub fn abandon(&mut self) {
        (self.next, self.result, self.is_abandoned) = (None, None, self.is_running);
    }

    pub fn has_result(&self) -> bool {
        self.result.is_some()
    }
}

/// What the session knows about its guest.
#[derive(Clone, Copy)]
pub(crate) struct Guest {
    /// The address of the first queue, unless that is stopped.
    pub id: Option<u64>,
    /// Some queue is not stopped.
    pub is_running: bool,
    /// This server or an earlier one on this host has admitted it.
    pub is_admitted: bool,
    /// The front end has finished starting the queues.
    pub is_settled: bool,
    pub is_migrating: bool,
    /// Writes were lost, and the guest has not been told.
    pub has_unreported_loss: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Mark {
    #[default]
    Unknown,
    Absent,
    Stored(u64),
}

#[derive(Default)]
pub(crate) struct Handover {
    /// The latest value of [`Guest::id`].
    guest: Option<u64>,
    /// The guest has used its queues elsewhere, and its mark has not been checked.
    is_arriving: bool,
    is_admitted: bool,
    mark: Mark,
    call: Option<MarkCall>,
}

impl Handover {
    /// Notes that a queue starts which has been used before.
    pub fn on_used_queue(&mut self) {
        self.is_arriving = !self.is_admitted;
    }

    pub fn is_admitted(&self) -> bool {
        self.is_admitted
    }

    pub fn may_serve(&self) -> bool {
        !self.is_arriving
    }

    /// Whether the front end has to wait, because its next step relies on the mark.
    pub fn is_holding_front_end(&self) -> bool {
        matches!((self.call, self.mark), (Some(MarkCall::Set(_)), _) | (Some(MarkCall::Remove(_)), Mark::Stored(_)))
    }

    pub fn advance(&mut self, guest: Guest, calls: &mut MarkCalls) -> Result<(), Ending> {
        if let Some((is_found, call)) = calls.result.take().zip(self.call) {
            self.call = None;
            match call {
                MarkCall::Set(guest) => self.mark = Mark::Stored(guest),
                MarkCall::Find(_) if is_found => return reject(REFUSAL),
                MarkCall::Find(_) | MarkCall::Remove(_) => (self.mark, self.is_admitted) = (Mark::Absent, true),
            }
        }
        self.guest = guest.id.or(self.guest);
        // A guest that is leaving has been here before, and one whose queues were all new has booted here.
        let has_booted = guest.is_running && guest.is_settled && !self.is_arriving;
        let is_leaving = guest.is_running && guest.is_migrating;
        self.is_admitted |= guest.is_admitted || is_leaving || has_booted || !calls.is_enabled;
        self.is_arriving &= !self.is_admitted && self.guest.is_some();
        if let Some(id) = self.guest.filter(|_| self.call.is_none() && calls.is_enabled) {
            self.call = self.due_call(id, is_leaving || guest.has_unreported_loss);
            calls.next = self.call;
        }
        Ok(())
    }

    fn due_call(&self, guest: u64, needs_mark: bool) -> Option<MarkCall> {
        match self.mark {
            _ if !self.is_admitted => self.is_arriving.then_some(MarkCall::Find(guest)),
            Mark::Stored(other) if other != guest || !needs_mark => Some(MarkCall::Remove(other)),
            Mark::Unknown | Mark::Absent if needs_mark => Some(MarkCall::Set(guest)),
            // It may be left from a migration that was given up.
            Mark::Unknown => Some(MarkCall::Remove(guest)),
            Mark::Stored(_) | Mark::Absent => None,
        }
    }
}

const REFUSAL: &str = "the guest has migrated here, but its server at the source has died or has lost writes, so its memory or \
                       its disk may be outdated; quit this QEMU and continue the guest at the source, or restart the guest";
