//! The transitions of one attachment.

use super::AttachmentRules;
use crate::events::{EventRecord, messages};
use types::SessionId;
use wire::volume::attachment::{
    Attachment, Change, FENCED_WRITERS_MAX, FencedWriter, OWNER_NAME_MAX, Owner, Refusal, Role, Token, Writer,
    WriterId, is_valid_owner,
};

/// The context of a change.
#[derive(Clone, Copy)]
pub(crate) struct Origin<'a> {
    pub session: SessionId,
    /// The session's node or host, or empty.
    pub node: &'a str,
    pub time: i64,
    /// The volume's name, for events.
    pub volume: &'a str,
}

pub(super) type Outcome = Result<Option<EventRecord>, Refusal>;

/// Whether all names are well-formed, which also bounds the size of a row.
pub(crate) fn is_valid(volume: &str, change: &Change) -> bool {
    let is_short = |text: &str| text.len() <= OWNER_NAME_MAX;
    let is_valid_id = |id: &WriterId| match id {
        WriterId::Target(text) | WriterId::Address(text) => is_short(text),
        _ => true,
    };
    is_short(volume)
        && match change {
            Change::Attach { owner, .. }
            | Change::BeginMigration { target: owner }
            | Change::Readmit { owner }
            | Change::BecomeTarget { owner } => is_valid_owner(owner),
            Change::Claim { owner, id, host, .. } => is_valid_owner(owner) && is_valid_id(id) && is_short(host),
            Change::Fence(FencedWriter { owner, id, .. }) => is_valid_owner(owner) && is_valid_id(id),
            Change::BeginWriting { owner, id } | Change::EndWriting { owner, id } => is_short(owner) && is_valid_id(id),
            _ => true,
        }
}

pub(super) fn apply(row: &mut Attachment, change: &Change, origin: Origin<'_>, rules: AttachmentRules) -> Outcome {
    let mut t = Transition { row, origin, rules };
    match change {
        Change::SetMode(mode) if t.row.mode == *mode => Ok(None),
        Change::SetMode(_) if t.row.owner.is_some() => Err(Refusal::Owned),
        Change::SetMode(mode) => {
            t.row.mode = *mode;
            Ok(Some(messages::volume_access_set(origin.volume, mode.name())))
        }
        Change::Fence(writer) => {
            t.remember(writer.clone());
            Ok(None)
        }
        // The volume has become exclusive, so this writer gets no lease.
        Change::BeginWriting { .. } | Change::EndWriting { .. } => Ok(None),
        _ if !t.row.is_exclusive() => Err(Refusal::Shared),
        Change::Attach { owner, force } => t.attach(owner, *force),
        Change::Detach { force, exited } => t.detach(*force, *exited),
        Change::BeginMigration { target } => t.begin_migration(target),
        Change::FinishMigration => t.finish_migration(),
        Change::AbortMigration => t.abort_migration(),
        Change::Claim { owner, id, host, token, replaces } => {
            let writer = Writer { id: id.clone(), host: host.clone(), token: *token, session: None };
            t.claim(owner, writer, *replaces)
        }
        Change::Readmit { owner } => {
            t.readmit(owner, |_| true);
            Ok(None)
        }
        Change::BecomeTarget { owner } => t.become_target(owner),
        Change::Resume { token } => t.resume(*token),
        Change::Release { token, is_final } => t.release(*token, *is_final),
    }
}

/// Fences the writers, and keeps only an explicit owner.
pub(super) fn fence_all(row: &mut Attachment, rules: AttachmentRules) {
    let kept = row.owner.clone().filter(|_| row.is_explicit).map(|owner| Owner { writer: None, ..owner });
    let mut t =
        Transition { row, origin: Origin { session: SessionId::default(), node: "", time: 0, volume: "" }, rules };
    t.remove(Role::Target);
    t.remove(Role::Owner);
    t.row.owner = kept;
}

/// Each method checks before it changes anything.
struct Transition<'a> {
    row: &'a mut Attachment,
    origin: Origin<'a>,
    rules: AttachmentRules,
}

