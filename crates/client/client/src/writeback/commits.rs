//! Sends the batches to the leader, one at a time. They also acquire, renew and release the leases.

use super::acquisition::{UNSUPPORTED_BACKOFF, has_room};
use super::change_log::Record;
use super::content::NewFiles;
use super::credit::Credit;
use super::journal::Journal;
use super::losses::Losses;
use super::replay::Replay;
use super::tree::Tree;
use super::{Writeback, WritebackHandler};
use crate::session::CALL_RETRY_INTERVAL;
use host::node::Effects;
use std::collections::BTreeSet;
use types::{InodeId, Nanos};
use wire::directories::{BatchResult, DIRECTORY_LEASE_TERM, DirectoryMsg, InodeUpdate};
use wire::hello::Features;
use wire::names::ATTR_CACHE_TTL;

/// How often leases are renewed if there is nothing to commit.
const RENEW_INTERVAL: Nanos = Nanos::from_millis(700);
/// The kernel rounds its timeouts up to a clock tick.
const KERNEL_TICK: Nanos = Nanos::from_millis(50);
/// A release waits this long for the write-out of a logged file. The leader would revoke all leases after 30 s.
const LOGGED_CONTENT_WAIT: Nanos = Nanos::from_secs(10);

impl Writeback {
    /// When [`WritebackHandler::advance`] must be called next.
    pub fn deadline(&self, is_attached: bool, now: Nanos) -> Nanos {
        let lapse = if self.files.is_empty() || self.has_lapsed { Nanos::NEVER } else { self.valid_until };
        let send = match self.journal.sent_at {
            _ if !is_attached => Nanos::NEVER,
            Some(sent) => sent + CALL_RETRY_INTERVAL,
            None => self.next_batch_due(now),
        };
        let report = if is_attached { self.reports.deadline() } else { Nanos::NEVER };
        if self.has_progress { Nanos::ZERO } else { send.min(lapse).min(report).min(self.write_outs.retry_due()) }
    }
    fn next_batch_due(&self, now: Nanos) -> Nanos {
        let holds = !self.tree.directories.is_empty()
            || !self.files.is_empty()
            || self.replay.as_ref().is_some_and(Replay::is_writing);
        let has_release = !self.recalled.is_empty() && {
            // No further batch would hasten these.
            let sealed = self.files.sealed().filter_map(|ino| self.parent_of(ino));
            !self.recalled.is_subset(&sealed.chain(self.directories_being_written(now)).collect())
        };
        match self.acquisition.is_wanted() || has_release {
            true => Nanos::ZERO,
            false => self.journal.due().min(if holds { self.journal.renew_at } else { Nanos::NEVER }),
        }
    }
    fn parent_of(&self, ino: InodeId) -> Option<InodeId> {
        self.tree.nodes.get(&ino).map(|node| node.parent)
    }
    /// The directories whose release waits for the write-out of a logged file, because a replay would need their lease.
    fn directories_being_written(&self, now: Nanos) -> impl Iterator<Item = InodeId> {
        let is_awaited = move |ino: &InodeId| {
            self.write_outs.running_since(*ino).is_some_and(|at| now.since(at) < LOGGED_CONTENT_WAIT)
        };
        self.log.contents().filter(is_awaited).filter_map(|ino| self.parent_of(ino))
    }
}

