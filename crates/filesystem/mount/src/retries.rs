//! Path walks that the kernel repeats after ESTALE.
//!
//! Another host may remove a file between LOOKUP and OPEN. ESTALE makes the kernel look the name up again, but only
//! once. The repeated lookup therefore also requests a lease, so that the leader retains the file as this session's
//! orphan if it loses its name too. The mount pins that file until the thread has opened it.

use crate::system::{FileSystem, Shell};
use fuse::Errno;
use fuse::reply::Reply;
use std::collections::BTreeMap;
use types::{InodeId, Nanos};

/// How long a retry lasts after its latest step. A call such as stat never opens the file.
const TIMEOUT: Nanos = Nanos::from_secs(5);
/// The kernel looks a name up twice if revalidation finds another inode.
const LOOKUPS: u8 = 2;

#[derive(Debug)]
struct Retry {
    until: Nanos,
    /// Number of further regular files that lookups may pin.
    lookups: u8,
    pinned: Option<InodeId>,
}

/// The retries in progress, by thread.
#[derive(Debug, Default)]
pub(crate) struct Retries(BTreeMap<u32, Retry>);

impl Retries {
    /// Returns true if the thread's next lookup must request a lease.
    pub fn is_retrying(&self, thread: u32, now: Nanos) -> bool {
        self.0.get(&thread).is_some_and(|r| r.lookups > 0 && now < r.until)
    }
    pub fn pin(&mut self, thread: u32, ino: InodeId, now: Nanos) {
        if let Some(r) = self.0.get_mut(&thread) {
            *r = Retry { until: now + TIMEOUT, lookups: r.lookups.saturating_sub(1), pinned: Some(ino) };
        }
    }
    pub fn is_pinned(&self, ino: InodeId, now: Nanos) -> bool {
        self.0.values().any(|r| r.pinned == Some(ino) && now < r.until)
    }
    /// Records that the cluster no longer retains the file for this session.
    pub fn unpin(&mut self, ino: InodeId) {
        self.0.values_mut().filter(|r| r.pinned == Some(ino)).for_each(|r| r.pinned = None);
    }
    /// Records that the thread has opened a file.
    pub fn end(&mut self, thread: u32) {
        self.0.remove(&thread);
    }
}

impl FileSystem {
    /// Replies ESTALE, which makes the kernel repeat the path walk.
    pub(crate) fn retry_path_walk(&mut self, unique: u64, sh: &mut impl Shell) {
        self.retries.0.retain(|_, r| self.now < r.until);
        self.retries.0.insert(sh.thread(unique), Retry { until: self.now + TIMEOUT, lookups: LOOKUPS, pinned: None });
        sh.reply(unique, Reply::error(Errno::STALE));
    }
}
