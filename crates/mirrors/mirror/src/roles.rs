//! Switch, promotion, failback and removal.

use crate::{Point, Refusal, Request, Role, Side, Site, Volume};

impl<S: Site> Side<S> {
    /// Exchanges the roles without loss. If it fails before the peer has everything, this side stays the primary.
    pub fn switch(&mut self) -> Result<(), S::Error> {
        if matches!(self.mirror.role, Role::HandingOver(_)) {
            return self.settle();
        }
        self.settle()?;
        if !self.mirror.is_primary() {
            return Err(Refusal::NotPrimary.into());
        }
        self.follow_volumes()?;
        self.finish_joining()?;
        self.while_changing(|side| match side.rules.switch_freezes_first {
            true => side.set_read_only(true).and_then(|()| side.send_present()),
            false => side.send_present().and_then(|()| side.set_read_only(true)),
        })?;
        let next = self.site.random()?;
        if self.rules.handover_is_recorded {
            self.update(|mirror| mirror.role = Role::HandingOver(next))?;
        }
        self.hand_over(next)
    }

    pub(crate) fn hand_over(&mut self, next: u64) -> Result<(), S::Error> {
        let point = self.mirror.complete.ok_or(Refusal::NoCompletePoint)?;
        self.site.call(Request::HandOver { offer: self.mirror.offer()?, point, next })?;
        self.update(|mirror| (mirror.role, mirror.generation, mirror.is_paused) = (Role::Copy, Some(next), false))
    }

    /// Makes this side the primary without the peer. A copy returns to its last complete point, which is the result.
    pub fn promote(&mut self) -> Result<Option<Point>, S::Error> {
        if self.mirror.is_primary() && !self.is_held() {
            self.thaw()?;
            return self.dismiss_leaving().map(|()| None);
        }
        let generation = self.site.random()?;
        let members = self.members()?;
        let point = self.complete_point(&members);
        if self.mirror.is_primary() {
            self.update(|mirror| mirror.complete = point)?;
            return self.become_primary(generation).map(|()| None);
        }
        let is_lost = self.is_held() || self.mirror.recovery_point().is_some();
        let point = point.ok_or(if is_lost { Refusal::LostPoint } else { Refusal::NoCompletePoint })?;
        if self.may_have_own_writes(&members) {
            self.preserve_doubtful(&members)?;
        }
        if self.rules.promotion_reverts {
            self.revert_all(&members, point)?;
        }
        self.become_primary(generation).map(|()| Some(point))
    }

    /// Like [`Self::promote`], but a copy keeps its present content if guests may have written it, or if it has no usable point.
    /// That content need not be from one instant.
    pub fn promote_as_is(&mut self) -> Result<Option<Point>, S::Error> {
        let members = self.members()?;
        let point = self.complete_point(&members);
        if self.mirror.is_primary() || point.is_some() && !self.may_have_own_writes(&members) {
            return self.promote();
        }
        let is_usable = |name: &String| members.iter().any(|(own, volume)| own == name && !volume.is_incomplete);
        // A volume that was deleted before a failback must not keep the others read-only. Nothing has been received since.
        let was_deleted = |name: &String| {
            self.mirror.generation.is_none() && !members.is_empty() && members.iter().all(|(own, _)| own != name)
        };
        if let Some(name) = self.mirror.volumes.iter().find(|name| !is_usable(name) && !was_deleted(name)) {
            return Err(Refusal::Incomplete(self.mirror.name_of(name).into()).into());
        }
        let generation = self.site.random()?;
        self.become_primary(generation)?;
        self.update(|mirror| mirror.complete = None).map(|()| None)
    }

    /// Makes this side a copy of whatever the peer has, after preserving its own content.
    pub fn fail_back(&mut self) -> Result<(), S::Error> {
        if self.mirror.is_primary() {
            self.follow_replacements()?;
        }
        let members = self.members()?;
        let mut undo = self.complete_point(&members);
        if self.mirror.is_primary() {
            self.follow_names()?;
            let is_usable =
                members.iter().filter(|(_, volume)| !volume.is_incomplete).count() == self.mirror.volumes.len();
            undo = self.while_changing(|side| {
                side.set_read_only(true)?;
                side.preserve(&members)?;
                // With this point, a promotion undoes a failback in the wrong cluster.
                if is_usable { side.take_point().map(Some) } else { Ok(undo) }
            })?;
        } else if self.may_have_own_writes(&members) {
            self.preserve_doubtful(&members)?;
        } else if self.mirror.generation.is_some() {
            undo.map_or(Ok(()), |point| self.revert_all(&members, point))?;
            self.preserve(&members)?;
        }
        // No snapshot preserves their content, so they must not become copies.
        self.dismiss_joining()?;
        let (restore, now) = (Some(self.site.restore()), self.site.now());
        self.update(|mirror| {
            (mirror.role, mirror.generation, mirror.restore) = (Role::Copy, None, restore);
            (mirror.complete, mirror.undo, mirror.pending) = (None, undo, None);
            (mirror.is_paused, mirror.created) = (false, now);
        })
    }

