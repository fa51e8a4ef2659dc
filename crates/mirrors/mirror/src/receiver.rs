//! Checks and applies the requests of the peer. No request reads a volume or changes a primary.

use crate::{
    Found, Mirror, Offer, Partial, Point, Refusal, Reply, Request, Role, Rules, Side, Site, Snapshot, Transfer, Volume,
    member,
};

/// Whether a peer with these patterns may create a volume with this name.
pub fn is_in_scope(scope: &[String], name: &str) -> bool {
    scope.iter().any(|pattern| wire::access::matches(pattern, name))
}

impl Offer {
    /// Returns the record for a new copy. `scope` has the patterns of the volumes that the peer may create.
    pub fn new_copy(&self, peer: &str, scope: &[String], restore: u64, now: u64) -> Result<Mirror, Refusal> {
        let mirror = Mirror::new(self.id, peer, self.volumes.clone(), self.settings, restore, now)?;
        let mut names = self.volumes.iter().map(|name| member::first_name(name));
        match names.find(|name| !is_in_scope(scope, name)) {
            Some(name) => Err(Refusal::OutOfScope(name.into())),
            None => Ok(Mirror { role: Role::Copy, generation: Some(self.generation), ..mirror }),
        }
    }
}

impl Mirror {
    /// Decides on the first request of a connection, and returns its reply if there is nothing to do. A receiver also calls this
    /// before it takes the lock, so that two senders never wait for each other.
    pub fn admit(&self, peer: &str, request: &Request, restore: u64, rules: Rules) -> Result<Option<Reply>, Refusal> {
        let (offer, joining) = match request {
            Request::HandOver { offer, .. } => (offer, &[][..]),
            _ => request.opening().ok_or(Refusal::Unexpected)?,
        };
        offer.settings.check()?;
        Mirror::check_members(&offer.volumes, joining)?;
        if (self.id, self.peer.as_str()) != (offer.id, peer) {
            return Err(Refusal::NameTaken);
        } else if self.is_held(restore) && rules.restores_hold {
            return Err(Refusal::Held);
        }
        let is_expected = match (self.role, request) {
            (_, Request::HandOver { next, .. }) if self.generation == Some(*next) => return Ok(Some(Reply::Done)),
            (Role::Primary | Role::Changing, _) => return Err(Refusal::BothPrimary),
            (Role::HandingOver(next), _) => offer.generation == next,
            (Role::Copy, _) => self.generation.is_none_or(|own| own == offer.generation),
        };
        if is_expected || !rules.generations_must_match { Ok(None) } else { Err(Refusal::OtherGeneration) }
    }
}

impl<S: Site> Side<S> {
    /// Handles a request from the peer with this name.
    pub fn handle(&mut self, peer: &str, request: &Request) -> Result<Option<Reply>, S::Error> {
        let needs_admission = self.offered.is_none() || !matches!(request, Request::Transfer(_) | Request::Commit(_));
        if needs_admission && let Some(reply) = self.mirror.admit(peer, request, self.site.restore(), self.rules)? {
            return Ok(Some(reply));
        }
        match request {
            Request::Open(offer) => return self.accept(offer, &[]).map(Some),
            Request::OpenWithJoining { offer, joining } => return self.accept(offer, joining).map(Some),
            Request::Transfer(transfer) => return self.receive(transfer).map(|()| None),
            Request::Commit(point) => self.commit(*point)?,
            Request::HandOver { point, next, .. } => self.take_over(*point, *next)?,
        }
        Ok(Some(Reply::Done))
    }

    /// Returns `None` for a volume that has yet to be created.
    fn copy(&mut self, name: &str) -> Result<Option<Volume>, S::Error> {
        let volume = self.mirror.name_of(name).into();
        match self.site.inspect(name)? {
            Found::Nothing => Ok(None),
            Found::Member(volume) if volume.is_read_only => Ok(Some(volume)),
            // It was deleted during the failback, and has come back.
            Found::Member(_) => Err(Refusal::Writable(volume).into()),
            Found::Unrelated => Err(Refusal::Unrelated(volume).into()),
        }
    }

    fn copies(&mut self, members: Vec<String>) -> Result<Vec<(String, Volume)>, S::Error> {
        members.into_iter().map(|name| self.copy(&name).map(|copy| (name, copy.unwrap_or_default()))).collect()
    }

