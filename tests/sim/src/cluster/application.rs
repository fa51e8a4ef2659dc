//! Wraps the client as an actor. Numbered files and directories map to names under the root, and blocks to byte ranges.

use super::locking::{LockStep, Locking};
use super::pages::PageCache;
use super::sizes::Sizes;
use crate::actor::{Actor, AdminOp, App, AppOp, AppResult, ByteOp, NameOp, NameResult, StartContext};
use crate::block;
use crate::lock_op::{LockOp, LockResult};
use bytes::Bytes;
use client::{Client, ClientAnswer, ClientConfig, ClientError, ClientOp, Event};
use host::node::{Effects, Input, Node};
use meta_state::ROOT;
use replica::rules::Rules;
use std::any::Any;
use std::collections::BTreeMap;
use types::{BLOCK, CsId, InodeId, LayoutChange, MdsId, Nanos, NodeId};
use wire::LeaseKind;
use wire::coordination::{BootId, Origin};
use wire::file_snapshots::{Change, NewSnapshot};
use wire::names::{MetaError, MetaOp, MetaOutcome, NewInode, RenameMode};
use wire::owner_quotas::{Owner, Subject};
use wire::volume::attachment::{AccessMode, Change as AttachmentChange, Token, WriterId};

/// First ticket for this module's internal operations. Application tickets are lower.
const FIRST_INTERNAL_TICKET: u64 = 1 << 48;

/// The error for reading, writing or locking a file whose locks were lost with their session.
const LOCKS_LOST: &str = "the locks on this file were lost";

/// An entry under the root, which must be resolved to an inode before operations on it can run.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum RootEntry {
    File(u32),
    Dir(u32),
}

#[derive(Default)]
struct Resolution {
    ino: Option<InodeId>,
    waiting: Vec<(u64, AppOp)>,
}

/// An operation that has been submitted, and has no answer yet.
#[derive(Clone, Debug)]
pub struct Request {
    pub client: NodeId,
    /// Tells apart the requests of one process, whose tickets may repeat.
    pub number: u64,
    pub op: AppOp,
    /// The inode of its file, once that is known.
    pub ino: Option<InodeId>,
}

/// A simulated client process, including the parts of a mount that affect correctness.
pub struct Application {
    /// The production client.
    pub client: Client,
    known: BTreeMap<RootEntry, Resolution>,
    /// Internal operations that resolve a root entry, by ticket. A Mkdir that finds the name taken is followed by a
    /// Lookup.
    calls: BTreeMap<u64, RootEntry>,
    /// Pending application operations, by ticket.
    pending: BTreeMap<u64, AppOp>,
    /// All operations without an answer, by ticket, with their numbers.
    unanswered: BTreeMap<u64, (u64, AppOp)>,
    submitted: u64,
    next: u64,
    finished: Vec<(u64, AppResult)>,
    /// Cached lookup results with their cache generation, as a mount caches them.
    lookup_cache: BTreeMap<(u32, u32), (InodeId, u64)>,
    /// Client events that were not handled here, for scenarios to inspect.
    events: Vec<Event>,
    /// The simulated kernel page cache, if this client has one.
    pages: Option<PageCache>,
    /// Pending reads and writes by ticket. A read carries the page cache version at its submission.
    reads: BTreeMap<u64, (InodeId, Option<u64>)>,
    /// Reads that completed while the client was out of contact with the leader. They are resubmitted.
    deferred: Vec<(u64, InodeId, AppOp)>,
    locking: Locking,
}

/// Starts a client. `caches_attrs` enables attribute caching, `pages` adds a simulated kernel page cache, and `relays`
/// relays records longer than one block.
pub fn open(
    ctx: StartContext,
    mds: Vec<MdsId>,
    rules: Rules,
    (caches_attrs, pages): (bool, bool),
    relays: bool,
    sizes: Sizes,
    site: &str,
) -> Result<Box<dyn Actor>, String> {
    let wall_base = ctx.wall.saturating_sub_unsigned(ctx.now.0);
    let cfg = ClientConfig {
        rules,
        record_max: sizes.record,
        relay_min: relays.then_some(2 * types::BLOCK),
        may_cache: caches_attrs,
        keeps_pages: pages,
        shares: !pages,
        ..ClientConfig::new(mds, ctx.incarnation, wall_base)
    };
    let mut application = start(cfg, ctx.now);
    let origin = Origin { name: format!("host-of-{:?}", ctx.slot), boot: Some(BootId(ctx.boot.0.into())) };
    application.client.admission.origin = Some(origin);
    application.client.set_local(true);
    application.client.set_site(site);
    Ok(Box::new(application))
}

