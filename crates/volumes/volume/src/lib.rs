//! Cluster volumes as block devices. A volume is a file in one directory; see `docs/internals/formats/volumes.md`.
//!
//! [`Volumes`] is a state machine between a protocol server and a [`client::Client`]. Its driver passes on the operations
//! that it requests, and gives it the client's events and then the client's results. It hides every fault that waiting or
//! repeating can overcome.
#![forbid(unsafe_code)]

mod attachment;
mod batching;
mod claims;
mod directory;
mod handles;
mod identity;
mod limits;
mod meter;
mod outbox;
mod owner;
mod requests;
mod snapshots;
pub mod stores;
mod tracking;

pub use attachment::is_session_end;
pub use batching::{Batching, Measured};
pub use claims::{Identity, is_served};
pub use identity::{IDENTITY_XATTR, decode_identity, encode_identity};
pub use limits::Limits;
pub use meter::LoadMeter;
pub use owner::Owner;
pub use requests::Counters;
pub use snapshots::{Snapshots, snapshot_device_id};
pub use wire::volume::{InvalidName, check_name, split_name};

use attachment::{Attachment, State};
use block::{Access, Backend, Error, Event, Handle, Info, Interruption, Request, Tag, User};
use claims::{Claims, Verdict};
use client::{ClientAnswer, ClientError, ClientOp};
use directory::{Goal, Query};
use handles::Handles;
use outbox::{Outbox, Purpose};
use requests::Requests;
use std::collections::{BTreeMap, BTreeSet};
use tracking::Tracking;
use types::{BLOCK, ClusterId, Incarnation, InodeId, Nanos};
use wire::names::{MetaError, MetaOp};
use wire::volume::{ATTACHED_BYTE, BASE_READER_BYTE, Marks, READER_BYTE};

/// The root directory of every cluster.
pub const ROOT: InodeId = InodeId(1);

/// Writes that no guest flushes are made durable after this time.
const BACKGROUND_FLUSH_INTERVAL: Nanos = Nanos::from_secs(5);

/// Sets up a client for serving volumes.
pub fn configure(client: &mut client::Client) {
    client.flush_every(BACKGROUND_FLUSH_INTERVAL);
    client.flush_before_returning_leases();
}

/// An unanswered [`Backend::open`].
#[derive(Clone, Copy, Debug)]
struct Opening {
    tag: Tag,
    access: Access,
    /// `None` for this process itself.
    user: Option<User>,
}

#[derive(Debug)]
struct OpenVolume {
    /// Differs from that of every other volume that was ever open.
    number: u64,
    /// As last announced to the handles.
    info: Info,
    attachment: Attachment,
    tracking: Tracking,
    claims: Claims,
    /// The unanswered openings, each with the refresh that it waits for.
    openings: Vec<(Opening, u64)>,
    handles: Handles,
    requests: Requests,
    /// The volume's entry in the timers.
    deadline: Nanos,
}

/// The volumes of one cluster, as one client sees them.
#[derive(Debug)]
pub struct Volumes {
    cluster: ClusterId,
    me: Incarnation,
    /// The byte whose lock marks a volume as open.
    byte: u64,
    opens_incomplete: bool,
    /// The session whose locks have allowed [`Self::open_incomplete`] has ended.
    has_lost_change_lock: bool,
    /// `None` if this client claims no volumes.
    identity: Option<Identity>,
    /// A switch for the simulator. See `claims_wait_for_writes` among the protocol rules.
    pub claims_wait_for_writes: bool,
    now: Nanos,
    open: BTreeMap<InodeId, OpenVolume>,
    handles: BTreeMap<Handle, InodeId>,
    /// Files that [`Self::adopt`] has named, with their sizes. `None` once the session has ended.
    adopted: BTreeMap<String, Option<(InodeId, u64)>>,
    /// Closed volumes that have lost writes, which nothing has reported yet.
    unseen_losses: BTreeSet<InodeId>,
    /// Volumes that may be able to make progress.
    changed: BTreeSet<InodeId>,
    /// Volumes whose requests the caller may have to take back.
    remarked: BTreeSet<InodeId>,
    timers: BTreeSet<(Nanos, InodeId)>,
    out: Outbox,
}

