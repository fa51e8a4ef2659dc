//! Asks the host that has mounted a volume to flush and freeze its file system for a snapshot.
//!
//! The request and the answers are shared locks on bytes of the volume. They end with their sessions, so a crash of either side
//! leaves nothing behind.

use super::Volumes;
use crate::{CONNECT_TIMEOUT, Cluster, Result};
use client::{ClientAnswer, LockAction};
use session::link::Link;
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, Instant};
use types::InodeId;
use volume_admin::volumes::{self, attachment};
use wire::locks::{LockKind, LockResult};
use wire::names::MetaOutcome;
use wire::volume::LockByte;

/// How long a snapshot waits for a host that does not answer at all.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long it waits for one that is writing its cache back.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(45);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Clone, Copy)]
enum Signal {
    Requested,
    Flushing,
    Frozen,
}

impl Signal {
    fn range(self) -> Range<u64> {
        let byte = match self {
            Signal::Requested => LockByte::FreezeRequested,
            Signal::Flushing => LockByte::Flushing,
            Signal::Frozen => LockByte::Frozen,
        };
        byte.offset()..byte.offset() + 1
    }

    fn raise(self, link: &mut Link, ino: InodeId) -> anyhow::Result<()> {
        let holders = volumes::lock_as(LockKind::Read, link, ino, self.range(), ANSWER_TIMEOUT)?.err();
        holders.map_or(Ok(()), |all| Err(session::error_as!(Busy, "the volume is locked by {}", all.join(", "))))
    }

    fn is_raised(self, link: &mut Link, ino: InodeId) -> anyhow::Result<bool> {
        let test = volumes::range_operation(ino, self.range(), LockAction::Test { kind: LockKind::Write });
        Ok(matches!(link.run(test)??, ClientAnswer::Meta(MetaOutcome::Lock(LockResult::Busy(_)))))
    }
}

/// Dropping it lets the hosts thaw their file systems.
pub struct Freeze {
    _link: Link,
    /// The volumes that are in use, and whose hosts have not confirmed the freeze in time.
    pub unconfirmed: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FreezeEnd {
    Done,
    /// The request still stands.
    TimedOut,
}

impl<'a> Volumes<'a> {
    /// Waits until the writers' hosts have frozen these exclusive volumes, but for less than a minute.
    pub fn freeze(&self, names: &[&str]) -> Result<Freeze> {
        let mut link = self.0.link(CONNECT_TIMEOUT)?;
        let unconfirmed = request(&mut link, names)?;
        Ok(Freeze { _link: link, unconfirmed })
    }

    /// Answers a request, unless `owner` does not write the volume. `is_frozen` is called until it returns true. The caller
    /// should thaw the file system once this has returned, which is at most `limit` after that.
    pub fn answer_freeze(
        &self,
        name: &str,
        owner: &str,
        limit: Duration,
        mut is_frozen: impl FnMut() -> bool,
    ) -> Result<FreezeEnd> {
        self.0.with_link(|link| {
            let ino = volumes::inode_of(link, name)?;
            let found = attachment::query(link, ino)?.attachment;
            if !found.owner.iter().chain(&found.target).any(|place| place.name == owner && place.writer.is_some()) {
                return Ok(FreezeEnd::Done);
            }
            Signal::Flushing.raise(link, ino)?;
            while Signal::Requested.is_raised(link, ino)? {
                if is_frozen() {
                    Signal::Frozen.raise(link, ino)?;
                    // Waiting for the lock also ends the session of a requester that has crashed.
                    let is_over = volumes::lock(link, ino, Signal::Requested.range(), limit)?.is_ok();
                    return Ok(if is_over { FreezeEnd::Done } else { FreezeEnd::TimedOut });
                }
                link.sleep(POLL_INTERVAL)?;
            }
            Ok(FreezeEnd::Done)
        })
    }

    /// Waits until no freeze of the volume is requested.
    pub fn await_end_of_freeze(&self, name: &str) -> Result<()> {
        let is_over = |link: &mut Link| {
            let ino = volumes::inode_of(link, name)?;
            Ok(volumes::lock(link, ino, Signal::Requested.range(), ANSWER_TIMEOUT)?.is_ok())
        };
        while !self.0.with_link(is_over)? {}
        Ok(())
    }

    pub fn watch_freezes(&self) -> FreezeWatcher<'a> {
        FreezeWatcher { cluster: self.0, link: None, files: BTreeMap::new() }
    }
}

/// Returns the volumes for which no confirmation has come.
fn request(link: &mut Link, names: &[&str]) -> anyhow::Result<Vec<String>> {
    let (started, mut waiting, mut unconfirmed) = (Instant::now(), Vec::new(), Vec::new());
    for name in names {
        let ino = volumes::inode_of(link, name)?;
        let reply = attachment::query(link, ino)?;
        if reply.attachment.writers().any(|writer| volume::is_served(writer, &reply)) {
            Signal::Requested.raise(link, ino)?;
            waiting.push((*name, ino));
        }
    }
    while !waiting.is_empty() {
        link.sleep(POLL_INTERVAL)?;
        for (name, ino) in std::mem::take(&mut waiting) {
            if Signal::Frozen.is_raised(link, ino)? {
                continue;
            }
            let limit = if Signal::Flushing.is_raised(link, ino)? { FLUSH_TIMEOUT } else { ANSWER_TIMEOUT };
            match started.elapsed() < limit {
                true => waiting.push((name, ino)),
                false => unconfirmed.push(name.into()),
            }
        }
    }
    Ok(unconfirmed)
}

/// Looks for requests. It has a session only while it has volumes to watch.
pub struct FreezeWatcher<'a> {
    cluster: &'a Cluster,
    link: Option<Link>,
    files: BTreeMap<String, InodeId>,
}

impl FreezeWatcher<'_> {
    /// Returns those of the volumes for which a freeze is requested.
    pub fn requested(&mut self, names: &[String]) -> Result<Vec<String>> {
        let (link, known) = (self.link.take(), std::mem::take(&mut self.files));
        if names.is_empty() {
            return Ok(Vec::new());
        }
        let mut link = link.map_or_else(|| self.cluster.link(CONNECT_TIMEOUT), Ok)?;
        let mut requested = Vec::new();
        for name in names {
            link.set_deadline(self.cluster.deadline());
            let ino = known.get(name).copied().map_or_else(|| volumes::inode_of(&mut link, name), Ok);
            match ino.and_then(|ino| Ok((ino, Signal::Requested.is_raised(&mut link, ino)?))) {
                Ok((ino, is_requested)) => {
                    self.files.insert(name.clone(), ino);
                    requested.extend(is_requested.then(|| name.clone()));
                }
                // A volume that has been deleted must not hide the others.
                Err(e)
                    if matches!(
                        crate::ErrorKind::of(&e),
                        crate::ErrorKind::NotFound | crate::ErrorKind::PermissionDenied
                    ) => {}
                Err(e) => return Err(e.into()),
            }
        }
        self.link = Some(link);
        Ok(requested)
    }
}
