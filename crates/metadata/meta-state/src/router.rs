//! The top-level state. It dispatches commands to the modules and propagates effects between them.

use crate::attachments::{self, AttachmentRules, Attachments};
use crate::chunks::{self, AdminState, Chunks, Loss, MINT_MAX, Registration};
use crate::command::{Command, EndSource};
use crate::coordination::{Coordination, CoordinationRules};
use crate::directory_leases::DirectoryLeases;
use crate::events::{self, messages};
use crate::file_snapshots::FileSnapshots;
use crate::kv::{Kv, MemoryKv};
use crate::locks::{LockRules, Locks, Ticket};
use crate::members;
use crate::namespace::{self, ChunkInfo, FILE_MAX, Namespace, OpContext, layout_error};
use crate::outcome::{AllocError, Outcome, Refused, RegisterResult, SessionRefusal};
use crate::restores;
use crate::sessions::{self, Admission, Sessions};
use crate::settings::{self, Cluster, TEXT_MAX};
use crate::shares::Shares;
use crate::sites::Sites;
use crate::table::{self, Row, RowError, system, system_key};
use crate::trust;
use marks::coverage_point;
use serde::{Deserialize, Serialize};
use types::{CsId, InodeId, OpId, SessionId};
use wire::meta::FileEnd;
use wire::names::{FileKind, MetaError, MetaOp, MetaOutcome};

/// The state's position in the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Applied {
    /// Index of the newest command applied or skipped.
    pub index: u64,
    /// The latest timestamp of any applied command, in nanoseconds since 1970.
    pub time: i64,
}
impl Row for Applied {}

/// The metadata of a cluster. It depends only on the applied commands: two states that applied the same commands are
/// byte-identical.
#[derive(Clone)]
pub struct State<K: Kv = MemoryKv> {
    pub(crate) kv: K,
    pub(crate) namespace: Namespace,
    pub(crate) chunks: Chunks,
    pub(crate) sessions: Sessions,
    pub(crate) locks: Locks,
    pub(crate) shares: Shares,
    pub(crate) coordination: Coordination,
    pub(crate) directory_leases: DirectoryLeases,
    pub(crate) attachments: Attachments,
    pub(crate) snapshots: FileSnapshots,
    pub(crate) sites: Sites,
}

impl State<MemoryKv> {
    /// Creates an empty in-memory state.
    pub fn new() -> State<MemoryKv> {
        State {
            kv: MemoryKv::default(),
            namespace: Namespace::default(),
            chunks: Chunks::default(),
            sessions: Sessions::default(),
            locks: Locks::default(),
            shares: Shares::default(),
            coordination: Coordination::default(),
            directory_leases: DirectoryLeases::default(),
            attachments: Attachments::default(),
            snapshots: FileSnapshots::default(),
            sites: Sites::default(),
        }
    }
}

impl Default for State<MemoryKv> {
    fn default() -> Self {
        State::new()
    }
}

impl<K: Kv> State<K> {
    /// Opens the state stored in `kv`, which may be empty. Validates every row and builds the indexes without modifying
    /// anything. The error identifies the first unreadable row.
    pub fn open(kv: K) -> Result<State<K>, RowError> {
        crate::snapshot::check_tables(&kv)?;
        settings::open(&kv)?;
        members::open(&kv)?;
        trust::open(&kv)?;
        crate::access::open(&kv)?;
        events::open(&kv)?;
        restores::open(&kv)?;
        crate::bases::open(&kv)?;
        let namespace = Namespace::open(&kv)?;
        let chunks = Chunks::open(&kv)?;
        let sessions = Sessions::open(&kv)?;
        let locks = Locks::open(&kv)?;
        let shares = Shares::open(&kv)?;
        let coordination = Coordination::open(&kv)?;
        let directory_leases = DirectoryLeases::open(&kv)?;
        let attachments = Attachments::open(&kv)?;
        let snapshots = FileSnapshots::open(&kv)?;
        let sites = Sites::open(&kv)?;
        crate::server_locations::open(&kv)?;
        Ok(State {
            kv,
            namespace,
            chunks,
            sessions,
            locks,
            shares,
            coordination,
            directory_leases,
            attachments,
            snapshots,
            sites,
        })
    }