impl Volumes {
    pub fn new(cluster: ClusterId, me: Incarnation) -> Volumes {
        Volumes {
            cluster,
            me,
            byte: ATTACHED_BYTE,
            opens_incomplete: false,
            has_lost_change_lock: false,
            identity: None,
            claims_wait_for_writes: true,
            remarked: BTreeSet::new(),
            now: Nanos::ZERO,
            open: BTreeMap::new(),
            handles: BTreeMap::new(),
            adopted: BTreeMap::new(),
            changed: BTreeSet::new(),
            unseen_losses: BTreeSet::new(),
            timers: BTreeSet::new(),
            out: Outbox::of(Owner::Volumes),
        }
    }

    /// Returns a second set of volumes for the same client. It is only for reading origins, and does not count as their user.
    pub fn for_snapshot_readers(cluster: ClusterId, me: Incarnation) -> Volumes {
        let out = Outbox::of(Owner::SnapshotReaders);
        Volumes { byte: READER_BYTE, opens_incomplete: true, out, ..Volumes::new(cluster, me) }
    }

    /// Like [`Self::for_snapshot_readers`], for the origins that clones read from. These may be renamed meanwhile.
    pub fn for_bases(cluster: ClusterId, me: Incarnation) -> Volumes {
        let out = Outbox::of(Owner::Bases);
        Volumes { byte: BASE_READER_BYTE, out, ..Volumes::for_snapshot_readers(cluster, me) }
    }

    /// Allows opening volumes that a rollback, a stream or a restore has left incomplete. The caller holds their change locks, so
    /// the volumes fail once the session has ended: another command may have completed them since.
    pub fn open_incomplete(&mut self) {
        self.opens_incomplete = true;
    }

    /// Makes the writers that open volumes from now on claim them. Without an identity, only a session that has locked
    /// [`wire::volume::attachment::MAINTENANCE_BYTE`] can write an exclusive volume.
    pub fn set_identity(&mut self, identity: Option<Identity>) {
        self.identity = identity;
    }

    /// Opens a volume for reading by its [`device_id`].
    pub fn open_device(&mut self, tag: Tag, id: [u8; 16]) {
        let ino = inode_of(self.cluster, id);
        self.open_file(ino, None, format!("inode {ino}"), Opening { tag, access: Access::ReadOnly, user: None });
    }

    /// Returns the identity that the users of an open volume see, given its [`device_id`]. Any other id is returned unchanged.
    pub fn identity(&self, id: [u8; 16]) -> [u8; 16] {
        let volume = self.open.get(&inode_of(self.cluster, id)).filter(|volume| volume.info.id == id);
        volume.and_then(|volume| volume.attachment.inherited_identity()).unwrap_or(id)
    }

    /// Returns the file of the open volume with this [`device_id`].
    pub fn file_of(&self, id: [u8; 16]) -> Option<InodeId> {
        Some(inode_of(self.cluster, id)).filter(|ino| self.open.get(ino).is_some_and(|volume| volume.info.id == id))
    }

    /// Returns the name under which a volume was last opened.
    pub fn name_of(&self, ino: InodeId) -> Option<&str> {
        self.open.get(&ino).map(|volume| volume.requests.name.as_str())
    }

    /// Returns whether a request has waited for the volume's rate limits since the last call.
    pub fn take_limited(&mut self, ino: InodeId) -> bool {
        self.open.get_mut(&ino).is_some_and(|volume| volume.requests.take_throttled())
    }

    /// Returns a number for a handle's volume, and the marks under which its requests run.
    pub fn marks(&self, handle: Handle) -> Option<(u64, &Marks)> {
        let volume = self.open.get(self.handles.get(&handle)?)?;
        Some((volume.number, volume.tracking.accepted()?))
    }