/// Starts a client with this configuration.
pub fn start(cfg: ClientConfig, now: Nanos) -> Application {
    let pages = cfg.keeps_pages;
    let mut client = Client::new(cfg, now);
    if pages {
        // A client with a page cache stands for a mount, which also flushes in the background.
        client.flush_every(types::Nanos::from_secs(5));
    }
    Application {
        client,
        known: BTreeMap::new(),
        calls: BTreeMap::new(),
        pending: BTreeMap::new(),
        unanswered: BTreeMap::new(),
        submitted: 0,
        next: FIRST_INTERNAL_TICKET,
        finished: Vec::new(),
        lookup_cache: BTreeMap::new(),
        events: Vec::new(),
        pages: pages.then(PageCache::default),
        reads: BTreeMap::new(),
        deferred: Vec::new(),
        locking: Locking::default(),
    }
}

/// Returns the name of a numbered file under the root.
pub fn file_name(file: u32) -> Vec<u8> {
    format!("f{file}").into_bytes()
}
fn dir_name(dir: u32) -> Vec<u8> {
    format!("d{dir}").into_bytes()
}
fn entry_name(name: u32) -> Vec<u8> {
    format!("n{name}").into_bytes()
}
fn new_inode() -> NewInode {
    NewInode { mode: 0o755, uid: 0, gid: 0, mtime: None, exact: true }
}

fn root_entry(op: &AppOp) -> RootEntry {
    match op {
        AppOp::Name(NameOp::UnlinkFile { file }) => RootEntry::File(*file),
        AppOp::Name(op) => RootEntry::Dir(op.dir().unwrap_or_default()),
        _ => RootEntry::File(op.file().unwrap_or_default()),
    }
}

/// Translates an application operation on `ino` into a client operation.
fn translate(op: &AppOp, ino: InodeId) -> ClientOp {
    let meta = |op| ClientOp::Meta { op, want: LeaseKind::None };
    let filled = |values: &[u64]| {
        let mut data = Vec::with_capacity(values.len() * BLOCK as usize);
        values.iter().for_each(|v| block::fill(*v, &mut data));
        Bytes::from(data)
    };
    match op {
        AppOp::Write { block, values, buffered, .. } => ClientOp::Write {
            ino,
            offset: u64::from(*block) * u64::from(BLOCK),
            data: filled(values),
            buffered: *buffered,
        },
        AppOp::CompareWrite { block, expected, values, .. } => ClientOp::CompareWrite {
            ino,
            offset: u64::from(*block) * u64::from(BLOCK),
            expected: filled(expected),
            data: filled(values),
        },
        AppOp::Truncate { blocks, .. } => ClientOp::Truncate { ino, size: u64::from(*blocks) * u64::from(BLOCK) },
        AppOp::Zero { block, count, discard, .. } => {
            let (offset, length) = (u64::from(*block) * u64::from(BLOCK), u64::from(*count) * u64::from(BLOCK));
            ClientOp::Zero { ino, offset, length, discard: *discard, keep_size: block % 2 == 0 }
        }
        AppOp::Bytes { op, .. } => translate_bytes(op, ino),
        AppOp::Read { block, count, .. } => {
            ClientOp::Read { ino, offset: u64::from(*block) * u64::from(BLOCK), length: count * BLOCK }
        }
        AppOp::Flush { .. } => ClientOp::Flush { ino: Some(ino) },
        AppOp::Close { .. } => ClientOp::Close { ino },
        AppOp::Name(op) => meta(translate_name_op(op, ino)),
        AppOp::Admin(_) => unreachable!("administrative commands are submitted without a file"),
        AppOp::Lock { owner, op, .. } => ClientOp::Lock(super::locking::call(ino, *owner, *op)),
    }
}