impl Transition<'_> {
    fn place(&mut self, role: Role) -> &mut Option<Owner> {
        match role {
            Role::Owner => &mut self.row.owner,
            Role::Target => &mut self.row.target,
        }
    }

    fn writer(&mut self, role: Role) -> Option<&mut Writer> {
        self.place(role).as_mut()?.writer.as_mut()
    }

    fn new_owner(&self, name: &str) -> Owner {
        Owner { name: name.into(), since: self.origin.time, writer: None }
    }

    fn attach(&mut self, name: &str, force: bool) -> Outcome {
        let (volume, former) = (self.origin.volume, self.row.owner.as_ref().map(|owner| owner.name.clone()));
        let event = match former {
            Some(former) if force => {
                self.remove(Role::Target);
                self.remove(Role::Owner);
                Some(messages::volume_taken_over(volume, former, name))
            }
            Some(former) if former != name => return Err(Refusal::Owned),
            Some(_) if self.row.is_explicit => None,
            _ => Some(messages::volume_attached(volume, name)),
        };
        let owner = self.new_owner(name);
        self.row.owner.get_or_insert(owner);
        self.row.is_explicit = true;
        self.readmit(name, |fenced| fenced.has_migrated);
        Ok(event)
    }

    fn detach(&mut self, force: bool, exited: Option<Token>) -> Outcome {
        let Some(name) = self.row.owner.as_ref().map(|owner| owner.name.clone()) else { return Ok(None) };
        let has_writer = self.row.writers().any(|writer| Some(writer.token) != exited);
        if !force && self.row.target.is_some() {
            return Err(Refusal::Migrating);
        } else if !force && has_writer {
            return Err(Refusal::Owned);
        }
        self.remove(Role::Target);
        self.remove(Role::Owner);
        self.row.is_explicit = false;
        Ok(Some(match has_writer {
            true => messages::volume_detached_by_force(self.origin.volume, name),
            false => messages::volume_detached(self.origin.volume, name),
        }))
    }

    fn begin_migration(&mut self, name: &str) -> Outcome {
        let source = self.row.owner.as_ref().ok_or(Refusal::Unowned)?.name.clone();
        match &self.row.target {
            Some(target) if target.name == name => return Ok(None),
            Some(_) => return Err(Refusal::Migrating),
            None => self.row.target = Some(self.new_owner(name)),
        }
        self.readmit(name, |fenced| fenced.has_migrated);
        Ok(Some(messages::migration_begun(self.origin.volume, source, name)))
    }

    fn finish_migration(&mut self) -> Outcome {
        let target = self.row.target.clone().ok_or(Refusal::NotMigrating)?;
        self.remove_loser(Role::Owner, Role::Target);
        self.row.owner = self.row.target.take().map(|target| Owner { since: self.origin.time, ..target });
        Ok(Some(messages::migration_finished(self.origin.volume, target.name)))
    }

    fn abort_migration(&mut self) -> Outcome {
        let target = self.row.target.as_ref().ok_or(Refusal::NotMigrating)?.name.clone();
        self.remove_loser(Role::Target, Role::Owner);
        self.row.owner.take_if(|owner| owner.writer.is_none() && !self.row.is_explicit);
        Ok(Some(messages::migration_aborted(self.origin.volume, target)))
    }

    fn become_target(&mut self, name: &str) -> Outcome {
        let Attachment { owner, target, is_explicit, .. } = &mut *self.row;
        let other = target.as_ref().ok_or(Refusal::NotMigrating)?.name.clone();
        if other == name {
            return Ok(None);
        } else if !*is_explicit || owner.as_ref().is_none_or(|owner| owner.name != name) {
            return Err(Refusal::Owned);
        }
        std::mem::swap(owner, target);
        Ok(Some(messages::migration_begun(self.origin.volume, other, name)))
    }

    fn claim(&mut self, name: &str, writer: Writer, replaces: Option<Token>) -> Outcome {
        let token = writer.token;
        if self.row.role_of(token).is_some() {
            return self.resume(token);
        } else if self.row.is_fenced(name, &writer.id) {
            return Err(Refusal::Fenced);
        }
        let role = self.row.role_for(name, &writer.id).ok_or(Refusal::Owned)?;
        if self.row.writer(role).map(|former| former.token) != replaces && self.rules.claims_name_predecessors {
            return Err(Refusal::Owned);
        }
        let (boot, id, owner) = (writer.id.boot(), writer.id.clone(), self.new_owner(name));
        if let Some(former) = self.place(role).get_or_insert(owner).writer.replace(writer) {
            self.displace(former.session);
            // Only a gateway on the same kernel has proof that a writer has exited.
            if former.id != id && former.id.boot() != boot {
                self.remember(FencedWriter { owner: name.into(), id: former.id, has_migrated: false });
            }
        }
        self.resume(token)
    }

    fn resume(&mut self, token: Token) -> Outcome {
        let (role, session) = (self.row.role_of(token).ok_or(Refusal::Fenced)?, self.origin.session);
        let former = self.writer(role).and_then(|writer| writer.session.replace(session));
        self.displace(former.filter(|former| *former != session));
        self.row.fencing.retain(|other| *other != session);
        Ok(None)
    }

    fn release(&mut self, token: Token, is_final: bool) -> Outcome {
        let (role, session) = (self.row.role_of(token).ok_or(Refusal::Fenced)?, self.origin.session);
        let former = self.writer(role).and_then(|writer| writer.session.take());
        self.displace(former.filter(|former| *former != session));
        if is_final && self.row.target.is_none() && !self.row.is_explicit {
            self.row.owner = None;
        } else if let Some(owner) = self.place(role).as_mut().filter(|_| is_final) {
            owner.writer = None;
        }
        Ok(None)
    }

    /// Removes an owner, and fences its writer.
    fn remove(&mut self, role: Role) {
        if let Some(Owner { name, writer: Some(writer), .. }) = self.place(role).take() {
            self.displace(writer.session);
            self.remember(FencedWriter { owner: name, id: writer.id, has_migrated: false });
        }
    }

    /// Removes the side of a migration that the guest is not on.
    fn remove_loser(&mut self, loser: Role, winner: Role) {
        let Some(Owner { name, writer: Some(writer), .. }) = self.place(loser).take() else { return };
        self.displace(writer.session);
        // Both may be clients of one owner at the same address.
        let is_twin = |other: &Owner| other.name == name && other.writer.as_ref().is_some_and(|w| w.id == writer.id);
        if !self.row.get(winner).is_some_and(is_twin) {
            self.remember(FencedWriter { owner: name, id: writer.id, has_migrated: true });
        }
    }

    /// Takes the right to write from a session.
    fn displace(&mut self, session: Option<SessionId>) {
        let Some(session) = session else { return };
        if !self.row.fencing.contains(&session) && self.rules.displaced_sessions_listed {
            self.row.fencing.push(session);
        }
        // A lease does not tell the writers of one session apart, so its gateway has to check them all.
        for role in [Role::Owner, Role::Target] {
            let unbinds = self.rules.displacement_unbinds_session;
            self.writer(role).and_then(|writer| writer.session.take_if(|other| *other == session && unbinds));
        }
    }

    fn remember(&mut self, writer: FencedWriter) {
        if self.rules.fenced_writers_remembered {
            add_fenced(&mut self.row.fenced, writer);
        }
    }

    /// Lifts the fences of an owner's clients that `are_stopped`, where a new client would have the same id.
    fn readmit(&mut self, owner: &str, are_stopped: impl Fn(&FencedWriter) -> bool) {
        self.row.fenced.retain(|fenced| fenced.id.is_unique() || fenced.owner != owner || !are_stopped(fenced));
    }
}

pub(super) fn add_fenced(fenced: &mut Vec<FencedWriter>, writer: FencedWriter) {
    if !fenced.contains(&writer) {
        fenced.push(writer);
        fenced.drain(..fenced.len().saturating_sub(FENCED_WRITERS_MAX));
    }
}
