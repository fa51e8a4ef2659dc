//! Finds, creates and releases the state of files, and handles the inputs and timers that concern many files.

use super::step::FollowUp;
use super::{DataPath, File, FileHandler, Files};
use crate::calls::Calls;
use crate::env::Env;
use crate::event::Event;
use crate::operations::Operations;
use crate::session::Session;
use host::node::Effects;
use types::{ChunkId, CsId, InodeId, LeaseEpoch, Nanos};
use wire::ReplicaReply;
use wire::details::LeaseTerms;
use wire::meta::Grant;

/// Delay added between timer scans for each file with a pending timer.
const SCAN_DELAY_PER_FILE: Nanos = Nanos(10_000);
/// Number of file steps after which the client turns to other work.
const STEPS_PER_TURN: usize = 64;

/// Routes inputs to the files that they concern.
pub(crate) struct FilesHandler<'a> {
    pub files: &'a mut Files,
    pub data: &'a mut DataPath,
    pub session: &'a mut Session,
    pub calls: &'a mut Calls,
    pub ops: &'a mut Operations,
    pub env: &'a mut Env,
}

impl FilesHandler<'_> {
    /// Handles an input for a file, if the client has any state of it.
    pub fn with_file<R>(&mut self, ino: InodeId, input: impl FnOnce(&mut FileHandler) -> R) -> Option<R> {
        let FilesHandler { files, data, session, calls, ops, env } = self;
        Some(FileHandler { file: files.table.get_mut(&ino)?, data, session, calls, ops, env }.handle(input))
    }
    /// Handles an input for a file, and creates its state if necessary.
    pub fn with_opened_file<R>(&mut self, ino: InodeId, input: impl FnOnce(&mut FileHandler) -> R) -> R {
        let FilesHandler { files, data, session, calls, ops, env } = self;
        let file = files.table.entry(ino).or_insert_with(|| File::new(ino, files.released_upto, env));
        FileHandler { file, data, session, calls, ops, env }.handle(input)
    }
    /// Handles a reply that ends or requeues an operation, even if the file has been closed since the request. Its
    /// state is then kept only if the operation needs it.
    pub fn with_replied_file(&mut self, ino: InodeId, input: impl FnOnce(&mut FileHandler)) {
        let was_released = self.files.get(ino).is_none();
        self.with_opened_file(ino, input);
        if was_released && !self.files.get(ino).is_some_and(File::has_pending_ops) {
            self.release(ino);
        }
    }
    pub fn with_all_files(&mut self, mut input: impl FnMut(&mut FileHandler)) {
        let FilesHandler { files, data, session, calls, ops, env } = self;
        for file in files.table.values_mut() {
            FileHandler { file, data, session, calls, ops, env }.handle(&mut input);
        }
    }
    /// Handles an input for a fetch.
    pub fn with_file_of_fetch(&mut self, id: u64, input: impl FnOnce(&mut FileHandler)) {
        if let Some(ino) = self.data.fetches.file_of(id) {
            self.with_file(ino, input);
        }
    }
    /// Handles an input for a mapped chunk, whose index in the file is passed along.
    pub fn with_file_of_chunk(&mut self, chunk: ChunkId, input: impl FnOnce(&mut FileHandler, u32)) {
        if let Some((ino, index)) = self.data.servers.locate(chunk) {
            self.with_file(ino, |file| input(file, index));
        }
    }
    fn release(&mut self, ino: InodeId) {
        let Some(file) = self.files.table.remove(&ino) else { return };
        file.check_released();
        self.files.released_upto = self.files.released_upto.max(file.lease.ignores_grants_upto());
        self.files.timed.remove(&ino);
        self.data.schedule.note_synced(ino);
        self.data.writes.on_file_released(ino);
    }

    /// Advances the files whose state has changed, and updates whether they need timer processing.
    pub fn run_steps(&mut self, fx: &mut Effects) {
        for _ in 0..STEPS_PER_TURN {
            let Some(ino) = self.env.next_runnable() else { break };
            match self.with_file(ino, |file| file.step(fx)) {
                Some(FollowUp::None) | None => {}
                Some(FollowUp::WriteOut(oldest)) => {
                    self.with_file(oldest, |file| file.writer().write_out());
                    self.with_file(ino, |file| file.issue_and_read(fx));
                }
                Some(FollowUp::Release) => self.release(ino),
            }
            let is_proxy = self.env.config().is_write_proxy();
            if self.files.get(ino).is_some_and(|file| !file.is_idle() || (is_proxy && file.lease.current().is_some())) {
                self.files.timed.insert(ino);
            } else {
                self.files.timed.remove(&ino);
            }
        }
    }
    /// Runs the timers of the files' chunks and leases, if they are due.
    pub fn tick_files(&mut self, fx: &mut Effects) {
        if self.env.now() < self.files.timers_due {
            return;
        }
        self.with_timed_files(|file| file.chunks().tick(fx));
        self.tick_leases(fx);
        // A flush of all files can make this set very large. Throttle the scans to a small share of the time.
        self.files.timers_due = self.env.now() + Nanos(SCAN_DELAY_PER_FILE.0 * self.files.timed.len() as u64);
    }
    pub fn tick_leases(&mut self, fx: &mut Effects) {
        self.with_timed_files(|file| file.tick(fx));
    }
    fn with_timed_files(&mut self, mut input: impl FnMut(&mut FileHandler)) {
        let FilesHandler { files, data, session, calls, ops, env } = self;
        for ino in &files.timed {
            if let Some(file) = files.table.get_mut(ino) {
                FileHandler { file, data, session, calls, ops, env }.handle(&mut input);
            }
        }
    }
    pub fn tick_fetches(&mut self, fx: &mut Effects) {
        let hedge_delay = self.data.fetches.hedge_delay();
        for id in self.data.fetches.sent() {
            self.with_file_of_fetch(id, |file| file.drive_fetch(fx, |fetcher, fx| fetcher.tick(id, hedge_delay, fx)));
        }
    }
    /// Writes out the files that have been dirty for `buffer_age`.
    pub fn tick_buffers(&mut self) {
        for ino in self.data.writes.pool().overdue(self.env.now()) {
            self.with_file(ino, |file| file.writer().write_out_overdue());
        }
    }

    /// Handles the common part of a replica's reply: read lease, progress and refusal.
    pub fn on_replica_reply(&mut self, cs: CsId, reply: &ReplicaReply, fx: &mut Effects) {
        self.data.servers.note_reply(cs, reply, self.env.now());
        self.with_file_of_chunk(reply.chunk, |file, index| file.drive_chunks(|c| c.on_reply(index, cs, reply, fx)));
    }
    /// Handles a broken connection to a chunk server. `is_down` means that the leader knows the server to be down.
    pub fn on_server_reset(&mut self, cs: CsId, is_down: bool, fx: &mut Effects) {
        self.data.servers.reset(cs);
        self.with_all_files(|file| file.chunks().on_server_reset(cs, is_down, fx));
        for id in self.data.fetches.waiting_for(cs) {
            self.with_file_of_fetch(id, |file| file.fetcher().on_server_reset(id, fx));
        }
    }

    /// Handles a grant, if it is for this session and incarnation (L8).
    pub fn on_grant(&mut self, grant: Grant, terms: LeaseTerms, fx: &mut Effects) {
        let is_stale = self.session.is_stale_term(grant.epoch.term(), self.env.rules());
        if (grant.session, grant.incarnation) != self.session.identity() {
            return;
        }
        self.with_opened_file(grant.ino, |file| match is_stale {
            true => file.on_grant_of_earlier_term(grant.epoch, fx),
            false => file.on_grant(grant, terms, fx),
        });
    }
    pub fn on_revoked(&mut self, ino: InodeId, epoch: LeaseEpoch, fx: &mut Effects) {
        let was_held = self.with_opened_file(ino, |file| file.on_revoked(epoch, fx));
        self.files.revocations += u64::from(was_held);
    }
    /// Records that the front end caches a file's content. If it must not, it gets [`Event::Lost`] at once.
    pub fn mark_cached(&mut self, ino: InodeId) {
        if self.with_file(ino, |file| file.mark_cached()) != Some(true) {
            self.env.notify(Event::Lost { ino });
        }
        self.env.resume(ino);
    }
    /// Returns the leases from earlier terms if they make read leases unusable. They are requested again as needed.
    pub fn return_old_leases(&mut self, fx: &mut Effects) {
        if !self.session.has_unsettled_fences() {
            return; // The common case, which must not scan all files.
        }
        let mut given_up = Vec::new();
        self.with_all_files(|file| given_up.extend(file.give_up_if_unreadable(fx).then(|| file.ino())));
        self.files.timed.extend(given_up);
    }
    pub fn close_all(&mut self) {
        self.with_all_files(|file| file.close());
        self.files.timed.extend(self.files.table.keys());
    }
    /// Drops all leases after the session has ended.
    pub fn on_session_lost(&mut self) {
        self.files.released_upto = LeaseEpoch::NONE;
        self.with_all_files(|file| file.on_session_lost());
    }
}

impl FileHandler<'_> {
    /// Every input for a file passes through here.
    fn handle<R>(mut self, input: impl FnOnce(&mut FileHandler) -> R) -> R {
        let result = input(&mut self);
        self.note_served();
        self.file.check_invariants();
        result
    }
}
