//! What the servers of one gateway share. Each runs on its own thread, and they pass connections to each other.

use crate::placement::{Placement, Use};
use host::wake::Waker;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

/// A connection that holds this many bytes starts no further request.
const CONNECTION_BYTES: usize = 32 << 20;
/// A connection that holds less may always start a request, so clients that never read cannot starve it.
pub const RESERVED_BYTES: usize = 1 << 20;

struct Inbox<T> {
    arrived: Mutex<Vec<T>>,
    waker: Waker,
}

struct Shared<T> {
    inboxes: Vec<Inbox<T>>,
    placement: Mutex<Placement>,
    /// Once all connections together hold this many bytes, each is limited to [`RESERVED_BYTES`].
    held_max: usize,
    /// The bytes that all connections hold.
    held: AtomicUsize,
    /// The number of connections that hold at least [`RESERVED_BYTES`].
    busy: AtomicUsize,
    /// Each connection has a further reference.
    connections: Arc<()>,
}

/// A connection counts against the limit while this exists.
pub struct Slot {
    _count: Arc<()>,
}

/// One server's view of the group. Its descriptor is readable while connections of type `T` are waiting for it.
pub struct Member<T> {
    index: usize,
    shared: Arc<Shared<T>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("another thread of the gateway has panicked")
}

impl<T> Member<T> {
    pub fn group(count: usize, held_max: usize) -> io::Result<Vec<Member<T>>> {
        let inbox = |_| Ok(Inbox { arrived: Mutex::default(), waker: Waker::new()? });
        let (inboxes, placement) = ((0..count).map(inbox).collect::<io::Result<_>>()?, Placement::new(count).into());
        let shared = Arc::new(Shared {
            inboxes,
            placement,
            held_max,
            held: 0.into(),
            busy: 0.into(),
            connections: Arc::default(),
        });
        Ok((0..count).map(|index| Member { index, shared: shared.clone() }).collect())
    }

    /// Returns the member that serves a device, unless it is this one.
    pub fn place(&self, device: &str) -> (Option<usize>, Use) {
        let (index, usage) = lock(&self.shared.placement).place(device);
        ((index != self.index).then_some(index), usage)
    }

    pub fn send(&self, to: usize, connection: T) {
        let inbox = &self.shared.inboxes[to];
        lock(&inbox.arrived).push(connection);
        inbox.waker.wake();
    }

    pub fn receive(&self) -> Vec<T> {
        let inbox = &self.shared.inboxes[self.index];
        inbox.waker.drain();
        std::mem::take(&mut lock(&inbox.arrived))
    }

    pub fn take_slot(&self) -> Slot {
        Slot { _count: self.shared.connections.clone() }
    }

    pub fn connections(&self) -> usize {
        Arc::strong_count(&self.shared.connections) - 1
    }

    /// Returns the bytes that a connection may hold, which holds `own` at present.
    pub fn allowance(&self, own: usize) -> usize {
        let (held, busy) = (self.shared.held.load(Ordering::Relaxed), self.shared.busy.load(Ordering::Relaxed));
        // Without an equal share as a limit, the first connections would take again whatever they free.
        let share = self.shared.held_max / busy.max(1);
        self.shared.held_max.saturating_sub(held - own).min(share).clamp(RESERVED_BYTES, CONNECTION_BYTES)
    }

    /// Records that a connection holds `new` bytes instead of `old`.
    pub fn update_held(&self, old: usize, new: usize) {
        if old != new {
            self.shared.held.fetch_add(new.wrapping_sub(old), Ordering::Relaxed);
        }
        match (old >= RESERVED_BYTES, new >= RESERVED_BYTES) {
            (false, true) => _ = self.shared.busy.fetch_add(1, Ordering::Relaxed),
            (true, false) => _ = self.shared.busy.fetch_sub(1, Ordering::Relaxed),
            _ => {}
        }
    }
}

impl<T> AsFd for Member<T> {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.shared.inboxes[self.index].waker.as_fd()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_that_start_later_get_an_equal_share() {
        let (member, mut held) = (Member::<()>::group(1, 64 << 20).unwrap().remove(0), [0; 16]);
        for _ in 0..3 {
            for own in &mut held {
                let allowed = member.allowance(*own);
                member.update_held(std::mem::replace(own, allowed), allowed);
            }
        }
        assert_eq!(held, [4 << 20; 16]);
    }
}
