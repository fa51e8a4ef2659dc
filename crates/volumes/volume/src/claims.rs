//! The writers of one volume on this gateway, and their claims on it. See `docs/internals/protocols/attachments.md`.
//!
//! One call to the leader runs at a time, so every reply is at least as new as the claims, and is checked against all of them.

mod admission;

pub use admission::{Identity, is_served};

use crate::attachment::is_session_end;
use crate::outbox::{Outbox, Purpose};
use admission::Decision;
use block::{Error, Handle, Interruption, Tag};
use client::{ClientAnswer, ClientError};
use std::collections::{BTreeSet, VecDeque};
use types::{InodeId, Nanos};
use wire::names::{MetaError, MetaOp, MetaOutcome};
use wire::volume::attachment::{AttachmentReply, Change, FencedWriter, Token, WriterId};

/// A writer that is idle learns within this time that it has been fenced.
const CHECK_INTERVAL: Nanos = Nanos::from_secs(1);
const RETRY_INTERVAL: Nanos = Nanos::from_millis(50);
/// A process may close its connection this long before it exits.
const EXIT_TIMEOUT: Nanos = Nanos::from_secs(1);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    /// The volume is shared, so the cluster does not know the claim.
    Shared,
    /// The cluster has it under the current session.
    Bound,
    /// The claim has to be resumed before anything is written.
    Unbound,
}

/// Whether the cluster knows that a writer of a shared volume writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Writing {
    NotYet,
    Requested,
    Admitted,
    Refused,
}

#[derive(Debug)]
struct Claim {
    id: WriterId,
    token: Token,
    state: State,
    writing: Writing,
    handles: BTreeSet<Handle>,
    /// Set if the last handle was not closed by the writer: the time until which to wait for its exit.
    interrupted: Option<Nanos>,
}

/// A writer that is opening the volume.
#[derive(Debug)]
struct Candidate {
    tag: Tag,
    id: WriterId,
    since: Nanos,
}

#[derive(Debug)]
enum Call {
    /// For the candidates that were waiting when it was sent.
    Query {
        candidates: usize,
    },
    Change(Change),
}

/// What the claims have decided.
#[derive(Debug)]
pub(crate) enum Verdict {
    Admitted(Tag, Handle),
    Refused(Tag, Error),
    /// All further requests of the handle must fail.
    Fenced {
        handle: Handle,
        error: Error,
        /// The cluster refuses the writer for as long as it is unsafe, so its server may open the volume again.
        is_recorded: bool,
    },
}

#[derive(Debug)]
pub(crate) struct Claims {
    ino: InodeId,
    claims: Vec<Claim>,
    candidates: VecDeque<Candidate>,
    /// The writers of a shared volume whose fence the cluster has yet to record.
    unreported: Vec<WriterId>,
    /// The writers that have closed a shared volume, and that the cluster still lists.
    ended: Vec<WriterId>,
    /// The change that waits for the writes in flight. A claim belongs to the first candidate.
    next_change: Option<Change>,
    call: Option<Call>,
    next_query: Nanos,
    verdicts: Vec<Verdict>,
}

/// Whether the change may take the right to write from a writer of this gateway, or give it.
fn is_changing(change: &Change) -> bool {
    !matches!(change, Change::Fence(_)) && !change.is_for_shared_writer()
}

impl Claims {
    pub fn new(ino: InodeId) -> Claims {
        let (claims, candidates, unreported, verdicts) = Default::default();
        Claims {
            ino,
            claims,
            candidates,
            unreported,
            ended: Vec::new(),
            next_change: None,
            call: None,
            next_query: Nanos::NEVER,
            verdicts,
        }
    }

    pub fn is_empty(&self) -> bool {
        let has_reports = !self.unreported.is_empty() || !self.ended.is_empty();
        let has_call = self.call.is_some() || self.next_change.is_some();
        self.claims.is_empty() && self.candidates.is_empty() && !has_reports && !has_call
    }