    /// Disables one of [`crate::NAME_RULES`], for tests only. Panics if the rule is unknown.
    pub fn switch_off(&mut self, rule: &str) {
        assert!(self.namespace.switch_off(rule), "unknown rule `{rule}`");
    }

    /// Replaces the lock rule switches. For tests only.
    pub fn set_lock_rules(&mut self, rules: LockRules) {
        self.locks.set_rules(rules);
    }
    /// Returns the active lock rule switches.
    pub fn lock_rules(&self) -> LockRules {
        self.locks.rules()
    }

    /// Replaces the switches for nodes, groups and the lock manager. For tests only.
    pub fn set_coordination_rules(&mut self, rules: CoordinationRules) {
        self.coordination.rules = rules;
    }

    /// Replaces the switches for the writers of volumes. For tests only.
    pub fn set_attachment_rules(&mut self, rules: AttachmentRules) {
        self.attachments.rules = rules;
    }

    pub fn sites(&self) -> &Sites {
        &self.sites
    }

    /// Returns the state's position in the log.
    pub fn position(&self) -> Applied {
        table::get(&self.kv, &system_key(system::APPLIED)).unwrap_or_default()
    }

    /// Applies the command at `index`. Every command yields an outcome, and a refused command changes only the
    /// position. An index at or below the applied index is refused.
    pub fn apply(&mut self, index: u64, cmd: &Command) -> Outcome {
        let at = self.position();
        if index <= at.index {
            return Outcome::Refused(Refused::Applied { applied: at.index });
        }
        let outcome = match cmd {
            Command::Batch(list) => Outcome::Batch(list.iter().map(|c| self.apply_single(index, c)).collect()),
            c => self.apply_single(index, c),
        };
        let time = cmd.time().map_or(at.time, |t| t.max(at.time));
        table::put(&mut self.kv, &system_key(system::APPLIED), &Applied { index, time });
        outcome
    }

    /// Skips a command without applying it and records an event. Operators use this when the command crashes every
    /// server.
    pub fn skip(&mut self, index: u64) {
        let at = self.position();
        if index <= at.index {
            return;
        }
        events::record(&mut self.kv, at.time, messages::command_skipped(index));
        table::put(&mut self.kv, &system_key(system::APPLIED), &Applied { index, ..at });
    }

