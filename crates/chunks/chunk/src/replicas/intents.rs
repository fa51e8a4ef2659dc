//! Keeps the stored write intents up to date: adds one before a write needs it, and removes it after the writes have ended.
//! See `docs/internals/protocols/power-loss.md`.

use super::Context;
use crate::work::{AfterServerState, Work};
use replica::intents::{INTENTS_MAX, Intent, WriteIntents};
use std::collections::BTreeMap;
use types::{InodeId, Nanos, SessionId};
use wire::{WriteHeader, flags};

/// An intent is removed once no write has used it for this long.
const IDLE_TIME: Nanos = Nanos::from_secs(10);
const SWEEP_INTERVAL: Nanos = Nanos::from_secs(2);
/// Beyond this many files, a writer's intents cover ranges, so that it does not wait for a flush with each file.
const SINGLE_FILES_MAX: usize = 128;
/// Each further range has this many more bits.
const RANGE_STEP: u8 = 2;
/// A range also covers idle files, so new writes use it only for this long.
const RANGE_LIFETIME: Nanos = Nanos::from_secs(60);
/// The lost intents also describe absent replicas, so they outlast the unclean ones by this long.
const LOSS_RETENTION: Nanos = Nanos::from_secs(30);

#[derive(Debug)]
struct Entry {
    intent: Intent,
    added: Nanos,
    used: Nanos,
    is_durable: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Intents {
    by_writer: BTreeMap<SessionId, Vec<Entry>>,
    /// A write was accepted before the store had intents.
    has_untracked_writes: bool,
    is_flushing: bool,
    next_sweep: Nanos,
    /// When the server last had unclean replicas, or was not ready.
    unchecked_at: Nanos,
}

impl Intents {
    fn list(&self) -> Vec<Intent> {
        self.by_writer.values().flatten().map(|entry| entry.intent).collect()
    }

    /// Returns the intent for a write that has none.
    fn choose(&self, writer: SessionId, file: InodeId, now: Nanos) -> Intent {
        if self.by_writer.values().map(Vec::len).sum::<usize>() + 1 >= INTENTS_MAX {
            return Intent::ANY;
        }
        let own = self.by_writer.get(&writer).map_or(&[][..], Vec::as_slice);
        let widest = own.iter().filter(|entry| entry.is_current(now)).map(|entry| entry.intent.bits).max().unwrap_or(0);
        let bits = if widest == 0 && own.len() < SINGLE_FILES_MAX { 0 } else { (widest + RANGE_STEP).min(63) };
        Intent { writer, file, bits }
    }

    /// Returns whether the entry that `is_wanted` selects is durable, and records its use.
    fn use_entry(&mut self, writer: SessionId, now: Nanos, is_wanted: impl Fn(&Entry) -> bool) -> Option<bool> {
        let entry = self.by_writer.get_mut(&writer)?.iter_mut().rev().find(|entry| is_wanted(entry))?;
        entry.used = now;
        Some(entry.is_durable)
    }

    fn add(&mut self, intent: Intent, now: Nanos) {
        self.by_writer.entry(intent.writer).or_default().push(Entry {
            intent,
            added: now,
            used: now,
            is_durable: false,
        });
    }

    pub fn on_stored(&mut self, intent: Intent) {
        let own = self.by_writer.get_mut(&intent.writer).into_iter().flatten();
        own.filter(|entry| entry.intent == intent).for_each(|entry| entry.is_durable = true);
    }

    /// Handles the end of a flush that began at `began`. The next sweep stores the result.
    pub fn on_flushed(&mut self, began: Nanos) {
        self.by_writer.values_mut().for_each(|own| own.retain(|entry| !entry.is_idle(began)));
        self.by_writer.retain(|_, own| !own.is_empty());
        (self.is_flushing, self.next_sweep) = (false, Nanos::ZERO);
    }
}

impl Entry {
    fn is_idle(&self, now: Nanos) -> bool {
        now.since(self.used) >= IDLE_TIME
    }

    /// Whether new writes may rely on it while others can be added.
    fn is_current(&self, now: Nanos) -> bool {
        self.intent.bits == 0 || self.intent != Intent::ANY && now.since(self.added) < RANGE_LIFETIME
    }
}

impl Context<'_> {
    /// Returns whether a write that has not asked for it must be durable before it is acknowledged. Adds an intent for it.
    pub(super) fn needs_durability(&mut self, header: &WriteHeader) -> bool {
        let (now, rules, store) = (self.now, &self.cfg.rules, self.storage.store());
        let Some(stored) = store.replica(header.chunk) else { return false };
        // The lease holder flushes only members, and may not know yet that this replica is one.
        if stored.joining.is_some_and(|joining| joining.copied) && rules.joiners_are_durable {
            return true;
        }
        let intents = &mut self.replicas.intents;
        if store.server().intents.is_none() {
            intents.has_untracked_writes = true;
            return false;
        }
        // After a power loss, the replica is looked up by the file that it has stored.
        let file = if stored.file.is_some() { stored.file } else { header.file };
        let writer = if header.has_flag(flags::LOCAL) { header.session } else { SessionId::NONE };
        let is_required = rules.intents_precede_writes;
        let covering = intents.use_entry(writer, now, |entry| entry.intent.covers(file) && entry.is_current(now));
        let is_durable = covering.unwrap_or_else(|| self.add_intent(writer, file));
        !is_durable && is_required
    }