    pub fn is_exclusive(&self) -> bool {
        self.claims.iter().any(|claim| claim.state != State::Shared)
    }

    /// Whether a write may start.
    pub fn may_write(&self) -> bool {
        !self.next_change.as_ref().is_some_and(is_changing)
            && !matches!(&self.call, Some(Call::Change(change)) if is_changing(change))
            && self.claims.iter().all(|claim| claim.state != State::Unbound)
    }

    /// Whether the handle's writer may begin to modify the volume. The first call asks the cluster, if the volume is shared.
    pub fn begin_writing(&mut self, handle: Handle) -> bool {
        let is_own = |claim: &&mut Claim| claim.state == State::Shared && claim.handles.contains(&handle);
        let Some(claim) = self.claims.iter_mut().find(is_own) else { return true };
        if claim.writing == Writing::NotYet {
            claim.writing = Writing::Requested;
        }
        claim.writing == Writing::Admitted
    }

    pub fn allows_more_handles(&self, handle: Handle) -> bool {
        let is_limited = |claim: &Claim| claim.state != State::Shared && claim.id.is_anonymous();
        !self.claims.iter().any(|claim| claim.handles.contains(&handle) && is_limited(claim))
    }

    pub fn deadline(&self, now: Nanos) -> Nanos {
        match self.call.is_some() || self.next_change.is_some() {
            true => Nanos::NEVER,
            false if self.claims.iter().any(|claim| claim.handles.is_empty()) => now + RETRY_INTERVAL,
            false => self.next_query,
        }
    }

    pub fn take_verdicts(&mut self) -> Vec<Verdict> {
        std::mem::take(&mut self.verdicts)
    }

    pub fn open(&mut self, now: Nanos, tag: Tag, id: WriterId) {
        self.candidates.push_back(Candidate { tag, id, since: now });
        self.next_query = now;
    }

    pub fn close(&mut self, now: Nanos, handle: Handle, interruption: Option<Interruption>) {
        if let Some(claim) = self.claims.iter_mut().find(|claim| claim.handles.contains(&handle)) {
            claim.handles.remove(&handle);
            claim.interrupted = interruption.and_then(|cause| match (cause, &claim.id) {
                (Interruption::ClosedByPeer, WriterId::Process { .. }) => None,
                (Interruption::ConnectionLost, WriterId::Process { .. }) => Some(now + EXIT_TIMEOUT),
                _ => Some(now),
            });
        }
        let is_closed = |claim: &mut Claim| claim.state == State::Shared && claim.handles.is_empty();
        for claim in Vec::from_iter(self.claims.extract_if(.., is_closed)) {
            let is_listed = |other: &Claim| other.id == claim.id && other.writing != Writing::NotYet;
            let has_finished = is_listed(&claim) && interruption.is_none() && !self.claims.iter().any(is_listed);
            if has_finished && !claim.id.is_unique() && !self.ended.contains(&claim.id) {
                self.ended.push(claim.id);
            }
        }
    }

    pub fn on_session_lost(&mut self) {
        self.claims
            .iter_mut()
            .filter(|claim| claim.state == State::Bound)
            .for_each(|claim| claim.state = State::Unbound);
    }

    /// The leader has refused the write lease, because the volume is exclusive.
    pub fn on_lease_refused(&mut self) {
        self.on_session_lost();
        let error = Error::Io("the volume has become exclusive while it was open here; open it again".into());
        self.fence(|claim| claim.state == State::Shared, &error);
    }

    /// The volume was written elsewhere while this gateway had no session, and the caller has fenced its writers.
    pub fn on_overtaken(&mut self) {
        let fenced = self.claims.extract_if(.., |claim| claim.state == State::Shared).map(|claim| claim.id);
        self.unreported.extend(fenced.filter(WriterId::is_unique));
    }