    /// Returns the number and the unfinished requests of a volume whose marks have changed, or are in doubt after the loss of
    /// the session. These requests are not answered. The volume runs no others until this has been called.
    pub fn take_remarked(&mut self) -> Option<(u64, Vec<(Tag, Handle, Request)>)> {
        while let Some(ino) = self.remarked.pop_first() {
            if let Some(volume) = self.open.get_mut(&ino).filter(|v| v.tracking.is_outdated(&v.attachment))
                && let Some(requests) = volume.requests.take_back()
            {
                volume.tracking.accept(&volume.attachment, &mut self.out);
                self.changed.insert(ino);
                return Some((volume.number, requests));
            }
        }
        None
    }

    /// Makes `name` refer to a file that this client has to itself, because it is locked or has no name yet. Limits do not
    /// apply to it, and its requests fail once the session has ended.
    pub fn adopt(&mut self, name: &str, ino: InodeId, size: u64) {
        self.adopted.insert(name.to_owned(), Some((ino, size)));
    }

    /// Returns the file that [`Self::adopt`] has given this name.
    pub fn adopted(&self, name: &str) -> Option<InodeId> {
        self.adopted.get(name).copied().flatten().map(|(ino, _)| ino)
    }

    /// Runs the timers, and returns the operations to submit to the client with their tickets.
    pub fn take_operations(&mut self, now: Nanos) -> impl Iterator<Item = (u64, ClientOp)> {
        self.now = self.now.max(now);
        self.changed.extend(self.timers.iter().take_while(|(due, _)| *due <= self.now).map(|(_, ino)| *ino));
        while let Some(ino) = self.changed.pop_first() {
            self.advance(ino);
        }
        self.out.operations.drain(..)
    }

    /// When [`Self::take_operations`] must be called at the latest.
    pub fn deadline(&self) -> Nanos {
        let has_work = !(self.changed.is_empty() && self.out.operations.is_empty());
        if has_work { self.now } else { self.timers.first().map_or(Nanos::NEVER, |(due, _)| *due) }
    }

    pub fn has_events(&self) -> bool {
        !self.out.events.is_empty()
    }

    pub fn take_log(&mut self) -> Vec<String> {
        std::mem::take(&mut self.out.log)
    }

    /// Returns the volumes that a second writer has tried to open, each with the explanation.
    pub fn take_refusals(&mut self) -> Vec<(String, String)> {
        std::mem::take(&mut self.out.refusals)
    }

    /// Returns the name and counters of each open volume.
    pub fn counters(&self) -> impl Iterator<Item = (&str, Counters)> {
        self.open.values().map(|volume| (volume.requests.name.as_str(), volume.requests.counters()))
    }

    pub fn on_client_event(&mut self, event: &client::Event) {
        match *event {
            client::Event::SessionLost => {
                self.has_lost_change_lock = self.opens_incomplete && self.byte == ATTACHED_BYTE;
                for volume in self.open.values_mut() {
                    volume.attachment.on_session_lost(&mut self.out);
                    volume.tracking.reset();
                    volume.claims.on_session_lost();
                }
                self.adopted.values_mut().for_each(|file| *file = None);
                self.changed.extend(self.open.keys());
            }
            client::Event::Nameless { ino }
                if self.byte == ATTACHED_BYTE
                    && !self.open.contains_key(&ino)
                    && self.adopted.values().flatten().all(|(adopted, _)| *adopted != ino) =>
            {
                self.out.call_meta(MetaOp::Forget { ino }, Purpose::Unneeded)
            }
            _ => {}
        }
    }

