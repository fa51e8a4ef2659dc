//! Finds the connections in shared memory that have work.
//!
//! The loop checks a busy connection's rings itself in each iteration, so its peer makes no system call. Before the loop
//! sleeps, it asks the peers for wake-ups and stops checking, so an idle connection costs nothing.

use super::{Event, Links, Timer, index};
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

impl Links {
    /// The number of connections in shared memory.
    pub(crate) fn shared_memory_connections(&self) -> usize {
        self.conns.iter().flatten().filter(|conn| !conn.transport.is_tcp()).count()
    }

    /// Like [`Self::check_rings`], but counts no connection as idle.
    pub(super) fn find_ready_rings(&mut self, out: &mut Vec<Event>) {
        for &token in &self.rings.polled {
            let Some(conn) = self.conns[index(token)].as_mut().filter(|conn| conn.token == token) else { continue };
            if let Some(rings) = conn.transport.rings().filter(|rings| rings.has_work(conn.wants_write)) {
                rings.idle_turns = Some(0);
                out.push(Event { token, read: true, write: conn.wants_write, is_hung_up: false });
            }
        }
    }
    /// Appends an event for each polled connection that has work. If the loop `will_sleep`, all others will wake it.
    pub(super) fn check_rings(&mut self, will_sleep: bool, out: &mut Vec<Event>) {
        self.rings.polled.retain(|&token| {
            let Some(conn) = self.conns[index(token)].as_mut().filter(|conn| conn.token == token) else { return false };
            let Some(rings) = conn.transport.rings() else { return false };
            let has_work = rings.has_work(conn.wants_write);
            let idle_turns = if has_work { 0 } else { rings.idle_turns.unwrap_or(0) + 1 };
            if !has_work && !will_sleep && idle_turns < IDLE_TURNS_MAX {
                rings.idle_turns = Some(idle_turns);
            } else if !has_work && rings.channel.prepare_wait(conn.wants_write) {
                rings.idle_turns = None;
            } else {
                rings.idle_turns = Some(0);
                out.push(Event { token, read: true, write: conn.wants_write, is_hung_up: false });
            }
            rings.idle_turns.is_some()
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
