//! Which directory leases to request, and what a grant covers.

use super::tree::{Cover, Directory, IDLE_TIMEOUT, Node, Tree};
use super::walk::Walk;
use super::{Writeback, WritebackHandler};
use crate::files::File;
use crate::op::ClientOp;
use std::collections::{BTreeMap, BTreeSet};
use types::{InodeId, Nanos};
use wire::directories::{LeasedDirectory, LeasedEntry, REQUESTS_MAX};
use wire::hello::Features;
use wire::names::FileKind;

/// For how long a lease that was declined is not requested again.
const DECLINED_BACKOFF: Nanos = Nanos::from_secs(1);
/// After a request through a file was declined, none is made for this long, because the next file is probably in the same
/// directory.
const FILE_BACKOFF: Nanos = Nanos::from_millis(200);
/// How often to try again on a cluster that is too old.
pub(super) const UNSUPPORTED_BACKOFF: Nanos = Nanos::from_secs(30);
/// With this many inodes in memory, no lease is requested and the least recently changed directories are released.
const NODES_MAX: usize = 1 << 16;
/// The same for directories.
const DIRECTORIES_MAX: usize = 1 << 12;
/// The fewest ordinary changes after which unused leases are released early.
const EARLY_RELEASE_MIN: usize = 16;
/// Loading this many inodes with a grant costs about as much as one ordinary change.
const NODES_PER_CHANGE: usize = 256;

/// Whether further directories may be leased.
pub(super) fn has_room(tree: &Tree) -> bool {
    tree.nodes.len() < NODES_MAX && tree.directories.len() < DIRECTORIES_MAX
}

#[derive(Debug, Default)]
pub(super) struct Acquisition {
    /// What the next batch requests.
    wanted: BTreeSet<InodeId>,
    /// What the batch in flight requests for waiting operations.
    requested: Vec<InodeId>,
    declined: BTreeMap<InodeId, Nanos>,
    files_paused_until: Nanos,
    pub paused_until: Nanos,
    pub walk: Walk,
    /// The ordinary changes that have followed a declined request since the last change in a leased directory.
    pub changes_elsewhere: usize,
    /// The ordinary operations that may still be changing an inode, by ticket.
    changing: Vec<(u64, InodeId)>,
    /// The inodes that such operations may have changed since the request in flight was sent.
    changed: Option<BTreeSet<InodeId>>,
}

impl Acquisition {
    pub fn is_wanted(&self) -> bool {
        !self.wanted.is_empty() || self.walk.is_due()
    }
    /// Drops the requests, whose operations make them again.
    pub fn reset(&mut self) {
        (self.wanted, self.requested, self.changed, self.walk) = Default::default();
    }
}