    fn apply_single(&mut self, index: u64, cmd: &Command) -> Outcome {
        if !settings::is_initialized(&self.kv) && !matches!(cmd, Command::Init { .. }) {
            return Outcome::Refused(Refused::NoCluster);
        }
        let required = cmd.required_level();
        if required > 0 && required > self.feature_level() && !matches!(cmd, Command::Batch(_)) {
            return Outcome::Refused(Refused::Level(required));
        }
        let kv = &mut self.kv;
        match cmd {
            Command::Init { cluster, name, layout, mds, time } => {
                if settings::is_initialized(kv) {
                    return Outcome::Done;
                }
                if !cluster.is_some() || name.is_empty() || name.len() > TEXT_MAX {
                    return Outcome::Refused(Refused::Argument("cluster id or name"));
                }
                if layout_error(layout).is_some() {
                    return Outcome::Refused(Refused::Argument("layout"));
                }
                let c = Cluster { id: *cluster, name: name.clone(), mds: mds.clone(), created: *time };
                settings::init(kv, &c);
                members::init(kv, mds);
                self.namespace.create_root(kv, *layout, *time);
                Outcome::Done
            }
            Command::Op { id, time, op, place, openers } => {
                self.apply_op(&Request { index, id: *id, time: *time, op, place: place.as_deref(), keepers: openers })
            }
            Command::OpenSession { incarnation, may_cache, time } => {
                Outcome::Session(self.sessions.open_session(kv, *incarnation, *may_cache, *time))
            }
            Command::ResumeSession { session, incarnation, time } => {
                Outcome::Session(self.sessions.resume(kv, *session, *incarnation, *time))
            }
            Command::BlockSession { session, epoch, time } => {
                let blocked = self.sessions.block(kv, *session, *epoch, *time);
                self.release_session_locks(*session, blocked, *time)
            }
            Command::SettleSession { session } => done(self.sessions.settle(kv, *session)),
            Command::CloseSession { session, time } => {
                let (has_intents, kv) = (self.feature_level() >= wire::power_loss::WRITE_INTENTS_LEVEL, &mut self.kv);
                let closed = self.sessions.close(kv, *session);
                let origin = closed.iter().find_map(|()| self.coordination.origins.close(kv, *session));
                if let Some(origin) = origin.filter(|_| has_intents) {
                    self.coordination.closed_sessions.insert(kv, *session, origin);
                }
                self.release_session_locks(*session, closed, *time)
            }
            Command::Reap { steps } => Outcome::Ended { gone: self.reap(*steps, index) },
            Command::RegisterCs { cs, incarnation, boot, lost_memory, addr, host, capacity, time } => {
                let r = Registration {
                    incarnation: *incarnation,
                    boot: *boot,
                    lost_memory: *lost_memory,
                    addr,
                    host,
                    capacity: *capacity,
                    time: *time,
                };
                Outcome::Registered(if !r.is_valid() {
                    RegisterResult::Invalid
                } else {
                    chunks::register(kv, *cs, &r)
                        .map_or(RegisterResult::Unknown, |absent_mark| RegisterResult::Ok { absent_mark })
                })
            }
            Command::AllocChunks { ino, chunks } => Outcome::Chunks(match namespace::view(kv, *ino) {
                None => Err(AllocError::NoFile),
                Some((_, false)) => Err(AllocError::NotRegular),
                Some((inode, true)) => {
                    self.chunks.continue_truncation(kv, *ino, usize::MAX, index);
                    self.chunks.allocate(kv, *ino, &inode.layout, FILE_MAX, chunks)
                }
            }),
            Command::ChangeView { chunk, ver, change } => {
                let file = chunks::get(kv, *chunk).and_then(|c| namespace::get(kv, c.ino));
                let min = file.map_or(0, |i| i.layout.min);
                Outcome::View(self.chunks.change_view(kv, *chunk, *ver, change, min, index))
            }
            Command::MintReplicaIds { chunk, count } => {
                if *count > MINT_MAX {
                    return Outcome::Refused(Refused::Argument("number of replica ids"));
                }
                Outcome::ReplicaIds(self.chunks.mint_replica_ids(kv, *chunk, *count))
            }
            Command::SetEnds { ends, source, time } => {
                Outcome::Ends(ends.iter().map(|e| self.set_end(e, *source, *time)).collect())
            }
            Command::MinLeaseEpoch { ino, epoch } => {
                // A deleted file has no leases, so the error can be ignored.
                let _ = self.namespace.raise_min_lease_epoch(kv, *ino, *epoch);
                Outcome::Done
            }
            Command::Loss { chunk, epoch, written, last, time } => {
                let loss = Loss { chunk: *chunk, epoch: *epoch, written: *written, last: *last, time: *time };
                done(chunks::record_loss(kv, loss).then_some(()).ok_or(Refused::NoChunk(*chunk)))
            }
            Command::Deleted { cs, chunk, replica } => {
                chunks::remove_tombstone(kv, *cs, *chunk, *replica);
                Outcome::Done
            }
            Command::MdsLeft { mds, time } => {
                if members::finish_removal(kv, *mds) {
                    events::record(kv, *time, messages::mds_left(mds));
                }
                Outcome::Done
            }
            Command::DropCs { cs, time } => {
                if self.chunks.admin_state(*cs) == AdminState::Releasing
                    && self.chunks.by_server.count_on(*cs) + self.chunks.stripes.count_on(*cs) == 0
                {
                    let _ = self.chunks.set_admin_state(kv, *cs, AdminState::Dropped, *time);
                    chunks::remove_all_tombstones(kv, *cs);
                    events::record(kv, *time, messages::cs_removed(cs));
                }
                Outcome::Done
            }
            Command::Event { time, text } => {
                events::append(kv, *time, text);
                Outcome::Done
            }
            Command::InitTrust { authority, password } => {
                let founded = trust::init(kv, authority, password);
                done(founded.then_some(()).ok_or(Refused::Argument("authority or password")))
            }
            Command::KeysRenewed { since, time } => {
                if trust::finish_change(kv, *since) {
                    events::record(kv, *time, messages::password_change_finished());
                }
                Outcome::Done
            }
            Command::SetSetting { key, value } => done(settings::set(kv, key, value).map_err(Refused::Argument)),
            Command::FeatureLevel { level } => {
                settings::raise_level(kv, *level);
                Outcome::Done
            }
            Command::LowWater { session } => {
                let removed = self.sessions.raise_low_water(kv, *session);
                removed.into_iter().for_each(|session| self.coordination.origins.retire(kv, session));
                Outcome::LowWater(sessions::low_water(kv))
            }
            Command::RetireSessions { sessions } => {
                let removed = self.sessions.retire(kv, sessions);
                removed.into_iter().for_each(|session| self.coordination.origins.retire(kv, session));
                Outcome::Done
            }
            Command::WitnessFence { session, servers } => {
                sessions::record_witnesses(kv, *session, servers);
                Outcome::Done
            }
            Command::AddWitnesses { session, servers } => {
                sessions::add_witnesses(kv, *session, servers);
                Outcome::Done
            }
            Command::RecordEvent { time, record } => {
                events::record(kv, *time, record.clone());
                Outcome::Done
            }
            Command::RecordAudit { time, record } => {
                events::audit::record(kv, *time, record);
                Outcome::Done
            }
            Command::SetMdsAddress { mds, addr, time } => {
                if members::set_address(kv, *mds, addr) {
                    events::record(kv, *time, messages::mds_moved(mds, addr));
                }
                Outcome::Done
            }
            Command::SkipChunkIds { next } => {
                chunks::skip_ids(kv, *next);
                Outcome::Done
            }
            Command::Salvage { step, time } => {
                done(self.apply_salvage(step, index, *time).then_some(()).ok_or(Refused::Argument("salvage step")))
            }
            Command::OpenSessionFrom { incarnation, origin, .. }
                if self.coordination.denial(*incarnation, origin).is_some() =>
            {
                Outcome::Session(Err(SessionRefusal::Fenced))
            }
            Command::OpenSessionFrom { incarnation, may_cache, origin, time } => {
                let opened = self.sessions.open_session(kv, *incarnation, *may_cache, *time);
                opened.iter().for_each(|session| self.coordination.set_origin(kv, *session, *incarnation, origin));
                Outcome::Session(opened)
            }
            Command::SetOrigin { session, origin } => {
                if let Some(row) = sessions::get(kv, *session) {
                    self.coordination.set_origin(kv, *session, row.incarnation, origin);
                }
                Outcome::Done
            }
            Command::Coordination { command, time } => {
                let output = self.coordination.apply(kv, command, *time);
                output.events.into_iter().for_each(|event| events::record(kv, *time, event));
                Outcome::Coordination(output.changes)
            }
            Command::Ha { command, time } => {
                let output = self.coordination.apply_ha(kv, command);
                output.events.into_iter().for_each(|event| events::record(kv, *time, event));
                Outcome::Coordination(output.changes)
            }
            Command::DirectoryBatch { session, batch, places } => self.apply_batch(index, *session, batch, places),
            Command::RevokeDirectories { session } => {
                self.revoke_directories(*session);
                Outcome::Done
            }
            Command::EndFencing { ino, session } => {
                self.attachments.end_fencing(kv, *ino, *session);
                Outcome::Done
            }
            Command::Access { change, time } => {
                self.change_access(change, *time);
                Outcome::Done
            }
            Command::ChangeSnapshots { change, time } => {
                Outcome::Snapshots(self.change_snapshots(change, SessionId::NONE, (index, *time), None))
            }
            Command::Encoding(change) => {
                let layout = change.replicated_file().and_then(|ino| namespace::get(kv, ino)).map(|file| file.layout);
                let outcome = self.chunks.change_encoding(kv, change, layout, index);
                if let (Some(_), crate::EncodingChange::Salvage { place, .. }) = (&outcome, change) {
                    self.on_stripe_salvaged(*place);
                }
                outcome.unwrap_or(Outcome::Refused(Refused::Argument("change of the encoding")))
            }
            Command::ChangeBase { change, time } => {
                done(self.change_base(change, index, *time).ok_or(Refused::Argument("change of a base")))
            }
            Command::PurgeVolume { name, reason, time } => match self.purge_volume(name, *reason, (index, *time)) {
                Some(gone) => Outcome::Ended { gone },
                None => Outcome::Refused(Refused::Argument("deleted volume")),
            },
            Command::ChangeSite { change, time } => {
                done(self.sites.apply(kv, change, *time).ok_or(Refused::Argument("site")))
            }
            Command::LocateCs { cs, site } => {
                done(crate::server_locations::set(kv, *cs, site.as_ref()).ok_or(Refused::Argument("location")))
            }
            Command::ExpireGrace { share, period, time } => {
                self.expire_grace(share, *period, *time);
                Outcome::Done
            }
            Command::Batch(_) => Outcome::Refused(Refused::Nested),
        }
    }

