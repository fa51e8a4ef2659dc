//! One step of a file: request a lease, run the queued operations under it, or prepare its return.

use super::FileHandler;
use crate::chunks::POSITION_TIMEOUT;
use crate::fetch::UNRESPONSIVE_TIMEOUT;
use crate::lease::LEASE_TIME_SLICE;
use crate::read::Missing;
use host::node::Effects;
use types::InodeId;
use wire::LeaseKind;

/// What a step leaves to the table of files.
#[must_use]
pub(super) enum FollowUp {
    None,
    /// The buffer pool is full. Write out this file, then continue with [`FileHandler::issue_and_read`].
    WriteOut(InodeId),
    /// The file is closed, and its state is no longer needed.
    Release,
}

impl FileHandler<'_> {
    pub(super) fn step(&mut self, fx: &mut Effects) -> FollowUp {
        if self.file.lease.is_returning() {
            FollowUp::None
        } else if self.file.lease.kind() == LeaseKind::None {
            self.step_without_lease(fx)
        } else if self.should_drain() {
            self.drain(fx)
        } else {
            self.request_lease();
            self.run_operations(fx)
        }
    }
    /// Forwards operations to the write proxy, requests the lease that they need, or finishes closing the file.
    fn step_without_lease(&mut self, fx: &mut Effects) -> FollowUp {
        let file = &mut *self.file;
        file.lease.clear_recall();
        if file.share.is_active() {
            if self.share().forward(fx) {
                let has_pending = self.file.has_pending_ops();
                self.share().leave_if_done(has_pending);
            }
        } else if file.lease.is_closing() && file.lease_needed() == LeaseKind::None && !file.lease.is_requested() {
            file.lease.end_close();
            self.ops.finish_closes(file.lease.ino(), self.env.now());
            if !file.must_outlive_close() {
                return FollowUp::Release;
            }
            file.lease.set_closes_after_flush(self.data.schedule.is_periodic() && !file.unflushed.is_empty());
        } else {
            self.request_lease();
        }
        FollowUp::None
    }
    /// Requests a stronger lease than the current one if that is needed.
    fn request_lease(&mut self) {
        let (needed, lease) = (self.file.lease_needed(), &mut self.file.lease);
        if lease.kind() < needed && !lease.is_requested() {
            lease.request(needed, self.file.writes.can_forward(), self.calls, self.env);
        }
    }

    fn run_operations(&mut self, fx: &mut Effects) -> FollowUp {
        // In-doubt writes are resolved first, unless their chunks wait for servers.
        if self.file.writes.has_in_doubt() {
            self.writer().investigate_in_doubt(fx);
            if !self.file.writes.has_in_doubt() || !self.writer().may_overtake_in_doubt() {
                return FollowUp::None;
            }
        }
        if let Some(oldest) = self.writer().start_changes(fx) {
            return FollowUp::WriteOut(oldest);
        }
        self.issue_and_read(fx);
        FollowUp::None
    }
    /// Issues the changes that have started, and then the reads.
    pub(super) fn issue_and_read(&mut self, fx: &mut Effects) {
        self.writer().issue_changes(fx);
        match self.reader().start_reads() {
            Ok(()) => self.send_stalled(true, fx),
            Err(Missing::Location) => _ = self.writer().ensure_location_known(),
            Err(Missing::Confirmation) => self.chunks().request_confirmation(fx),
        }
    }
    /// Sends the stalled fetches of partial writes, and with `sends_reads` those of applications too.
    fn send_stalled(&mut self, mut sends_reads: bool, fx: &mut Effects) {
        for id in self.file.stalled.ids() {
            // Once the window has refused one read, later ones must not overtake it.
            sends_reads = sends_reads && self.data.fetches.admits(self.ino(), self.env.rules());
            let Some((purpose, range)) = self.data.fetches.get(id) else { continue };
            if purpose.ticket().is_none() || (sends_reads && !self.file.writes.has_unissued_in(range)) {
                self.drive_fetch(fx, |fetcher, fx| fetcher.try_send(id, fx));
            }
        }
    }

    fn should_drain(&mut self) -> bool {
        if !self.file.lease.is_recalled() && !self.file.lease.is_closing() {
            return false;
        }
        if self.writer().is_return_blocked() {
            self.file.lease.postpone_drain();
            return false;
        }
        let file = &mut *self.file;
        let mut pending = file.lease_for_pending_ops();
        if pending == LeaseKind::None && self.data.fetches.has_any_for(file.lease.ino()) {
            // A read in flight would restart under the next lease, possibly at an unresponsive member.
            pending = LeaseKind::Read;
        }
        // Allow extra time for a position query or a stage to finish. Otherwise no lease would ever last long enough to
        // make progress.
        let is_preparing = file.chunks.is_querying_positions() || file.writes.has_stage();
        let time_slice = if self.data.fetches.awaits_read_leases(file.lease.ino()) {
            // The same holds for a read that must wait for a dead member until it can report it.
            UNRESPONSIVE_TIMEOUT + POSITION_TIMEOUT
        } else if is_preparing {
            POSITION_TIMEOUT + POSITION_TIMEOUT
        } else {
            LEASE_TIME_SLICE
        };
        file.lease.should_drain(pending, time_slice, self.env)
    }
    /// Prepares to return the lease: the front end drops its cache and acknowledged writes are written out first.
    fn drain(&mut self, fx: &mut Effects) -> FollowUp {
        if !self.revoke_cached_pages() || self.file.writes.has_in_doubt() {
            return self.run_operations(fx);
        }
        self.send_stalled(false, fx); // Write-outs may be waiting for them.
        if self.writer().drain(fx)
            && self.ensure_flushed_for_return()
            && !self.file.chunks.awaits_joiner(self.env.now())
        {
            self.return_lease(fx);
        }
        FollowUp::None
    }

    /// Runs the timers of the lease, the share and the joins.
    pub(super) fn tick(&mut self, fx: &mut Effects) {
        if self.file.lease.is_return_overdue(self.env.now()) {
            self.send_return(fx);
        }
        self.share().tick();
        if self.env.config().is_write_proxy() {
            self.data.proxy.release_if_unshared(&mut self.file.lease, self.env);
        }
        // The leader continues the joins of a lease that is about to be returned.
        if !self.file.lease.is_recalled() || self.writer().is_return_blocked() {
            self.chunks().drive_joins(fx);
        }
        self.file.lease.expire_request(self.calls, self.env.now());
        self.resume();
    }
}