impl WritebackHandler<'_> {
    /// Notices what has ended, and sends the batch that is due.
    pub fn advance(&mut self, fx: &mut Effects) {
        self.collect_written();
        if self.now() >= self.state.valid_until && !std::mem::replace(&mut self.state.has_lapsed, true) {
            self.drop_cached_content();
        }
        if !self.client.session.is_attached() {
            return;
        }
        self.state.reports.send_due(self.client.session, self.client.env.now(), fx);
        match self.state.journal.sent_at {
            Some(sent) if self.now().since(sent) >= CALL_RETRY_INTERVAL => self.send(fx),
            None if self.now() >= self.state.next_batch_due(self.now()) => {
                self.complete_next_batch();
                self.send(fx);
            }
            _ => {}
        }
    }
    /// Repeats the batch in flight for a leader that has just accepted the session.
    pub fn on_attached(&mut self, fx: &mut Effects) {
        if self.state.journal.sent_at.is_some() {
            self.send(fx);
        }
    }

    pub(super) fn seal(&mut self) {
        let mut contents = self.take_due_content();
        let Writeback { tree, journal, log, .. } = &mut *self.state;
        journal.seal(|ino| Some(InodeUpdate { content: contents.remove(&ino), ..tree.nodes.get(&ino)?.update() }));
        journal.sealed().next_back().into_iter().for_each(|batch| log.push(|| Record::Sealed(batch.clone())));
    }

    /// Adds the changes of leases to the batch that is about to be sent for the first time.
    fn complete_next_batch(&mut self) {
        let now = self.now();
        if self.state.journal.first().is_none() {
            self.seal();
        }
        if self.state.replay.is_some() {
            return;
        }
        self.recall_excess();
        let (release, acquire) = (self.take_releases(), self.take_requests());
        let state = &mut *self.state;
        let is_cached =
            release.iter().filter_map(|ino| state.tree.directories.get(ino)).any(|d| now < d.idle_at + KERNEL_TICK);
        if is_cached {
            self.attr_cache.assume_all_cached(now + ATTR_CACHE_TTL);
        }
        // The new range replaces the old one, so no later batch may use that.
        let is_last = state.journal.newest() <= state.journal.committed() + 1;
        let reserves_inodes = is_last && state.inodes.0 >= state.inodes.1;
        if let Some(batch) = state.journal.first() {
            (batch.release, batch.is_cached, batch.acquire, batch.reserves_inodes) =
                (release, is_cached, acquire, reserves_inodes);
        }
    }
    /// Gives up the least recently changed directories if there are too many inodes in memory.
    fn recall_excess(&mut self) {
        let Writeback { tree, recalled, .. } = &mut *self.state;
        if recalled.is_empty() && !has_room(tree) {
            let mut by_age: Vec<_> =
                tree.directories.iter().map(|(ino, directory)| (directory.idle_at, *ino)).collect();
            by_age.sort_unstable();
            recalled.extend(by_age.iter().take(by_age.len().div_ceil(4)).map(|(_, ino)| *ino));
        }
    }
    /// Returns the recalled and the idle directories that the next batch can release, and stops using them.
    fn take_releases(&mut self) -> Vec<InodeId> {
        let (now, rules) = (self.now(), *self.client.env.rules());
        let with_files = self.state.files.inodes().filter_map(|ino| self.state.parent_of(ino));
        let with_content: BTreeSet<InodeId> = with_files.chain(self.state.directories_being_written(now)).collect();
        let Writeback { tree, files, write_outs, journal, recalled, log, .. } = &mut *self.state;
        // If the client fails before its content is written, the revocation of its leases logs an event.
        let is_written = files.is_written_upto(u64::MAX) && !write_outs.has_stalled();
        let is_idle = |(ino, directory): (&InodeId, &super::tree::Directory)| {
            (now >= directory.idle_at + KERNEL_TICK && is_written).then_some(*ino)
        };
        let mut release: BTreeSet<InodeId> =
            tree.directories.iter().filter_map(is_idle).chain(recalled.iter().copied()).collect();
        release.retain(|ino| {
            (tree.nodes.get(ino).is_none_or(|node| node.batch <= journal.committed() + 1)
                || !rules.releases_follow_changes)
                && (!with_content.contains(ino) || !rules.releases_follow_content)
        });
        for ino in &release {
            recalled.remove(ino);
            tree.directories.entry(*ino).and_modify(|directory| directory.is_released = true);
        }
        if !release.is_empty() {
            let uncovered = Vec::from_iter(log.contents().filter(|ino| tree.covered_by_name(*ino).is_none()));
            uncovered.into_iter().for_each(|ino| log.forget_content(ino));
        }
        release.into_iter().collect()
    }
    fn send(&mut self, fx: &mut Effects) {
        let (now, session) = (self.now(), self.client.session.id());
        let Some(batch) = self.state.journal.first().cloned() else { return };
        if !self.client.session.leader_supports(Features::DIRECTORY_LEASES) {
            return self.on_unsupported();
        }
        self.state.journal.sent_at = Some(now);
        self.client.session.send_message(DirectoryMsg::Batch { session, stamp: now.0, batch }.into(), now, fx);
    }

    pub fn on_message(&mut self, message: DirectoryMsg) {
        match message {
            DirectoryMsg::Recall { directories } if self.state.is_enabled && self.state.replay.is_none() => {
                self.state.recalled.extend(directories)
            }
            DirectoryMsg::LostOk { number } => {
                self.state.reports.on_confirmed(number, self.client.env.now());
                self.state.has_progress = true;
            }
            DirectoryMsg::Reply { session, term, epoch, number, stamp, result }
                if session == self.client.session.id()
                    && self.client.session.is_attached_in(term)
                    && self.state.journal.is_in_flight(epoch, number) =>
            {
                self.on_reply(Nanos(stamp), result)
            }
            _ => {}
        }
    }
    fn on_reply(&mut self, sent: Nanos, result: BatchResult) {
        let (granted, inodes, credit) = match result {
            BatchResult::Committed { granted, inodes, credit } => (granted, inodes, credit),
            BatchResult::Revoked { epoch, committed } => {
                return self.lose_leases(committed, Journal::resume(epoch, committed));
            }
            BatchResult::LevelTooLow => return self.on_unsupported(),
        };
        let (now, state) = (self.now(), &mut *self.state);
        let done = state.journal.on_committed();
        state.log.push(|| Record::Committed);
        state.valid_until = state.valid_until.max(sent + DIRECTORY_LEASE_TERM);
        state.journal.renew_at = sent + RENEW_INTERVAL;
        state.has_lapsed &= now >= state.valid_until;
        // An older leader reserves nothing.
        let bytes = if self.client.session.leader_supports(Features::RESERVED_SPACE) { credit } else { 0 };
        (state.credit, state.has_progress) = (Credit { bytes, requested_at: sent }, true);
        (state.stats.batches, state.stats.is_unsupported) = (state.stats.batches + 1, false);
        if done.batch.reserves_inodes {
            state.inodes = inodes;
        }
        self.client.data.contact.confirm(sent, self.client.env);
        for directory in done.batch.release {
            self.state.tree.remove_directory(directory);
            self.client.calls.note_write_lease_ended(directory);
            self.attr_cache.next_generation();
        }
        done.inodes.into_iter().for_each(|ino| self.forget_if_removed(ino));
        for ino in done.discards {
            self.client.with_file(ino, |file| file.discard());
        }
        // In a replay, this may be the reply to the killed client's request.
        if self.state.replay.is_none() {
            self.on_granted(granted);
        }
        if done.batch.updates.is_empty() {
            self.retry_handovers();
        }
        self.request_file_leases(done.batch.number);
    }

    /// No lease can be held on such a cluster, so the batch has only asked for some.
    fn on_unsupported(&mut self) {
        self.state.stats.is_unsupported = true;
        self.state.acquisition.paused_until = self.now() + UNSUPPORTED_BACKOFF;
        self.lose_leases(self.state.journal.committed(), Journal::default());
    }
    pub fn on_session_lost(&mut self) {
        if self.state.is_enabled {
            self.state.replay.iter_mut().for_each(Replay::on_session_lost);
            // The leader does not know about these if their directories have been released.
            self.collect_written();
            self.state
                .write_outs
                .names()
                .for_each(|(_, ino)| self.state.reports.add(ino, false, self.client.env.now()));
            self.lose_leases(self.state.journal.committed(), Journal::default());
        }
    }
    /// Drops everything after the leases have ended with the batch `committed`.
    fn lose_leases(&mut self, committed: u64, journal: Journal) {
        self.drop_cached_content();
        let state = &mut *self.state;
        let (tree, files): (Tree, NewFiles) = (std::mem::take(&mut state.tree), std::mem::take(&mut state.files));
        let write_outs = &state.write_outs;
        let is_lost = |ino: &InodeId| {
            files.has_content(*ino)
                || write_outs.contains(*ino)
                || tree.nodes.get(ino).is_some_and(|n| n.batch > committed)
        };
        // A file that is being written out may be in a directory that has been released.
        let writing = write_outs.names().map(|(_, ino)| ino);
        let lost: Vec<InodeId> = tree.nodes.keys().copied().filter(is_lost).chain(writing).collect();
        let has_lost = state.replay.as_mut().is_some_and(Replay::on_leases_lost) || !lost.is_empty();
        if has_lost {
            state.stats.losses += 1;
            state.losses.record_names(tree.names_of(|ino| is_lost(&ino) && !tree.directories.contains_key(&ino)));
            state.losses.record_names(write_outs.names());
        }
        if has_lost && self.client.env.rules().lost_changes_reported {
            state.losses.record(lost, Losses::ERROR);
        }
        state.acquisition.reset();
        state.log.reset();
        (state.journal, state.recalled, state.inodes) = (journal, BTreeSet::new(), Default::default());
        (state.valid_until, state.credit, state.has_progress) = (Nanos::ZERO, Credit::default(), true);
        self.attr_cache.next_generation();
        self.abandon_write_outs();
        self.fail_dependent_waiters(has_lost);
    }
}