    /// Releases a session's locks as soon as it ends. This need not wait for takeovers, because leases protect the data
    /// that the session wrote.
    fn release_session_locks(&mut self, session: SessionId, ended: Result<(), Refused>, time: i64) -> Outcome {
        if ended.is_ok() {
            self.end_session_locks(session, time);
        }
        done(ended)
    }
    /// Returns the waiters that were granted their lock since the last call.
    pub fn take_granted(&mut self) -> Vec<Ticket> {
        self.locks.take_granted()
    }

    fn apply_op(&mut self, r: &Request<'_>) -> Outcome {
        let plain = |result| Outcome::Op { result, replayed: false, gone: Vec::new() };
        let on_locks = matches!(r.op, MetaOp::Lock { .. } | MetaOp::Unlock { .. } | MetaOp::Unwait { .. });
        let admission = match sessions::admit(&self.kv, r.id) {
            Admission::Replay(_) | Admission::Stale(_) if on_locks && !self.locks.rules().lock_retries_known => {
                Admission::New
            }
            a => a,
        };
        match admission {
            Admission::Gone => return plain(Err(MetaError::SessionGone)),
            Admission::NoSlot => return plain(Err(MetaError::Invalid)),
            Admission::Stale(last) => return Outcome::Stale { last },
            Admission::Replay(result) => {
                if on_locks {
                    coverage_point!("locks.requested-twice");
                }
                return Outcome::Op { result, replayed: true, gone: Vec::new() };
            }
            Admission::New => {}
        }
        // Queries do not need the log or the reply cache, but one that arrives through the log is still evaluated.
        if !r.op.is_write() {
            return plain(self.query(r.op));
        }
        if !self.conflicting_leases(r.id.session, r.op).is_empty() {
            return Outcome::Leased;
        }
        let mut gone = Vec::new();
        let result = self.write_op(r, &mut gone);
        sessions::cache_reply(&mut self.kv, r.id, &result);
        Outcome::Op { result, replayed: false, gone }
    }