/// Translates an administrative command into a client operation.
pub fn translate_admin_op(what: AdminOp) -> ClientOp {
    let attachment = |ino, change| MetaOp::ChangeAttachment { ino: InodeId(ino), volume: "volume".into(), change };
    let op = match what {
        AdminOp::Status => return ClientOp::Status,
        AdminOp::Describe(ino) => MetaOp::Info { ino: InodeId(ino) },
        AdminOp::ShowAttachment(ino) => MetaOp::Attachment { ino: InodeId(ino) },
        AdminOp::MakeExclusive(ino) => attachment(ino, Box::new(AttachmentChange::SetMode(AccessMode::Exclusive))),
        AdminOp::Claim(ino) => {
            let (owner, host, token) = ("owner".into(), "host".into(), Token(1, 1));
            let id = WriterId::Device { boot: 1, number: 1 };
            attachment(ino, Box::new(AttachmentChange::Claim { owner, id, host, token, replaces: None }))
        }
        AdminOp::ForceDetach(ino) => attachment(ino, Box::new(AttachmentChange::Detach { force: true, exited: None })),
        AdminOp::Release(cs) => MetaOp::ReleaseCs { cs: CsId(cs), force: false },
        AdminOp::GiveUp(cs) => MetaOp::ReleaseCs { cs: CsId(cs), force: true },
        AdminOp::ClearDamage(ino, losses) => {
            let damage = Box::new(wire::file_snapshots::Damage { losses, ..Default::default() });
            MetaOp::ChangeSnapshots(Box::new(wire::file_snapshots::Change::SetDamage { ino: InodeId(ino), damage }))
        }
        AdminOp::Configure(setting, value) => {
            MetaOp::Configure { changes: vec![(setting.name.into(), value.to_string())], version: None }
        }
        AdminOp::Keep(cs) => MetaOp::KeepCs { cs: CsId(cs) },
        AdminOp::Maintain(cs) => MetaOp::MaintainCs { cs: CsId(cs) },
        AdminOp::Retire(mds) => MetaOp::RmMds { mds: MdsId(mds) },
        AdminOp::EndSession(session) => MetaOp::EndSession { session: types::SessionId(session) },
        AdminOp::SetFailoverBudget(ms) => {
            let changes = vec![(wire::settings::FAILOVER_BUDGET.name.into(), ms.to_string())];
            MetaOp::Configure { changes, version: None }
        }
        AdminOp::SetPowerLossWait(seconds) => {
            let changes = vec![(wire::settings::POWER_LOSS_WAIT.name.into(), seconds.to_string())];
            MetaOp::Configure { changes, version: None }
        }
        AdminOp::PauseReplication(is_paused) => {
            let setting = wire::jobs::Job::Replicate.pause_setting();
            MetaOp::Configure { changes: vec![(setting.name.into(), u8::from(is_paused).to_string())], version: None }
        }
        AdminOp::SetQuota(bytes) => MetaOp::SetQuota { ino: ROOT, bytes: Some(bytes), files: None },
        AdminOp::SetOwnerQuota(kind, bytes) => {
            let subject = Subject::Owner(Owner { kind, id: 0 });
            MetaOp::SetOwnerQuota { ino: ROOT, subject, bytes: Some(bytes), files: None }
        }
        AdminOp::SetFlags(ino, flags) => MetaOp::SetFlags { ino: InodeId(ino), flags },
        AdminOp::SetTier(ino, tier) => MetaOp::SetTier { ino: InodeId(ino), tier },
        AdminOp::SetReplicas(ino, replicas) => {
            let change = LayoutChange { replicas: Some(replicas), ..LayoutChange::default() };
            MetaOp::SetLayout { ino: InodeId(ino), change }
        }
    };
    ClientOp::Meta { op, want: LeaseKind::None }
}

fn translate_name_op(op: &NameOp, dir: InodeId) -> MetaOp {
    let rename = |name, to, mode| MetaOp::Rename {
        parent: dir,
        name: entry_name(name),
        to_parent: dir,
        to_name: entry_name(to),
        mode,
        keep: is_open(to),
    };
    match *op {
        NameOp::Create { name, .. } => MetaOp::Create {
            parent: dir,
            name: entry_name(name),
            new: new_inode(),
            body: Some(Vec::new()),
            layout: None,
            exclusive: true,
        },
        NameOp::Remove { name, .. } => MetaOp::Unlink { parent: dir, name: entry_name(name), keep: is_open(name) },
        NameOp::Rename { name, to, .. } => rename(name, to, RenameMode::NoReplace),
        NameOp::Replace { name, to, .. } => rename(name, to, RenameMode::Replace),
        NameOp::Exchange { name, to, .. } => rename(name, to, RenameMode::Exchange),
        NameOp::Lookup { name, .. } => MetaOp::Lookup { parent: dir, name: entry_name(name) },
        NameOp::Tmp { .. } => MetaOp::Tmpfile { parent: dir, new: new_inode(), layout: None },
        NameOp::UnlinkFile { file } => MetaOp::Unlink { parent: ROOT, name: file_name(file), keep: false },
    }
}

