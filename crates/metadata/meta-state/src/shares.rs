//! The grace periods of NFS shares. The locks of NFS clients are locks of the share's mount, and end with its session. Until the
//! clients have reclaimed them from the next server, no other session gets a lock below the share.

use crate::events::{self, messages};
use crate::kv::Kv;
use crate::locks::Barriers;
use crate::namespace;
use crate::router::State;
use crate::table::{self, KeyBuf, Row, RowError, SHARE};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use types::{InodeId, SessionId};
use wire::file_shares::{Grace, SHARE_NAME_MAX, SHARES_MAX, ShareOp, ShareStatus};
use wire::names::{FileKind, MetaError, MetaOutcome};

/// How often a new server extends one grace period. A server that fails at each start must not extend it for ever.
const EXTENSIONS_MAX: u8 = 3;
const OUTSIDE_FILES_MAX: usize = 4096;
/// The most directories in which one query looks for a link to a file.
const LINK_DIRECTORIES_MAX: usize = 16_384;
/// The most characters in the description of a change.
const CHANGE_MAX: usize = 200;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Share {
    directory: InodeId,
    /// The session of the latest mount. It may have ended.
    server: SessionId,
    /// That session is live, and its NFS server has not stopped.
    is_running: bool,
    grace: Grace,
    /// Rises whenever a grace period starts or is extended, which restarts the leader's timer.
    period: u64,
    extensions: u8,
    /// The files that were locked through the share, but have their newest link outside it.
    outside: BTreeSet<InodeId>,
}
impl Row for Share {}

/// The rows of the table, in memory.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Shares(BTreeMap<String, Share>);

fn key(name: &str) -> KeyBuf {
    KeyBuf::table(SHARE).raw(name.as_bytes())
}

impl Shares {
    /// Reads and validates every row of this module.
    pub fn open<K: Kv>(kv: &K) -> Result<Shares, RowError> {
        let mut shares = Shares::default();
        table::read_all::<Share, K>(kv, SHARE, |key, share| {
            let name = str::from_utf8(key.rest()).ok().filter(|name| name.len() <= SHARE_NAME_MAX)?;
            shares.0.insert(name.into(), share);
            Some(())
        })?;
        Ok(shares)
    }

    fn put<K: Kv>(&mut self, kv: &mut K, name: &str, share: Share) {
        table::put(kv, &key(name), &share);
        self.0.insert(name.into(), share);
    }

    fn matching(&self, is_wanted: impl Fn(&Share) -> bool) -> Vec<(String, Share)> {
        self.0.iter().filter(|(_, share)| is_wanted(share)).map(|(name, share)| (name.clone(), share.clone())).collect()
    }

    pub fn has_grace_period(&self) -> bool {
        self.0.values().any(|share| share.grace == Grace::Active)
    }

    /// The lost history may have granted any lock.
    pub fn begin_restore<K: Kv>(&mut self, kv: &mut K) {
        for (name, share) in self.matching(|_| true) {
            self.put(kv, &name, Share { is_running: false, grace: Grace::Forfeited, ..share });
        }
    }
}

impl<K: Kv> State<K> {
    /// Returns the shares that are in a grace period, each with the number of that period.
    pub fn grace_periods(&self) -> impl Iterator<Item = (&str, u64)> {
        let active = self.shares.0.iter().filter(|(_, share)| share.grace == Grace::Active);
        active.map(|(name, share)| (name.as_str(), share.period))
    }

    fn is_below(&self, directory: InodeId, ino: InodeId) -> bool {
        ino == directory || namespace::live(&self.kv, ino).is_some_and(|inode| self.is_within(directory, inode.parent))
    }

    /// Unlike [`Self::is_below`], this also follows the links other than the newest.
    fn has_link_below(&self, directory: InodeId, ino: InodeId) -> bool {
        let mut others = self.namespace.other_link_directories(ino).take(LINK_DIRECTORIES_MAX);
        self.is_below(directory, ino) || others.any(|other| self.is_within(directory, other))
    }