    fn write_op(&mut self, r: &Request<'_>, gone: &mut Vec<InodeId>) -> Result<MetaOutcome, MetaError> {
        if let Some(result) = self.intercept_change(r.op) {
            return result;
        }
        if let MetaOp::NewCs { nonce } = r.op {
            let cluster = settings::cluster(&self.kv).ok_or(MetaError::Invalid)?;
            let cs = chunks::new_server(&mut self.kv, *nonce).ok_or(MetaError::NoSpace)?;
            return Ok(MetaOutcome::Cs(cs, cluster.id));
        }
        match r.op {
            MetaOp::NewMds { nonce, addr } => return self.new_mds(*nonce, addr, r.time),
            MetaOp::RmMds { mds } => {
                self.ensure_initial_members()?;
                members::remove(&mut self.kv, *mds)?;
                events::record(&mut self.kv, r.time, messages::mds_leaving(mds));
                return Ok(MetaOutcome::Done);
            }
            MetaOp::ReleaseCs { cs, force } => {
                let root = namespace::view(&self.kv, namespace::ROOT).map_or(1, |(i, _)| i.layout.norm);
                let serves = chunks::server(&self.kv, *cs).is_some() && self.chunks.admin_state(*cs).is_in_service();
                if serves && !force && chunks::serving(&self.kv).filter(|other| other != cs).count() < root.into() {
                    return Err(MetaError::TooFewCs);
                }
                if self.chunks.set_admin_state(&mut self.kv, *cs, AdminState::Releasing, r.time)? {
                    events::record(&mut self.kv, r.time, messages::cs_draining(cs));
                }
                return Ok(MetaOutcome::Done);
            }
            MetaOp::KeepCs { cs } => {
                if self.chunks.set_admin_state(&mut self.kv, *cs, AdminState::Serving, r.time)? {
                    events::record(&mut self.kv, r.time, messages::cs_in_service(cs));
                }
                return Ok(MetaOutcome::Done);
            }
            MetaOp::MaintainCs { cs } => {
                if self.chunks.set_admin_state(&mut self.kv, *cs, AdminState::Maintenance, r.time)? {
                    events::record(&mut self.kv, r.time, messages::cs_in_maintenance(cs).about(cs));
                }
                return Ok(MetaOutcome::Done);
            }
            MetaOp::ChangePassword { authority, password } => {
                trust::change(&mut self.kv, authority, password)?;
                crate::access::forget_tokens(&mut self.kv);
                events::record(&mut self.kv, r.time, messages::password_changed());
                return Ok(MetaOutcome::Done);
            }
            MetaOp::Revoke { host } => {
                trust::revoke(&mut self.kv, host)?;
                crate::access::forget_key(&mut self.kv, host);
                events::record(&mut self.kv, r.time, messages::host_revoked(host));
                return Ok(MetaOutcome::Done);
            }
            MetaOp::Share(op) => return self.change_share(op, r.id.session, r.time).map(|()| MetaOutcome::Done),
            MetaOp::SetQuota { ino, bytes, files } => return self.set_quota(*ino, *bytes, *files, r.time),
            MetaOp::SetOwnerQuota { ino, subject, bytes, files } => {
                return self.set_owner_quota(*ino, *subject, (*bytes, *files), r.time);
            }
            MetaOp::ChangeAttachment { ino, volume, change } => {
                let (_, is_file) = namespace::view(&self.kv, *ino).ok_or(MetaError::NotFound)?;
                if !is_file || !attachments::is_valid(volume, change) {
                    return Err(MetaError::Invalid);
                }
                let node = self.coordination.origins.get(r.id.session).map_or("", |origin| &origin.name);
                let origin = attachments::Origin { session: r.id.session, node, time: r.time, volume };
                let (reply, event) = self.attachments.apply(&mut self.kv, *ino, change, origin);
                event.into_iter().for_each(|event| events::record(&mut self.kv, r.time, event));
                return Ok(MetaOutcome::Attachment(Box::new(reply)));
            }
            MetaOp::ChangeSnapshots(change) => {
                let result = self.change_snapshots(change, r.id.session, (r.index, r.time), r.place);
                return Ok(MetaOutcome::SnapshotsChanged(Box::new(result)));
            }
            MetaOp::ReportSizes { ino, ends } => {
                for end in ends {
                    // A file that has been deleted no longer counts.
                    let _ = self.set_end(end, EndSource::Holder, r.time);
                }
                return Ok(MetaOutcome::Quotas(self.quotas(*ino)));
            }
            MetaOp::Configure { changes, version } => {
                settings::change(&mut self.kv, changes, *version)?;
                for (key, value) in changes {
                    let event = if value.is_empty() {
                        messages::setting_reset(key)
                    } else {
                        messages::setting_changed(key, value)
                    };
                    events::record(&mut self.kv, r.time, event);
                }
                return self.query(&MetaOp::Settings);
            }
            _ => {}
        }
        if let MetaOp::Lock { ino, .. } | MetaOp::Unlock { ino, .. } | MetaOp::Unwait { ino, .. } = r.op {
            namespace::live(&self.kv, *ino).ok_or(MetaError::NotFound)?;
            if matches!(r.op, MetaOp::Lock { .. }) {
                self.note_lock_request(*ino, r.id.session, r.time);
            }
            let barriers = self.barriers([*ino].into_iter());
            return self.locks.behind(barriers, |locks| locks.apply(&mut self.kv, r.op, r.id.session));
        }
        let mut old_min = 0;
        if let Some((ino, _)) = chunk_target(r.op) {
            self.chunks.continue_truncation(&mut self.kv, ino, usize::MAX, r.index);
            if !matches!(r.op, MetaOp::SetLayout { .. }) {
                self.preserve_content(ino);
            }
            old_min = namespace::view(&self.kv, ino).map_or(0, |(inode, _)| inode.layout.min);
        }
        let ctx = OpContext { session: r.id.session, time: r.time, chunks: self.chunk_info(r.op) };
        let entries = if self.attachments.is_empty() { Vec::new() } else { r.op.changed_entries() };
        let entries = Vec::from_iter(entries.into_iter().map(|entry| (self.file_at(&entry), entry)));
        let done = self.namespace.apply(&mut self.kv, r.op, &ctx)?;
        if let MetaOp::SetLayout { ino, .. } = r.op
            && let Some((inode, true)) = namespace::view(&self.kv, *ino)
        {
            self.chunks.apply_layout(&mut self.kv, *ino, &inode.layout, old_min);
        }
        if let (Some(ino), Some(place)) = (done.created, r.place)
            && let Some((inode, true)) = namespace::view(&self.kv, ino)
        {
            // A server may have been dropped since the leader chose the placement. The file then starts without chunks.
            let _ = self.chunks.allocate(&mut self.kv, ino, &inode.layout, FILE_MAX, &[(0, place.to_vec())]);
        }
        // Snapshots need the chunks, and the lease holder has discarded their data.
        if let Some((ino, first)) = done.truncated.filter(|(ino, _)| self.snapshots.terms(*ino).newest == 0) {
            self.chunks.truncate(&mut self.kv, ino, first, r.index);
        }
        if let MetaOp::Truncate { ino, size, .. } = *r.op {
            let freed = self.snapshots.on_truncated(&mut self.kv, ino, size);
            freed.into_iter().for_each(|ino| self.free_inode(ino, r.index));
        }
        for (old, entry) in entries {
            let (new, replaces) = (self.file_at(&entry), old.is_some() && old == done.unlinked);
            if new != old {
                self.attachments.pass_name(&mut self.kv, entry, [old, new], replaces);
            }
        }
        if let Some(ino) = done.unlinked {
            self.preserve_content(ino);
            self.record_removal(ino, r.op, r.time);
            self.add_orphan_refs(ino, r);
            if !self.namespace.is_orphan(ino) {
                self.discard(ino, r.index, gone);
            }
        }
        if let Some(dir) = done.removed {
            self.locks.remove_file(&mut self.kv, dir);
            self.on_directory_removed(dir);
            gone.push(dir);
        }
        Ok(done.outcome)
    }