    /// Makes the volumes ordinary ones, before the record is deleted. Returns false if a copy could not return to a complete
    /// point. All volumes then keep their snapshots, and those that lack the point keep their content.
    pub fn release(&mut self) -> Result<bool, S::Error> {
        self.release_at(self.mirror.recovery_point())
    }

    /// Like [`Self::release`], but rolls nothing back. It thus works in a cluster that cannot write the volumes.
    pub fn release_as_is(&mut self) -> Result<bool, S::Error> {
        self.release_at(None)
    }

    fn release_at(&mut self, point: Option<Point>) -> Result<bool, S::Error> {
        self.rename_copies()?;
        self.dismiss_joining()?;
        let members = self.members()?;
        let point = point.filter(|_| !self.mirror.is_primary() && !self.may_have_own_writes(&members));
        if let Some(point) = point {
            let intact = Vec::from_iter(members.iter().filter(|(_, volume)| volume.at(point).is_some()).cloned());
            self.revert_all(&intact, point)?;
        }
        self.update(|mirror| mirror.restore = None)?;
        self.set_read_only(false)?;
        let is_consistent = self.mirror.is_primary()
            || point.is_some_and(|point| self.has_point(&members, point))
            || members.is_empty();
        self.prune(&members, |_| !is_consistent).map(|()| is_consistent)
    }

    fn complete_point(&self, members: &[(String, Volume)]) -> Option<Point> {
        self.mirror.recovery_point().filter(|point| self.has_point(members, *point))
    }

    /// A restored record may be from before a promotion, while the volumes have the writes from after it.
    fn may_have_own_writes(&self, members: &[(String, Volume)]) -> bool {
        self.is_held() || members.iter().any(|(_, volume)| !volume.is_read_only)
    }

    /// The mirror is held first, because a read-only volume no longer shows that guests have written it.
    fn preserve_doubtful(&mut self, members: &[(String, Volume)]) -> Result<(), S::Error> {
        self.update(|mirror| mirror.restore = None)?;
        self.set_read_only(true)?;
        self.preserve(members)
    }

    fn preserve(&mut self, members: &[(String, Volume)]) -> Result<(), S::Error> {
        let names = Vec::from_iter(members.iter().map(|(name, _)| name.clone()));
        if names.is_empty() || !self.rules.failback_preserves { Ok(()) } else { self.site.preserve(&names) }
    }

    pub(crate) fn revert_all(&mut self, members: &[(String, Volume)], point: Point) -> Result<(), S::Error> {
        // A later snapshot would keep every block that the rollback overwrites, and the cluster may be full.
        for (name, volume) in members {
            volume.after(Some(point)).try_for_each(|uuid| self.site.delete_snapshot(name, uuid))?;
        }
        members.iter().try_for_each(|(name, volume)| {
            self.site.revert(name, Some(volume.at(point).ok_or(Refusal::NoCompletePoint)?.uuid))
        })
    }

    /// The role is saved before any volume is writable, so that no later attempt reverts a guest's writes.
    pub(crate) fn become_primary(&mut self, generation: u64) -> Result<(), S::Error> {
        self.rename_copies()?;
        let (restore, now) = (Some(self.site.restore()), self.site.now());
        self.update(|mirror| {
            if !mirror.is_primary() {
                mirror.leaving.append(&mut mirror.joining);
            }
            // A pause from an earlier tenure would leave the new primary unprotected.
            mirror.is_paused &= mirror.is_primary();
            (mirror.role, mirror.generation, mirror.restore) = (Role::Changing, Some(generation), restore);
            (mirror.undo, mirror.pending, mirror.created) = (None, None, now);
        })?;
        self.thaw()?;
        self.dismiss_leaving()
    }

    /// Runs steps that make a primary's volumes read-only, and makes them writable again after a failure.
    fn while_changing<T>(&mut self, steps: impl FnOnce(&mut Self) -> Result<T, S::Error>) -> Result<T, S::Error> {
        self.update(|mirror| mirror.role = Role::Changing)?;
        // If the thaw fails too, the next holder of the lock repeats it.
        steps(self).inspect_err(|_| _ = self.thaw())
    }

    pub(crate) fn thaw(&mut self) -> Result<(), S::Error> {
        self.set_read_only(false)?;
        self.update(|mirror| mirror.role = Role::Primary)
    }

    fn set_read_only(&mut self, is_read_only: bool) -> Result<(), S::Error> {
        let mut others = self.members()?.into_iter().filter(|(_, volume)| volume.is_read_only != is_read_only);
        others.try_for_each(|(name, _)| self.site.set_read_only(&name, is_read_only))
    }
}
