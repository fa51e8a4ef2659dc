//! Checks and applies the requests of the peer. No request reads a volume or changes a primary.

use crate::{
    Found, Mirror, Offer, Partial, Point, Refusal, Reply, Request, Role, Rules, Side, Site, Snapshot, Transfer, Volume,
};

impl Offer {
    /// Returns the record for a new copy. `scope` has the patterns of the volumes that the peer may create.
    pub fn new_copy(&self, peer: &str, scope: &[String], restore: u64, now: u64) -> Result<Mirror, Refusal> {
        let mirror = Mirror::new(self.id, peer, self.volumes.clone(), self.settings, restore, now)?;
        match self.volumes.iter().find(|name| !scope.iter().any(|pattern| wire::access::matches(pattern, name))) {
            Some(name) => Err(Refusal::OutOfScope(name.clone())),
            None => Ok(Mirror { role: Role::Copy, generation: Some(self.generation), ..mirror }),
        }
    }
}

impl Mirror {
    /// Decides on the first request of a connection, and returns its reply if there is nothing to do. A receiver also calls this
    /// before it takes the lock, so that two senders never wait for each other.
    pub fn admit(&self, peer: &str, request: &Request, restore: u64, rules: Rules) -> Result<Option<Reply>, Refusal> {
        let (Request::Open(offer) | Request::HandOver { offer, .. }) = request else { return Err(Refusal::Unexpected) };
        offer.settings.check()?;
        if (self.id, self.peer.as_str(), &self.volumes) != (offer.id, peer, &offer.volumes) {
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
        let needs_admission = !self.is_open || matches!(request, Request::Open(_) | Request::HandOver { .. });
        if needs_admission && let Some(reply) = self.mirror.admit(peer, request, self.site.restore(), self.rules)? {
            return Ok(Some(reply));
        }
        match request {
            Request::Open(offer) => return self.accept(offer).map(Some),
            Request::Transfer(transfer) => return self.receive(transfer).map(|()| None),
            Request::Commit(point) => self.commit(*point)?,
            Request::HandOver { point, next, .. } => self.take_over(*point, *next)?,
        }
        Ok(Some(Reply::Done))
    }

    /// Returns `None` for a volume that has yet to be created.
    fn copy(&mut self, name: &str) -> Result<Option<Volume>, S::Error> {
        match self.site.inspect(name)? {
            Found::Nothing => Ok(None),
            Found::Member(volume) if volume.is_read_only => Ok(Some(volume)),
            // It was deleted or renamed during the failback, and has come back.
            Found::Member(_) => Err(Refusal::Writable(name.into()).into()),
            Found::Unrelated => Err(Refusal::Unrelated(name.into()).into()),
        }
    }

    fn copies(&mut self) -> Result<Vec<(String, Volume)>, S::Error> {
        let names = self.mirror.volumes.clone().into_iter();
        names.map(|name| self.copy(&name).map(|copy| (name, copy.unwrap_or_default()))).collect()
    }

    fn accept(&mut self, offer: &Offer) -> Result<Reply, S::Error> {
        let copies = self.copies()?;
        self.update(|mirror| {
            (mirror.role, mirror.generation, mirror.settings) = (Role::Copy, Some(offer.generation), offer.settings);
        })?;
        self.is_open = true;
        Ok(Reply::Opened(copies.into_iter().map(|(_, copy)| copy).collect()))
    }

    fn receive(&mut self, transfer: &Transfer) -> Result<(), S::Error> {
        let Transfer { volume: ref name, snapshot, base, offset, .. } = *transfer;
        if !self.mirror.volumes.contains(name) {
            return Err(Refusal::OutOfScope(name.clone()).into());
        }
        let found = self.copy(name)?;
        let (exists, copy) = (found.is_some(), found.unwrap_or_default());
        let has_start = offset == 0 || copy.partial == Some(Partial { snapshot, base, offset });
        if !has_start || base.is_some_and(|base| !copy.has(base)) || copy.has(snapshot) {
            return Err(Refusal::Changed(name.clone()).into());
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
        let copies = self.copies()?;
        if let Some((name, _)) = copies.iter().find(|(_, copy)| copy.at(point).is_none()) {
            return Err(Refusal::Changed(name.clone()).into());
        }
        self.update(|mirror| (mirror.complete, mirror.undo) = (Some(point), None))?;
        self.prune(&copies, |uuid| Snapshot::point_of(uuid) == point.id)
    }

    fn take_over(&mut self, point: Point, next: u64) -> Result<(), S::Error> {
        let copies = self.copies()?;
        if self.mirror.recovery_point() != Some(point) || !self.has_point(&copies, point) {
            return Err(Refusal::NoCompletePoint.into());
        }
        self.is_open = false;
        self.revert_all(&copies, point)?;
        self.become_primary(next)
    }
}