    /// Returns true if the intent turns out to be durable already. If it cannot be stored, the next write tries again.
    fn add_intent(&mut self, writer: SessionId, file: InodeId) -> bool {
        let intent = self.replicas.intents.choose(writer, file, self.now);
        if let Some(is_durable) =
            self.replicas.intents.use_entry(intent.writer, self.now, |entry| entry.intent == intent)
        {
            return is_durable;
        }
        let Some(mut stored) = self.store().server().intents.clone() else { return false };
        stored.active = self.replicas.intents.list();
        stored.active.push(intent);
        if self.store_intents(stored, AfterServerState::Intent(intent)) {
            self.replicas.intents.add(intent, self.now);
        }
        false
    }

    fn store_intents(&mut self, intents: WriteIntents, then: AfterServerState) -> bool {
        let mut server = self.store().server().clone();
        server.intents = Some(intents);
        self.storage.set_server(server, then).is_ok()
    }

    /// Removes the idle intents, and forgets power losses whose replicas have been checked. With `is_enabled`, a store that has
    /// no intents starts to keep them.
    pub fn sweep_intents(&mut self, is_enabled: impl FnOnce() -> bool) {
        let (now, is_ready) = (self.now, self.replicas.is_ready(self.storage));
        let (store, intents) = (self.storage.store(), &mut self.replicas.intents);
        if !is_ready {
            intents.unchecked_at = now;
        }
        let old = store.server().intents.as_ref();
        if !is_ready || now < intents.next_sweep || old.is_none() && !is_enabled() {
            return;
        }
        intents.next_sweep = now + SWEEP_INTERVAL;
        if std::mem::take(&mut intents.has_untracked_writes) {
            intents.add(Intent::ANY, now);
        }
        let mut new = old.cloned().unwrap_or_default();
        new.active = intents.list();
        if store.replica_totals().unclean > 0 {
            intents.unchecked_at = now;
        } else if old.is_none() || now.since(intents.unchecked_at) >= LOSS_RETENTION {
            new.forget_losses(store.server().absent_mark);
        }
        let starts_flush = !intents.is_flushing && intents.by_writer.values().flatten().any(|entry| entry.is_idle(now));
        if old != Some(&new) {
            let then = if old.is_none() { AfterServerState::Intent(Intent::ANY) } else { AfterServerState::Nothing };
            self.store_intents(new, then);
        }
        if starts_flush {
            let flush = self.storage.start(Work::FlushForIntents(now), |store, ticket, fx| store.flush(ticket, fx));
            self.replicas.intents.is_flushing = flush.is_ok();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WRITER: SessionId = SessionId(7);

    /// Returns true if the write needs a new intent.
    fn write(intents: &mut Intents, writer: SessionId, file: u64, now: Nanos) -> bool {
        let is_wanted = |entry: &Entry| entry.intent.covers(InodeId(file)) && entry.is_current(now);
        let is_new = intents.use_entry(writer, now, is_wanted).is_none();
        if is_new {
            intents.add(intents.choose(writer, InodeId(file), now), now);
        }
        is_new
    }

    #[test]
    fn many_files_need_few_intents_and_their_ranges_expire() {
        let mut intents = Intents::default();
        let added = (1..100_000).filter(|file| write(&mut intents, WRITER, *file, Nanos::ZERO)).count();
        assert!((SINGLE_FILES_MAX..SINGLE_FILES_MAX + 12).contains(&added), "{added}");
        for second in 1..=80 {
            write(&mut intents, WRITER, 99_999, Nanos::from_secs(second));
            intents.on_flushed(Nanos::from_secs(second));
        }
        assert_eq!(intents.list(), [Intent { writer: WRITER, file: InodeId(99_999), bits: 0 }]);
    }

    #[test]
    fn an_intent_that_was_used_during_the_flush_stays() {
        let mut intents = Intents::default();
        [1, 2].into_iter().for_each(|file| _ = write(&mut intents, WRITER, file, Nanos::ZERO));
        assert!(!write(&mut intents, WRITER, 2, IDLE_TIME + SWEEP_INTERVAL));
        intents.on_flushed(IDLE_TIME);
        assert_eq!(intents.list(), [Intent { writer: WRITER, file: InodeId(2), bits: 0 }]);
    }

    #[test]
    fn the_last_intent_covers_everything() {
        let mut intents = Intents::default();
        (1..=INTENTS_MAX as u64).for_each(|writer| _ = write(&mut intents, SessionId(writer), 1, Nanos::ZERO));
        assert!(intents.list().len() == INTENTS_MAX && intents.list().contains(&Intent::ANY));
    }
}