    /// Handles the result of an operation from [`Self::take_operations`].
    pub fn on_finished(&mut self, ticket: u64, result: Result<ClientAnswer, ClientError>) {
        let out = &mut self.out;
        match out.take_purpose(ticket) {
            Some(Purpose::Request { ino, id }) => {
                let Some(volume) = self.open.get_mut(&ino) else { return };
                let result = match result {
                    Err(ClientError::Meta(MetaError::Unsupported | MetaError::ClientOnlyKey))
                        if volume.attachment.key().is_some() =>
                    {
                        volume.tracking.on_refused(&mut volume.attachment);
                        Err(ClientError::LeaseLost)
                    }
                    Err(ClientError::Meta(MetaError::Exclusive))
                        if self.identity.is_some() && volume.attachment.key().is_some() =>
                    {
                        volume.claims.on_lease_refused();
                        Err(ClientError::LeaseLost)
                    }
                    result => result,
                };
                volume.requests.on_result(id, result, &mut volume.handles, out);
                self.changed.insert(ino);
            }
            Some(Purpose::Attachment { ino, round, step }) => {
                let Some(volume) = self.open.get_mut(&ino) else { return };
                volume.attachment.on_result(self.now, (round, step), result, out);
                self.changed.insert(ino);
            }
            Some(Purpose::Tracking { ino, round }) => {
                let Some(volume) = self.open.get_mut(&ino) else { return };
                volume.tracking.on_result(round, result, &mut volume.attachment);
                self.changed.insert(ino);
            }
            Some(Purpose::Claims { ino }) => {
                let Some((volume, identity)) = self.open.get_mut(&ino).zip(self.identity.as_ref()) else { return };
                volume.claims.on_result(self.now, identity, result, out);
                self.changed.insert(ino);
            }
            Some(Purpose::Directory(query)) => {
                if let Some((ino, name, opening)) = query.resume(result, out) {
                    self.open_file(ino, None, name, opening);
                }
            }
            Some(Purpose::FinalFlush { ino, key, name }) => {
                match result {
                    Err(e) if requests::is_transient(e) => {
                        return out.call(ClientOp::Flush { ino: Some(ino) }, Purpose::FinalFlush { ino, key, name });
                    }
                    Err(e) => {
                        out.log.push(format!("cannot flush volume `{name}`: {e}"));
                        match self.open.get_mut(&ino) {
                            _ if e != ClientError::WritesLost => {}
                            Some(volume) => volume.handles.record_loss(),
                            None => drop(self.unseen_losses.insert(ino)),
                        }
                    }
                    Ok(_) => {}
                }
                if !self.open.contains_key(&ino) {
                    out.call(ClientOp::Close { ino }, Purpose::Unneeded);
                }
                out.call(attachment::unlock(ino, key), Purpose::Unneeded);
            }
            Some(Purpose::Unneeded) | None => {}
        }
    }

    fn open_by_name(&mut self, name: &str, opening: Opening) {
        let name = name.to_owned();
        match self.adopted.get(&name) {
            Some(&Some((ino, size))) => self.open_file(ino, Some(size), name, opening),
            Some(None) => {
                let result = Err(Error::Io(ClientError::SessionLost.to_string()));
                self.out.events.push(Event::Opened { tag: opening.tag, result });
            }
            None => Query::start(Goal::Open { name, opening }, &mut self.out),
        }
    }

    fn close_handle(&mut self, handle: Handle, interruption: Option<Interruption>) {
        if let Some(ino) = self.handles.remove(&handle)
            && let Some(volume) = self.open.get_mut(&ino)
        {
            volume.handles.remove(handle);
            volume.claims.close(self.now, handle, interruption);
            self.changed.insert(ino);
        }
    }

    fn open_file(&mut self, ino: InodeId, adopted_size: Option<u64>, name: String, opening: Opening) {
        let volume = self.open.entry(ino).or_insert_with(|| {
            let attachment = match adopted_size {
                Some(size) => Attachment::locked_by_caller(ino, size),
                None => Attachment::new(ino, self.me, self.byte, &mut self.out),
            };
            let id = device_id(self.cluster, ino);
            let info = Info { size: 0, access: Access::ReadWrite, physical_block: BLOCK, fast_zero: true, id };
            let handles = Handles::default();
            let requests = Requests::new(ino, adopted_size.is_some());
            let deadline = Nanos::NEVER;
            let number = self.out.unique();
            let tracking = Tracking::new(ino, self.byte == ATTACHED_BYTE);
            let claims = Claims::new(ino);
            OpenVolume { number, info, attachment, tracking, claims, openings: Vec::new(), handles, requests, deadline }
        });
        volume.handles.has_unseen_loss |= self.unseen_losses.remove(&ino);
        volume.requests.name = name;
        if matches!(volume.attachment.state(), State::Failed(_)) && adopted_size.is_none() {
            // The cause may have gone. The old handles must not come back to life, because the content may have changed.
            volume.handles.fence_writers(volume.requests.handles());
            if let Some(key) = volume.attachment.key() {
                self.out.call(attachment::unlock(ino, key), Purpose::Unneeded);
            }
            volume.attachment = Attachment::new(ino, self.me, self.byte, &mut self.out);
            volume.tracking.reset();
        }
        volume.openings.push((opening, volume.attachment.request_refresh(false)));
        self.changed.insert(ino);
    }

