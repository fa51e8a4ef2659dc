//! What every component works with: the configuration and the clock, a source of ids, and the outputs other than
//! messages, namely events for the front end and what has to run next.

use crate::config::ClientConfig;
use crate::event::Event;
use replica::rules::Rules;
use std::collections::BTreeSet;
use types::{InodeId, Nanos};

/// The bit that marks the tickets of the client's internal operations.
pub(crate) const INTERNAL_TICKETS: u64 = 1 << 63;
/// Interval of the timers while requests are outstanding.
pub(crate) const BUSY_TICK: Nanos = Nanos::from_millis(20);

/// Whether the client started this operation on its own behalf.
pub(crate) fn is_internal(ticket: u64) -> bool {
    ticket & INTERNAL_TICKETS != 0
}

/// The environment of the components.
#[derive(Debug)]
pub(crate) struct Env {
    config: ClientConfig,
    now: Nanos,
    /// When the timers run next.
    wake: Nanos,
    /// Files whose state has changed and that must be processed.
    runnable: BTreeSet<InodeId>,
    last_id: u64,
    events: Vec<Event>,
}

impl Env {
    pub fn new(config: ClientConfig, now: Nanos) -> Env {
        Env { config, now, wake: Nanos::ZERO, runnable: BTreeSet::new(), last_id: 1, events: Vec::new() }
    }
    pub fn config(&self) -> &ClientConfig {
        &self.config
    }
    pub fn rules(&self) -> &Rules {
        &self.config.rules
    }

    pub fn now(&self) -> Nanos {
        self.now
    }
    pub fn advance_clock(&mut self, now: Nanos) {
        self.now = self.now.max(now);
    }
    /// The wall clock in nanoseconds since 1970.
    pub fn wall(&self) -> i64 {
        self.config.wall_base.saturating_add_unsigned(self.now.0)
    }
    pub fn set_wall_base(&mut self, wall_base: i64) {
        self.config.wall_base = wall_base;
    }

    pub fn allocate_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }
    /// Allocates a ticket for an internal operation. These lie above all application tickets.
    pub fn internal_ticket(&mut self) -> u64 {
        INTERNAL_TICKETS | self.allocate_id()
    }

    /// When the timers run next.
    pub fn wake_time(&self) -> Nanos {
        self.wake
    }
    /// Replaces all earlier requests to run the timers.
    pub fn sleep_until(&mut self, time: Nanos) {
        self.wake = time;
    }
    /// Makes the timers run no later than `time`.
    pub fn wake_at(&mut self, time: Nanos) {
        self.wake = self.wake.min(time);
    }
    pub fn wake_within(&mut self, delay: Nanos) {
        self.wake_at(self.now + delay);
    }
    pub fn wake_now(&mut self) {
        self.wake = Nanos::ZERO;
    }

    /// Schedules a step of the file, because something that it may be waiting for has changed.
    pub fn resume(&mut self, ino: InodeId) {
        self.runnable.insert(ino);
    }
    pub fn resume_all(&mut self, files: BTreeSet<InodeId>) {
        self.runnable.extend(files);
    }
    pub fn next_runnable(&mut self) -> Option<InodeId> {
        self.runnable.pop_first()
    }
    pub fn has_runnable(&self) -> bool {
        !self.runnable.is_empty()
    }

    /// Queues an event for the front end.
    pub fn notify(&mut self, event: Event) {
        self.events.push(event);
    }
    /// Queues an event unless it is queued already.
    pub fn notify_once(&mut self, event: Event) {
        if !self.events.contains(&event) {
            self.notify(event);
        }
    }
    pub fn take_events(&mut self) -> Vec<Event> {
        std::mem::take(&mut self.events)
    }
}