    /// NFS clients cannot lock directories, but backups and clones do.
    fn is_shared_by(&self, share: &Share, ino: InodeId) -> bool {
        namespace::live(&self.kv, ino).is_some_and(|inode| inode.kind != FileKind::Dir)
            && (share.outside.contains(&ino) || self.is_below(share.directory, ino))
    }

    pub(crate) fn query_share(&self, op: &ShareOp) -> Result<MetaOutcome, MetaError> {
        match op {
            ShareOp::Status { name } => {
                let share = self.shares.0.get(name).ok_or(MetaError::NotFound)?;
                let server = share.is_running.then_some(share.server);
                Ok(MetaOutcome::Share(ShareStatus { server, grace: share.grace }))
            }
            ShareOp::Contains { directory, ino } if self.has_link_below(*directory, self.live_counterpart(*ino)) => {
                Ok(MetaOutcome::Done)
            }
            ShareOp::Contains { .. } => Err(MetaError::NotFound),
            _ => Err(MetaError::Invalid),
        }
    }

    pub(crate) fn change_share(&mut self, op: &ShareOp, session: SessionId, time: i64) -> Result<(), MetaError> {
        let running = |name: &str, server: &SessionId| {
            let share = self.shares.0.get(name).filter(|share| share.is_running && share.server == *server);
            share.cloned().ok_or(MetaError::NotFound)
        };
        match op {
            ShareOp::Serve { name, directory } => self.serve_share(name, *directory, session, time)?,
            ShareOp::BeginGrace { name, server } => self.stop_share(name, running(name, server)?, time),
            ShareOp::EndGrace { name, server } => {
                let share = running(name, server)?;
                if share.grace != Grace::Ended {
                    let share = Share { grace: Grace::Ended, outside: BTreeSet::new(), ..share };
                    self.shares.put(&mut self.kv, name, share);
                    events::record(&mut self.kv, time, messages::share_grace_ended(name));
                    self.grant_held_back_locks();
                }
            }
            ShareOp::Remove { name } => {
                if self.shares.0.remove(name).is_some() {
                    self.kv.delete(&key(name));
                    self.grant_held_back_locks();
                }
            }
            ShareOp::Report { name, change } if name.len() <= SHARE_NAME_MAX => {
                let change = String::from_iter(change.chars().take(CHANGE_MAX));
                events::record(&mut self.kv, time, messages::share_changed(name, change));
            }
            ShareOp::Report { .. } | ShareOp::Status { .. } | ShareOp::Contains { .. } => {
                return Err(MetaError::Invalid);
            }
        }
        Ok(())
    }

    fn serve_share(&mut self, name: &str, directory: InodeId, server: SessionId, time: i64) -> Result<(), MetaError> {
        let kind = namespace::live(&self.kv, directory).ok_or(MetaError::NotFound)?.kind;
        if kind != FileKind::Dir || !(1..=SHARE_NAME_MAX).contains(&name.len()) {
            return Err(MetaError::Invalid);
        }
        if let Some(share) = self.shares.0.get(name).filter(|share| share.is_running).cloned() {
            self.stop_share(name, share, time);
        }
        let Some(old) = self.shares.0.get(name).cloned() else {
            if self.shares.0.len() >= SHARES_MAX {
                return Err(MetaError::NoSpace);
            }
            // No client has a lock to reclaim from the first server.
            let (grace, outside) = (Grace::Ended, BTreeSet::new());
            let share = Share { directory, server, is_running: true, grace, period: 0, extensions: 0, outside };
            self.shares.put(&mut self.kv, name, share);
            return Ok(());
        };
        let (previous, mut share) = (old.server, Share { directory, server, is_running: true, ..old });
        if share.grace == Grace::Expired || share.grace == Grace::Active && share.extensions < EXTENSIONS_MAX {
            share.extensions = share.extensions.saturating_add(1);
            (share.grace, share.period) = (Grace::Active, share.period + 1);
        }
        self.shares.put(&mut self.kv, name, share);
        // The session of a mount that was killed may last a while longer, and its locks would defeat the reclaims.
        self.release_locks_of(previous);
        self.grant_held_back_locks();
        Ok(())
    }