fn translate_bytes(op: &ByteOp, ino: InodeId) -> ClientOp {
    match op.clone() {
        ByteOp::Write { at: Some(offset), data, buffered } => {
            ClientOp::Write { ino, offset, data: data.into(), buffered }
        }
        ByteOp::Write { at: None, data, buffered } => ClientOp::Append { ino, data: data.into(), buffered },
        ByteOp::Read { at, length } => ClientOp::Read { ino, offset: at, length },
        ByteOp::Truncate { size } => ClientOp::Truncate { ino, size },
        ByteOp::Zero { at, length, discard, keep_size } => {
            ClientOp::Zero { ino, offset: at, length, discard, keep_size }
        }
        ByteOp::Extents { at, length } => ClientOp::Extents { ino, offset: at, length },
        ByteOp::CompareWrite { at, expected, data } => {
            ClientOp::CompareWrite { ino, offset: at, expected: expected.into(), data: data.into() }
        }
        ByteOp::Cached => ClientOp::Cached { ino },
        ByteOp::Length => ClientOp::Meta { op: MetaOp::Getattr { ino }, want: LeaseKind::None },
        ByteOp::Snapshot => {
            let new = NewSnapshot { ino, name: "first".into(), uuid: ino.0.into(), created: None, schedule: None };
            ClientOp::Meta { op: MetaOp::ChangeSnapshots(Box::new(Change::Take(vec![new]))), want: LeaseKind::None }
        }
    }
}

/// Returns true if the application pretends to have the file with this name open.
fn is_open(name: u32) -> bool {
    name.is_multiple_of(2)
}

fn lock_result(answer: wire::locks::LockResult, session: u64) -> LockResult {
    match answer {
        wire::locks::LockResult::Held => LockResult::Held { session },
        wire::locks::LockResult::Busy(_) => LockResult::Busy,
        wire::locks::LockResult::Waits => LockResult::Cancelled,
        wire::locks::LockResult::Circle => LockResult::Deadlock,
    }
}

/// Translates a client result. `session` is the client's current session.
fn translate_result(op: &AppOp, result: Result<ClientAnswer, ClientError>, session: u64) -> AppResult {
    match (op, result) {
        (AppOp::Lock { .. }, Ok(ClientAnswer::Meta(MetaOutcome::Lock(a)))) => AppResult::Lock(lock_result(a, session)),
        (AppOp::Name(_), Ok(ClientAnswer::Meta(MetaOutcome::Attr { attr, .. }))) => {
            AppResult::Name(NameResult::Done(attr.ino.0))
        }
        (AppOp::Name(_), Ok(_)) => AppResult::Name(NameResult::Done(0)),
        (AppOp::Name(_), Err(ClientError::Meta(MetaError::Exists))) => AppResult::Name(NameResult::Exists),
        (AppOp::Name(_), Err(ClientError::Meta(MetaError::NotFound))) => AppResult::Name(NameResult::Missing),
        (AppOp::Read { count, .. }, Ok(ClientAnswer::Data(data))) => AppResult::Blocks(block::read_all(&data, *count)),
        (AppOp::Bytes { .. }, Ok(ClientAnswer::Data(data))) => AppResult::Bytes(data.to_vec()),
        (AppOp::Bytes { .. }, Ok(ClientAnswer::Placed(at))) => AppResult::Placed(at),
        (AppOp::Bytes { .. }, Ok(ClientAnswer::Meta(MetaOutcome::Attr { attr, .. }))) => AppResult::Length(attr.size),
        (AppOp::Bytes { .. }, Ok(ClientAnswer::Extents(e))) => {
            AppResult::Extents(e.iter().map(|e| (e.offset, e.length, e.data)).collect())
        }
        (_, Ok(ClientAnswer::Meta(MetaOutcome::SnapshotsChanged(result)))) => {
            result.map_or_else(|refusal| AppResult::Failed(refusal.to_string()), |_| AppResult::Done)
        }
        (_, Ok(ClientAnswer::Differs(at))) => AppResult::Differs(at),
        (_, Ok(_)) => AppResult::Done,
        (_, Err(e)) => AppResult::Failed(e.to_string()),
    }
}

