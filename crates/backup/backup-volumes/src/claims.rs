//! The locks that a backup holds on its volumes. A thread keeps their session alive, and stops the backup
//! when a command needs a volume or a guest needs the space.

use crate::create::Origin;
use anyhow::{Context, Result};
use session::cluster::ClusterSpec;
use session::error_as;
use session::link::{CONNECT_TIMEOUT, Link};
use session::observer::Observer;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::sync_channel;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use types::InodeId;
use volume_admin::volumes::{RELEASE_TIMEOUT, backups};
use volume_stack::{Abort, Volume};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
pub(crate) const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Default)]
struct Flags {
    is_released: AtomicBool,
    is_stop_requested: AtomicBool,
    is_space_low: AtomicBool,
    /// The open snapshots. The backup may be waiting for its target, and could not close them in time.
    readers: Mutex<Vec<Abort>>,
}

impl Flags {
    fn should_stop(&self) -> bool {
        self.is_stop_requested.load(Ordering::Relaxed) || self.is_space_low.load(Ordering::Relaxed)
    }

    fn readers(&self) -> MutexGuard<'_, Vec<Abort>> {
        self.readers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Dropping it ends the session.
pub(crate) struct Claims {
    flags: Arc<Flags>,
    thread: Option<JoinHandle<()>>,
}

impl Claims {
    /// Returns `None` if another backup of one of the volumes to this repository is running. The caller holds their change locks.
    pub fn take(
        at: &ClusterSpec,
        volumes: Vec<InodeId>,
        repository: u32,
        gives_way: GivesWay,
    ) -> Result<Option<Claims>> {
        let (flags, (reply, replies)) = (Arc::new(Flags::default()), sync_channel(1));
        let (at, shared) = (at.clone(), flags.clone());
        let hold = move || match lock_all(&at, &volumes, repository, gives_way) {
            Ok(Some(link)) => {
                _ = reply.send(Ok(true));
                // Without the session, the backup can only be duplicated or hold up a command, so it continues.
                _ = keep_alive(link, &volumes, gives_way, &shared);
            }
            other => _ = reply.send(other.map(|_| false)),
        };
        let thread =
            std::thread::Builder::new().name("claims".into()).spawn(hold).context("failed to start a thread")?;
        let claims = Claims { flags, thread: Some(thread) };
        Ok(replies.recv()??.then_some(claims))
    }

    /// The snapshot is closed at once if the backup has to give way.
    pub fn add_reader(&self, snapshot: &Volume) {
        self.flags.readers().push(snapshot.abort_handle());
    }

    /// Closing a snapshot would otherwise wait for reads that cannot complete.
    pub fn abort_readers(&self) {
        self.flags.readers().iter().for_each(Abort::abort);
    }

    pub fn should_stop(&self) -> bool {
        self.flags.should_stop()
    }