    /// Records that a share's server has stopped. Its session must still have its locks.
    fn stop_share(&mut self, name: &str, mut share: Share, time: i64) {
        let locked = self.locks().held().filter(|(_, _, lock)| lock.owner.session == share.server);
        for ino in locked.map(|(ino, ..)| ino).filter(|ino| !self.is_below(share.directory, *ino)) {
            if share.outside.len() < OUTSIDE_FILES_MAX {
                share.outside.insert(ino);
            }
        }
        if share.grace == Grace::Ended {
            (share.grace, share.period, share.extensions) = (Grace::Active, share.period + 1, 0);
            events::record(&mut self.kv, time, messages::share_grace_started(name));
        }
        self.shares.put(&mut self.kv, name, Share { is_running: false, ..share });
    }

    /// Releases the locks of a session that has ended. If it served a share, the grace period starts in the same command.
    pub(crate) fn end_session_locks(&mut self, session: SessionId, time: i64) {
        for (name, share) in self.shares.matching(|share| share.is_running && share.server == session) {
            self.stop_share(&name, share, time);
        }
        self.release_locks_of(session);
    }

    /// Ends a grace period that has lasted too long, unless it has ended or been extended since the leader saw it.
    pub(crate) fn expire_grace(&mut self, name: &str, period: u64, time: i64) {
        let is_due = |share: &&Share| share.grace == Grace::Active && share.period == period;
        let Some(share) = self.shares.0.get(name).filter(is_due).cloned() else { return };
        self.shares.put(&mut self.kv, name, Share { grace: Grace::Expired, ..share });
        events::record(&mut self.kv, time, messages::share_grace_expired(name));
        for (ino, session) in Vec::from_iter(self.locks().waits().map(|(ino, _, wait)| (ino, wait.lock.owner.session)))
        {
            self.note_lock_request(ino, session, time);
        }
        self.grant_held_back_locks();
    }

    /// After an expiry, another session may change what an NFS client believes to be locked. That client must not get its
    /// lock back as if nothing had happened.
    pub(crate) fn note_lock_request(&mut self, ino: InodeId, session: SessionId, time: i64) {
        let is_affected =
            |share: &Share| share.grace == Grace::Expired && share.server != session && self.is_shared_by(share, ino);
        for (name, share) in self.shares.matching(is_affected) {
            self.shares.put(&mut self.kv, &name, Share { grace: Grace::Forfeited, ..share });
            events::record(&mut self.kv, time, messages::share_locks_forfeited(&name));
        }
    }

    /// Returns who may lock those of the files that are in a grace period. Shares that overlap often fail together, so the
    /// mounts of all of them may.
    pub(crate) fn barriers(&self, files: impl Iterator<Item = InodeId>) -> Barriers {
        let mut barriers = Barriers::new();
        if self.shares.has_grace_period() {
            for ino in files.collect::<BTreeSet<_>>() {
                let active = self.shares.0.values().filter(|share| share.grace == Grace::Active);
                for share in active.filter(|share| self.is_shared_by(share, ino)) {
                    barriers.entry(ino).or_default().extend(share.is_running.then_some(share.server));
                }
            }
        }
        barriers
    }

    fn barriers_of_waiters(&self) -> Barriers {
        self.barriers(self.locks().waits().map(|(ino, ..)| ino))
    }

    fn release_locks_of(&mut self, session: SessionId) {
        let barriers = self.barriers_of_waiters();
        self.locks.behind(barriers, |locks| locks.end_session(&mut self.kv, session));
    }

    fn grant_held_back_locks(&mut self) {
        let barriers = self.barriers_of_waiters();
        self.locks.behind(barriers, |locks| locks.grant_all_waiters(&mut self.kv));
    }

    pub(crate) fn check_shares(&self) -> Result<(), String> {
        if Shares::open(&self.kv).map_err(|e| e.to_string())? != self.shares {
            return Err("in-memory shares differ from their rows".into());
        }
        for (name, share) in &self.shares.0 {
            let is_live = self.session(share.server).is_some_and(|session| session.block.is_none());
            if share.is_running && !is_live || !share.is_running && share.grace == Grace::Ended {
                return Err(format!("share {name} has lost its server without a grace period"));
            }
        }
        Ok(())
    }
}
