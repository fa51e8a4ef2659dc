//! Adds, removes, renames and replaces the volumes of a mirror.
//!
//! A new volume is *joining* until the copy has one of its snapshots. Its stream uses only the time between the transfers of the
//! other volumes. The copy changes its own list of volumes together with its recovery point, so it can be promoted at any time.

use crate::sender::plan;
use crate::{Mirror, Point, Refusal, Role, Side, Site, Volume, member};

impl<S: Site> Side<S> {
    /// Changes the members of a primary, unless the peer refuses that. The added ones must have their volumes already.
    pub fn change_members(&mut self, added: &[String], removed: &[String]) -> Result<(), S::Error> {
        self.settle()?;
        if !self.mirror.is_primary() {
            return Err(Refusal::NotPrimary.into());
        }
        let mut next = self.present_members()?;
        let is_kept = |own: &String| removed.iter().all(|other| member::slot(other) != member::slot(own));
        next.volumes.retain(is_kept);
        next.joining.retain(is_kept);
        next.joining.extend_from_slice(added);
        self.propose(next)
    }

    /// Follows the deletions, replacements and new names of a primary's volumes.
    pub(crate) fn follow_volumes(&mut self) -> Result<(), S::Error> {
        let next = self.present_members()?;
        if next.all_members().next().is_none() {
            return Err(Refusal::Missing(self.mirror.name_of(&self.mirror.volumes[0]).into()).into());
        } else if next != self.mirror {
            self.propose(next)?;
        }
        self.follow_names()
    }

    /// Records the replacements without the peer, so that a failback preserves their content too.
    pub(crate) fn follow_replacements(&mut self) -> Result<(), S::Error> {
        let mut next = self.mirror.clone();
        for own in next.volumes.iter_mut().chain(&mut next.joining) {
            if let Some(present) = self.site.member_in_slot(own)? {
                *own = present;
            }
        }
        next.volumes.sort();
        self.update(|mirror| *mirror = next)
    }

    pub(crate) fn follow_names(&mut self) -> Result<(), S::Error> {
        let names = self.site.source_names()?;
        self.update(|mirror| mirror.set_names(&names))
    }

    /// Returns the record with the members that have a volume now.
    fn present_members(&mut self) -> Result<Mirror, S::Error> {
        let mut next = self.mirror.clone();
        for list in [&mut next.volumes, &mut next.joining] {
            for old in std::mem::take(list) {
                list.extend(self.site.member_in_slot(&old)?);
            }
        }
        Ok(next)
    }

    /// The peer is asked first, so that a refusal leaves the mirror as it is.
    fn propose(&mut self, mut next: Mirror) -> Result<(), S::Error> {
        if next.volumes.is_empty() {
            next.volumes = std::mem::take(&mut next.joining);
        }
        next.volumes.sort();
        next.joining.sort();
        Mirror::check_members(&next.volumes, &next.joining)?;
        let is_gone = |old: &&String| next.all_members().all(|new| new != *old);
        next.leaving = self.mirror.all_members().filter(is_gone).cloned().collect();
        self.open_as(&next)?;
        self.update(|mirror| *mirror = next)?;
        self.dismiss_leaving()
    }

    /// Includes in the next point those joining volumes that have arrived. Returns whether there are any.
    pub(crate) fn admit_arrived(&mut self, joining_copies: &[Volume]) -> Result<bool, S::Error> {
        let mut arrived = Vec::new();
        for (name, copy) in self.mirror.joining.clone().into_iter().zip(joining_copies) {
            if self.source(&name)?.has_common_snapshot(copy) {
                arrived.push(name);
            }
        }
        self.update(|mirror| {
            mirror.joining.retain(|name| !arrived.contains(name));
            mirror.volumes.extend_from_slice(&arrived);
            mirror.volumes.sort();
        })?;
        Ok(!arrived.is_empty())
    }

    /// Continues the first streams of the joining volumes. Returns false if the next point has become due before their end.
    pub(crate) fn send_joining(&mut self) -> Result<bool, S::Error> {
        let (_, copies) = self.open_as(&self.mirror.clone())?;
        for (name, copy) in self.mirror.joining.clone().into_iter().zip(copies) {
            let mut own = self.source(&name)?;
            if own.has_common_snapshot(&copy) {
                continue;
            }
            let mut point = copy.partial.map(|partial| crate::Snapshot::point_of(partial.snapshot));
            if point.and_then(|id| own.at(Point { id, time: 0 })).is_none() {
                self.prune(&[(name.clone(), own)], |_| false)?;
                point = Some(self.take_point_of(std::slice::from_ref(&name))?.id);
                own = self.source(&name)?;
            }
            let target = point.and_then(|id| own.at(Point { id, time: 0 }));
            let target = target.ok_or_else(|| Refusal::Damaged(self.mirror.name_of(&name).into()))?;
            if let Some(transfer) = plan(&name, &own, &copy, target)
                && !self.site.send_until_due(transfer)?
            {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Makes ordinary volumes of the members that have left.
    pub(crate) fn dismiss_leaving(&mut self) -> Result<(), S::Error> {
        if self.mirror.leaving.is_empty() {
            return Ok(());
        }
        for name in self.mirror.leaving.clone() {
            self.site.dismiss(&name)?;
        }
        self.update(|mirror| {
            mirror.leaving.clear();
            mirror.set_names(&Default::default());
        })
    }

    /// Gives up the joining volumes, before a change of the role.
    pub(crate) fn dismiss_joining(&mut self) -> Result<(), S::Error> {
        self.update(|mirror| mirror.leaving.append(&mut mirror.joining))?;
        self.dismiss_leaving()
    }

    pub(crate) fn rename_copies(&mut self) -> Result<(), S::Error> {
        if self.mirror.role == Role::Copy { self.site.rename_copies() } else { Ok(()) }
    }
}
