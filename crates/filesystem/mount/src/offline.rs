//! Attributes of the root directory and free space while no metadata server is reachable.
//!
//! umount(8) calls stat and statfs on the mount point before it unmounts, so these two must not wait for ever.

use crate::attributes;
use crate::pending::Continuation;
use crate::system::{FileSystem, Shell};
use fuse::reply::{Reply, StatFs};
use std::time::Duration;
use types::{InodeId, Nanos};
use wire::names::{Attr, MetaOp};

pub(crate) const ROOT: InodeId = InodeId(1);
/// Longer than a leader election, so that the last known values are used only during an outage.
pub(crate) const OFFLINE_AFTER: Nanos = Nanos::from_secs(3);

/// A request that can be answered without the cluster, if it is about the mounted directory.
#[derive(Clone, Copy, Debug)]
pub(crate) enum RootQuery {
    Attr(InodeId),
    Statx(InodeId),
    StatFs,
}

impl RootQuery {
    pub fn of(op: &MetaOp, then: &Continuation) -> Option<RootQuery> {
        match (op, then) {
            (MetaOp::Getattr { ino }, Continuation::Attr | Continuation::Stat { is_statx: false }) => {
                Some(RootQuery::Attr(*ino))
            }
            (MetaOp::Getattr { ino }, Continuation::Statx | Continuation::Stat { is_statx: true }) => {
                Some(RootQuery::Statx(*ino))
            }
            (_, Continuation::StatFs(_)) => Some(RootQuery::StatFs),
            _ => None,
        }
    }
}

/// The cluster's most recent replies.
#[derive(Debug, Default)]
pub(crate) struct LastKnown {
    pub root: Option<Attr>,
    pub space: Option<StatFs>,
}

impl LastKnown {
    pub fn reply(&self, query: RootQuery) -> Option<Reply<'static>> {
        let root = |ino| self.root.as_ref().filter(|a| a.ino == ino).map(|a| attributes::to_fuse(a, None, None));
        match query {
            RootQuery::Attr(ino) => root(ino).map(|a| Reply::attr(&a, Duration::ZERO)),
            RootQuery::Statx(ino) => root(ino).map(|a| Reply::statx(&a, Duration::ZERO)),
            RootQuery::StatFs => self.space.as_ref().map(Reply::statfs),
        }
    }
}

impl FileSystem {
    /// Prefetches what an unmount needs, in case the cluster goes down before any application has requested it.
    pub fn start(&mut self, now: Nanos, sh: &mut impl Shell) {
        self.now = self.now.max(now);
        self.directory_nodes.start(sh.wall_time());
        let ino = self.settings.root();
        self.submit_meta(sh, 0, MetaOp::Getattr { ino }, Continuation::Nothing);
        self.submit_meta(sh, 0, MetaOp::Space { ino }, Continuation::StatFs(ino));
    }
}