    fn advance(&mut self, ino: InodeId) {
        let (Some(volume), out) = (self.open.get_mut(&ino), &mut self.out) else { return };
        let OpenVolume { info, attachment, tracking, claims, openings, handles, requests, .. } = volume;
        for verdict in claims.take_verdicts() {
            match verdict {
                Verdict::Admitted(tag, handle) => {
                    handles.insert(handle, Access::ReadWrite);
                    self.handles.insert(handle, ino);
                    out.events.push(Event::Opened { tag, result: Ok((handle, *info)) });
                }
                Verdict::Refused(tag, error) => {
                    if let Error::Owned(reason) = &error {
                        out.refusals.push((requests.name.clone(), reason.clone()));
                    }
                    out.events.push(Event::Opened { tag, result: Err(error) });
                }
                Verdict::Fenced { handle, error, is_recorded } => {
                    out.log.push(format!("volume `{}`: {error}", requests.name));
                    handles.fence(handle, error);
                    out.events.extend(is_recorded.then_some(Event::Fenced { handle }));
                }
            }
        }
        // The claim on an exclusive volume shows whether its writer may continue.
        if attachment.take_overtaken() && !claims.is_exclusive() {
            handles.fence_writers(requests.handles());
            claims.on_overtaken();
        }
        if self.has_lost_change_lock && *attachment.state() == State::Attached {
            attachment.fail(Error::Io(ClientError::SessionLost.to_string()));
        }
        if let Some(fault) = attachment.marks().restore_fault().filter(|_| *attachment.state() == State::Attached) {
            // The snapshots of a volume do not depend on its reservations, or on an unfinished rewrite.
            let is_reader = self.byte != ATTACHED_BYTE;
            if !self.opens_incomplete || is_reader && fault.clone_has_gaps {
                let (subject, name) = match check_name(&requests.name) {
                    Ok(()) => ("the volume", requests.name.as_str()),
                    Err(_) => ("the volume of its base", "--all"),
                };
                attachment.fail(Error::Io(format!("{subject} cannot be used, because {}", fault.explain(name))));
            }
        }
        if *attachment.state() == State::Attached && info.size != attachment.size() {
            info.size = attachment.size();
            out.events.extend(handles.all().map(|handle| Event::Resized { handle, size: info.size }));
        }
        if tracking.accepted().is_none() && tracking.is_outdated(attachment) {
            tracking.accept(attachment, out);
        } else if tracking.is_outdated(attachment) {
            self.remarked.insert(ino);
        }
        openings.retain(|&(Opening { tag, access, user }, refresh)| {
            let result = match attachment.state() {
                State::Attached
                    if attachment.has_refreshed(refresh)
                        && attachment.marks().mirror.is_some()
                        && !self.opens_incomplete
                        && (access == Access::ReadWrite || attachment.marks().incomplete.is_some()) =>
                {
                    let remedy = "clone it with `pstorage mirror test`, or see `pstorage mirror promote --help`";
                    Err(match attachment.marks().incomplete {
                        Some(_) => Error::Io(format!("the volume is a mirror's copy, and is being updated; {remedy}")),
                        None => Error::Owned(format!("the volume is a mirror's read-only copy; {remedy}")),
                    })
                }
                State::Attached
                    if attachment.has_refreshed(refresh)
                        && attachment.marks().incomplete.is_some()
                        && !self.opens_incomplete =>
                {
                    let remedy = "wait for it to end, or run it again";
                    Err(Error::Io(format!("a rollback or `volume receive` has left the volume incomplete; {remedy}")))
                }
                State::Attached if attachment.has_refreshed(refresh) => {
                    let is_writer = access == Access::ReadWrite && attachment.key().is_some();
                    if let Some(identity) = self.identity.as_ref().filter(|_| is_writer) {
                        claims.open(self.now, tag, user.map_or(identity.own.clone(), |user| identity.writer_id(user)));
                        return false;
                    }
                    let handle = Handle(out.unique());
                    handles.insert(handle, access);
                    self.handles.insert(handle, ino);
                    Ok((handle, Info { access, ..*info }))
                }
                State::Failed(error) => Err(error.clone()),
                _ => return true,
            };
            out.events.push(Event::Opened { tag, result });
            false
        });
        requests.advance(self.now, info, (attachment, tracking, claims), handles, out);
        if let Some(identity) = &self.identity {
            let is_writing = requests.is_writing() && self.claims_wait_for_writes;
            claims.advance(self.now, identity, &requests.name, is_writing, out);
        }
        if openings.is_empty() && claims.is_empty() && handles.is_empty() && requests.is_empty() {
            self.timers.remove(&(volume.deadline, ino));
            self.unseen_losses.extend(handles.has_unseen_loss.then_some(ino));
            let key = attachment.key().unwrap_or_else(|| out.unique());
            let name = std::mem::take(&mut volume.requests.name);
            // A reader's flush would take the report of lost writes from this client's writer.
            let last =
                if self.byte == ATTACHED_BYTE { ClientOp::Flush { ino: Some(ino) } } else { ClientOp::Close { ino } };
            out.call(last, Purpose::FinalFlush { ino, key, name });
            self.open.remove(&ino);
        } else {
            attachment.tick(self.now, out);
            let deadline = attachment.deadline().min(requests.deadline()).min(claims.deadline(self.now));
            if deadline != volume.deadline {
                self.timers.remove(&(std::mem::replace(&mut volume.deadline, deadline), ino));
                self.timers.insert((deadline, ino));
            }
        }
    }
}

