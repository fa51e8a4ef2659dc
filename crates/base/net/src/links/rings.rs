//! Finds the connections in shared memory that have work.
//!
//! The loop checks a busy connection's rings itself in each iteration, so its peer makes no system call. Before the loop
//! sleeps, it asks the peers for wake-ups and stops checking, so an idle connection costs nothing.

use super::{Conn, Event, Links, Timer, index};
use crate::transport::Rings;
use std::cell::Cell;
use types::Nanos;

/// A busy loop stops checking a connection that has had no work for this many iterations.
const IDLE_TURNS_MAX: u8 = 32;
/// A ring's memory is freed after one to two of these without a write.
const RELEASE_INTERVAL: Nanos = Nanos::from_secs(5);

#[derive(Default)]
pub(crate) struct RingPoller {
    /// The connections whose [`Rings::idle_turns`] is set.
    polled: Vec<u64>,
    /// Another loop waits for this one, so it may sleep after any iteration.
    pub(super) is_nested: Cell<bool>,
    is_release_scheduled: bool,
}

impl RingPoller {
    pub(super) fn start_polling(&mut self, token: u64, rings: &mut Rings) {
        if rings.idle_turns.replace(0).is_none() {
            self.polled.push(token);
        }
    }
}

/// A connection whose rings the loop checks.
struct Polled<'a> {
    token: u64,
    rings: &'a mut Rings,
    wants_write: bool,
}

impl Polled<'_> {
    fn find(conns: &mut [Option<Box<Conn>>], token: u64) -> Option<Polled<'_>> {
        let conn = conns[index(token)].as_mut().filter(|conn| conn.token == token)?;
        Some(Polled { token, wants_write: conn.wants_write, rings: conn.transport.rings()? })
    }
    fn has_work(&self) -> bool {
        self.rings.has_work(self.wants_write)
    }
    /// The connection counts as busy again.
    fn into_event(self) -> Event {
        self.rings.idle_turns = Some(0);
        Event { token: self.token, read: true, write: self.wants_write, is_hung_up: false }
    }
}

impl Links {
    /// The number of connections in shared memory.
    pub(crate) fn shared_memory_connections(&self) -> usize {
        self.conns.iter().flatten().filter(|conn| !conn.transport.is_tcp()).count()
    }

    /// Like [`Self::check_rings`], but counts no connection as idle.
    pub(super) fn find_ready_rings(&mut self, out: &mut Vec<Event>) {
        for &token in &self.rings.polled {
            if let Some(polled) = Polled::find(&mut self.conns, token).filter(Polled::has_work) {
                out.push(polled.into_event());
            }
        }
    }
    /// Appends an event for each polled connection that has work. If the loop `will_sleep`, all others will wake it.
    pub(super) fn check_rings(&mut self, will_sleep: bool, out: &mut Vec<Event>) {
        self.rings.polled.retain(|&token| {
            let Some(polled) = Polled::find(&mut self.conns, token) else { return false };
            if !polled.has_work() {
                let idle_turns = polled.rings.idle_turns.unwrap_or(0) + 1;
                if !will_sleep && idle_turns < IDLE_TURNS_MAX {
                    polled.rings.idle_turns = Some(idle_turns);
                    return true;
                } else if polled.rings.channel.prepare_wait(polled.wants_write) {
                    polled.rings.idle_turns = None;
                    return false;
                }
            }
            out.push(polled.into_event());
            true
        });
    }
    /// Completes an event of epoll, if it belongs to a connection in shared memory.
    pub(super) fn on_wake_up(&mut self, event: &mut Event) {
        let conn = self.conns.get_mut(index(event.token)).and_then(Option::as_mut);
        let Some(conn) = conn.filter(|conn| conn.token == event.token) else { return };
        let Some(rings) = conn.transport.rings() else { return };
        rings.channel.on_event();
        rings.has_ended |= event.is_hung_up;
        event.write = conn.wants_write;
        self.rings.start_polling(event.token, rings);
    }
    /// Makes the loop's descriptor readable as soon as a ring has work, if another loop waits for it.
    pub(super) fn prepare_nested_wait(&mut self) {
        if self.rings.is_nested.get() {
            let mut ready = Vec::new();
            self.check_rings(true, &mut ready);
            if !ready.is_empty() {
                self.waker.wake();
            }
        }
    }

    pub(super) fn schedule_ring_release(&mut self, now: Nanos) {
        if !std::mem::replace(&mut self.rings.is_release_scheduled, true) {
            self.timers.insert((now + RELEASE_INTERVAL, Timer::IdleRings));
        }
    }
    pub(super) fn release_idle_rings(&mut self, now: Nanos) {
        self.rings.is_release_scheduled = false;
        let all = self.conns.iter_mut().flatten().filter_map(|conn| conn.transport.rings());
        if all.fold(false, |has_pages, rings| rings.channel.release_idle_memory() | has_pages) {
            self.schedule_ring_release(now);
        }
    }
}