    /// Returns the regular file that has this name in this directory.
    fn file_at(&self, (parent, name): &(InodeId, Vec<u8>)) -> Option<InodeId> {
        match self.query(&MetaOp::Lookup { parent: *parent, name: name.clone() }) {
            Ok(MetaOutcome::Attr { attr, .. }) if attr.kind == FileKind::File => Some(attr.ino),
            _ => None,
        }
    }

    /// Returns the cluster record, after making sure that its initial metadata servers have rows.
    fn ensure_initial_members(&mut self) -> Result<Cluster, MetaError> {
        let cluster = settings::cluster(&self.kv).ok_or(MetaError::Invalid)?;
        members::init_if_missing(&mut self.kv, &cluster.mds);
        Ok(cluster)
    }
    fn new_mds(&mut self, nonce: u64, addr: &str, time: i64) -> Result<MetaOutcome, MetaError> {
        let cluster = self.ensure_initial_members()?;
        let before = members::next(&self.kv);
        let id = members::add(&mut self.kv, nonce, addr)?;
        if id == before {
            events::record(&mut self.kv, time, messages::mds_joining(id, addr));
        }
        let born = cluster.mds.iter().map(|(id, _)| *id).collect();
        let group = members::all(&self.kv).map(|(id, m)| (id, m.addr)).collect();
        Ok(MetaOutcome::Mds { id, cluster: cluster.id, born, group })
    }