    /// Returns what this side has of a member that the peer offers.
    fn examine(&mut self, name: &String) -> Result<Volume, S::Error> {
        let is_known = self.mirror.all_members().any(|own| member::slot(own) == member::slot(name));
        if !is_known && !self.site.is_in_scope(member::first_name(name)) {
            return Err(Refusal::OutOfScope(member::first_name(name).into()).into());
        }
        // Its name has been taken since it was accepted. That stops only its own stream.
        if self.mirror.joining.contains(name) && self.site.inspect(name)? == Found::Unrelated {
            return Ok(Volume::default());
        }
        Ok(self.copy(name)?.unwrap_or_default())
    }

    fn accept(&mut self, offer: &Offer, joining: &[String]) -> Result<Reply, S::Error> {
        self.dismiss_leaving()?;
        // The primary records a change once it is accepted, so the commit must not be the first to refuse it.
        if offer.volumes != self.mirror.volumes {
            self.site.check_changeable()?;
        }
        let offered = offer.volumes.iter().chain(joining);
        let copies = offered.clone().map(|name| self.examine(name)).collect::<Result<_, _>>()?;
        self.update(|mirror| {
            (mirror.role, mirror.generation, mirror.settings) = (Role::Copy, Some(offer.generation), offer.settings);
            let new = Vec::from_iter(offered.filter(|name| !mirror.volumes.contains(name)).cloned());
            mirror.leaving = mirror.joining.iter().filter(|old| !new.contains(old)).cloned().collect();
            mirror.joining = new;
        })?;
        self.dismiss_leaving()?;
        self.offered = Some(offer.volumes.clone());
        Ok(Reply::Opened(copies))
    }

    fn receive(&mut self, transfer: &Transfer) -> Result<(), S::Error> {
        let Transfer { volume: ref name, snapshot, base, offset, .. } = *transfer;
        if self.mirror.all_members().all(|own| own != name) {
            return Err(Refusal::OutOfScope(name.clone()).into());
        }
        let found = self.copy(name)?;
        let (exists, copy) = (found.is_some(), found.unwrap_or_default());
        let has_start = offset == 0 || copy.partial == Some(Partial { snapshot, base, offset });
        if !has_start || base.is_some_and(|base| !copy.has(base)) || copy.has(snapshot) {
            return Err(Refusal::Changed(self.mirror.name_of(name).into()).into());
        }
        if copy.snapshots.iter().any(|damaged| damaged.uuid == snapshot) {
            self.site.delete_snapshot(name, snapshot)?;
        }
        if exists && offset == 0 && self.rules.receiver_reverts {
            // Each attempt that fails before its commit would otherwise leave one more snapshot.
            let mut abandoned = copy.after(self.mirror.recovery_point()).filter(|uuid| Some(*uuid) != base);
            abandoned.try_for_each(|uuid| self.site.delete_snapshot(name, uuid))?;
            self.site.revert(name, base)?;
        }
        self.site.receive(transfer)
    }

    fn commit(&mut self, point: Point) -> Result<(), S::Error> {
        let offered = self.offered.clone().ok_or(Refusal::Unexpected)?;
        let copies = self.copies(offered.clone())?;
        if let Some((name, _)) = copies.iter().find(|(_, copy)| copy.at(point).is_none()) {
            return Err(Refusal::Changed(self.mirror.name_of(name).into()).into());
        }
        let leaving = Vec::from_iter(self.mirror.volumes.iter().filter(|old| !offered.contains(old)).cloned());
        self.revert_leaving(&leaving)?;
        let names = self.site.source_names()?;
        self.update(|mirror| {
            (mirror.complete, mirror.undo) = (Some(point), None);
            mirror.joining.retain(|name| !offered.contains(name));
            mirror.volumes = offered;
            mirror.leaving = leaving;
            mirror.set_names(&names);
        })?;
        self.prune(&copies, |uuid| Snapshot::point_of(uuid) == point.id)?;
        self.rename_copies()?;
        self.dismiss_leaving()
    }

    /// A volume leaves with the content of its last complete point, although a later transfer may have begun.
    fn revert_leaving(&mut self, leaving: &[String]) -> Result<(), S::Error> {
        let Some(point) = self.mirror.recovery_point() else { return Ok(()) };
        for name in leaving {
            if let Found::Member(copy) = self.site.inspect(name)?
                && copy.is_read_only
                && copy.at(point).is_some()
            {
                self.revert_all(&[(name.clone(), copy)], point)?;
            }
        }
        Ok(())
    }

    fn take_over(&mut self, point: Point, next: u64) -> Result<(), S::Error> {
        let copies = self.copies(self.mirror.volumes.clone())?;
        if self.mirror.recovery_point() != Some(point) || !self.has_point(&copies, point) {
            return Err(Refusal::NoCompletePoint.into());
        }
        self.offered = None;
        self.revert_all(&copies, point)?;
        self.become_primary(next)
    }
}