/// Returns the id of a volume's file. It is also the volume's identity, unless the file has an [`IDENTITY_XATTR`].
pub fn device_id(cluster: ClusterId, ino: InodeId) -> [u8; 16] {
    (cluster.0 ^ u128::from(ino.0)).to_be_bytes()
}

/// Reverses [`device_id`].
pub fn inode_of(cluster: ClusterId, id: [u8; 16]) -> InodeId {
    InodeId((cluster.0 ^ u128::from_be_bytes(id)) as u64)
}

impl Backend for Volumes {
    fn list(&mut self, tag: Tag) {
        Query::start(Goal::List { tag, names: Vec::new() }, &mut self.out);
    }

    fn open(&mut self, tag: Tag, name: &str, access: Access) {
        self.open_by_name(name, Opening { tag, access, user: None });
    }

    fn open_for(&mut self, tag: Tag, name: &str, access: Access, user: User) {
        self.open_by_name(name, Opening { tag, access, user: Some(user) });
    }

    fn allows_more_handles(&mut self, handle: Handle) -> bool {
        let volume = self.handles.get(&handle).and_then(|ino| self.open.get(ino));
        volume.is_none_or(|volume| volume.claims.allows_more_handles(handle))
    }

    fn submit(&mut self, tag: Tag, handle: Handle, request: Request) {
        let error = match self.handles.get(&handle).and_then(|ino| Some((*ino, self.open.get_mut(ino)?))) {
            None => Error::Invalid("the handle is closed"),
            Some((_, volume)) if request.modifies() && volume.handles.access(handle) == Some(Access::ReadOnly) => {
                Error::ReadOnly
            }
            Some((ino, volume)) => {
                self.changed.insert(ino);
                return volume.requests.push(tag, handle, request, &mut self.out);
            }
        };
        self.out.events.push(Event::Completed { tag, result: Err(error) });
    }

    fn close(&mut self, handle: Handle) {
        self.close_handle(handle, None);
    }

    fn interrupt(&mut self, handle: Handle, cause: Interruption) {
        self.close_handle(handle, Some(cause));
    }

    fn take_events(&mut self, events: &mut Vec<Event>) {
        events.append(&mut self.out.events);
    }

    fn is_idle(&self) -> bool {
        self.open.is_empty() && self.out.is_empty()
    }
}
