//! Chooses the recovery point and the bases, and sends the changes.
//!
//! The bases come from comparing the snapshots that both sides have now. No record of them can therefore be out of date.

use crate::{
    Found, Mirror, Offer, Point, Refusal, Reply, Request, Role, Side, Site, Snapshot, Transfer, Volume, member,
};

/// Returns the stream that gives the copy a snapshot, unless it has that snapshot.
pub(crate) fn plan(name: &str, own: &Volume, copy: &Volume, target: Snapshot) -> Option<Transfer> {
    let older = own.snapshots.iter().take_while(|snapshot| snapshot.uuid != target.uuid);
    let base =
        older.filter(|old| old.is_intact && old.size <= target.size && copy.has(old.uuid)).last().map(|old| old.uuid);
    let partial = copy.partial.filter(|partial| (partial.snapshot, partial.base) == (target.uuid, base));
    (!copy.has(target.uuid)).then(|| Transfer {
        volume: name.into(),
        snapshot: target.uuid,
        base,
        offset: partial.map_or(0, |partial| partial.offset),
        is_exclusive: own.is_exclusive,
    })
}

fn has_begun(copy: &Volume, point: Point) -> bool {
    copy.at(point).is_some() || copy.partial.is_some_and(|partial| Snapshot::point_of(partial.snapshot) == point.id)
}

impl Mirror {
    pub(crate) fn offer(&self) -> Result<Offer, Refusal> {
        let generation = self.generation.ok_or(Refusal::NotPrimary)?;
        Ok(Offer { id: self.id, generation, volumes: self.volumes.clone(), settings: self.settings })
    }
}

impl<S: Site> Side<S> {
    /// Does what is due without an operator: it finishes an interrupted change of the role, and sends the changes.
    pub fn advance(&mut self) -> Result<(), S::Error> {
        self.settle()?;
        if self.mirror.is_primary() && !self.mirror.is_paused { self.send_round() } else { Ok(()) }
    }

    /// Gives the copy everything that was written before this call.
    pub fn sync(&mut self) -> Result<(), S::Error> {
        self.settle()?;
        if !self.mirror.is_primary() {
            return Err(Refusal::NotPrimary.into());
        }
        self.send_round()?;
        self.finish_joining()
    }

    pub(crate) fn finish_joining(&mut self) -> Result<(), S::Error> {
        while !self.mirror.joining.is_empty() {
            self.send_round()?;
        }
        Ok(())
    }

    /// Sends a point, and then uses the rest of the interval for the joining volumes.
    fn send_round(&mut self) -> Result<(), S::Error> {
        self.follow_volumes()?;
        self.send_present()?;
        if !self.mirror.joining.is_empty() && self.send_joining()? {
            self.send_present()?;
        }
        Ok(())
    }

    /// Offers the mirror to the peer, and returns what the peer has of each volume.
    pub fn open(&mut self) -> Result<Vec<Volume>, S::Error> {
        Ok(self.open_as(&self.mirror.clone())?.0)
    }

    /// Like [`Self::open`], for any record. It also returns what the peer has of the joining volumes.
    pub(crate) fn open_as(&mut self, mirror: &Mirror) -> Result<(Vec<Volume>, Vec<Volume>), S::Error> {
        let request = match (mirror.offer()?, mirror.joining.clone()) {
            (offer, joining) if joining.is_empty() => Request::Open(offer),
            (offer, joining) => Request::OpenWithJoining { offer, joining },
        };
        match self.site.call(request)? {
            Reply::Opened(mut copies) if copies.len() == mirror.all_members().count() => {
                let joining = copies.split_off(mirror.volumes.len());
                Ok((copies, joining))
            }
            _ => Err(Refusal::Unexpected.into()),
        }
    }

    pub(crate) fn source(&mut self, name: &str) -> Result<Volume, S::Error> {
        match self.site.inspect(name)? {
            Found::Member(volume) => Ok(volume),
            Found::Nothing | Found::Unrelated => Err(Refusal::Missing(self.mirror.name_of(name).into()).into()),
        }
    }

    fn sources(&mut self) -> Result<Vec<(String, Volume)>, S::Error> {
        let names = self.mirror.volumes.clone().into_iter();
        names.map(|name| self.source(&name).map(|source| (name, source))).collect()
    }

    /// Completes an interrupted point, and then sends a new one. No snapshot is taken while the peer is unreachable.
    pub(crate) fn send_present(&mut self) -> Result<(), S::Error> {
        let (mut copies, joining) = self.open_as(&self.mirror.clone())?;
        if self.admit_arrived(&joining)? {
            copies = self.open()?;
        }
        let mut sources = self.sources()?;
        let is_usable = |point: Point| {
            let is_later = |(name, own): &(String, Volume)| !member::is_original(name) && own.at(point).is_none();
            sources.iter().zip(&copies).all(|(source, copy)| copy.at(point).is_some() || is_later(source))
        };
        if !self.mirror.complete.into_iter().chain(self.mirror.pending).any(is_usable) {
            self.update(|mirror| mirror.complete = None)?;
        }
        let pending = self.mirror.pending.filter(|point| self.has_point(&sources, *point));
        if let Some(point) = pending.filter(|point| copies.iter().any(|copy| has_begun(copy, *point))) {
            self.send_point(point, &copies)?;
            (copies, sources) = (self.open()?, self.sources()?);
        }
        let rules = self.rules;
        self.prune(&sources, |uuid| copies.iter().any(|copy| copy.has(uuid)) && rules.common_snapshots_stay)?;
        let point = self.take_point()?;
        self.update(|mirror| mirror.pending = Some(point))?;
        self.send_point(point, &copies)
    }

    fn send_point(&mut self, point: Point, copies: &[Volume]) -> Result<(), S::Error> {
        let (sources, mut transfers) = (self.sources()?, Vec::new());
        for ((name, own), copy) in sources.iter().zip(copies) {
            let target = own.at(point).ok_or_else(|| Refusal::Damaged(self.mirror.name_of(name).into()))?;
            transfers.extend(plan(name, own, copy, target));
        }
        transfers.into_iter().try_for_each(|transfer| self.site.send(transfer))?;
        self.site.call(Request::Commit(point))?;
        self.update(|mirror| (mirror.complete, mirror.pending) = (Some(point), None))?;
        self.prune(&sources, |uuid| Snapshot::point_of(uuid) == point.id)
    }

    /// Finishes or undoes a change of the role whose command has crashed.
    pub(crate) fn settle(&mut self) -> Result<(), S::Error> {
        match self.mirror.role {
            _ if self.is_held() => return Err(Refusal::Held.into()),
            Role::Changing => self.thaw()?,
            Role::HandingOver(next) => self.hand_over(next)?,
            Role::Primary | Role::Copy => {}
        }
        self.dismiss_leaving()
    }
}