    /// Keeps an unlinked inode as an orphan for every live session that may have it open.
    fn add_orphan_refs(&mut self, ino: InodeId, r: &Request<'_>) {
        let asks = matches!(r.op, MetaOp::Unlink { keep: true, .. } | MetaOp::Rename { keep: true, .. });
        let others = r.keepers.iter().filter(|(i, _)| *i == ino).map(|(_, s)| *s);
        for s in others.chain(asks.then_some(r.id.session)) {
            if sessions::get(&self.kv, s).is_some_and(|s| s.block.is_none()) {
                self.namespace.add_orphan(&mut self.kv, s, ino);
            }
        }
    }

    /// Collects the facts about the target file's chunks that the operation needs.
    fn chunk_info(&self, op: &MetaOp) -> ChunkInfo {
        let Some((ino, cut)) = chunk_target(op) else { return ChunkInfo::default() };
        let Some(inode) = namespace::live(&self.kv, ino) else { return ChunkInfo::default() };
        let log2 = inode.layout.chunk_log2;
        let mapped = |index: u64| u32::try_from(index).is_ok_and(|i| self.chunks.is_stored(&self.kv, ino, i));
        let end = |last: u32| (u64::from(last) + 1).checked_shl(log2.into()).unwrap_or(u64::MAX);
        let inherited = self.snapshots.terms(ino).base.map_or(0, |base| base.size);
        ChunkInfo {
            end: self.chunks.last_stored(&self.kv, ino).map_or(0, end).max(inherited),
            has_first: mapped(0),
            has_boundary_chunk: mapped(cut.checked_shr(log2.into()).unwrap_or(0)),
        }
    }