impl WritebackHandler<'_> {
    /// Requests the lease on a directory, or on that of an inode of unknown type. Returns false if it is not to be had.
    pub(super) fn request_lease(&mut self, ino: InodeId, is_directory: bool) -> bool {
        let (now, session, state) = (self.now(), &self.client.session, &mut *self.state);
        if session.is_attached() && !session.leader_supports(Features::DIRECTORY_LEASES) {
            state.stats.is_unsupported = true;
            return false;
        }
        let a = &mut state.acquisition;
        if a.requested.contains(&ino) || a.wanted.contains(&ino) {
            return true;
        }
        let may_request = session.is_attached()
            && now >= a.paused_until
            && (is_directory || now >= a.files_paused_until)
            && a.declined.get(&ino).is_none_or(|until| now >= *until)
            && has_room(&state.tree);
        if may_request {
            a.wanted.insert(ino);
            a.walk.on_requested(ino, now);
        }
        may_request
    }

    /// Releases all leases if the application has moved on to directories whose leases are declined.
    ///
    /// A session gets leases on only one side of the boundary of a directory with snapshots, so those that it holds may be the
    /// reason. The leader does not say so. The release therefore waits until the ordinary changes have cost as much as
    /// acquiring the leases again would, which at most doubles their cost if it does not help.
    pub(super) fn release_if_moved_on(&mut self, op: &ClientOp) {
        let Writeback { tree, acquisition, files, write_outs, recalled, .. } = &mut *self.state;
        let (ClientOp::Meta { op, .. } | ClientOp::Remove { op, .. }) = op else { return };
        if !op.is_write() || tree.directories.is_empty() || acquisition.declined.is_empty() {
            return;
        }
        if op.named_inodes().iter().any(|ino| tree.nodes.contains_key(ino)) {
            return;
        }
        acquisition.changes_elsewhere += 1;
        let cost = EARLY_RELEASE_MIN + tree.directories.len() + tree.nodes.len() / NODES_PER_CHANGE;
        // As with idle directories, a failure before the content is written must still be logged by a revocation.
        let is_written = files.is_written_upto(u64::MAX) && !write_outs.has_stalled();
        if acquisition.changes_elsewhere >= cost && is_written {
            recalled.extend(tree.directories.keys());
            acquisition.changes_elsewhere = 0;
            acquisition.declined.clear();
            acquisition.files_paused_until = Nanos::ZERO;
        }
    }

    /// Records that an ordinary operation is about to change an inode.
    pub(super) fn note_ordinary_change(&mut self, ticket: u64, ino: InodeId) {
        let (ops, a) = (&self.client.ops, &mut self.state.acquisition);
        // An operation enters `ops` only after its batch of waiters has been routed.
        if a.changing.len() >= 64 && a.changing.len().is_power_of_two() && !self.state.has_progress {
            a.changing.retain(|(other, _)| *other == ticket || ops.contains(*other));
        }
        a.changing.push((ticket, ino));
        a.changed.iter_mut().for_each(|changed| _ = changed.insert(ino));
    }

    /// Returns what the batch that is about to be sent requests.
    pub(super) fn take_requests(&mut self) -> Vec<InodeId> {
        let (now, ops, state) = (self.now(), &self.client.ops, &mut *self.state);
        let a = &mut state.acquisition;
        a.requested = std::iter::from_fn(|| a.wanted.pop_first()).take(REQUESTS_MAX).collect();
        let entries_of = |ino: InodeId| match state.tree.directories.get(&ino) {
            Some(directory) => Some(directory.entries.len()),
            None => (state.tree.nodes.contains_key(&ino) || a.requested.contains(&ino)).then_some(0),
        };
        let limit = if has_room(&state.tree) { REQUESTS_MAX - a.requested.len() } else { 0 };
        let ahead = a.walk.take(limit, entries_of, now);
        if a.requested.is_empty() && ahead.is_empty() {
            return Vec::new();
        }
        a.changing.retain(|(ticket, _)| ops.contains(*ticket));
        a.changed = Some(a.changing.iter().map(|(_, ino)| *ino).collect());
        [&a.requested[..], &ahead].concat()
    }

    /// Adopts the directories in the reply to a batch.
    pub(super) fn on_granted(&mut self, granted: Vec<LeasedDirectory>) {
        let (now, changed) = (self.now(), self.state.acquisition.changed.take().unwrap_or_default());
        // The walk continues below the first of them.
        for directory in granted.into_iter().rev() {
            if !self.state.tree.nodes.contains_key(&directory.attr.ino) {
                self.adopt(directory, &changed);
            }
        }
        let (tree, a) = (&self.state.tree, &mut self.state.acquisition);
        a.declined.retain(|_, until| now < *until);
        for ino in a.requested.drain(..).filter(|ino| !tree.nodes.contains_key(ino)) {
            a.declined.insert(ino, now + DECLINED_BACKOFF);
            a.files_paused_until = now + FILE_BACKOFF;
        }
        a.wanted.retain(|ino| !tree.nodes.contains_key(ino));
    }

    fn adopt(
        &mut self,
        LeasedDirectory { attr, layout, parent, has_xattrs, entries }: LeasedDirectory,
        changed: &BTreeSet<InodeId>,
    ) {
        let (directory, idle_at) = (attr.ino, self.now() + IDLE_TIMEOUT);
        // What the front end has cached from earlier replies must not become valid again under the lease.
        self.attr_cache.next_generation();
        self.details.remove(directory);
        let subdirectories = entries.iter().filter(|entry| entry.attr.kind == FileKind::Dir);
        self.state.acquisition.walk.discover(subdirectories.map(|entry| entry.attr.ino), self.client.env.now());
        let mut names = BTreeMap::new();
        for LeasedEntry { name, mut attr, layout, is_covered, is_written } in entries {
            let ino = attr.ino;
            names.insert(name, (ino, attr.kind));
            if attr.kind == FileKind::Dir {
                continue;
            }
            let view = self.client.files.get(ino).filter(|file| file.lease().is_write()).and_then(File::view);
            view.inspect(|view| view.correct(&mut attr));
            // Closing a fully covered file neither writes out nor reports an error.
            let needs_close =
                self.client.files.get(ino).is_some_and(|f| f.has_unwritten() || f.unflushed().has_error());
            let cover = match is_covered && !changed.contains(&ino) {
                false => Cover::None,
                true if needs_close || (is_written && view.is_none()) => Cover::Name,
                true => Cover::Full,
            };
            if is_covered {
                self.details.remove(ino);
            }
            self.state.tree.nodes.entry(ino).or_insert(Node {
                attr,
                layout,
                cover,
                parent: directory,
                batch: 0,
                target: None,
            });
        }
        let node = Node { attr, layout, cover: Cover::Full, parent, batch: 0, target: None };
        self.state.tree.nodes.insert(directory, node);
        self.state
            .tree
            .directories
            .insert(directory, Directory { entries: names, has_xattrs, idle_at, is_released: false });
    }
}
