//! The locks that a backup holds on its volumes. A thread keeps their session alive, and listens for commands that need a volume.

use anyhow::{Context, Result};
use session::cluster::ClusterSpec;
use session::link::{CONNECT_TIMEOUT, Link};
use session::observer::Observer;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::sync_channel;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use types::InodeId;
use volume_admin::volumes::{RELEASE_TIMEOUT, backups};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Default)]
struct Flags {
    is_released: AtomicBool,
    is_stop_requested: AtomicBool,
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
        is_scheduled: bool,
    ) -> Result<Option<Claims>> {
        let (flags, (reply, replies)) = (Arc::new(Flags::default()), sync_channel(1));
        let (at, shared) = (at.clone(), flags.clone());
        let hold = move || match lock_all(&at, &volumes, repository, is_scheduled) {
            Ok(Some(link)) => {
                _ = reply.send(Ok(true));
                // Without the session, the backup can only be duplicated or hold up a command, so it continues.
                _ = keep_alive(link, if is_scheduled { &volumes } else { &[] }, &shared);
            }
            other => _ = reply.send(other.map(|_| false)),
        };
        let thread =
            std::thread::Builder::new().name("claims".into()).spawn(hold).context("failed to start a thread")?;
        let claims = Claims { flags, thread: Some(thread) };
        Ok(replies.recv()??.then_some(claims))
    }

    pub fn is_stop_requested(&self) -> bool {
        self.flags.is_stop_requested.load(Ordering::Relaxed)
    }
}

impl Drop for Claims {
    fn drop(&mut self) {
        self.flags.is_released.store(true, Ordering::Relaxed);
        self.thread.take().map(JoinHandle::join);
    }
}

fn lock_all(at: &ClusterSpec, volumes: &[InodeId], repository: u32, is_scheduled: bool) -> Result<Option<Link>> {
    let mut link = Link::open_gateway(at, CONNECT_TIMEOUT, "backup")?;
    for ino in volumes {
        link.set_deadline(Some(Instant::now() + CONNECT_TIMEOUT));
        if !backups::claim(&mut link, *ino, repository, RELEASE_TIMEOUT)? {
            return Ok(None);
        } else if is_scheduled {
            backups::mark_as_scheduled(&mut link, *ino)?;
        }
    }
    Ok(Some(link))
}

fn keep_alive(mut link: Link, watched: &[InodeId], flags: &Flags) -> Result<()> {
    let mut checked = Instant::now();
    while !flags.is_released.load(Ordering::Relaxed) {
        link.set_deadline(Some(Instant::now() + CONNECT_TIMEOUT));
        link.poll(POLL_INTERVAL)?;
        if checked.elapsed() >= STOP_CHECK_INTERVAL {
            for ino in watched {
                flags.is_stop_requested.fetch_or(backups::is_stop_requested(&mut link, *ino)?, Ordering::Relaxed);
            }
            checked = Instant::now();
        }
    }
    link.close()
}

/// An observer that also cancels when a command needs one of the volumes.
pub(crate) struct Yielding<'a> {
    pub observer: &'a dyn Observer,
    pub claims: &'a Claims,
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
        self.observer.is_cancelled() || self.claims.is_stop_requested()
    }
}