    /// Returns why the backup has had to give way, if it has.
    pub fn reason_to_stop(&self) -> Option<anyhow::Error> {
        match self.flags.is_space_low.load(Ordering::Relaxed) {
            true => Some(space_error()),
            false => self.flags.should_stop().then(|| error_as!(Cancelled, "a command needs the volume")),
        }
    }
}

impl Drop for Claims {
    fn drop(&mut self) {
        self.flags.is_released.store(true, Ordering::Relaxed);
        self.thread.take().map(JoinHandle::join);
    }
}

fn lock_all(at: &ClusterSpec, volumes: &[InodeId], repository: u32, gives_way: GivesWay) -> Result<Option<Link>> {
    let mut link = Link::open_gateway(at, CONNECT_TIMEOUT, "backup")?;
    for ino in volumes {
        link.set_deadline(Some(Instant::now() + CONNECT_TIMEOUT));
        if !backups::claim(&mut link, *ino, repository, RELEASE_TIMEOUT)? {
            return Ok(None);
        } else if gives_way.to_commands {
            backups::mark_as_scheduled(&mut link, *ino)?;
        }
    }
    if gives_way.to_writers && backups::endangers_writes(&mut link, volumes)? {
        return Err(space_error());
    }
    Ok(Some(link))
}

/// When a backup stops for the sake of its source.
#[derive(Clone, Copy)]
pub(crate) struct GivesWay {
    /// To a command that deletes, renames or overwrites a volume.
    pub to_commands: bool,
    /// To writers on a cluster that is nearly full.
    pub to_writers: bool,
}

impl GivesWay {
    /// A command that starts on a nearly full cluster may be the last chance to save the data, so the user decides.
    pub fn choose(
        origin: &Origin,
        observer: &dyn Observer,
        endangers_writes: impl FnOnce() -> Result<bool>,
    ) -> Result<GivesWay> {
        let is_scheduled = matches!(origin, Origin::Schedule { .. });
        let is_forced = !is_scheduled && endangers_writes()?;
        let risk = "the cluster is nearly full, so writes to the source can fail while this backup runs";
        if is_forced {
            observer.warn(risk);
        }
        if is_forced && observer.can_ask() {
            observer.confirm("Back up anyway?")?;
        }
        Ok(GivesWay { to_commands: is_scheduled, to_writers: !is_forced })
    }
}

/// The kind is not `NoSpace`, which would mean that the target is full.
pub(crate) fn space_error() -> anyhow::Error {
    error_as!(
        Busy,
        "the cluster is nearly full, so the backup's snapshot would make writes fail; free some space, or accept that \
         and run `pstorage backup create NAME`"
    )
}

fn keep_alive(mut link: Link, volumes: &[InodeId], gives_way: GivesWay, flags: &Flags) -> Result<()> {
    let mut checked = Instant::now();
    while !flags.is_released.load(Ordering::Relaxed) && !flags.should_stop() {
        link.set_deadline(Some(Instant::now() + CONNECT_TIMEOUT));
        link.poll(POLL_INTERVAL)?;
        if checked.elapsed() >= STOP_CHECK_INTERVAL {
            for ino in volumes.iter().filter(|_| gives_way.to_commands) {
                flags.is_stop_requested.fetch_or(backups::is_stop_requested(&mut link, *ino)?, Ordering::Relaxed);
            }
            let is_space_low = gives_way.to_writers && backups::endangers_writes(&mut link, volumes)?;
            flags.is_space_low.fetch_or(is_space_low, Ordering::Relaxed);
            checked = Instant::now();
        }
    }
    if flags.should_stop() {
        flags.readers().iter().for_each(Abort::abort);
    }
    link.close()
}

/// An observer that also cancels when the backup has to give way.
pub(crate) struct Yielding<'a> {
    pub observer: &'a dyn Observer,
    pub should_stop: &'a (dyn Fn() -> bool + Sync),
}

impl Observer for Yielding<'_> {
    fn warn(&self, message: &str) {
        self.observer.warn(message);
    }

    fn note(&self, message: &str) {
        self.observer.note(message);
    }

    fn status(&self, message: &str) {
        self.observer.status(message);
    }

    fn progress(&self, activity: &'static str, done: u64, total: u64) {
        self.observer.progress(activity, done, total);
    }

    fn end_progress(&self) {
        self.observer.end_progress();
    }

    fn is_cancelled(&self) -> bool {
        self.observer.is_cancelled() || (self.should_stop)()
    }
}

#[cfg(test)]
mod tests {
    use wire::volume::endangers_writes;

    #[test]
    fn a_scheduled_backup_gives_way_below_a_gibibyte_and_a_twentieth_of_the_capacity() {
        for (total, threshold) in [(2000, 100), (1 << 40, 1 << 30)] {
            assert!(endangers_writes(total, threshold - 1), "{total}");
            assert!(!endangers_writes(total, threshold), "{total}");
        }
        assert!(!endangers_writes(0, 0));
    }
}