    fn fence(&mut self, is_lost: impl Fn(&Claim) -> bool, error: &Error) {
        for claim in self.claims.extract_if(.., |claim| is_lost(claim)) {
            let is_recorded = claim.state != State::Shared || claim.writing == Writing::Refused;
            let verdict = |handle| Verdict::Fenced { handle, error: error.clone(), is_recorded };
            self.verdicts.extend(claim.handles.into_iter().map(verdict));
        }
    }

    /// Sends the next call, if one is due. `volume` is the name for the event log.
    pub fn advance(&mut self, now: Nanos, identity: &Identity, volume: &str, is_writing: bool, out: &mut Outbox) {
        if self.call.is_some() {
            return;
        }
        if self.next_change.is_none() {
            self.next_change = self.due_change(now, identity);
        }
        let may_send = |change: &mut Change| !is_writing || !is_changing(change);
        let ino = self.ino;
        let volume = volume.into();
        let op = if let Some(change) = self.next_change.take_if(may_send) {
            self.call = Some(Call::Change(change.clone()));
            MetaOp::ChangeAttachment { ino, volume, change: Box::new(change) }
        } else if self.next_change.is_none() && self.next_query <= now {
            (self.call, self.next_query) = (Some(Call::Query { candidates: self.candidates.len() }), Nanos::NEVER);
            MetaOp::Attachment { ino }
        } else {
            return;
        };
        out.call_meta(op, Purpose::Claims { ino });
    }

    fn due_change(&mut self, now: Nanos, identity: &Identity) -> Option<Change> {
        if let Some(id) = self.unreported.pop() {
            return Some(Change::Fence(FencedWriter { owner: identity.owner.clone(), id, has_migrated: false }));
        }
        if let Some(id) = self.ended.pop() {
            return Some(Change::EndWriting { owner: identity.owner.clone(), id });
        }
        if let Some(claim) = self.claims.iter().find(|claim| claim.writing == Writing::Requested) {
            return Some(Change::BeginWriting { owner: identity.owner.clone(), id: claim.id.clone() });
        }
        let release = |claim: &Claim| {
            let is_final = claim.interrupted.is_none() || (identity.has_exited)(&claim.id);
            (is_final || claim.interrupted <= Some(now)).then_some(Change::Release { token: claim.token, is_final })
        };
        let unbound = self.claims.iter().find(|claim| claim.state == State::Unbound);
        let closed = self.claims.iter().filter(|claim| claim.handles.is_empty());
        closed.filter_map(release).next().or(unbound.map(|claim| Change::Resume { token: claim.token }))
    }

    pub fn on_result(
        &mut self,
        now: Nanos,
        identity: &Identity,
        result: Result<ClientAnswer, ClientError>,
        out: &mut Outbox,
    ) {
        let Some(call) = self.call.take() else { return };
        let reply = match (result, &call) {
            (Ok(ClientAnswer::Meta(MetaOutcome::Attachment(reply))), _) => *reply,
            (Err(e), Call::Change(change)) if is_session_end(e) => return self.next_change = Some(change.clone()),
            (Err(e), Call::Query { .. }) if is_session_end(e) => return self.next_query = now,
            // All volumes of such a cluster are shared.
            (Err(ClientError::Meta(MetaError::LevelTooLow)), _) => AttachmentReply::default(),
            (Err(_), Call::Change(Change::EndWriting { .. })) => return,
            // The cluster never refuses a local writer at this step.
            (Err(_), Call::Change(Change::BeginWriting { id, .. })) if id.is_unique() => AttachmentReply::default(),
            (Err(e), Call::Change(Change::BeginWriting { id, .. })) => {
                let error = Error::Io(format!("cannot check whether {id} may write the volume: {e}"));
                return self.fence(|claim| claim.id == *id && claim.writing == Writing::Requested, &error);
            }
            (Err(ClientError::Meta(MetaError::NotFound)), _) => return self.fail(&Error::NotFound),
            (Err(e), _) => return self.fail(&Error::Io(format!("cannot check the volume's owner: {e}"))),
            (Ok(_), _) => return self.fail(&Error::Io("unexpected reply about the volume's owner".into())),
        };
        let is_accepted = reply.refusal.is_none();
        match call {
            Call::Change(Change::EndWriting { .. }) => return,
            Call::Change(Change::BeginWriting { id, .. }) => {
                return self.on_writing_decided(identity, &id, is_accepted);
            }
            Call::Change(Change::Release { token, .. }) => self.claims.retain(|claim| claim.token != token),
            Call::Change(Change::Resume { token }) if is_accepted => {
                self.claims
                    .iter_mut()
                    .filter(|claim| claim.token == token)
                    .for_each(|claim| claim.state = State::Bound);
            }
            Call::Change(Change::Claim { token, .. }) if is_accepted => {
                if let Some(candidate) = self.candidates.pop_front() {
                    self.admit(candidate, token, State::Bound, out);
                }
            }
            _ => {}
        }
        let is_lost = |claim: &Claim| claim.state != State::Shared && reply.attachment.role_of(claim.token).is_none();
        if self.claims.iter().any(is_lost) {
            self.fence(is_lost, &admission::fenced(&reply.attachment));
        }
        if let Call::Query { candidates } = call {
            self.decide(now, identity, &reply, candidates, out);
        }
        let interval = match self.candidates.is_empty() {
            true => self.is_exclusive().then_some(CHECK_INTERVAL),
            false => Some(RETRY_INTERVAL),
        };
        self.next_query = self.next_query.min(interval.map_or(Nanos::NEVER, |interval| now + interval));
    }