    fn set_end(&mut self, end: &FileEnd, source: EndSource, time: i64) -> Result<u64, MetaError> {
        let taken = self.namespace.set_end(&mut self.kv, end, source)?;
        if taken.unzeroed {
            events::record(&mut self.kv, time, messages::size_ignored(end.ino, end.size, taken.size));
        }
        Ok(taken.size)
    }
}

/// A namespace operation with the context from its log entry.
struct Request<'a> {
    index: u64,
    id: OpId,
    time: i64,
    op: &'a MetaOp,
    place: Option<&'a [CsId]>,
    keepers: &'a [(InodeId, SessionId)],
}

/// Returns the file on whose chunks an operation depends, and the offset at which it cuts them.
pub(crate) fn chunk_target(op: &MetaOp) -> Option<(InodeId, u64)> {
    match op {
        MetaOp::Setattr { ino, set } if set.size.is_some() => Some((*ino, 0)),
        MetaOp::Truncate { ino, size, .. } => Some((*ino, *size)),
        MetaOp::SetBody { ino, .. } | MetaOp::Unbody { ino, .. } | MetaOp::SetLayout { ino, .. } => Some((*ino, 0)),
        _ => None,
    }
}

fn done(result: Result<(), Refused>) -> Outcome {
    match result {
        Ok(()) => Outcome::Done,
        Err(e) => Outcome::Refused(e),
    }
}