impl Application {
    /// Releases every second orphan. The others stay open until this process exits.
    fn release_orphan(&mut self, now: Nanos, result: &Result<ClientAnswer, ClientError>, fx: &mut Effects) {
        let Ok(ClientAnswer::Meta(MetaOutcome::Removed { gone: Some(attr) })) = result else { return };
        if attr.nlink == 0 && attr.ino.0.is_multiple_of(2) {
            self.next += 1;
            let op = ClientOp::Meta { op: MetaOp::Forget { ino: attr.ino }, want: LeaseKind::None };
            self.client.submit(now, self.next, op, fx);
        }
    }
    fn resolve(&mut self, now: Nanos, place: RootEntry, lookup: bool, fx: &mut Effects) {
        self.next += 1;
        self.calls.insert(self.next, place);
        let op = match place {
            RootEntry::File(f) => MetaOp::Create {
                parent: ROOT,
                name: file_name(f),
                new: new_inode(),
                // Files numbered 10 and above, which only scenarios use, start with inline data.
                body: (f >= 10).then(Vec::new),
                layout: None,
                exclusive: false,
            },
            RootEntry::Dir(d) if lookup => MetaOp::Lookup { parent: ROOT, name: dir_name(d) },
            RootEntry::Dir(d) => MetaOp::Mkdir { parent: ROOT, name: dir_name(d), new: new_inode() },
        };
        self.client.submit(now, self.next, ClientOp::Meta { op, want: LeaseKind::None }, fx);
    }
    fn submit_resolved(&mut self, now: Nanos, ticket: u64, op: AppOp, ino: InodeId, fx: &mut Effects) {
        if let AppOp::Name(op) = op {
            if let Some(found) = self.cached_lookup(op, now) {
                return self.finished.push((ticket, AppResult::Name(NameResult::Done(found.0))));
            }
            if let Some(dir) = op.dir().filter(|_| !matches!(op, NameOp::Lookup { .. })) {
                self.lookup_cache.retain(|(d, _), _| *d != dir);
            }
        }
        if let AppOp::Lock { owner, op: lock_op, .. } = op {
            return self.lock(now, ticket, ino, owner, lock_op, op, fx);
        }
        if matches!(op, AppOp::Read { .. } | AppOp::Write { .. }) && self.locking.are_lost(ino) {
            return self.finished.push((ticket, AppResult::Failed(LOCKS_LOST.into())));
        }
        if let Some(answer) = self.read_cached(now, ino, &op) {
            return self.finished.push((ticket, answer));
        }
        self.track_in_page_cache(ticket, ino, &op);
        self.client.submit(now, ticket, translate(&op, ino), fx);
        self.pending.insert(ticket, op);
    }
    fn lock(
        &mut self,
        now: Nanos,
        ticket: u64,
        ino: InodeId,
        owner: u64,
        lock_op: LockOp,
        op: AppOp,
        fx: &mut Effects,
    ) {
        match self.locking.begin(ticket, ino, owner, lock_op) {
            LockStep::Nothing => self.finished.push((ticket, AppResult::Done)),
            LockStep::Lost => self.finished.push((ticket, AppResult::Failed(LOCKS_LOST.into()))),
            LockStep::Unwait(waits) => {
                self.next += 1;
                self.client.submit(now, self.next, ClientOp::Unwait { ticket: waits }, fx);
                self.finished.push((ticket, AppResult::Done));
            }
            LockStep::Submit(calls) => {
                // The application waits only for the first call. The others complete in the background.
                for (i, call) in calls.into_iter().enumerate() {
                    self.next += 1;
                    let number = if i == 0 { ticket } else { self.next };
                    self.client.submit(now, number, ClientOp::Lock(call), fx);
                }
                self.pending.insert(ticket, op);
            }
        }
    }
    /// Serves a read from the simulated page cache, if possible.
    fn read_cached(&self, now: Nanos, ino: InodeId, op: &AppOp) -> Option<AppResult> {
        let AppOp::Read { block, count, .. } = op else { return None };
        let pages = self.pages.as_ref().filter(|_| self.client.in_contact(now))?;
        pages.get(ino, *block, *count).map(AppResult::Blocks)
    }
    /// Registers an operation with the page cache. Reads will populate it, and changes invalidate it.
    fn track_in_page_cache(&mut self, ticket: u64, ino: InodeId, op: &AppOp) {
        let Some(pages) = &mut self.pages else { return };
        match op {
            AppOp::Read { .. } => {
                self.reads.insert(ticket, (ino, pages.version(ino)));
            }
            AppOp::Name(_) | AppOp::Flush { .. } | AppOp::Close { .. } | AppOp::Lock { .. } => {}
            _ => {
                pages.change(ino, true);
                self.reads.insert(ticket, (ino, None));
            }
        }
    }
    /// Updates the page cache with a result. Returns false if the result must be deferred.
    fn update_page_cache(
        &mut self,
        now: Nanos,
        ticket: u64,
        op: &AppOp,
        result: &Result<ClientAnswer, ClientError>,
    ) -> bool {
        let Some((ino, version)) = self.reads.remove(&ticket) else { return true };
        let Some(pages) = &mut self.pages else { return true };
        let AppOp::Read { block, count, .. } = op else {
            pages.change(ino, false);
            return true;
        };
        let Ok(ClientAnswer::Data(data)) = result else { return true };
        if !self.client.in_contact(now) {
            self.deferred.push((ticket, ino, op.clone()));
            self.client.seek_contact();
            return false;
        }
        pages.insert(ino, version, *block, &block::read_all(data, *count));
        true
    }
    /// Completes the page invalidations that are due, and resubmits deferred reads.
    fn tick_page_cache(&mut self, now: Nanos, fx: &mut Effects) {
        let Some(pages) = &mut self.pages else { return };
        for (ino, epoch) in pages.complete_invalidations(now) {
            self.next += 1;
            self.client.submit(now, self.next, ClientOp::Revoked { ino, epoch }, fx);
        }
        if self.client.in_contact(now) {
            for (ticket, ino, op) in std::mem::take(&mut self.deferred) {
                self.submit_resolved(now, ticket, op, ino, fx);
            }
        }
    }
    /// Returns the operations that have no answer yet.
    pub(super) fn requests(&self) -> impl Iterator<Item = Request> {
        self.unanswered.values().map(|(number, op)| {
            let ino = op.file().and_then(|file| self.known.get(&RootEntry::File(file))?.ino);
            Request { client: self.client.id(), number: *number, op: op.clone(), ino }
        })
    }
    /// Returns the simulated page cache, for scenarios.
    pub fn pages(&mut self) -> Option<&mut PageCache> {
        self.pages.as_mut()
    }
    /// Returns the cached result of a lookup, if it is still valid.
    fn cached_lookup(&self, op: NameOp, now: Nanos) -> Option<InodeId> {
        let NameOp::Lookup { dir, name } = op else { return None };
        let (ino, generation) = self.lookup_cache.get(&(dir, name))?;
        (*generation == self.client.cache_generation() && self.client.attr_cache_ttl(*ino, now) > Nanos::ZERO)
            .then_some(*ino)
    }
    fn cache_lookup(&mut self, now: Nanos, op: &AppOp, result: &Result<ClientAnswer, ClientError>) {
        if let AppOp::Name(NameOp::Lookup { dir, name }) = op
            && let Ok(ClientAnswer::Meta(MetaOutcome::Attr { attr, .. })) = result
        {
            // A result that is not cacheable now must not become valid later, when another reply makes the inode
            // cacheable.
            self.lookup_cache.remove(&(*dir, *name));
            if self.client.attr_cache_ttl(attr.ino, now) > Nanos::ZERO {
                self.lookup_cache.insert((*dir, *name), (attr.ino, self.client.cache_generation()));
            }
        }
    }
    /// Handles client events. Attribute invalidations are confirmed at once, because cached lookups expire with the
    /// cache generation.
    fn handle_events(&mut self, now: Nanos, fx: &mut Effects) {
        for event in self.client.events() {
            match (event, &mut self.pages) {
                (Event::Forget { number, .. }, _) => {
                    self.next += 1;
                    self.client.submit(now, self.next, ClientOp::Forgotten { number }, fx);
                }
                (Event::Revoke { ino, epoch }, Some(pages)) => pages.drop_file(now, ino, Some(epoch)),
                (Event::Lost { ino }, Some(pages)) => pages.drop_file(now, ino, None),
                (Event::SessionLost, _) => {
                    self.locking.session_lost();
                    self.events.push(Event::SessionLost);
                }
                (Event::OutOfContact, Some(pages)) => pages.drop_all(now),
                (event, _) => self.events.push(event),
            }
        }
    }
    /// Returns the unhandled client events since the last call.
    pub fn events(&mut self) -> Vec<Event> {
        std::mem::take(&mut self.events)
    }
    /// Collects completed client operations, and submits those that were waiting for a name to be resolved.
    fn collect(&mut self, now: Nanos, fx: &mut Effects) {
        loop {
            let done = self.client.finished();
            if done.is_empty() {
                return;
            }
            for (ticket, result) in done {
                if let Some(place) = self.calls.remove(&ticket) {
                    match result {
                        Ok(ClientAnswer::Meta(MetaOutcome::Attr { attr, .. })) => {
                            let known = self.known.entry(place).or_default();
                            known.ino = Some(attr.ino);
                            for (ticket, op) in std::mem::take(&mut known.waiting) {
                                self.submit_resolved(now, ticket, op, attr.ino, fx);
                            }
                        }
                        result => self.resolve(now, place, result == Err(ClientError::Meta(MetaError::Exists)), fx),
                    }
                } else if let Some(op) = self.pending.remove(&ticket) {
                    if !self.update_page_cache(now, ticket, &op, &result) {
                        continue;
                    }
                    self.release_orphan(now, &result, fx);
                    self.cache_lookup(now, &op, &result);
                    if let AppOp::Lock { owner, .. } = op {
                        self.locking.ended(owner, ticket);
                    }
                    let session = self.client.session().0;
                    self.finished.push((ticket, translate_result(&op, result, session)));
                } else {
                    // The result of an administrative command is not passed on.
                    self.unanswered.remove(&ticket);
                }
            }
        }
    }
}