    fn on_writing_decided(&mut self, identity: &Identity, id: &WriterId, is_accepted: bool) {
        let is_waiting = |claim: &Claim| claim.id == *id && claim.writing == Writing::Requested;
        let decision = if is_accepted { Writing::Admitted } else { Writing::Refused };
        self.claims.iter_mut().filter(|claim| is_waiting(claim)).for_each(|claim| claim.writing = decision);
        self.fence(|claim| claim.writing == Writing::Refused, &Error::Io(identity.explain_fence(id)));
    }

    /// Decides on the first `count` candidates.
    fn decide(&mut self, now: Nanos, identity: &Identity, reply: &AttachmentReply, count: usize, out: &mut Outbox) {
        for candidate in Vec::from_iter(self.candidates.drain(..count)) {
            let is_local = |token: Token| self.claims.iter().any(|claim| claim.token == token);
            let token = Token(identity.client.0, out.unique());
            match identity.decide(&candidate.id, reply, is_local) {
                Decision::Shared => self.admit(candidate, token, State::Shared, out),
                Decision::Join(token) => self.admit(candidate, token, State::Bound, out),
                Decision::Claim { replaces } if self.next_change.is_none() => {
                    let owner = identity.owner.clone();
                    let host = identity.host.clone();
                    self.next_change = Some(Change::Claim { owner, id: candidate.id.clone(), host, token, replaces });
                    self.candidates.push_front(candidate);
                }
                Decision::Refuse { error, patience } if now.since(candidate.since) >= patience => {
                    self.verdicts.push(Verdict::Refused(candidate.tag, error));
                }
                Decision::Claim { .. } | Decision::Refuse { .. } => self.candidates.push_back(candidate),
            }
        }
    }

    fn admit(&mut self, Candidate { tag, id, .. }: Candidate, token: Token, state: State, out: &mut Outbox) {
        let handle = Handle(out.unique());
        self.verdicts.push(Verdict::Admitted(tag, handle));
        match self.claims.iter_mut().find(|claim| claim.token == token) {
            Some(claim) => _ = claim.handles.insert(handle),
            None => self.claims.push(Claim {
                id,
                token,
                state,
                writing: Writing::NotYet,
                handles: [handle].into(),
                interrupted: None,
            }),
        }
    }

    fn fail(&mut self, error: &Error) {
        self.fence(|claim| claim.state != State::Shared, error);
        self.verdicts.extend(self.candidates.drain(..).map(|candidate| Verdict::Refused(candidate.tag, error.clone())));
    }
}