impl App for Application {
    fn submit(&mut self, now: Nanos, ticket: u64, op: AppOp, fx: &mut Effects) {
        self.submitted += 1;
        self.unanswered.insert(ticket, (self.submitted, op.clone()));
        if let AppOp::Admin(what) = op {
            return self.client.submit(now, ticket, translate_admin_op(what), fx);
        }
        let place = root_entry(&op);
        let new = !self.known.contains_key(&place);
        let known = self.known.entry(place).or_default();
        if let Some(ino) = known.ino {
            return self.submit_resolved(now, ticket, op, ino, fx);
        }
        known.waiting.push((ticket, op));
        if new {
            self.resolve(now, place, false, fx);
        }
    }
    fn finished(&mut self) -> Vec<(u64, AppResult)> {
        self.finished.iter().for_each(|(ticket, _)| _ = self.unanswered.remove(ticket));
        std::mem::take(&mut self.finished)
    }
}

impl Node for Application {
    fn connected(&mut self, peer: NodeId, features: wire::hello::Features) {
        self.client.connected(peer, features);
    }
    fn direct_reads(&mut self, now: Nanos, event: host::direct::DirectEvent) {
        self.client.direct_reads(now, event);
    }
    fn id(&self) -> NodeId {
        self.client.id()
    }
    fn input(&mut self, now: Nanos, input: Input, fx: &mut Effects) {
        self.client.input(now, input, fx);
    }
    fn settle(&mut self, now: Nanos, fx: &mut Effects) {
        self.client.settle(now, fx);
        self.collect(now, fx);
        self.handle_events(now, fx);
        self.tick_page_cache(now, fx);
        self.collect(now, fx);
    }
    fn deadline(&self) -> Nanos {
        let kernel = self.pages.as_ref().map_or(Nanos::NEVER, PageCache::deadline);
        self.client.deadline().min(kernel)
    }
}

impl Actor for Application {
    fn app(&mut self) -> Option<&mut dyn App> {
        Some(self)
    }
    fn as_any(&mut self) -> &mut dyn Any {
        self
    }
}
